//! The cause of a failed request, in one line.

use std::error::Error;

/// A page in place of an answer may be long.
const TEXT_MAX: usize = 200;
/// Where machines of a cloud ask for their identity.
const IDENTITY_HOSTS: [&str; 3] = ["169.254.169.254", "169.254.170.2", "metadata.google.internal"];

/// What the server has answered, or why there is no answer.
///
/// Errors of `object_store` repeat each other, with times and numbers of attempts; and the last one, which tells what happened, is often
/// the only one that is not printed.
pub(crate) fn cause(error: &object_store::Error) -> String {
    let first: &dyn Error = error;
    let chain = std::iter::successors(Some(first), |&error| error.source());
    let texts: Vec<String> = chain.map(ToString::to_string).collect();
    let last = texts.last().map_or_default(String::as_str);
    let answer = last.strip_prefix("Server returned non-2xx status code: ");
    let answer = answer.or_else(|| last.strip_prefix("Server returned error response: "));
    if let Some(answer) = answer {
        return describe(answer);
    }
    let origin = texts.iter().find_map(|text| origin(text));
    let last = shortened(last);
    match origin {
        Some(origin) if IDENTITY_HOSTS.iter().any(|host| origin.contains(host)) => {
            format!(
                "the environment has no credentials, and this host has no cloud identity ({last})"
            )
        }
        _ if last.contains("incorrectly configured region") => {
            "the bucket is in another region: set AWS_REGION".to_owned()
        }
        Some(origin) => format!("{origin} does not answer: {last}"),
        None => last,
    }
}

/// Whether the store has answered that it does not allow a request. A repetition would not help.
pub(crate) fn is_refusal(error: &object_store::Error) -> bool {
    use object_store::Error::{AlreadyExists, PermissionDenied, Precondition, Unauthenticated};
    let status = cause(error).split(' ').next().and_then(|word| word.parse::<u16>().ok());
    matches!(
        error,
        AlreadyExists { .. }
            | PermissionDenied { .. }
            | Precondition { .. }
            | Unauthenticated { .. }
    ) || status.is_some_and(|status| (400..500).contains(&status) && ![408, 429].contains(&status))
}

/// Whether the store has refused the credentials, and not what they were used for.
pub(crate) fn is_about_credentials(error: &object_store::Error) -> bool {
    const CODES: [&str; 5] =
        ["Token", "InvalidAccessKeyId", "SignatureDoesNotMatch", "Authentication", "Unauthorized"];
    let cause = cause(error);
    is_refusal(error) && CODES.iter().any(|code| cause.contains(code))
}

/// Whether an object is in an archive tier of S3 or Azure. Google's archive class stays readable.
pub(crate) fn is_archived(error: &object_store::Error) -> bool {
    let cause = cause(error);
    ["InvalidObjectState", "BlobArchived"].iter().any(|code| cause.contains(code))
}

/// The scheme, host and port of the request that an error is about.
fn origin(text: &str) -> Option<String> {
    let (_, request) = text.rsplit_once("Error performing ")?;
    let url = url::Url::parse(request.split(' ').nth(1)?).ok()?;
    Some(url.origin().ascii_serialization())
}

/// A status, and the code and message in the document behind it.
fn describe(answer: &str) -> String {
    let (status, body) = answer.split_once(": ").unwrap_or((answer, ""));
    let (status, body) = if status.contains('<') { ("", answer) } else { (status, body) };
    let xml = |name: &str| {
        let (_, rest) = body.split_once(&format!("<{name}>"))?;
        Some(rest.split_once('<')?.0)
    };
    let json = |name: &str| {
        let (_, rest) = body.split_once(&format!("\"{name}\""))?;
        let (_, rest) = rest.split_once('"')?;
        Some(rest.split_once('"')?.0)
    };
    let parts = [xml("Code"), xml("Message").or_else(|| json("message"))];
    let told: Vec<&str> = parts.into_iter().flatten().collect();
    let told = if told.is_empty() { body.to_owned() } else { told.join(": ") };
    let parts = [status.to_owned(), shortened(&told)];
    parts.into_iter().filter(|part| !part.is_empty()).collect::<Vec<_>>().join(": ")
}

fn shortened(text: &str) -> String {
    let line = text.split_whitespace().collect::<Vec<_>>().join(" ");
    match line.char_indices().nth(TEXT_MAX) {
        Some((end, _)) => format!("{}…", &line[..end]),
        None => line,
    }
}
