//! Output formats as lines that can be compared. Each value of a structured format is a line with a key.

use std::collections::{BTreeMap, BTreeSet};

use prost::encoding::{WireType, decode_key, decode_varint};
use serde_json::Value;

use super::difference::Line;

/// Lines for people and for `cut`. The last one is empty if the text ends with a line break.
pub(super) fn plain(output: &[u8]) -> Vec<Line> {
    let line = |bytes: &[u8]| match std::str::from_utf8(bytes) {
        Ok(text) => Line::plain(text),
        Err(_) => Line::plain(bytes.escape_ascii().to_string()),
    };
    output.split(|byte| *byte == b'\n').map(line).collect()
}

/// One JSON document per line, or the format `fields`. Other lines stay plain.
pub(super) fn structured(output: &[u8]) -> Vec<Line> {
    let mut lines = Vec::new();
    for line in plain(output) {
        let json = serde_json::from_str::<Value>(&line.text).ok();
        if let Some(json) = json.filter(|json| json.is_object() || json.is_array()) {
            lines.push(Line::plain("JSON"));
            flatten("", &json, &mut lines);
        } else if let Some((key, _)) = line.text.split_once("\" : ") {
            lines.push(Line::keyed(key, line.text.clone()));
        } else {
            lines.push(line);
        }
    }
    lines
}

/// The body of an HTTP response, in which a JSON document may span lines.
pub(super) fn body(body: &[u8]) -> Vec<Line> {
    let Ok(json) = serde_json::from_slice(body) else { return plain(body) };
    let mut lines = Vec::new();
    flatten("", &json, &mut lines);
    lines
}

/// A line for each value, such as `kvs[].key = "YQ=="`. Each element of an array begins with a line of its own.
fn flatten(path: &str, value: &Value, lines: &mut Vec<Line>) {
    match value {
        Value::Object(members) => {
            lines.push(Line::fact(path, "object"));
            for (name, value) in members.iter().collect::<BTreeMap<_, _>>() {
                flatten(format!("{path}.{name}").trim_start_matches('.'), value, lines);
            }
        }
        Value::Array(elements) => {
            lines.push(Line::fact(path, "array"));
            let path = format!("{path}[]");
            for element in elements {
                flatten(&path, element, lines);
            }
        }
        scalar => lines.push(Line::fact(path, scalar)),
    }
}

/// A line for each field, by its numbers: `1.3 = 7`.
pub(super) fn protobuf(output: &[u8]) -> Vec<Line> {
    fields("", output).unwrap_or_else(|| plain(output))
}

/// `None` if the bytes are no message. The outputs of etcdctl have no fields of fixed width.
fn fields(parent: &str, mut bytes: &[u8]) -> Option<Vec<Line>> {
    let mut lines = Vec::new();
    while !bytes.is_empty() {
        let (number, wire_type) = decode_key(&mut bytes).ok()?;
        let (path, value) = (format!("{parent}{number}"), decode_varint(&mut bytes).ok()?);
        match wire_type {
            WireType::Varint => lines.push(Line::fact(&path, value)),
            WireType::LengthDelimited => {
                let content = bytes.split_off(..usize::try_from(value).ok()?)?;
                let is_text = content.iter().all(|byte| (b' '..=b'~').contains(byte));
                if let Some(inner) = fields(&format!("{path}."), content).filter(|_| !is_text) {
                    lines.push(Line::fact(&path, "message"));
                    lines.extend(inner);
                } else {
                    lines.push(Line::fact(&path, format_args!("\"{}\"", content.escape_ascii())));
                }
            }
            _ => return None,
        }
    }
    Some(lines)
}

/// The type, label names and buckets of each family on a page of Prometheus metrics.
pub(super) fn metrics(page: &str) -> Vec<Line> {
    let (mut lines, mut family) = (BTreeSet::new(), "");
    for line in page.lines() {
        if let Some(declaration) = line.strip_prefix("# TYPE ") {
            (family, _) = declaration.split_once(' ').unwrap();
            lines.insert(Line::keyed(family, declaration.to_owned()));
        } else if let Some((name, _)) = line.split_once(['{', ' ']).filter(|(it, _)| *it != "#") {
            let labels = line.split_once('{').and_then(|(_, rest)| rest.rsplit_once('}'));
            let labels = labels.map_or("", |(labels, _)| labels).split("\",");
            let names = labels.filter_map(|label| match label.split_once("=\"")? {
                ("le", bound) => Some(format!("le={}", bound.trim_end_matches('"'))),
                (name, _) => Some(name.to_owned()),
            });
            let names = Vec::from_iter(names.collect::<BTreeSet<_>>()).join(",");
            lines.insert(Line::keyed(family, format!("{name}{{{names}}}")));
        }
    }
    lines.into_iter().collect()
}
