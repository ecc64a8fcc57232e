//! Custom resources in CBOR (RFC 8949), as an API server with `CBORServingAndStorage` stores them.
//!
//! Kubernetes writes definite lengths only, and its strings as byte strings.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use serde_json::{Map, Value};

use crate::limits::{Budget, Unreadable};

const DAMAGED: Unreadable = Unreadable::Damaged("CBOR");
/// The tag of bytes that JSON has as base64.
const BASE64_TAG: u64 = 22;

/// Decodes what follows the magic bytes.
pub(super) fn decode(bytes: &[u8]) -> Result<Map<String, Value>, Unreadable> {
    let mut reader = Reader { rest: bytes, budget: Budget::new() };
    match reader.item(0)? {
        Value::Object(object) if reader.rest.is_empty() => Ok(object),
        _ => Err(DAMAGED),
    }
}

struct Reader<'a> {
    rest: &'a [u8],
    budget: Budget,
}

impl<'a> Reader<'a> {
    fn item(&mut self, depth: usize) -> Result<Value, Unreadable> {
        self.budget.take_entry()?;
        let (major, form, argument) = self.head()?;
        let narrow = |_| DAMAGED;
        Ok(match (major, form) {
            (0, _) => argument.into(),
            (1, _) => (-1 - i64::try_from(argument).map_err(narrow)?).into(),
            (2 | 3, _) => {
                let text = self.take(argument)?;
                self.budget.take_text(text)?;
                String::from_utf8_lossy(text).into()
            }
            (4, _) => {
                self.budget.take_map(depth)?;
                (0..argument).map(|_| self.item(depth + 1)).collect::<Result<_, _>>()?
            }
            (5, _) => {
                self.budget.take_map(depth)?;
                let entries = (0..argument).map(|_| match self.item(depth + 1)? {
                    Value::String(key) => Ok((key, self.item(depth + 1)?)),
                    _ => Err(DAMAGED),
                });
                Value::Object(entries.collect::<Result<_, _>>()?)
            }
            (6, _) if argument == BASE64_TAG => {
                let (2, _, len) = self.head()? else { return Err(DAMAGED) };
                BASE64_STANDARD.encode(self.take(len)?).into()
            }
            (7, 20 | 21) => (form == 21).into(),
            (7, 22) => Value::Null,
            (7, 25) => half_float(u16::try_from(argument).map_err(narrow)?).into(),
            (7, 26) => f64::from(f32::from_bits(u32::try_from(argument).map_err(narrow)?)).into(),
            (7, 27) => f64::from_bits(argument).into(),
            _ => return Err(DAMAGED),
        })
    }

    /// The major type, the five bits after it, and the number that they stand for.
    fn head(&mut self) -> Result<(u8, u8, u64), Unreadable> {
        let first = self.take(1)?[0];
        let argument = match first & 31 {
            small @ ..24 => u64::from(small),
            form @ 24..28 => {
                let bytes = self.take(1 << (form - 24))?;
                bytes.iter().fold(0, |number, byte| number << 8 | u64::from(*byte))
            }
            _ => return Err(DAMAGED),
        };
        Ok((first >> 5, first & 31, argument))
    }

    fn take(&mut self, len: u64) -> Result<&'a [u8], Unreadable> {
        usize::try_from(len).ok().and_then(|len| self.rest.split_off(..len)).ok_or(DAMAGED)
    }
}

/// IEEE 754 with 16 bits. JSON has no infinity, so Kubernetes writes none.
fn half_float(bits: u16) -> f64 {
    let (exponent, fraction) = (i32::from(bits >> 10 & 31), f64::from(bits & 1023));
    let significand = if exponent == 0 { fraction } else { fraction + 1024.0 };
    let size = significand * 2_f64.powi(exponent.max(1) - 25);
    if bits >> 15 == 0 { size } else { -size }
}
