//! Kubernetes objects in protobuf, turned into the JSON that the API server would send.
//!
//! ```text
//! "k8s\0"  { 1: { 1: API version, 2: kind }, 2: the object, 3: its content encoding, 4: its content type }
//! ```

use std::collections::BTreeMap;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use retcd_go_format::time::utc;
use serde_json::{Map, Value};

use super::schema::{Count, Field, INLINE, SCHEMA, Type, UNKNOWN_KIND, WhenEmpty};
use super::wire::{DAMAGED, Message, Wire};
use crate::compression;
use crate::limits::{Budget, Unreadable};

/// How deep unknown bytes are tried as messages.
const GUESSED_DEPTH_MAX: usize = 24;
/// The years 1 to 9999 in seconds since 1970, without Go's zero time.
const TIMES: std::ops::Range<i64> = -62_135_596_799..253_402_300_800;

/// Decodes what follows the magic bytes.
pub(super) fn decode(envelope: &[u8]) -> Result<Map<String, Value>, Unreadable> {
    let envelope = Message::new(envelope)?;
    let names = Message::new(envelope.bytes(1))?;
    let (api_version, kind) = (names.text(1), names.text(2));
    if kind.is_empty() {
        return Err(DAMAGED);
    }
    let bytes = compression::unpack(envelope.bytes(2))?;
    let mut decoder = Decoder { budget: Budget::new() };
    let mut object = if envelope.bytes(4) == b"application/json" {
        let Value::Object(object) = decoder.budget.parse_json(&bytes)? else { return Err(DAMAGED) };
        object
    } else {
        let fields = SCHEMA.kind(&api_version, &kind).unwrap_or(UNKNOWN_KIND);
        decoder.message(&bytes, fields, 0)?.0
    };
    decoder.budget.take_text(envelope.bytes(1))?;
    object.insert("apiVersion".to_owned(), api_version.into());
    object.insert("kind".to_owned(), kind.into());
    Ok(object)
}

/// A value, and whether Go would call it the zero of its type.
type Decoded<T = Value> = Result<(T, bool), Unreadable>;

struct Decoder {
    budget: Budget,
}

impl Decoder {
    fn message(
        &mut self,
        bytes: &[u8],
        schema: &[Field],
        depth: usize,
    ) -> Decoded<Map<String, Value>> {
        self.budget.take_map(depth)?;
        let mut by_number: BTreeMap<u32, Vec<Wire<'_>>> = BTreeMap::new();
        for (number, wire) in Message::new(bytes)?.fields() {
            self.budget.take_entry()?;
            by_number.entry(number).or_default().push(wire);
        }
        let (mut object, mut is_zero) = (Map::new(), true);
        for field in schema {
            let Some(wires) = by_number.get(&field.number) else {
                if field.when_empty == WhenEmpty::Null {
                    object.insert(field.name.to_owned(), Value::Null);
                }
                continue;
            };
            let (value, is_empty) = match self.field(field, wires, depth) {
                // Another release may use the number for another type. The field then counts as unknown.
                Err(Unreadable::Damaged(_)) => continue,
                other => other?,
            };
            by_number.remove(&field.number);
            is_zero &= is_empty;
            match value {
                Value::Object(inner) if field.name == INLINE => object.extend(inner),
                _ if is_empty && field.when_empty == WhenEmpty::Omitted => {}
                value => drop(object.insert(field.name.to_owned(), value)),
            }
        }
        is_zero &= by_number.is_empty();
        for (number, wires) in by_number {
            let values = wires.iter().map(|wire| self.unknown(*wire, depth));
            let mut values = values.collect::<Result<Vec<_>, _>>()?;
            let value = if values.len() == 1 { values.remove(0) } else { values.into() };
            object.insert(number.to_string(), value);
        }
        Ok((object, is_zero))
    }

