//! What documents refer to exists: files, names of the code, commands, headings.

use std::collections::{BTreeMap, HashSet};

use crate::tokens::Kind;
use crate::tree::{LAYERS, crate_name};
use crate::{Finding, Tree};

/// Files, names, packages and recipes in backquotes that do not exist, and names that are not in the file of "`name` in `path`".
///
/// Paths are relative to the root, to a folder of crates, to a crate or to its `src`. In a row of a
/// table that begins with the names of crates, these are the crates.
pub fn missing_names(tree: &Tree, documents: &[&str]) -> Vec<Finding> {
    let defined = defined_names(tree);
    let all_crates: Vec<&str> = crates(tree).collect();
    let mut findings = Vec::new();
    for document in documents {
        for Span { line, row, text, place_of } in spans(text_of(tree, document)) {
            let first_cell = row.strip_prefix('|').and_then(|row| row.split('|').next());
            let mut crates = first_cell.map_or_else(Vec::new, code_spans);
            crates.retain(|name| all_crates.contains(name));
            let problem = match Reference::of(text) {
                Reference::Path(path) => {
                    let found = find_path(
                        tree,
                        path,
                        if crates.is_empty() { &all_crates } else { &crates },
                    );
                    let is_place =
                        |name: &str| found.iter().any(|path| has_name(text_of(tree, path), name));
                    match place_of {
                        _ if found.is_empty() => "no file or directory has this path".to_owned(),
                        Some(name) if !is_place(name) => format!("`{name}` is not there"),
                        _ => continue,
                    }
                }
                Reference::Name(name) if !defined.contains(name) => {
                    "nothing in the sources has this name".to_owned()
                }
                Reference::Command(command) if !is_known_command(tree, command) => {
                    "there is no such package or recipe of `just`".to_owned()
                }
                _ => continue,
            };
            let advice = format!("`{text}`: {problem}; write what is there now");
            findings.push(Finding { path: (*document).to_owned(), line, advice });
        }
    }
    findings
}

/// Crates that a document does not name in backquotes.
pub fn unnamed_crates(tree: &Tree, document: &str) -> Vec<Finding> {
    let named: HashSet<_> = code_spans(text_of(tree, document)).into_iter().collect();
    let finding = |name| Finding {
        path: document.to_owned(),
        line: 1,
        advice: format!("the crate `{name}` is missing: say in a row of the table what it is for"),
    };
    crates(tree).filter(|name| !named.contains(name)).map(finding).collect()
}

/// What a piece of code in a document names.
enum Reference<'a> {
    Path(&'a str),
    /// A function, type, constant or module.
    Name(&'a str),
    Command(&'a str),
    /// Words of other programs, flags, addresses.
    Other,
}

impl<'a> Reference<'a> {
    fn of(span: &'a str) -> Self {
        const ENDINGS: &[&str] = &[".rs", ".md", ".toml", ".proto", ".sh", ".ts", ".tsx", ".json"];
        let last = span.trim_end_matches("()").rsplit("::").next().unwrap_or(span);
        if span.contains(char::is_whitespace) {
            Reference::Command(span)
        } else if span.starts_with(['/', '.', '-', '$', '<']) || span.contains("://") {
            Reference::Other
        } else if span.contains('/') || ENDINGS.iter().any(|end| span.ends_with(end)) {
            Reference::Path(span.trim_end_matches('/'))
        } else if is_name(last)
            && last.contains(|c: char| c.is_ascii_lowercase())
            && last.contains(|c: char| c.is_ascii_uppercase() || c == '_')
        {
            Reference::Name(last)
        } else {
            Reference::Other
        }
    }
}

fn is_name(text: &str) -> bool {
    !text.is_empty() && text.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
}

fn has_name(text: &str, name: &str) -> bool {
    text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_').any(|word| word == name)
}

/// Everything that a path can mean.
fn find_path(tree: &Tree, path: &str, crates: &[&str]) -> Vec<String> {
    let inside = crates.iter().flat_map(|name| [format!("{name}/src/"), format!("{name}/")]);
    let inside = inside.chain([String::new()]);
    let roots = ["crates/", "testing/"].iter().chain(&LAYERS);
    let bases = inside.flat_map(|inside| roots.clone().map(move |root| format!("{root}{inside}")));
    let bases = bases.chain([String::new()]);
    bases.map(|base| format!("{base}{path}")).filter(|path| tree.paths.contains(path)).collect()
}

fn text_of<'a>(tree: &'a Tree, path: &str) -> &'a str {
    tree.texts.iter().find(|file| file.path == path).map_or("", |file| &file.text)
}

