//! Tokens of Rust source text, without comments: enough to tell names from string literals and shipped code from tests.

use crate::{TextFile, Tree};

/// The sources of all crates without their tests: neither `tests/` nor what `#[cfg(test)]` hides.
pub fn shipped(tree: &Tree) -> Vec<(&TextFile, Vec<Token<'_>>)> {
    let mut tests = Vec::new();
    let mut sources = Vec::new();
    for file in tree.texts.iter().filter(|file| file.crate_of_source().is_some()) {
        let (shipped, modules) = split_tests(&tokens(&file.text));
        let root =
            ["/mod.rs", "/lib.rs", "/main.rs"].iter().find_map(|name| file.path.strip_suffix(name));
        let directory = root.or_else(|| file.path.strip_suffix(".rs")).unwrap_or(&file.path);
        tests.extend(
            modules
                .iter()
                .flat_map(|name| ["/", ".rs"].map(|end| format!("{directory}/{name}{end}"))),
        );
        sources.push((file, shipped));
    }
    sources.retain(|(file, _)| !tests.iter().any(|test| file.path.starts_with(test)));
    sources
}

/// A token and the line that it begins in, counted from 1.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Token<'a> {
    pub line: usize,
    pub kind: Kind<'a>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Kind<'a> {
    /// An identifier or a keyword.
    Name(&'a str),
    /// A string literal. Of the escapes, only quotes, backslashes and continued lines are resolved: these differ between two ways
    /// to write the same text.
    Text(String),
    /// Any other character. Numbers, lifetimes and character literals are left out.
    Symbol(char),
}

/// The tokens of a source file.
pub fn tokens(source: &str) -> Vec<Token<'_>> {
    let mut lexer = Lexer { source, at: 0, line: 1 };
    std::iter::from_fn(|| lexer.next_token()).collect()
}

/// The same tokens without the items behind `#[cfg(test)]`, and the names of modules among these that have files of their own.
fn split_tests<'a>(tokens: &[Token<'a>]) -> (Vec<Token<'a>>, Vec<&'a str>) {
    let (mut shipped, mut modules) = (Vec::new(), Vec::new());
    let mut at = 0;
    while let Some(token) = tokens.get(at) {
        if !begins_test(&tokens[at..]) {
            shipped.push(token.clone());
            at += 1;
            continue;
        }
        let length = item_length(&tokens[at..]);
        if let [
            ..,
            Token { kind: Kind::Name("mod"), .. },
            Token { kind: Kind::Name(name), .. },
            end,
        ] = &tokens[at..at + length]
            && end.kind == Kind::Symbol(';')
        {
            modules.push(*name);
        }
        at += length;
    }
    (shipped, modules)
}

/// Whether an attribute `#[cfg(test)]` or `#[cfg(all(test, ...))]` stands here.
fn begins_test(tokens: &[Token<'_>]) -> bool {
    let kinds = |count| tokens.iter().take(count).map(|token| &token.kind);
    let plain = [
        Kind::Symbol('#'),
        Kind::Symbol('['),
        Kind::Name("cfg"),
        Kind::Symbol('('),
        Kind::Name("test"),
    ];
    let all = [
        Kind::Symbol('#'),
        Kind::Symbol('['),
        Kind::Name("cfg"),
        Kind::Symbol('('),
        Kind::Name("all"),
        Kind::Symbol('('),
        Kind::Name("test"),
    ];
    kinds(plain.len()).eq(&plain) || kinds(all.len()).eq(&all)
}

/// How many tokens an item takes, with the attributes before it: it ends with a semicolon or a block outside of all brackets.
/// A field or an argument ends with a comma.
fn item_length(tokens: &[Token<'_>]) -> usize {
    let mut depth = 0_usize;
    for (index, token) in tokens.iter().enumerate() {
        match token.kind {
            Kind::Symbol('(' | '[' | '{') => depth += 1,
            Kind::Symbol(')' | ']' | '}') if depth == 0 => return index,
            Kind::Symbol('}') if depth == 1 => return index + 1,
            Kind::Symbol(')' | ']' | '}') => depth -= 1,
            Kind::Symbol(';' | ',') if depth == 0 => return index + 1,
            _ => {}
        }
    }
    tokens.len()
}

struct Lexer<'a> {
    source: &'a str,
    at: usize,
    line: usize,
}

impl<'a> Lexer<'a> {
    fn next_token(&mut self) -> Option<Token<'a>> {
        loop {
            let rest = self.rest();
            let line = self.line;
            let first = rest.chars().next()?;
            if first.is_whitespace() {
                self.take(first.len_utf8());
            } else if rest.starts_with("//") {
                self.take(rest.find('\n').unwrap_or(rest.len()));
            } else if rest.starts_with("/*") {
                self.take(block_comment(rest));
            } else if let Some((hashes, prefix)) = raw_string(rest) {
                let end = format!("\"{}", "#".repeat(hashes));
                let length = rest[prefix..].find(&end).unwrap_or(rest.len() - prefix);
                let text = rest[prefix..prefix + length].to_owned();
                self.take((prefix + length + end.len()).min(rest.len()));
                return Some(Token { line, kind: Kind::Text(text) });
            } else if first == '"' || rest.starts_with("b\"") || rest.starts_with("c\"") {
                self.take(rest.find('"').map_or(0, |quote| quote + 1));
                return Some(Token { line, kind: Kind::Text(self.string()) });
            } else if first == '\'' {
                self.take(quoted(rest));
            } else if first.is_alphanumeric() || first == '_' {
                let end =
                    rest.find(|c: char| !c.is_alphanumeric() && c != '_').unwrap_or(rest.len());
                let name = self.take(end);
                if name == "r" && self.rest().starts_with('#') {
                    self.take(1);
                } else if !first.is_ascii_digit() {
                    return Some(Token { line, kind: Kind::Name(name) });
                }
            } else {
                self.take(first.len_utf8());
                return Some(Token { line, kind: Kind::Symbol(first) });
            }
        }
    }

    fn rest(&self) -> &'a str {
        &self.source[self.at..]
    }

    fn take(&mut self, length: usize) -> &'a str {
        let taken = &self.rest()[..length];
        self.at += length;
        self.line += taken.matches('\n').count();
        taken
    }

    /// The rest of a string literal behind its first quote.
    fn string(&mut self) -> String {
        let mut text = String::new();
        loop {
            let rest = self.rest();
            let end = rest.find(['"', '\\']).unwrap_or(rest.len());
            text.push_str(self.take(end));
            let mut next = self.rest().chars();
            let (Some('\\'), Some(escaped)) = (next.next(), next.next()) else {
                self.take(self.rest().len().min(1));
                return text;
            };
            self.take(1 + escaped.len_utf8());
            match escaped {
                '"' | '\\' => text.push(escaped),
                '\n' => {
                    let rest = self.rest();
                    self.take(rest.len() - rest.trim_start().len());
                }
                _ => text.extend(['\\', escaped]),
            }
        }
    }
}

