//! One word for one concept: words that hide a place from those who search for the term of etcd, Raft or gRPC.
//!
//! Words count in comments, texts and names alike: `Surroundings`, `in_step` and "is told" over the end of a line are found.

use crate::{Finding, TextFile, Tree};

/// What is not written here, and what is written instead. Words with a meaning in the field are missing, although they once
/// stood for something else: an entry is in a log, a claim in a token, and `heed` is a crate.
const REPLACED: &[(&str, &str)] = &[
    ("anew", "again, from scratch"),
    ("backstage", "in-process services"),
    ("doors", "listeners, ports"),
    ("heeds", "handles, respects"),
    ("heeded", "handled, respected"),
    ("hopeless", "no majority"),
    ("lone", "single, inline commit"),
    ("mend", "fix"),
    ("mended", "fixed"),
    ("mending", "fixing"),
    ("mends", "fixes"),
    ("somebody", "the user, another client, a caller"),
    ("surroundings", "environment"),
    ("in step", "caught up, in sync"),
    ("of use", "usable, useful"),
    ("place in line", "position in the lock queue"),
    ("place in the line", "position in the lock queue"),
    ("the way of a", "the path of a, as in write path"),
    ("way back", "rollback, recovery, return"),
    ("ways back", "recovery"),
    ("who asks", "the caller, authentication"),
    ("are told", "are notified, learn"),
    ("be told", "be notified, learn"),
    ("been told", "been notified, learned"),
    ("is told", "is notified, learns"),
    ("was told", "was notified, learned"),
    ("were told", "were notified, learned"),
    ("told about", "notified of"),
    ("hear of", "learn of"),
    ("heard of", "learned of"),
    ("hears of", "learns of"),
];

/// Files that nobody writes by hand, or that hold keys and not words.
const NOT_PROSE: &[&str] = &[".key", ".lock", ".pem", ".sum", "LICENSE", "package-lock.json"];

/// All places with a replaced word.
pub fn replaced_words(tree: &Tree) -> Vec<Finding> {
    let is_prose = |file: &&TextFile| !NOT_PROSE.iter().any(|end| file.path.ends_with(end));
    let mut findings = Vec::new();
    for file in tree.texts.iter().filter(is_prose) {
        let words = Words::of(&file.text);
        for (phrase, instead) in REPLACED {
            findings.extend(words.lines_with(phrase).map(|line| Finding {
                path: file.path.clone(),
                line,
                advice: format!("replace \"{phrase}\" by what is meant: {instead}"),
            }));
        }
    }
    findings
}

/// The words of a text in lower case, each between two spaces. A `|` ends a phrase, and a `0` stands for a number.
struct Words {
    text: String,
    /// Where the first word of a line begins in `text`, and the number of the line.
    lines: Vec<(usize, usize)>,
}

impl Words {
    fn of(source: &str) -> Self {
        let (mut text, mut lines) = (" ".to_owned(), Vec::new());
        let (mut line, mut behind) = (1, 0);
        for (start, end) in words(source) {
            let gap = &source[behind..start];
            if gap.trim_start().starts_with(|next: char| next.is_ascii_digit()) {
                text.push_str("0 ");
            } else if !is_joined(gap) {
                text.push_str("| ");
            }
            line += gap.matches('\n').count();
            lines.push((text.len(), line));
            text.extend([&source[start..end].to_ascii_lowercase(), " "]);
            behind = end;
        }
        Words { text, lines }
    }

    /// The line in which each occurrence begins. "As in step 3" means a step of a list.
    fn lines_with(&self, phrase: &str) -> impl Iterator<Item = usize> {
        let phrase = format!(" {phrase} ");
        let places: Vec<_> = self.text.match_indices(&phrase).map(|(at, _)| at).collect();
        let counted =
            places.into_iter().filter(move |at| !self.text[at + phrase.len()..].starts_with('0'));
        counted
            .map(|at| self.lines[self.lines.partition_point(|(start, _)| *start <= at + 1) - 1].1)
    }
}

/// Where each word begins and ends. A name has several: `ServerTls` and `server_tls` have two.
fn words(text: &str) -> Vec<(usize, usize)> {
    let bytes = text.as_bytes();
    let mut words = Vec::new();
    let mut start = None;
    for (at, byte) in bytes.iter().enumerate() {
        let is_letter = byte.is_ascii_alphabetic() || !byte.is_ascii();
        let before = at.checked_sub(1).map(|before| bytes[before]);
        let next = bytes.get(at + 1);
        // The last capital of `TLSPort` belongs to the next word.
        let is_capital = byte.is_ascii_uppercase()
            && before.is_some_and(|before| {
                before.is_ascii_lowercase()
                    || before.is_ascii_uppercase() && next.is_some_and(u8::is_ascii_lowercase)
            });
        if (!is_letter || is_capital)
            && let Some(start) = start.take()
        {
            words.push((start, at));
        }
        if is_letter && start.is_none() {
            start = Some(at);
        }
    }
    words.extend(start.map(|start| (start, bytes.len())));
    words
}

/// Whether two words with this between them belong to one phrase: also in a name, and over the end of a line of a comment.
fn is_joined(gap: &str) -> bool {
    gap.chars().all(|c| c.is_whitespace() || "_-/!#*\\".contains(c))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(text: &str) -> Vec<String> {
        let findings = replaced_words(&Tree::of(&[("a.rs", text)]));
        findings.iter().map(|finding| format!("{}: {}", finding.line, finding.advice)).collect()
    }

    #[test]
    fn words_are_found_in_comments_names_and_texts() {
        for text in [
            "// Begins anew.",
            "struct Surroundings;",
            "fn make_anew() {}",
            "\"Somebody else\"",
            "--mend-files",
        ] {
            assert_eq!(found(text).len(), 1, "{text}");
        }
        assert_eq!(
            found("a\nis told"),
            [r#"2: replace "is told" by what is meant: is notified, learns"#]
        );
    }

    #[test]
    fn phrases_go_on_in_the_next_line_of_a_comment() {
        assert_eq!(found("    /// The client is\n    /// told so.").len(), 1);
        assert_eq!(found("fn is_told()").len(), 1);
        assert_eq!(found("isTold").len(), 1);
    }

    #[test]
    fn longer_words_and_other_sentences_are_none() {
        for text in [
            "amend, recommended",
            "try_clone_from, alone, Clone",
            "that it is. Told so",
            "as in step 3 of them",
            "a door",
        ] {
            assert_eq!(found(text), [""; 0], "{text}");
        }
    }
}
