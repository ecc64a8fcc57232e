//! YAML as etcd reads it: the first document of a file, with the plain texts of YAML 1.1.
//!
//! `yes` and `off` are booleans there, `010` is eight and `1_000` a thousand. A [`Scalar`] keeps its text beside that
//! meaning, as a setting may want the one or the other: a member can be called `0123` or `on`.

use std::fmt;

use serde::de::{self, Deserialize, Deserializer, MapAccess, SeqAccess};
use serde_saphyr::{DuplicateKeyPolicy, MergeKeyPolicy, NonFiniteFloatPolicy, Spanned};

#[derive(Debug, Clone, PartialEq)]
pub(super) enum Node {
    Scalar(Scalar),
    List(Vec<Node>),
    Map(Map),
}

#[derive(Debug, Clone, PartialEq)]
pub(super) struct Scalar {
    /// As written, without quotes.
    pub(super) text: String,
    pub(super) meaning: Meaning,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Meaning {
    Null,
    Bool(bool),
    Integer(i128),
    Float(f64),
    /// Quoted, or nothing else.
    Text,
}

/// Pairs in the order of the file.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct Map(Vec<(String, Node)>);

impl Map {
    /// Finds a key in any letter case, as Go does. Of several the one in lower-case letters counts, and the last of equals.
    pub(super) fn get(&self, key: &str) -> Option<&Node> {
        let fitting = self.0.iter().filter(|(name, _)| name.eq_ignore_ascii_case(key));
        fitting.max_by(|(left, _), (right, _)| left.cmp(right)).map(|(_, node)| node)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&str, &Node)> {
        self.0.iter().map(|(key, node)| (key.as_str(), node))
    }
}

/// The documents after the first, up to any error. Go never reads them.
pub(super) fn later_documents(bytes: &[u8]) -> Vec<Node> {
    let text = decode(bytes).unwrap_or_default();
    documents(&text).map_while(Result::ok).skip(1).collect()
}

/// Reads the first document; none if it is empty.
pub(super) fn read(bytes: &[u8]) -> Result<Option<Node>, String> {
    let root = documents(&decode(bytes)?).next().transpose()?;
    Ok(root.filter(|root| !matches!(root, Node::Scalar(Scalar { meaning: Meaning::Null, .. }))))
}

/// Converts the first document of a YAML file to JSON. All scalars become strings,
/// and keys with a null value are left out.
///
/// # Errors
/// The encoding or the syntax is invalid.
pub fn yaml_to_json(bytes: &[u8]) -> Result<serde_json::Value, String> {
    Ok(read(bytes)?.map_or_default(to_json))
}

fn to_json(node: Node) -> serde_json::Value {
    match node {
        Node::Scalar(Scalar { meaning: Meaning::Null, .. }) => serde_json::Value::Null,
        Node::Scalar(scalar) => scalar.text.into(),
        Node::List(nodes) => nodes.into_iter().map(to_json).collect(),
        Node::Map(Map(pairs)) => {
            let pairs = pairs.into_iter().map(|(key, node)| (key, to_json(node)));
            pairs.filter(|(_, value)| !value.is_null()).collect()
        }
    }
}

/// YAML 1.1 has three more line breaks than the parser's 1.2.
fn decode(bytes: &[u8]) -> Result<String, String> {
    let text = retcd_text::decode(bytes).map_err(|error| error.to_string())?;
    Ok(text.replace(['\u{85}', '\u{2028}', '\u{2029}'], "\n"))
}

fn documents(source: &str) -> impl Iterator<Item = Result<Node, String>> {
    let options = serde_saphyr::options! {
        // A repeated key may hide a safeguard, which `file.rs` reports.
        duplicate_keys: DuplicateKeyPolicy::PassThrough,
        merge_keys: MergeKeyPolicy::AsOrdinary,
        legacy_octal_numbers: true,
        non_finite_float_policy: NonFiniteFloatPolicy::PassThrough,
        null_as_string: true,
        skip_null_documents: false,
        // The lines around an error may have a password.
        with_snippet: false,
    };
    serde_saphyr::iter_from_str_with_options(source, options)
        .map(|root| node(root.map_err(|error| error.to_string())?, source))
}

fn node(parsed: Spanned<Parsed>, source: &str) -> Result<Node, String> {
    let span = parsed.defined.span();
    let [start, len] = [span.byte_offset(), span.byte_len()]
        .map(|it| it.and_then(|it| usize::try_from(it).ok()).unwrap_or(0));
    let written = source.get(start..start + len).unwrap_or_default();
    Ok(match parsed.value {
        Parsed::Text(text) => {
            // `08` is no octal number. The library takes it for text, and etcd for a decimal.
            let number = written.parse::<u32>().ok().filter(|_| written.starts_with('0'));
            let meaning = number.map_or(Meaning::Text, |it| Meaning::Float(it.into()));
            Node::Scalar(Scalar { text, meaning })
        }
        Parsed::Plain(meaning) => Node::Scalar(Scalar { text: written.to_owned(), meaning }),
        Parsed::List(items) => {
            Node::List(items.into_iter().map(|it| node(it, source)).collect::<Result<_, _>>()?)
        }
        Parsed::Map(entries) => {
            let mut pairs = Vec::new();
            for (key, value) in entries {
                match node(value, source)? {
                    maps if key == "<<" => merge(&mut pairs, maps)?,
                    value => pairs.push((key, value)),
                }
            }
            Node::Map(Map(pairs))
        }
    })
}

/// `<<` takes over the pairs of another mapping, or of several, the first of which counts most.
/// As in etcd, they replace the keys before it. The library's merge would keep those, so the same
/// file would configure another member.
fn merge(pairs: &mut Vec<(String, Node)>, value: Node) -> Result<(), String> {
    match value {
        Node::Map(map) => pairs.extend(map.0),
        Node::List(maps) => maps.into_iter().rev().try_for_each(|map| merge(pairs, map))?,
        Node::Scalar(_) => return Err("only mappings can be merged".to_owned()),
    }
    Ok(())
}

/// A node as the library reports it: a number or a boolean comes without its text.
enum Parsed {
    Text(String),
    Plain(Meaning),
    List(Vec<Spanned<Parsed>>),
    Map(Vec<(String, Spanned<Parsed>)>),
}

impl<'de> Deserialize<'de> for Parsed {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(Visitor)
    }
}