fn crates(tree: &Tree) -> impl Iterator<Item = &str> {
    tree.paths.iter().filter_map(|path| crate_name(path.strip_suffix("/Cargo.toml")?))
}

/// Names behind `fn`, `struct` and the like, and behind `::`, such as the variants of an enum.
fn defined_names(tree: &Tree) -> HashSet<&str> {
    let mut names = HashSet::new();
    for file in tree.texts_with("rs") {
        let mut before = [Kind::Symbol(' '), Kind::Symbol(' ')];
        for token in file.tokens() {
            if let Kind::Name(name) = token.kind
                && is_definition(&before)
            {
                names.insert(name);
            }
            before = [before[1].clone(), token.kind.clone()];
        }
    }
    names
}

/// Whether the name behind these two tokens is defined there.
fn is_definition(before: &[Kind<'_>; 2]) -> bool {
    const KEYWORDS: &[&str] =
        &["fn", "struct", "enum", "const", "static", "trait", "type", "union", "mod"];
    match before {
        [_, Kind::Name(keyword)] => KEYWORDS.contains(keyword),
        [Kind::Symbol(':'), Kind::Symbol(':')] | [Kind::Name("macro_rules"), _] => true,
        _ => false,
    }
}

fn is_known_command(tree: &Tree, command: &str) -> bool {
    let mut words = command.split_whitespace();
    if words.next() == Some("just") {
        let Some(recipe) = words.next() else { return true };
        return text_of(tree, "justfile").lines().any(|line| {
            line.strip_prefix(recipe)
                .is_some_and(|rest| rest.starts_with([':', ' ']) && rest.contains(':'))
        });
    }
    let mut packages = words.filter_map(|word| word.strip_prefix("retcd-"));
    packages.all(|name| crates(tree).any(|known| known == name))
}

/// Links of all Markdown files to files that do not exist, or to headings that their files do not have.
pub fn broken_links(tree: &Tree) -> Vec<Finding> {
    let documents = || tree.texts_with("md");
    let anchors: BTreeMap<_, _> =
        documents().map(|file| (file.path.as_str(), anchors(&file.text))).collect();
    let mut findings = Vec::new();
    for file in documents() {
        for (line, text) in prose(&file.text) {
            for target in link_targets(text) {
                if target.contains("://") || target.starts_with("mailto:") {
                    continue;
                }
                let (path, anchor) = target.split_once('#').unwrap_or((target, ""));
                let path = if path.is_empty() {
                    Some(file.path.clone())
                } else {
                    resolve(&file.path, path)
                };
                let problem = match path {
                    Some(path) if path.is_empty() || tree.paths.contains(&path) => {
                        let has_anchor = anchors
                            .get(path.as_str())
                            .is_none_or(|anchors| anchors.contains(anchor));
                        if anchor.is_empty() || has_anchor {
                            continue;
                        }
                        "has no such heading"
                    }
                    _ => "does not exist",
                };
                let advice =
                    format!("the target of the link `{target}` {problem}: link to where it is now");
                findings.push(Finding { path: file.path.clone(), line, advice });
            }
        }
    }
    findings
}

/// The path of a link from a document, relative to the root; `None` outside of the repository.
fn resolve(document: &str, link: &str) -> Option<String> {
    let mut parts: Vec<_> = document.split('/').collect();
    parts.pop();
    for part in link.split('/').filter(|part| !part.is_empty() && *part != ".") {
        if part == ".." {
            parts.pop()?;
        } else {
            parts.push(part);
        }
    }
    Some(parts.join("/"))
}

/// The lines of a Markdown file outside of fenced blocks, counted from 1.
fn prose(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let mut is_fenced = false;
    text.lines().enumerate().filter_map(move |(index, line)| {
        let is_fence = line.trim_start().starts_with("```");
        is_fenced ^= is_fence;
        (!is_fence && !is_fenced).then_some((index + 1, line))
    })
}

/// Code in backquotes.
struct Span<'a> {
    line: usize,
    /// The text of that line.
    row: &'a str,
    text: &'a str,
    /// For `path` in "`name` in `path`", the name.
    place_of: Option<&'a str>,
}