    /// `wires` is not empty.
    fn field(&mut self, field: &Field, wires: &[Wire<'_>], depth: usize) -> Decoded {
        match field.count {
            Count::One => self.value(field.of, wires[wires.len() - 1], depth),
            Count::Optional => Ok((self.value(field.of, wires[wires.len() - 1], depth)?.0, false)),
            Count::List => {
                let items = wires.iter().map(|wire| Ok(self.value(field.of, *wire, depth + 1)?.0));
                Ok((items.collect::<Result<_, _>>()?, false))
            }
            Count::Map => {
                self.budget.take_map(depth + 1)?;
                let entries = wires.iter().map(|wire| self.entry(field.of, *wire, depth + 1));
                Ok((Value::Object(entries.collect::<Result<_, _>>()?), false))
            }
        }
    }

    fn entry(
        &mut self,
        of: Type,
        wire: Wire<'_>,
        depth: usize,
    ) -> Result<(String, Value), Unreadable> {
        let Wire::Bytes(bytes) = wire else { return Err(DAMAGED) };
        let entry = Message::new(bytes)?;
        self.budget.take_text(entry.bytes(1))?;
        let absent =
            if matches!(of, Type::Int | Type::Bool) { Wire::Int(0) } else { Wire::Bytes(&[]) };
        Ok((entry.text(1), self.value(of, entry.all(2).last().unwrap_or(absent), depth)?.0))
    }

    fn value(&mut self, of: Type, wire: Wire<'_>, depth: usize) -> Decoded {
        let bytes = match (of, wire) {
            (Type::Bool, Wire::Int(int)) => return Ok(((int != 0).into(), int == 0)),
            (Type::Int, Wire::Int(int)) => return Ok((int.cast_signed().into(), int == 0)),
            (_, Wire::Int(_)) => return Err(DAMAGED),
            (_, Wire::Bytes(bytes)) => bytes,
        };
        if matches!(of, Type::String | Type::Quantity | Type::IntOrString) {
            self.budget.take_text(bytes)?;
        }
        let value = match of {
            Type::Bool | Type::Int => return Err(DAMAGED),
            Type::String => String::from_utf8_lossy(bytes).into(),
            Type::Bytes => BASE64_STANDARD.encode(bytes).into(),
            Type::Time | Type::MicroTime => time(bytes, of == Type::MicroTime)?,
            Type::Quantity => Message::new(bytes)?.text(1).into(),
            Type::IntOrString => {
                let either = Message::new(bytes)?;
                if either.int(1) == 0 { either.int(2).into() } else { either.text(3).into() }
            }
            Type::Json => match Message::new(bytes)?.bytes(1) {
                [] => Value::Null,
                json => self.budget.parse_json(json)?,
            },
            Type::Strings => {
                let items = Message::new(bytes)?.all(1).map(|wire| {
                    self.budget.take_entry()?;
                    Ok(self.value(Type::String, wire, depth)?.0)
                });
                items.collect::<Result<_, _>>()?
            }
            Type::Message(name) => {
                let (object, is_zero) = self.message(bytes, SCHEMA.message(name), depth + 1)?;
                return Ok((object.into(), is_zero));
            }
        };
        Ok((value, bytes.is_empty()))
    }

    /// A field without a name: a number, text, a message, or bytes in base64.
    fn unknown(&mut self, wire: Wire<'_>, depth: usize) -> Result<Value, Unreadable> {
        let bytes = match wire {
            Wire::Int(int) => return Ok(int.cast_signed().into()),
            Wire::Bytes(bytes) => bytes,
        };
        let is_message = depth < GUESSED_DEPTH_MAX && Message::new(bytes).is_ok();
        // A newline is also how a message with a string as its first field begins.
        let is_text = |text: &&str| {
            !(is_message && text.starts_with('\n'))
                && text.chars().all(|letter| !letter.is_control() || letter.is_ascii_whitespace())
        };
        Ok(match std::str::from_utf8(bytes).ok().filter(is_text) {
            Some(text) => text.into(),
            None if is_message => self.message(bytes, &[], depth + 2)?.0.into(),
            None => BASE64_STANDARD.encode(bytes).into(),
        })
    }
}

fn time(bytes: &[u8], has_microseconds: bool) -> Result<Value, Unreadable> {
    if bytes.is_empty() {
        return Ok(Value::Null);
    }
    let stamp = Message::new(bytes)?;
    let second = Some(stamp.int(1)).filter(|seconds| TIMES.contains(seconds)).ok_or(DAMAGED)?;
    let fraction =
        if has_microseconds { format!(".{:06}", stamp.int(2) / 1000) } else { String::new() };
    Ok(format!("{}{fraction}Z", utc(second)).into())
}