struct Visitor;

impl<'de> de::Visitor<'de> for Visitor {
    type Value = Parsed;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a YAML value")
    }

    fn visit_str<E>(self, text: &str) -> Result<Parsed, E> {
        Ok(Parsed::Text(text.to_owned()))
    }

    fn visit_unit<E>(self) -> Result<Parsed, E> {
        Ok(Parsed::Plain(Meaning::Null))
    }

    fn visit_bool<E>(self, value: bool) -> Result<Parsed, E> {
        Ok(Parsed::Plain(Meaning::Bool(value)))
    }

    fn visit_i64<E>(self, number: i64) -> Result<Parsed, E> {
        Ok(Parsed::Plain(Meaning::Integer(number.into())))
    }

    fn visit_u64<E>(self, number: u64) -> Result<Parsed, E> {
        Ok(Parsed::Plain(Meaning::Integer(number.into())))
    }

    fn visit_i128<E>(self, number: i128) -> Result<Parsed, E> {
        Ok(Parsed::Plain(Meaning::Integer(number)))
    }

    fn visit_u128<E>(self, number: u128) -> Result<Parsed, E> {
        Ok(Parsed::Plain(number.try_into().map_or(Meaning::Text, Meaning::Integer)))
    }

    fn visit_f64<E>(self, number: f64) -> Result<Parsed, E> {
        Ok(Parsed::Plain(if number.is_finite() { Meaning::Float(number) } else { Meaning::Text }))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Parsed, A::Error> {
        let items = std::iter::from_fn(|| items.next_element().transpose());
        items.collect::<Result<_, _>>().map(Parsed::List)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Parsed, A::Error> {
        let entries = std::iter::from_fn(|| entries.next_entry().transpose());
        entries.collect::<Result<_, _>>().map(Parsed::Map)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn root(text: &str) -> Map {
        match read(text.as_bytes()) {
            Ok(Some(Node::Map(map))) => map,
            other => panic!("{text:?} gives {other:?}"),
        }
    }

    fn scalar(text: &str) -> Scalar {
        match root(&format!("key: {text}")).get("key") {
            Some(Node::Scalar(scalar)) => scalar.clone(),
            other => panic!("{text:?} gives {other:?}"),
        }
    }

    #[test]
    fn plain_texts_mean_what_yaml_1_1_says() {
        for (text, meaning) in [
            ("", Meaning::Null),
            ("~", Meaning::Null),
            ("yes", Meaning::Bool(true)),
            ("Off", Meaning::Bool(false)),
            ("yEs", Meaning::Bool(true)),
            ("010", Meaning::Integer(8)),
            ("0o17", Meaning::Integer(15)),
            ("-0x1f", Meaning::Integer(-31)),
            ("1_000", Meaning::Integer(1000)),
            ("18446744073709551615", Meaning::Integer(u64::MAX.into())),
            ("08", Meaning::Float(8.0)),
            ("1.10", Meaning::Float(1.1)),
            ("8.589934592e+09", Meaning::Float(8_589_934_592.0)),
            (".5", Meaning::Float(0.5)),
            ("+inf", Meaning::Text),
            ("1e999", Meaning::Text),
            ("2024-01-02", Meaning::Text),
            ("10.0.0.1", Meaning::Text),
            ("'10'", Meaning::Text),
            ("!!str 10", Meaning::Text),
            ("!!int '10'", Meaning::Integer(10)),
        ] {
            assert_eq!(scalar(text).meaning, meaning, "{text}");
        }
        for text in ["0123", "on", "12e4567", &"9".repeat(39)] {
            assert_eq!(scalar(&format!("&a {text} # ö")).text, text);
        }
        assert_eq!(scalar("'it''s'").text, "it's");
        assert_eq!(scalar("!!binary aGk=").text, "hi");
    }

    #[test]
    fn only_the_first_document_counts_and_of_equal_keys_the_last() {
        let map = root("---\na: 1\nA: 0\na: 2\n---\nb: [\n");
        let Some(Node::Scalar(a)) = map.get("a") else { panic!() };
        assert_eq!(a.text, "2");
        assert_eq!(map.get("A"), map.get("a"), "letter case does not matter");
        assert_eq!(map.get("b"), None);
        for empty in ["", "# nothing", "---", "~", "---\n...\na: 1"] {
            assert_eq!(read(empty.as_bytes()), Ok(None), "{empty:?}");
        }
    }

    #[test]
    fn aliases_and_merges() {
        let map = root("a: &a {x: 1, y: 1}\nb:\n  x: 2\n  <<: *a\n  y: 3\nc: *a\n");
        assert_eq!(map.get("c"), map.get("a"));
        let Some(Node::Map(b)) = map.get("b") else { panic!() };
        let texts = ["x", "y"].map(|key| match b.get(key) {
            Some(Node::Scalar(scalar)) => scalar.text.clone(),
            other => panic!("{other:?}"),
        });
        assert_eq!(texts, ["1", "3"]);
        assert!(read(b"a: &a [*a]").is_err());
        assert!(read(b"a:\n  <<: 1").is_err());
    }

    #[test]
    fn an_error_names_the_line_and_quotes_no_value() {
        for text in ["a: 1\npassword: s3cret: x", "a: 1\npassword: s3cret\x01"] {
            let error = read(text.as_bytes()).unwrap_err();
            assert!(error.contains("at line 2") && !error.contains("s3cret"), "{error}");
        }
    }

    #[test]
    fn files_as_editors_save_them() {
        let clean = read("name: Köln\nb: 1\n".as_bytes()).unwrap();
        let text = "name: Köln\r\nb: 1\r\n";
        let units = |unit: fn(u16) -> [u8; 2]| {
            let units = ["\u{feff}", text].concat().encode_utf16().collect::<Vec<_>>();
            units.into_iter().flat_map(unit).collect::<Vec<u8>>()
        };
        for (how, bytes) in [
            ("of Windows", text.into()),
            ("of an old Mac", text.replace("\r\n", "\r").into_bytes()),
            ("of a mainframe", text.replace("\r\n", "\u{85}").into_bytes()),
            ("with a mark", ["\u{feff}", text].concat().into_bytes()),
            ("in UTF-16", units(u16::to_le_bytes)),
            ("in UTF-16 of big ends", units(u16::to_be_bytes)),
        ] {
            assert_eq!(read(&bytes).unwrap(), clean, "{how}");
        }
        let error = read(b"a: 1\nname: K\xf6ln\n").unwrap_err();
        assert_eq!(error, "line 2 is not UTF-8: save the file in that encoding");
        let unmarked: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        assert!(read(&unmarked).is_err());
        assert!(read(b"a: 1\0b: 2").unwrap_err().starts_with("line 1 has a control character"));
    }
}