/// All code in backquotes. What is still open at the end of a line is left out.
fn spans(text: &str) -> Vec<Span<'_>> {
    let mut spans = Vec::new();
    let mut before: Option<&str> = None;
    let mut between = String::new();
    for (line, row) in prose(text) {
        let parts: Vec<_> = row.split('`').collect();
        for (index, &text) in parts.iter().enumerate() {
            if index % 2 == 0 || index + 1 == parts.len() {
                between.push_str(text);
                continue;
            }
            let place_of = before.filter(|name| between.trim() == "in" && is_name(name));
            spans.push(Span { line, row, text, place_of });
            before = Some(text);
            between.clear();
        }
        between.push(' ');
    }
    spans
}

fn code_spans(text: &str) -> Vec<&str> {
    spans(text).into_iter().map(|span| span.text).collect()
}

/// The targets of `[text](target)` and `[name]: target`.
fn link_targets(line: &str) -> Vec<&str> {
    let outside: Vec<_> = line.split('`').step_by(2).collect();
    let mut targets = Vec::new();
    for text in outside {
        let behind = text.split("](").skip(1).filter_map(|rest| rest.split([')', ' ']).next());
        targets.extend(behind);
    }
    let definition = line.strip_prefix('[').and_then(|rest| rest.split_once("]: "));
    targets.extend(definition.map(|(_, target)| target.trim()));
    targets
}

/// The anchors that GitHub gives the headings of a file, and those that it writes itself.
fn anchors(text: &str) -> HashSet<String> {
    let mut anchors = HashSet::new();
    for (_, line) in prose(text) {
        for attribute in ["<a id=\"", "<a name=\""] {
            anchors.extend(
                line.split(attribute)
                    .skip(1)
                    .filter_map(|rest| rest.split('"').next())
                    .map(str::to_owned),
            );
        }
        let title = line.trim_start_matches('#');
        if title.len() == line.len() || !title.starts_with(' ') {
            continue;
        }
        let anchor = heading_anchor(title.trim());
        let numbered = (1..).map(|number| format!("{anchor}-{number}"));
        let free = std::iter::once(anchor.clone())
            .chain(numbered)
            .find(|anchor| !anchors.contains(anchor));
        anchors.extend(free);
    }
    anchors
}

fn heading_anchor(title: &str) -> String {
    let mut anchor = String::new();
    let mut rest = title;
    while let Some(next) = rest.chars().next() {
        // Of a link in a heading, only the text counts.
        if let Some(behind) = rest.strip_prefix("](") {
            rest = behind.split_once(')').map_or("", |(_, behind)| behind);
            continue;
        }
        match next {
            ' ' => anchor.push('-'),
            '-' | '_' => anchor.push(next),
            _ if next.is_alphanumeric() => anchor.extend(next.to_lowercase()),
            _ => {}
        }
        rest = &rest[next.len_utf8()..];
    }
    anchor
}

#[cfg(test)]
mod tests {
    use super::*;

