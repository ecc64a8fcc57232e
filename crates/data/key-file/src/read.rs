//! Parses a key file, or the output of `etcdctl get -w json`, one key at a time.
//!
//! Any white space is accepted, and an array around the objects. An unknown field is an error:
//! the exports of other tools have `key` and `value` too, but encode them in base64.

use std::cell::Cell;
use std::fmt;
use std::io::{self, Read};

use base64::Engine;
use base64::alphabet::STANDARD;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use serde::de::{self, DeserializeSeed, Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::Value;

use crate::{Header, Record};

const BASE64: GeneralPurpose = GeneralPurpose::new(
    &STANDARD,
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

/// Why a file cannot be imported. The reason has no control characters.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {reason}")]
pub struct Error {
    pub line: u64,
    pub reason: String,
}

/// Where the keys of a file are from.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Origin {
    /// Present only if the file has every key under the header's prefix.
    pub header: Option<Header>,
    pub cluster: Option<u64>,
}

/// Passes each key with its line to `visit`, in the order of the file. The keys are valid only if
/// the result is. The caller checks for duplicates, which requires sorting.
///
/// # Errors
/// The file is cut, invalid or unreadable, or `visit` has failed.
pub fn read(
    input: impl Read,
    visit: &mut dyn FnMut(Record, u64) -> Result<(), String>,
) -> Result<Origin, Error> {
    let line = Cell::new(1);
    let mut file = File {
        visit,
        line: &line,
        origin: Origin::default(),
        keys: 0,
        has_objects: false,
        has_count: false,
        has_values: false,
        base64_votes: Some(0),
    };
    let text = retcd_text::decode_stream(input).bytes();
    let text = LineCounter { text, line: &line, is_line_ended: false };
    let mut parser = serde_json::Deserializer::from_reader(text);
    let parsed = loop {
        let step = match parser.end() {
            Ok(()) => break file.finish(),
            Err(error) if error.is_io() => Err(error),
            Err(_) => Item { file: &mut file, is_in_response: false }.deserialize(&mut parser),
        };
        if let Err(error) = step {
            break Err(describe(&error));
        }
    };
    parsed.map_err(|reason| Error { line: line.get(), reason })
}

fn describe(error: &serde_json::Error) -> String {
    let text = error.to_string();
    let position = format!(" at line {} column {}", error.line(), error.column());
    match text.strip_suffix(&position).unwrap_or(&text) {
        _ if error.is_eof() => "the file ends in the middle of an object: it is cut".to_owned(),
        "invalid unicode code point" => "the text is not UTF-8: save it as UTF-8".to_owned(),
        reason if error.is_syntax() => {
            format!("invalid JSON in column {}: {reason}", error.column())
        }
        reason => reason.replace(char::is_control, "\u{fffd}"),
    }
}

/// Passes the text to the JSON parser, which requests one byte per call.
struct LineCounter<'a, R> {
    text: io::Bytes<R>,
    /// The line of the last byte that was read, from 1.
    line: &'a Cell<u64>,
    is_line_ended: bool,
}

impl<R: Read> Read for LineCounter<'_, R> {
    #[inline]
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let Some(first) = buffer.first_mut() else { return Ok(0) };
        let Some(byte) = self.text.next().transpose()? else { return Ok(0) };
        self.line.set(self.line.get() + u64::from(self.is_line_ended));
        if byte == 0 {
            return Err(io::Error::other(
                "a null character, as in UTF-16 without a byte order mark: save the file as UTF-8",
            ));
        }
        (*first, self.is_line_ended) = (byte, byte == b'\n');
        Ok(1)
    }
}

/// What has been read so far.
struct File<'a> {
    visit: &'a mut dyn FnMut(Record, u64) -> Result<(), String>,
    line: &'a Cell<u64>,
    origin: Origin,
    keys: u64,
    has_objects: bool,
    has_count: bool,
    /// Whether a key of the current `get` response has a value.
    has_values: bool,
    /// The plain keys that look like base64, less those that may be so by chance. `None` once a key
    /// cannot be base64.
    base64_votes: Option<i64>,
}

