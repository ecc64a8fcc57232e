//! Reads fields of an encoded protobuf message without allocation.

use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};

#[derive(Debug, PartialEq)]
pub(crate) enum Value<'a> {
    Number(u64),
    Bytes(&'a [u8]),
    Other,
}

/// Iterates over the fields of an encoded protobuf message, up to the first malformed field.
pub(crate) struct Fields<'a>(pub(crate) &'a [u8]);

impl<'a> Iterator for Fields<'a> {
    type Item = (u32, Value<'a>);

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        // Most fields have a number below 16 and fewer than 16,384 bytes.
        let (tag, len, rest) = match *self.0 {
            [] => return None,
            [tag @ 8..128, len @ ..128, ref rest @ ..] => (tag, usize::from(len), rest),
            [tag @ 8..128, low, high @ ..128, ref rest @ ..] => {
                (tag, usize::from(low & 127) | usize::from(high) << 7, rest)
            }
            _ => return self.next_slow(),
        };
        if tag & 7 != WireType::LengthDelimited as u8 {
            return self.next_slow();
        }
        let (bytes, rest) = rest.split_at_checked(len)?;
        self.0 = rest;
        Some((u32::from(tag >> 3), Value::Bytes(bytes)))
    }
}

impl<'a> Fields<'a> {
    fn next_slow(&mut self) -> Option<(u32, Value<'a>)> {
        let (field, wire_type) = decode_key(&mut self.0).ok()?;
        let value = match wire_type {
            WireType::Varint => Value::Number(decode_varint(&mut self.0).ok()?),
            WireType::LengthDelimited => {
                let len = usize::try_from(decode_varint(&mut self.0).ok()?).ok()?;
                Value::Bytes(self.0.split_off(..len)?)
            }
            other => {
                skip_field(other, field, &mut self.0, DecodeContext::default()).ok()?;
                Value::Other
            }
        };
        Some((field, value))
    }
}

/// The value of a bytes field. As in the decoder, the last occurrence counts.
pub(crate) fn bytes(message: &[u8], wanted: u32) -> &[u8] {
    bytes_or(message, wanted, b"")
}

/// A bytes field of a nested message. As in the decoder, all occurrences of that message are merged.
pub(crate) fn nested(message: &[u8], outer: u32, inner: u32) -> &[u8] {
    Fields(message).fold(b"", |found, (field, value)| match value {
        Value::Bytes(part) if field == outer => bytes_or(part, inner, found),
        _ => found,
    })
}

pub(crate) fn bytes_or<'a>(message: &'a [u8], wanted: u32, default: &'a [u8]) -> &'a [u8] {
    Fields(message).fold(default, |found, (field, value)| match value {
        Value::Bytes(bytes) if field == wanted => bytes,
        _ => found,
    })
}

pub(crate) fn number(message: &[u8], wanted: u32) -> u64 {
    number_or(message, wanted, 0)
}

pub(crate) fn number_or(message: &[u8], wanted: u32, default: u64) -> u64 {
    Fields(message).fold(default, |found, (field, value)| match value {
        Value::Number(number) if field == wanted => number,
        _ => found,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_fast_path_agrees_with_the_slow_path() {
        let mut message = vec![0; 700];
        for (tag, low) in (0..=255).flat_map(|tag| (0..=255).map(move |low| (tag, low))) {
            for high in [0, 1, 127, 128] {
                message[..3].copy_from_slice(&[tag, low, high]);
                let (mut short, mut long) = (Fields(&message), Fields(&message));
                let field = short.next();
                assert_eq!(field, long.next_slow());
                assert!(field.is_none() || short.0.len() == long.0.len());
            }
        }
    }
}
