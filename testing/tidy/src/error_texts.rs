//! An error message stands in one place. Clients and operators search for it, and a second copy stays behind when it changes.

use std::collections::BTreeMap;

use crate::shipped::shipped;
use crate::tokens::{Kind, Token};
use crate::{Finding, Tree};

/// The errors that clients see.
const TABLE: &str = "crates/api/src/error.rs";

/// Shorter messages of `thiserror` may be alike by chance: "{}: {source}", "no answer in time".
const LENGTH_MIN: usize = 20;

/// String literals of shipped code that repeat a text of the table of errors, or one of an `#[error("...")]`.
pub fn repeated(tree: &Tree) -> Vec<Finding> {
    let sources = shipped(tree);
    let mut places: BTreeMap<&str, Vec<Place<'_>>> = BTreeMap::new();
    for (file, tokens) in &sources {
        for (index, token) in tokens.iter().enumerate() {
            let Kind::Text(text) = &token.kind else { continue };
            let is_message = if file.path == TABLE {
                text.contains(' ')
            } else {
                is_error(&tokens[..index], text)
            };
            places.entry(text).or_default().push(Place {
                path: &file.path,
                line: token.line,
                is_message,
            });
        }
    }
    let mut findings = Vec::new();
    for (text, mut places) in places {
        // The first message is the original, the table's before any other.
        places.sort_by_key(|place| (!place.is_message, place.path != TABLE));
        let Some((original, copies)) =
            places.split_first().filter(|(original, _)| original.is_message)
        else {
            continue;
        };
        findings.extend(copies.iter().map(|copy| Finding {
            path: copy.path.to_owned(),
            line: copy.line,
            advice: format!(
                "{text:?} stands in {}:{} already: use that error",
                original.path, original.line
            ),
        }));
    }
    findings
}

struct Place<'a> {
    path: &'a str,
    line: usize,
    /// Whether it defines an error.
    is_message: bool,
}

/// Whether a literal behind these tokens is the message of an `#[error("...")]`, and long enough to be one of a kind.
fn is_error(before: &[Token<'_>], text: &str) -> bool {
    let attribute = [Kind::Symbol('#'), Kind::Symbol('['), Kind::Name("error"), Kind::Symbol('(')];
    let is_attribute = before.len() >= attribute.len()
        && before[before.len() - attribute.len()..].iter().map(|token| &token.kind).eq(&attribute);
    is_attribute && fixed_length(text) >= LENGTH_MIN
}

/// How many characters a format string has outside of its braces.
fn fixed_length(text: &str) -> usize {
    let mut depth = 0_usize;
    let mut length = 0;
    for character in text.chars() {
        match character {
            '{' => depth += 1,
            '}' => depth = depth.saturating_sub(1),
            _ if depth == 0 => length += 1,
            _ => {}
        }
    }
    length
}

#[cfg(test)]
mod tests {
    use super::*;

    const ERRORS: &str = r#"errors! { NoLeader => "no leader"; }"#;

    fn found(source: &str) -> usize {
        repeated(&Tree::of(&[(TABLE, ERRORS), ("crates/b/src/lib.rs", source)])).len()
    }

    #[test]
    fn texts_of_the_table_stand_nowhere_else() {
        assert_eq!(found(r#"fn a() { fail("no leader") }"#), 1);
        assert_eq!(found(r##"fn a() { fail(r#"no leader"#) }"##), 1);
        assert_eq!(found(r#"fn a() { fail("no follower") } // "no leader""#), 0);
        assert_eq!(found(r#"#[cfg(test)] mod tests { fn a() { expect("no leader") } }"#), 0);
    }

    #[test]
    fn messages_of_errors_are_unique() {
        let message = r#"#[error("the disk of {name} is full")] "#;
        assert_eq!(found(message), 0);
        assert_eq!(found(&message.repeat(3)), 2);
        assert_eq!(found(&format!(r#"{message} fail("the disk of {{name}} is full")"#)), 1);
        assert_eq!(found(&r#"#[error("{the_long_path}: {source}")] "#.repeat(2)), 0);
    }

    #[test]
    fn the_copy_is_reported_and_not_the_table() {
        let files = [("crates/a/src/lib.rs", r#"#[error("no leader")]"#), (TABLE, ERRORS)];
        let findings = repeated(&Tree::of(&files));
        assert_eq!(
            findings.iter().map(|finding| &finding.path).collect::<Vec<_>>(),
            ["crates/a/src/lib.rs"]
        );
    }
}