impl File<'_> {
    fn add_object(&mut self, mut fields: Fields, line: u64) -> Result<(), String> {
        if self.has_count {
            return Err("the file continues after its count: import one export at a time".into());
        }
        let is_plain = fields.0.iter().any(|field| field.0 == "key");
        if let Some(key) = fields.bytes("key")? {
            let vote = base64_vote(&key).filter(|_| is_plain && self.origin.header.is_none());
            self.base64_votes = self.base64_votes.and_then(|votes| Some(votes + vote?));
            let value = fields.bytes("value")?.ok_or("the key has no \"value\"")?;
            let lease = fields.take("lease").map_or(Ok(0), |it| id("lease", &it, 16))?;
            let ttl = fields.number("ttl")?.unwrap_or(0);
            fields.finish()?;
            if lease == 0 && ttl > 0 {
                return Err("\"ttl\" needs \"lease\"; remove both for a permanent key".into());
            }
            self.add_key(Record { key, value, lease: lease.cast_signed(), ttl }, line)
        } else if let Some(prefix) = fields.bytes("prefix")? {
            let cluster = fields.take("cluster").map(|it| id("cluster", &it, 16)).transpose()?;
            let revision = fields.number("revision")?.unwrap_or(0);
            fields.finish()?;
            if self.has_objects {
                return Err("a header must be the first line: import one export at a time".into());
            }
            self.origin = Origin { header: Some(Header { prefix, cluster, revision }), cluster };
            Ok(())
        } else {
            let count = fields.number("count")?;
            fields.finish()?;
            let count = count.ok_or("the object has no \"key\"")?;
            self.has_count = true;
            if count.unsigned_abs() == self.keys {
                return Ok(());
            }
            Err(format!(
                "the count is {count}, but the file has {} keys; to import part of an export, \
                 remove its first and last line",
                self.keys
            ))
        }
    }

    /// A key of a `get` response, which omits empty values.
    fn add_key_value(&mut self, mut fields: Fields, line: u64) -> Result<(), String> {
        let key = fields.base64("key")?.unwrap_or_default();
        let value = fields.base64("value")?.unwrap_or_default();
        let lease = fields.take("lease").map_or(Ok(0), |it| id("lease", &it, 10))?;
        self.has_values |= !value.is_empty();
        self.add_key(Record { key, value, lease: lease.cast_signed(), ttl: 0 }, line)
    }

    /// The end of a `get` response that had this many keys.
    fn add_response(&mut self, mut fields: Fields, keys: u64) -> Result<(), String> {
        let cluster =
            fields.take("header").and_then(|mut it| it.get_mut("cluster_id").map(Value::take));
        let cluster = cluster.and_then(|it| id("cluster_id", &it, 10).ok());
        self.origin.cluster = self.origin.cluster.or(cluster);
        let count = fields.number("count")?.unwrap_or(0);
        fields.take("more");
        fields.finish()?;
        if (count > 0 || keys > 0) && !std::mem::take(&mut self.has_values) {
            return Err("this output of `get` has no values, as with --keys-only; \
                        use `etcdctl kv export`"
                .into());
        }
        Ok(())
    }

    fn add_key(&mut self, record: Record, line: u64) -> Result<(), String> {
        if record.key.is_empty() {
            return Err("the key is empty".into());
        }
        if self.origin.header.as_ref().is_some_and(|it| !record.key.starts_with(&it.prefix)) {
            return Err("the key is not under the prefix in the header".into());
        }
        self.keys += 1;
        (self.visit)(record, line)
    }

    fn finish(self) -> Result<Origin, String> {
        if !self.has_objects {
            return Err("the file is empty".into());
        }
        if self.origin.header.is_some() && !self.has_count {
            return Err("the file ends without its count: it is cut".into());
        }
        if self.base64_votes.is_some_and(|votes| votes > 0) {
            return Err("the keys look like base64, as in the output of `get -w json`. If they are, \
                        name the fields key_base64 and value_base64; if not, encode a key as key_base64"
                .into());
        }
        Ok(self.origin)
    }
}

/// 1 for base64 that is padded or encodes text, -1 for a key such as `name`, which is base64 by
/// chance, and `None` for all others.
fn base64_vote(key: &[u8]) -> Option<i64> {
    let decoded = BASE64_STANDARD.decode(key).ok()?;
    let is_text = str::from_utf8(&decoded).is_ok_and(|text| !text.contains(char::is_control));
    Some(if is_text || key.ends_with(b"=") { 1 } else { -1 })
}

/// An object, or an array of them.
struct Item<'a, 'f> {
    file: &'a mut File<'f>,
    /// Whether this is in the `kvs` of a `get` response.
    is_in_response: bool,
}