/// The length of a block comment, which may hold others.
fn block_comment(text: &str) -> usize {
    let (mut depth, mut at) = (0_usize, 0);
    while let Some(next) = text[at..].find(['/', '*']) {
        at += next;
        if text[at..].starts_with("/*") {
            depth += 1;
            at += 2;
        } else if text[at..].starts_with("*/") {
            depth -= 1;
            at += 2;
            if depth == 0 {
                return at;
            }
        } else {
            at += 1;
        }
    }
    text.len()
}

/// For `r"`, `br##"` and the like: the number of hashes, and the length up to and including the quote.
fn raw_string(text: &str) -> Option<(usize, usize)> {
    let marked = ["r", "br", "cr"].into_iter().find_map(|prefix| text.strip_prefix(prefix))?;
    let quote = marked.trim_start_matches('#').strip_prefix('"')?;
    let hashes = marked.len() - quote.len() - 1;
    Some((hashes, text.len() - quote.len()))
}

/// The length of a character literal, or of the quote and the name of a lifetime.
fn quoted(text: &str) -> usize {
    let mut inner = text.char_indices().skip(1);
    match (inner.next(), inner.next()) {
        // The character behind the backslash may be a quote.
        (Some((_, '\\')), Some((at, escaped))) => {
            let behind = at + escaped.len_utf8();
            text[behind..].find('\'').map_or(text.len(), |end| behind + end + 1)
        }
        (Some(_), Some((end, '\''))) => end + 1,
        _ => text[1..]
            .find(|c: char| !c.is_alphanumeric() && c != '_')
            .map_or(text.len(), |end| end + 1),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(source: &str) -> String {
        let shown = |token: &Token<'_>| match &token.kind {
            Kind::Name(name) => format!("{}:{name}", token.line),
            Kind::Text(text) => format!("{}:{text:?}", token.line),
            Kind::Symbol(symbol) => format!("{}:{symbol}", token.line),
        };
        tokens(source).iter().map(shown).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn names_texts_and_symbols_have_lines() {
        assert_eq!(
            shown("fn a() {\n  b(\"c\\\n   d\"); e }"),
            "1:fn 1:a 1:( 1:) 1:{ 2:b 2:( 2:\"cd\" 3:) 3:; 3:e 3:}"
        );
    }

    #[test]
    fn comments_numbers_characters_and_lifetimes_are_left_out() {
        assert_eq!(
            shown("a // b \"\n/* c /* d */ e */ 0x1f 'f' '\\'' '\\u{1F600}' 'g 'ü' r#h"),
            "1:a 2:h"
        );
    }

    #[test]
    fn texts_are_equal_however_they_are_written() {
        assert_eq!(
            shown(r##""a \"b\" c" r#"a "b" c"# br"a" b"a""##),
            r#"1:"a \"b\" c" 1:"a \"b\" c" 1:"a" 1:"a""#
        );
    }

    #[test]
    fn modules_of_tests_are_not_shipped() {
        let tree = Tree::of(&[
            ("crates/a/src/lib.rs", "#[cfg(test)] mod b; mod c;"),
            ("crates/a/src/b.rs", "x"),
            ("crates/a/src/b/d.rs", "x"),
            ("crates/a/src/c.rs", "#[cfg(test)] mod e;"),
            ("crates/a/src/c/e.rs", "x"),
            ("crates/a/tests/f.rs", "x"),
        ]);
        let paths: Vec<_> = shipped(&tree).iter().map(|(file, _)| file.path.as_str()).collect();
        assert_eq!(paths, ["crates/a/src/lib.rs", "crates/a/src/c.rs"]);
    }

    #[test]
    fn tests_are_split_off() {
        let source = "a; #[cfg(test)] #[path = \"x\"] mod b; #[cfg(all(test, unix))] mod c { d; } #[cfg(test)] fn e() -> [u8; 2] { f } g";
        let tokens = tokens(source);
        let (shipped, modules) = split_tests(&tokens);
        let names = shipped.iter().filter(|token| matches!(token.kind, Kind::Name(_))).count();
        assert_eq!((names, modules), (2, vec!["b"]));
    }
}
