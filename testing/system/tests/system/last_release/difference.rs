//! Observations of two releases, and the differences between them that break the promise.

use std::collections::BTreeSet;
use std::fmt::Write;

use regex::bytes::{Regex, RegexBuilder};
use similar::{Algorithm, ChangeTag, capture_diff_slices};

use super::intended::{Area, INTENDED, Intended};

/// What one release has answered to one command or request.
pub(super) struct Observation {
    pub(super) subject: String,
    pub(super) lines: Vec<Line>,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Line {
    /// The name by which programs find it. A line with a new key is an addition; a new line without a key is a change.
    pub(super) key: Option<String>,
    pub(super) text: String,
}

impl Line {
    pub(super) fn plain(text: impl Into<String>) -> Self {
        Line { key: None, text: text.into() }
    }

    pub(super) fn keyed(key: &str, text: String) -> Self {
        Line { key: Some(key.to_owned()), text }
    }

    pub(super) fn fact(key: &str, value: impl std::fmt::Display) -> Self {
        Line::keyed(key, format!("{key} = {value}"))
    }
}

impl Observation {
    /// Of lines whose order has no meaning.
    pub(super) fn of_set(subject: &str, mut lines: Vec<Line>) -> Self {
        assert!(!lines.is_empty(), "nothing was observed of {subject}");
        lines.sort();
        Observation { subject: subject.to_owned(), lines }
    }
}

/// Classes are ASCII, and `^` and `$` match at every line.
pub(super) fn regex(pattern: &str) -> Regex {
    RegexBuilder::new(pattern).unicode(false).multi_line(true).build().unwrap()
}

/// Fails for each difference that is not intended, and for each intended one that does not occur.
pub(super) fn check(area: Area, old: &[Observation], new: &[Observation]) {
    let intended: Vec<_> = INTENDED.iter().filter(|entry| entry.area == area).collect();
    let report = report(&intended, old, new);
    assert!(
        report.is_empty(),
        "differences between the last release (-) and this one (+):\n{report}\n\
         Restore the released behavior. New information goes to a terminal, to stderr or into new keys."
    );
}

fn report(intended: &[&Intended], old: &[Observation], new: &[Observation]) -> String {
    assert_eq!(old.len(), new.len());
    let patterns: Vec<_> = intended.iter().map(|it| (regex(it.subject), regex(it.lines))).collect();
    let mut unused: BTreeSet<usize> = (0..intended.len()).collect();
    let mut report = String::new();
    for (old, new) in old.iter().zip(new) {
        let diff = diff(&old.lines, &new.lines);
        let mut is_broken = false;
        for line in diff.iter().filter(|line| !line.starts_with(' ')) {
            let entry = patterns.iter().position(|(subject, lines)| {
                subject.is_match(old.subject.as_bytes()) && lines.is_match(line.as_bytes())
            });
            match entry {
                Some(entry) => drop(unused.remove(&entry)),
                None => is_broken = true,
            }
        }
        if is_broken {
            writeln!(report, "\n$ {}\n{}", old.subject, excerpt(&diff)).unwrap();
        }
    }
    for entry in unused {
        let Intended { subject, reason, .. } = intended[entry];
        writeln!(report, "\nRemove the entry of `{subject}` from intended.rs: {reason}").unwrap();
    }
    report
}

/// All lines, each after `-`, `+` or a space. Additions are left out.
fn diff(old: &[Line], new: &[Line]) -> Vec<String> {
    let keys: BTreeSet<_> = old.iter().map(|line| &line.key).collect();
    let new = new.iter().filter(|line| line.key.is_none() || keys.contains(&line.key));
    let new: Vec<_> = new.map(|line| line.text.as_str()).collect();
    let old: Vec<_> = old.iter().map(|line| line.text.as_str()).collect();
    let operations = capture_diff_slices(Algorithm::Myers, &old, &new);
    let changes = operations.iter().flat_map(|operation| operation.iter_changes(&old, &new));
    let signed = changes.map(|change| match change.tag() {
        ChangeTag::Equal => format!(" {}", change.value()),
        ChangeTag::Delete => format!("-{}", change.value()),
        ChangeTag::Insert => format!("+{}", change.value()),
    });
    signed.collect()
}

/// The changed lines, with two lines of context.
fn excerpt(diff: &[String]) -> String {
    let is_near_change = |at: &usize| {
        let near = &diff[at.saturating_sub(2)..diff.len().min(at + 3)];
        near.iter().any(|line| !line.starts_with(' '))
    };
    (0..diff.len()).filter(is_near_change).map(|at| &*diff[at]).collect::<Vec<_>>().join("\n")
}

#[test]
fn only_new_keys_and_intended_changes_pass() {
    let observed = |stdout: &str| {
        let lines = super::formats::structured(stdout.as_bytes());
        [Observation { subject: "get".to_owned(), lines }]
    };
    let passes = |entries: &[&Intended], old, new| {
        report(entries, &observed(old), &observed(new)).is_empty()
    };
    let json = r#"{"kvs":[{"key":"a"}],"count":1}"#;
    assert!(passes(&[], json, r#"{"count":1,"kvs":[{"key":"a","new":1}],"more":{"a":1}}"#));
    assert!(passes(&[], "\"ID\" : 1\n", "\"ID\" : 1\n\"Release\" : 2\n"));
    for (old, new) in [
        (json, r#"{"kvs":[{"key":"a"}]}"#),
        (json, r#"{"kvs":[{"key":"a"}],"count":"1"}"#),
        (json, r#"{"kvs":[{"key":"a"},{"key":"b"}],"count":1}"#),
        ("\"ID\" : 1\n", "\"ID\" : 2\n"),
        ("OK\n", "OK\nnote\n"),
        ("OK\n", "OK"),
    ] {
        assert!(!passes(&[], old, new), "{old} became {new}");
    }
    let entry = Intended { area: Area::Keys, subject: "^get$", lines: "^.count", reason: "" };
    assert!(passes(&[&entry], json, r#"{"kvs":[{"key":"a"}],"count":2}"#));
    assert!(!passes(&[&entry], json, r#"{"kvs":[{"key":"b"}],"count":2}"#));
    assert!(!passes(&[&entry], json, json), "the entry no longer applies");
}