impl<'de> DeserializeSeed<'de> for Item<'_, '_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Item<'_, '_> {
    type Value = ();

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(r#"an object such as {"key":"a","value":"1"}"#)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<(), A::Error> {
        let Item { file, is_in_response } = self;
        while items.next_element_seed(Item { file, is_in_response })?.is_some() {}
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<(), A::Error> {
        let Item { file, is_in_response } = self;
        let (line, keys_before) = (file.line.get(), file.keys);
        let (mut fields, mut is_response) = (Fields(Vec::new()), false);
        while let Some(mut name) = map.next_key::<String>()? {
            name.make_ascii_lowercase();
            is_response |= !is_in_response && (name == "kvs" || name == "header");
            if is_response && name == "kvs" {
                map.next_value_seed(Item { file, is_in_response: true })?;
            } else if is_in_response && !["key", "value", "lease"].contains(&&*name) {
                map.next_value::<IgnoredAny>()?;
            } else {
                fields.check_name(&name).map_err(de::Error::custom)?;
                fields.0.push((name, map.next_value()?));
            }
        }
        let added = if is_in_response {
            file.add_key_value(fields, line)
        } else if is_response {
            file.add_response(fields, file.keys - keys_before)
        } else {
            file.add_object(fields, line)
        };
        file.has_objects = true;
        added.map_err(de::Error::custom)
    }
}

/// The fields of an object that have not been used yet, with their names in lower case.
struct Fields(Vec<(String, Value)>);

impl Fields {
    const NAMES: [&str; 13] = [
        "key",
        "key_base64",
        "value",
        "value_base64",
        "lease",
        "ttl",
        "prefix",
        "prefix_base64",
        "cluster",
        "revision",
        "count",
        "header",
        "more",
    ];

    fn check_name(&self, name: &str) -> Result<(), String> {
        if !Self::NAMES.contains(&name) {
            let name: String = name.chars().take(40).collect();
            return Err(format!("unknown field {name:?}"));
        }
        if self.0.iter().any(|field| field.0 == name) {
            return Err(format!("the field {name:?} appears twice"));
        }
        Ok(())
    }

    /// `null` counts as absent.
    fn take(&mut self, name: &str) -> Option<Value> {
        let at = self.0.iter().position(|field| field.0 == name)?;
        Some(self.0.swap_remove(at).1).filter(|value| !value.is_null())
    }

    fn text(&mut self, name: &str) -> Result<Option<String>, String> {
        match self.take(name) {
            Some(Value::String(text)) => Ok(Some(text)),
            Some(_) => Err(format!("{name:?} must be a string")),
            None => Ok(None),
        }
    }

    fn base64(&mut self, name: &str) -> Result<Option<Bytes>, String> {
        let Some(mut text) = self.text(name)? else { return Ok(None) };
        // The program `base64` wraps its lines.
        text.retain(|c| !c.is_ascii_whitespace());
        let bytes = BASE64.decode(text).map_err(|_| format!("{name:?} is not base64"))?;
        Ok(Some(bytes.into()))
    }

    /// The field `name`, or `name_base64`.
    fn bytes(&mut self, name: &str) -> Result<Option<Bytes>, String> {
        match self.text(name)? {
            Some(text) => Ok(Some(text.into())),
            None => self.base64(&format!("{name}_base64")),
        }
    }

    fn number(&mut self, name: &str) -> Result<Option<i64>, String> {
        let Some(value) = self.take(name) else { return Ok(None) };
        let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        let number = text.strip_suffix(".0").unwrap_or(&text).parse().ok().filter(|it| *it >= 0);
        number.map(Some).ok_or_else(|| format!("{name:?} must be a whole number, 0 or more"))
    }

    fn finish(self) -> Result<(), String> {
        match self.0.iter().find(|field| !field.1.is_null()) {
            Some((name, _)) => Err(format!("the field {name:?} does not belong in this object")),
            None => Ok(()),
        }
    }
}

/// A signed or unsigned 64-bit ID: a number, or a string in this radix.
fn id(name: &str, value: &Value, radix: u32) -> Result<u64, String> {
    let id = match value.as_str() {
        Some(text) => i128::from_str_radix(text, radix).ok(),
        None => value.to_string().parse().ok(),
    };
    let signed = |id| i64::try_from(id).ok().map(i64::cast_unsigned);
    id.and_then(|id| u64::try_from(id).ok().or_else(|| signed(id)))
        .ok_or_else(|| format!("{name:?} is not a 64-bit ID; a JSON tool may have rounded it"))
}