    fn missing(document: &str) -> Vec<String> {
        let tree = Tree::of(&[
            ("A.md", document),
            ("justfile", "check:\n    true\ntest *ARGS=\"\":\n"),
            (
                "crates/b/src/wal/writer.rs",
                "fn gate_auth() {} struct Backend; macro_rules! errors_of {} use Error::NoRoom;",
            ),
            ("crates/b/Cargo.toml", ""),
            ("crates/c/src/lib.rs", ""),
            ("crates/c/Cargo.toml", ""),
        ]);
        let spans = missing_names(&tree, &["A.md"]).into_iter().map(|finding| finding.advice);
        spans.filter_map(|advice| Some(advice.split('`').nth(1)?.to_owned())).collect()
    }

    #[test]
    fn paths_may_be_relative_to_a_crate() {
        assert_eq!(
            missing("`crates/b` `b/src/wal/writer.rs` `wal/writer.rs` `wal/` `src/wal`"),
            [""; 0]
        );
        assert_eq!(missing("`crates/d` `wal/reader.rs`\n`writer.rs` `reader.rs`").len(), 4);
        assert_eq!(missing("```\n`reader.rs`\n```\n`/health` `.snap` `--flag` `raft`"), [""; 0]);
    }

    #[test]
    fn a_place_has_the_name() {
        assert_eq!(
            missing("`gate_auth` in `wal/writer.rs`, `Backend`\nin `b/src/wal/writer.rs`"),
            [""; 0]
        );
        assert_eq!(missing("`gate_auth` in `c/src/lib.rs`, `Backend` in\n`c/src/lib.rs`").len(), 2);
    }

    #[test]
    fn a_row_about_a_crate_names_its_files() {
        assert_eq!(missing("| `c` | starts at | `lib.rs`, `crates/b` |"), [""; 0]);
        assert_eq!(missing("| `b` | starts at | `lib.rs`, `wal/writer.rs` |"), ["lib.rs"]);
    }

    #[test]
    fn names_are_defined() {
        assert_eq!(
            missing("`gate_auth()` `wal::Backend` `Error::NoRoom` `Backend` `errors_of`"),
            [""; 0]
        );
        assert_eq!(missing("`gate_door` `Backends` `Backend::missing_part`").len(), 3);
    }

    #[test]
    fn commands_name_packages_and_recipes() {
        assert_eq!(
            missing("`just check` `just test -p retcd-b` `UPDATE=1 cargo test -p retcd-c`"),
            [""; 0]
        );
        assert_eq!(missing("`just chec` `cargo test -p retcd-d`").len(), 2);
    }

    #[test]
    fn every_crate_is_named() {
        let unnamed = |text| {
            unnamed_crates(&Tree::of(&[("A.md", text), ("crates/b/Cargo.toml", "")]), "A.md").len()
        };
        assert_eq!((unnamed("| `b` | letters |"), unnamed("| b | letters |")), (0, 1));
    }

    fn broken(document: &str) -> usize {
        let other = "# The `log`, and more\n## Twice\n## Twice\n<a id=\"here\"></a>\n```\n# no heading\n```";
        broken_links(&Tree::of(&[("docs/a.md", document), ("docs/b.md", other), ("c/d.png", "")]))
            .len()
    }

    #[test]
    fn links_lead_to_files() {
        assert_eq!(
            broken(
                "[a](b.md), [b](../c/d.png), [c](../c) and [d](https://example.com/x.md) `[e](f.md)`"
            ),
            0
        );
        assert_eq!(broken("[a](c.md), [b](../d.png)\n[c](../../c)\n\n[d]: e.md"), 4);
    }

    #[test]
    fn anchors_lead_to_headings() {
        assert_eq!(
            broken("# Own\n[a](#own) [b](b.md#the-log-and-more) [c](b.md#twice-1) [d](b.md#here)"),
            0
        );
        assert_eq!(broken("[a](#own) [b](b.md#log) [c](b.md#twice-2) [d](b.md#no-heading)"), 4);
    }
}
