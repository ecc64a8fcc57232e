//! The tokens of Rust source text as a flat list, without comments.

use proc_macro2::{Delimiter, TokenStream, TokenTree};

/// A token and the line that it begins in, counted from 1. A bracket has the line of its group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Token<'a> {
    pub(crate) line: usize,
    pub(crate) kind: Kind<'a>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Kind<'a> {
    /// An identifier or a keyword.
    Name(&'a str),
    /// A string literal. Of the escapes, only quotes, backslashes and continued lines are resolved: these differ between two ways
    /// to write the same text.
    Text(String),
    /// Any other character. Numbers, lifetimes and character literals are left out.
    Symbol(char),
}

/// The tokens of a source file. Their names are leaked, so call this once per file.
pub(crate) fn tokens(source: &str) -> Vec<Token<'static>> {
    let mut tokens = Vec::new();
    flatten(source.parse().expect("the compiler accepts the source"), &mut tokens);
    tokens
}

fn flatten(stream: TokenStream, tokens: &mut Vec<Token<'static>>) {
    let mut trees = stream.into_iter();
    while let Some(tree) = trees.next() {
        let line = tree.span().start().line;
        let kind = match tree {
            TokenTree::Group(group) => {
                let (open, close) = match group.delimiter() {
                    Delimiter::Parenthesis | Delimiter::None => ('(', ')'),
                    Delimiter::Brace => ('{', '}'),
                    Delimiter::Bracket => ('[', ']'),
                };
                tokens.push(Token { line, kind: Kind::Symbol(open) });
                flatten(group.stream(), tokens);
                Some(Kind::Symbol(close))
            }
            TokenTree::Ident(name) => {
                Some(Kind::Name(name.to_string().leak().trim_start_matches("r#")))
            }
            TokenTree::Literal(literal) => text(&literal.to_string()).map(Kind::Text),
            TokenTree::Punct(symbol) => match symbol.as_char() {
                '\'' => trees.next().and(None),
                // A doc comment arrives as an attribute, whose tokens all have the comment's span.
                '#' if symbol.span().end().column != symbol.span().start().column + 1 => {
                    trees.find(|tree| matches!(tree, TokenTree::Group(_))).and(None)
                }
                symbol => Some(Kind::Symbol(symbol)),
            },
        };
        tokens.extend(kind.map(|kind| Token { line, kind }));
    }
}

/// The content of a string literal, or `None` for another literal.
fn text(literal: &str) -> Option<String> {
    let (prefix, rest) = literal.split_once('"')?;
    let (text, _) = rest.rsplit_once('"')?;
    if prefix.contains('r') {
        return Some(text.to_owned());
    }
    let mut lines = text.split("\\\n");
    let joined: String = lines.next().into_iter().chain(lines.map(str::trim_start)).collect();
    Some(joined.replace("\\\"", "\"").replace("\\\\", "\\"))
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
            "1:fn 1:a 1:( 1:) 1:{ 2:b 2:( 2:\"cd\" 2:) 3:; 3:e 1:}"
        );
    }

    #[test]
    fn comments_numbers_characters_and_lifetimes_are_left_out() {
        assert_eq!(
            shown(
                "a /** b */ /*! b */ // b \"\n/* c /* d */ e */ 0x1f 'f' '\\'' '\\u{1F600}' 'g 'ü' r#h"
            ),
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
}
