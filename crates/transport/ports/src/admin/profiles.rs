//! Profiles of the process under `/debug/pprof/`, in the format of `go tool pprof`.
//!
//! The CPU profile needs the feature `profiles`. Heap profiles are refused because allocations are not tracked, profiles of
//! Go's runtime because there is none.

use bytes::Bytes;
use http::{Response, StatusCode};
use retcd_http_server::http_response::{TEXT, error, respond};

use super::query::Query;

const INDEX: &str = "<html><head><title>/debug/pprof/</title></head><body>\n\
    <p><a href=\"profile\">profile</a>: CPU for <tt>?seconds=30</tt></p>\n\
    <p><a href=\"cmdline\">cmdline</a>: the command line</p>\n</body></html>\n";

/// Answers a request for the profile `name`, the path after the prefix.
pub(super) async fn answer(name: &str, query: &Query<'_>) -> Response<Bytes> {
    match name {
        "" => respond(StatusCode::OK, "text/html; charset=utf-8", INDEX),
        "cmdline" => respond(StatusCode::OK, TEXT, command_line()),
        // The profiles contain their symbols; any number above 0 tells pprof that symbols are available.
        "symbol" => respond(StatusCode::OK, TEXT, "num_symbols: 1\n"),
        "profile" if cfg!(target_env = "musl") => {
            unsupported(name, "a static program cannot read its stacks; build etcd from the source")
        }
        "profile" => profile(query).await,
        "heap" | "allocs" => unsupported(name, "the allocator of this program keeps no account"),
        "goroutine" | "threadcreate" | "block" | "mutex" | "trace" => {
            unsupported(name, "it is about the runtime of Go, which this program does not have")
        }
        _ => error(StatusCode::NOT_FOUND, "Unknown profile"),
    }
}

fn unsupported(name: &str, why: &str) -> Response<Bytes> {
    error(StatusCode::NOT_IMPLEMENTED, &format!("there is no {name} profile: {why}"))
}

/// The arguments of the process, separated by zero bytes.
fn command_line() -> Vec<u8> {
    retcd_config::shown_arguments().join("\0").into_bytes()
}

#[cfg(not(feature = "profiles"))]
#[expect(clippy::unused_async, reason = "with the feature it waits for the profile")]
async fn profile(_: &Query<'_>) -> Response<Bytes> {
    unsupported("profile", "it needs a build with `--features profiles`")
}

#[cfg(feature = "profiles")]
async fn profile(query: &Query<'_>) -> Response<Bytes> {
    use std::time::Duration;

    use http::header::{CONTENT_DISPOSITION, HeaderValue};

    const DEFAULT_SECONDS: u64 = 30;
    /// Bounds how long a forgotten request keeps the profiler running.
    const MAX_SECONDS: u64 = 3600;

    let seconds = match query.values("seconds").next().map(|text| text.parse()) {
        None | Some(Ok(0)) => DEFAULT_SECONDS,
        Some(Ok(seconds)) if seconds <= MAX_SECONDS => seconds,
        Some(_) => {
            let text = format!("seconds must be a number up to {MAX_SECONDS}");
            return error(StatusCode::BAD_REQUEST, &text);
        }
    };
    match retcd_profiles::collect(Duration::from_secs(seconds)).await {
        Ok(profile) => {
            let mut response = respond(StatusCode::OK, "application/octet-stream", profile);
            let name = HeaderValue::from_static("attachment; filename=\"profile\"");
            response.headers_mut().insert(CONTENT_DISPOSITION, name);
            response
        }
        Err(failure) => {
            let text = format!("Could not enable CPU profiling: {failure}");
            error(StatusCode::INTERNAL_SERVER_ERROR, &text)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn unsupported_profiles_have_an_error_status() {
        for (name, status) in [
            ("", 200),
            ("cmdline", 200),
            ("symbol", 200),
            ("heap", 501),
            ("goroutine", 501),
            ("x", 404),
        ] {
            assert_eq!(answer(name, &Query("")).await.status(), status, "{name}");
        }
    }

    #[cfg(feature = "profiles")]
    #[tokio::test]
    async fn a_profile_ends_within_an_hour() {
        assert_eq!(answer("profile", &Query("seconds=x")).await.status(), 400);
        assert_eq!(answer("profile", &Query("seconds=3601")).await.status(), 400);
    }

    #[cfg(not(feature = "profiles"))]
    #[tokio::test]
    async fn without_the_feature_the_answer_names_it() {
        let answer = answer("profile", &Query("")).await;
        assert_eq!(answer.status(), 501);
        assert!(String::from_utf8_lossy(answer.body()).contains("--features profiles"));
    }
}
