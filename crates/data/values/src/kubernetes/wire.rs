//! Protobuf messages without a schema: numbers, with integers or bytes.

use prost::encoding::{WireType, decode_key, decode_varint};

use crate::limits::Unreadable;

pub(super) const DAMAGED: Unreadable = Unreadable::Damaged("protobuf");

#[derive(Debug, Clone, Copy)]
pub(super) enum Wire<'a> {
    Int(u64),
    Bytes(&'a [u8]),
}

/// A message whose outermost level is well-formed.
#[derive(Debug, Clone, Copy)]
pub(super) struct Message<'a>(&'a [u8]);

impl<'a> Message<'a> {
    pub(super) fn new(bytes: &'a [u8]) -> Result<Self, Unreadable> {
        let mut rest = bytes;
        while !rest.is_empty() {
            take_field(&mut rest).ok_or(DAMAGED)?;
        }
        Ok(Message(bytes))
    }

    pub(super) fn fields(self) -> impl Iterator<Item = (u32, Wire<'a>)> {
        let mut rest = self.0;
        std::iter::from_fn(move || take_field(&mut rest))
    }

    pub(super) fn all(self, number: u32) -> impl Iterator<Item = Wire<'a>> {
        self.fields().filter(move |field| field.0 == number).map(|field| field.1)
    }

    /// Empty if the field is absent.
    pub(super) fn bytes(self, number: u32) -> &'a [u8] {
        if let Some(Wire::Bytes(bytes)) = self.all(number).last() { bytes } else { &[] }
    }

    pub(super) fn text(self, number: u32) -> String {
        String::from_utf8_lossy(self.bytes(number)).into_owned()
    }

    /// 0 if the field is absent.
    pub(super) fn int(self, number: u32) -> i64 {
        if let Some(Wire::Int(int)) = self.all(number).last() { int.cast_signed() } else { 0 }
    }
}

fn take_field<'a>(rest: &mut &'a [u8]) -> Option<(u32, Wire<'a>)> {
    if rest.is_empty() {
        return None;
    }
    let (number, wire_type) = decode_key(rest).ok()?;
    let mut fixed = |len| {
        let bytes = rest.split_off(..len)?;
        Some(Wire::Int(bytes.iter().rev().fold(0, |int, byte| int << 8 | u64::from(*byte))))
    };
    let wire = match wire_type {
        WireType::SixtyFourBit => fixed(8)?,
        WireType::ThirtyTwoBit => fixed(4)?,
        WireType::Varint => Wire::Int(decode_varint(rest).ok()?),
        WireType::LengthDelimited => {
            let len = usize::try_from(decode_varint(rest).ok()?).ok()?;
            Wire::Bytes(rest.split_off(..len)?)
        }
        WireType::StartGroup | WireType::EndGroup => return None,
    };
    Some((number, wire))
}
