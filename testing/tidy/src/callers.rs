//! Public items without a caller. The compiler warns of private ones only, and no other workspace uses these crates.

use std::collections::HashSet;

use crate::shipped::shipped;
use crate::tokens::{Kind, Token};
use crate::tree::crate_name;
use crate::{Finding, Tree};

/// Public items whose name is only defined and never used, not even in tests. Crates in `published` have callers elsewhere.
pub fn missing(tree: &Tree, published: &[&str]) -> Vec<Finding> {
    let used: HashSet<&str> =
        tree.texts_with("rs").flat_map(|file| used_names(file.tokens())).collect();
    let mut findings = Vec::new();
    for (file, tokens) in shipped(tree) {
        if published.iter().any(|name| file.crate_of_source().and_then(crate_name) == Some(name)) {
            continue;
        }
        for (line, name) in
            public_items(&tokens).into_iter().filter(|(_, name)| !used.contains(name))
        {
            let advice = format!("nothing uses `{name}`: remove it");
            findings.push(Finding { path: file.path.clone(), line, advice });
        }
    }
    findings
}

/// The names in a source that are neither defined there nor only passed on by a `pub use`. A text may use a name in a format
/// string or an attribute.
fn used_names<'a>(tokens: &'a [Token<'_>]) -> Vec<&'a str> {
    let mut names = Vec::new();
    let mut is_passed_on = false;
    let mut before = None;
    for token in tokens {
        match &token.kind {
            Kind::Symbol(';') => is_passed_on = false,
            Kind::Name("use") if before == Some("pub") => is_passed_on = true,
            Kind::Name(name) => {
                let is_defined = before.is_some_and(|keyword| ITEMS.contains(&keyword));
                names.extend((!is_passed_on && !is_defined).then_some(*name));
            }
            Kind::Text(text) => {
                names.extend(text.split(|c: char| !c.is_alphanumeric() && c != '_'));
            }
            Kind::Symbol(_) => {}
        }
        before = if let Kind::Name(name) = token.kind { Some(name) } else { None };
    }
    names
}

/// Line and name of each item that is `pub` without a restriction.
fn public_items<'a>(tokens: &[Token<'a>]) -> Vec<(usize, &'a str)> {
    let mut items = Vec::new();
    for (index, token) in
        tokens.iter().enumerate().filter(|(_, token)| token.kind == Kind::Name("pub"))
    {
        let names = tokens[index + 1..].iter().map_while(|token| match token.kind {
            Kind::Name(name) => Some(name),
            _ => None,
        });
        let names: Vec<_> = names.take(5).collect();
        let keyword = names.iter().rposition(|name| ITEMS.contains(name));
        if let Some(name) = keyword.and_then(|keyword| names.get(keyword + 1)) {
            items.push((token.line, *name));
        }
    }
    items
}

const ITEMS: &[&str] = &["fn", "struct", "enum", "const", "static", "trait", "type", "union"];

#[cfg(test)]
mod tests {
    use super::*;

    fn found(source: &str) -> Vec<String> {
        let files = [
            ("crates/a/src/lib.rs", source),
            ("crates/a/tests/b.rs", "fn b() { tested(); }"),
            ("crates/published/src/lib.rs", "pub fn for_others() {}"),
        ];
        missing(&Tree::of(&files), &["published"])
            .into_iter()
            .map(|finding| finding.advice)
            .collect()
    }

    #[test]
    fn items_without_a_caller_are_found() {
        for item in [
            "fn x()",
            "const fn x()",
            "async fn x()",
            "struct x",
            "const x",
            "static x",
            "trait x",
            "type x",
            "enum x",
        ] {
            assert_eq!(
                found(&format!("pub {item} {{}} // x")),
                ["nothing uses `x`: remove it"],
                "{item}"
            );
        }
        assert_eq!(found("pub use b::x; mod b { pub fn x() {} }").len(), 1);
        assert_eq!(found("impl A { pub fn x() {} } impl B { pub fn x() {} }").len(), 2);
    }

    #[test]
    fn callers_may_be_tests_and_texts() {
        for source in [
            "pub fn tested() {}",
            "pub const X: u8 = 1; fn y() { z(\"{X}\") }",
            "pub(crate) fn x() {}",
        ] {
            assert_eq!(found(source), [""; 0], "{source}");
        }
    }
}
