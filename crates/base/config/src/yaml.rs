//! YAML as etcd reads it: the first document of a file, with the plain texts of YAML 1.1.
//!
//! `yes` and `off` are booleans there, `010` is eight and `1_000` a thousand. A [`Scalar`] keeps its text beside that
//! meaning, as a setting may want the one or the other: a member can be called `0123` or `on`.

use std::collections::HashMap;

use base64::Engine;
use base64::prelude::BASE64_STANDARD as BASE64;
use granit_parser::{Event, Parser, ScalarStyle, StrInput, Tag};
use retcd_go_format::number;

/// More than any configuration has; aliases of aliases would make any number.
const NODES_MAX: usize = 100_000;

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
    /// The key `<<`.
    Merge,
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
    let mut reader =
        Reader { events: Parser::new_from_str(&text), anchors: HashMap::new(), nodes: 0 };
    let documents = std::iter::from_fn(|| {
        while !matches!(reader.next().ok()?, Event::DocumentStart { .. }) {}
        reader.next().and_then(|event| reader.node(event)).ok()
    });
    documents.skip(1).collect()
}

/// Reads the first document; none if it is empty.
pub(super) fn read(bytes: &[u8]) -> Result<Option<Node>, String> {
    let text = decode(bytes)?;
    let mut reader =
        Reader { events: Parser::new_from_str(&text), anchors: HashMap::new(), nodes: 0 };
    loop {
        match reader.next()? {
            Event::StreamEnd { .. } | Event::DocumentEnd { .. } => return Ok(None),
            Event::StreamStart { .. } | Event::DocumentStart { .. } => {}
            event => {
                let root = reader.node(event)?;
                let is_null = matches!(&root, Node::Scalar(root) if root.meaning == Meaning::Null);
                return Ok((!is_null).then_some(root));
            }
        }
    }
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

struct Reader<'a> {
    events: Parser<'a, StrInput<'a>>,
    /// With the number of nodes in each.
    anchors: HashMap<usize, (Node, usize)>,
    nodes: usize,
}

impl<'a> Reader<'a> {
    fn next(&mut self) -> Result<Event<'a>, String> {
        match self.events.next_event() {
            Some(Ok((event, _))) => Ok(event),
            Some(Err(error)) => Err(error.to_string()),
            None => Err("unexpected end of the file".to_owned()),
        }
    }

    /// The node that begins with `event`. The parser limits how deep they are nested.
    fn node(&mut self, event: Event<'a>) -> Result<Node, String> {
        let before = self.nodes;
        self.count(1)?;
        let (anchor, node) = match event {
            Event::Scalar { value, style, anchor_id, tag, .. } => {
                (anchor_id, Node::Scalar(scalar(value.into_owned(), style, tag.as_deref())?))
            }
            Event::SequenceStart { anchor_id, .. } => (anchor_id, Node::List(self.list()?)),
            Event::MappingStart { anchor_id, .. } => (anchor_id, Node::Map(self.map()?)),
            Event::Alias { anchor_id, .. } => {
                let (node, nodes) =
                    self.anchors.get(&anchor_id).cloned().ok_or("an anchor contains itself")?;
                self.count(nodes)?;
                return Ok(node);
            }
            other => return Err(format!("did not expect {other:?}")),
        };
        if anchor > 0 {
            self.anchors.insert(anchor, (node.clone(), self.nodes - before));
        }
        Ok(node)
    }

    fn list(&mut self) -> Result<Vec<Node>, String> {
        let mut nodes = Vec::new();
        loop {
            match self.next()? {
                Event::SequenceEnd { .. } => return Ok(nodes),
                event => nodes.push(self.node(event)?),
            }
        }
    }

    fn map(&mut self) -> Result<Map, String> {
        let mut pairs = Vec::new();
        loop {
            let key = match self.next()? {
                Event::MappingEnd { .. } => return Ok(Map(pairs)),
                event => self.node(event)?,
            };
            let event = self.next()?;
            let value = self.node(event)?;
            match key {
                Node::Scalar(key) if key.meaning == Meaning::Merge => {
                    merge(&mut pairs, value)?;
                }
                Node::Scalar(key) => pairs.push((key.text, value)),
                Node::List(_) | Node::Map(_) => return Err("a key is not a string".to_owned()),
            }
        }
    }

    fn count(&mut self, nodes: usize) -> Result<(), String> {
        self.nodes += nodes;
        if self.nodes > NODES_MAX {
            return Err(format!("more than {NODES_MAX} values"));
        }
        Ok(())
    }
}

/// `<<` takes over the pairs of another mapping, or of several, the first of which counts most.
fn merge(pairs: &mut Vec<(String, Node)>, value: Node) -> Result<(), String> {
    match value {
        Node::Map(map) => pairs.extend(map.0),
        Node::List(maps) => maps.into_iter().rev().try_for_each(|map| match map {
            Node::Map(map) => {
                pairs.extend(map.0);
                Ok(())
            }
            Node::Scalar(_) | Node::List(_) => Err("only mappings can be merged".to_owned()),
        })?,
        Node::Scalar(_) => return Err("only mappings can be merged".to_owned()),
    }
    Ok(())
}

fn scalar(text: String, style: ScalarStyle, tag: Option<&Tag>) -> Result<Scalar, String> {
    let meaning = match tag.map(Tag::parts) {
        None if matches!(style, ScalarStyle::Plain { .. }) => plain_meaning(&text),
        Some(("tag:yaml.org,2002:", "bool" | "int" | "float" | "null")) => plain_meaning(&text),
        Some(("tag:yaml.org,2002:", "binary")) => {
            let bytes = BASE64.decode(&text).ok().and_then(|bytes| String::from_utf8(bytes).ok());
            let text =
                bytes.ok_or_else(|| format!("!!binary {text} is not base64-encoded text"))?;
            return Ok(Scalar { text, meaning: Meaning::Text });
        }
        None | Some(_) => Meaning::Text,
    };
    Ok(Scalar { text, meaning })
}

fn plain_meaning(text: &str) -> Meaning {
    match text {
        "" | "~" | "null" | "Null" | "NULL" => return Meaning::Null,
        "y" | "Y" | "yes" | "Yes" | "YES" | "true" | "True" | "TRUE" | "on" | "On" | "ON" => {
            return Meaning::Bool(true);
        }
        "n" | "N" | "no" | "No" | "NO" | "false" | "False" | "FALSE" | "off" | "Off" | "OFF" => {
            return Meaning::Bool(false);
        }
        "<<" => return Meaning::Merge,
        _ => {}
    }
    if !text.starts_with(|c: char| c.is_ascii_digit() || "+-.".contains(c)) {
        return Meaning::Text;
    }
    let digits = text.replace('_', "");
    if let Ok(number) = number::parse_int(&digits, 0) {
        return Meaning::Integer(number.into());
    }
    if let Ok(number) = number::parse_uint(&digits, 0) {
        return Meaning::Integer(number.into());
    }
    // Rust reads some words as numbers, too.
    let is_decimal = digits.bytes().all(|byte| byte.is_ascii_digit() || b"+-.eE".contains(&byte));
    let number = digits.parse::<f64>().ok().filter(|number| is_decimal && number.is_finite());
    number.map_or(Meaning::Text, Meaning::Float)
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
            ("yEs", Meaning::Text),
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
        assert_eq!(scalar("0123").text, "0123");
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
