//! Tells shipped code from tests.

use crate::tokens::{Kind, Token};
use crate::{TextFile, Tree};

/// The sources of all crates without their tests: neither `tests/` nor what `#[cfg(test)]` hides.
pub(crate) fn shipped(tree: &Tree) -> Vec<(&TextFile, Vec<Token<'_>>)> {
    let mut tests = Vec::new();
    let mut sources = Vec::new();
    for file in tree.texts.iter().filter(|file| file.crate_of_source().is_some()) {
        let (shipped, modules) = split_tests(file.tokens());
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tokens::tokens;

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
