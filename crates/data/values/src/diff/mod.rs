//! Readable differences between two values.
//!
//! JSON documents and Kubernetes objects are compared field by field, texts line by line, and everything else by size.
//!
//! ```text
//!   ~ spec.replicas: 3 → 5      changed
//!   + spec.paused: true         new
//!   - status.old: "x"           removed
//! ```

mod fields;
mod lines;

use std::borrow::Cow;
use std::time::Instant;

use self::fields::Sort;
use crate::limits::fits_as_trees;
use crate::{Content, Options, Readable};

pub(crate) fn describe(
    old: Option<&Readable<'_>>,
    new: &Readable<'_>,
    options: Options,
) -> Vec<String> {
    if old.is_some_and(|old| old.bytes == new.bytes) {
        return vec!["= same value".to_owned()];
    }
    let changes = of_fields(old, new, options).or_else(|| of_lines(old, new, options));
    changes.unwrap_or_else(|| vec![of_sizes(old, new)])
}

fn of_fields(
    old: Option<&Readable<'_>>,
    new: &Readable<'_>,
    options: Options,
) -> Option<Vec<String>> {
    let both = || old.into_iter().chain([new]);
    let sort = if options.hides_secrets && both().any(Readable::is_secret) {
        Sort::Secret
    } else if both().any(|value| value.object().is_some()) {
        Sort::Object
    } else {
        Sort::Json
    };
    let before = old.map_or_else(|| Some("{}".into()), |old| document(old, options))?;
    let mut changes = fields::between(&before, &document(new, options)?, sort)?;
    if changes.is_empty() {
        changes.push(match sort {
            Sort::Json => "= same JSON, written differently".to_owned(),
            Sort::Object | Sort::Secret => {
                "= same object, except for managedFields or its encoding".to_owned()
            }
        });
    }
    Some(changes)
}

/// The JSON to compare. It has the secrets, so that a changed one is noticed.
fn document<'a>(value: &'a Readable<'_>, options: Options) -> Option<Cow<'a, str>> {
    let options = Options { revision: 0, hides_secrets: false, ..options };
    match &value.content {
        Content::Json => fits_as_trees(value.plain(), 1).then(|| value.plain().into()),
        Content::Object(object) => Some(object.shown(options).to_string().into()),
        Content::Text | Content::Binary(_) | Content::Encrypted(_) => None,
    }
}

fn of_lines(
    old: Option<&Readable<'_>>,
    new: &Readable<'_>,
    options: Options,
) -> Option<Vec<String>> {
    let text = |value: &Readable<'_>| {
        let text = match value.content {
            Content::Text | Content::Json => value.plain().to_owned(),
            Content::Object(_) if !value.is_secret() => value.text(options),
            Content::Object(_) | Content::Binary(_) | Content::Encrypted(_) => return None,
        };
        lines::are_few(&text).then_some(text)
    };
    let (before, after) = (old.map_or(Some(String::new()), text)?, text(new)?);
    let mut changes = lines::between(&before, &after, " ", Instant::now() + lines::TIME_MAX);
    if changes.is_empty() && old.is_some() {
        changes.push("= same lines, ended differently".to_owned());
    }
    Some(changes)
}

fn of_sizes(old: Option<&Readable<'_>>, new: &Readable<'_>) -> String {
    let size = |value: &Readable<'_>| match value.summary() {
        summary if summary.is_empty() => format!("{} bytes", value.bytes.len()),
        summary => format!("{} bytes, {}", value.bytes.len(), summary.escape_debug()),
    };
    let Some(old) = old else { return format!("+ {}", size(new)) };
    let line = format!("~ {} → {}", size(old), size(new));
    if [old, new].iter().any(|value| matches!(value.content, Content::Encrypted(_))) {
        return line;
    }
    let same = old.bytes.iter().zip(new.bytes.iter()).take_while(|(old, new)| old == new).count();
    format!("{line}, different from byte {same} on")
}

#[cfg(test)]
mod tests {
    use super::{Options, Readable};

    fn describe(old: Option<&[u8]>, new: &[u8]) -> Vec<String> {
        Readable::new(new).changes(old.map(Readable::new).as_ref(), Options::default())
    }

    fn described(old: &str, new: &str) -> Vec<String> {
        describe(Some(old.as_bytes()), new.as_bytes())
    }

    #[test]
    fn json_is_compared_by_field() {
        let old =
            r#"{"spec": {"replicas": 3, "args": ["a", "b"], "old": {}}, "same": [1, {"x": 2}]}"#;
        let new =
            r#"{"same":[1,{"x":2}],"spec":{"args":["a","c","d"],"replicas":5,"new":{"y":null}}}"#;
        assert_eq!(
            described(old, new),
            [
                "~ spec.args[1]: \"b\" → \"c\"",
                "+ spec.args[2]: \"d\"",
                "+ spec.new.y: null",
                "- spec.old: {}",
                "~ spec.replicas: 3 → 5",
            ]
        );
        assert_eq!(described("{\"a\":1}", "{ \"a\": 1 }"), ["= same JSON, written differently"]);
        assert_eq!(
            described("[1]", "[12345678901234567890123]"),
            ["~ [0]: 1 → 12345678901234567890123"]
        );
        assert_eq!(describe(None, b"{\"a\":{\"b\":1}}"), ["+ a.b: 1"]);
    }

    #[test]
    fn text_is_compared_by_line() {
        assert_eq!(described("a\nb\nc\nd\n", "a\nc\nx\nd\n"), ["- b", "+ x"]);
        assert_eq!(described("a", "b"), ["- a", "+ b"]);
        assert_eq!(described("a\n", "a"), ["= same lines, ended differently"]);
        assert_eq!(described("a", "a"), ["= same value"]);
        assert_eq!(describe(None, b"a\nb"), ["+ a", "+ b"]);
    }

    #[test]
    fn long_texts_are_compared_by_line() {
        let text =
            |letter| (0..5_000).map(|n| format!("{letter}{n}\n")).collect::<Vec<_>>().concat();
        let (old, new) = (format!("first\n{}", text("a")), format!("{}last\n", text("a")));
        assert_eq!(described(&old, &new), ["- first", "+ last"]);
        let lines = described(&text("a"), &text("b"));
        assert_eq!((lines.len(), &*lines[0], &*lines[5_000]), (10_000, "- a0", "+ b0"));
    }

    #[test]
    fn a_long_name_is_not_repeated_for_each_of_many_items() {
        let json =
            |item: &str| format!("{{\"{}\":[{}0]}}", "n".repeat(100_000), item.repeat(100_000));
        assert_eq!(described(&json("1,"), &json("2,")).len(), 2);
    }

    #[test]
    fn bytes_are_counted() {
        assert_eq!(
            describe(Some(b"ab\0"), b"ax\0\0"),
            ["~ 3 bytes → 4 bytes, different from byte 1 on"]
        );
        assert_eq!(describe(None, b"\0"), ["+ 1 bytes"]);
    }
}
