//! The record stream as bytes, for other members and for the backup.
//!
//! ```text
//! stream   "retcd records 1\n" | frame … | end frame
//! frame    kind: u8 | name length: u8 | key length: u32 | value length: u32 | CRC: u32 | bucket name | key | value
//! kind     0 end, 1 dictionary, 2 entry, 3 compressed record
//! ```
//!
//! Numbers are little-endian. A CRC-32C covers all earlier frames and the lengths before it, so a damaged length is never used. An
//! item is verified only by the next frame, so decoded items must not be trusted until [`Decoder::finish`] succeeds.

use retcd_state_machine::backend::Item;
use retcd_state_machine::schema::Bucket;

use super::Error;
use super::compressed::Compressed;

const MAGIC: &[u8] = b"retcd records 1\n";
const LENGTHS_BYTES: usize = 10;
const HEAD_BYTES: usize = LENGTHS_BYTES + 4;

const END: u8 = 0;
const DICTIONARY: u8 = 1;
const ENTRY: u8 = 2;
const COMPRESSED: u8 = 3;

/// Whether these first bytes are those of a record stream. One byte is enough, since a bbolt file begins with 0.
pub fn is_stream(start: &[u8]) -> bool {
    start.first() == MAGIC.first()
}

/// Encodes items.
#[derive(Debug)]
pub struct Encoder {
    crc: u32,
}

impl Encoder {
    /// Appends the beginning of a stream.
    pub fn new(out: &mut Vec<u8>) -> Self {
        out.extend_from_slice(MAGIC);
        Encoder { crc: 0 }
    }

    pub fn add(&mut self, item: Item<'_>, out: &mut Vec<u8>) {
        match item {
            Item::Dictionary(bytes) => self.frame(DICTIONARY, "", &[], bytes, out),
            Item::Entry { bucket, key, value } => self.frame(ENTRY, bucket.name(), key, value, out),
            Item::Compressed { key, stored, .. } => self.frame(COMPRESSED, "", key, stored, out),
        }
    }

    pub fn finish(mut self, out: &mut Vec<u8>) {
        self.frame(END, "", &[], &[], out);
    }

    fn frame(&mut self, kind: u8, name: &str, key: &[u8], value: &[u8], out: &mut Vec<u8>) {
        let start = out.len();
        out.extend([kind, u8::try_from(name.len()).expect("bucket names are short")]);
        for part in [key, value] {
            out.extend(u32::try_from(part.len()).expect("LMDB has no longer values").to_le_bytes());
        }
        self.crc = crc32c::crc32c_append(self.crc, &out[start..]);
        out.extend(self.crc.to_le_bytes());
        for part in [name.as_bytes(), key, value] {
            out.extend_from_slice(part);
        }
        self.crc = crc32c::crc32c_append(self.crc, &out[start + HEAD_BYTES..]);
    }
}

/// Decodes a stream that arrives in pieces of any size.
#[derive(Debug, Default)]
pub struct Decoder {
    buffer: Vec<u8>,
    /// The bytes of the buffer that are decoded.
    position: usize,
    crc: u32,
    has_begun: bool,
    has_ended: bool,
}

impl Decoder {
    pub fn push(&mut self, piece: &[u8]) {
        self.buffer.drain(..std::mem::take(&mut self.position));
        self.buffer.extend_from_slice(piece);
    }

    /// The next item; `None` at the end, or if it needs another piece.
    ///
    /// # Errors
    /// [`Error::Stream`].
    pub fn next_item(&mut self) -> Result<Option<Item<'_>>, Error> {
        if !self.has_begun {
            match self.buffer.get(..MAGIC.len()) {
                None => return Ok(None),
                Some(MAGIC) => (self.has_begun, self.position) = (true, MAGIC.len()),
                Some(_) => return Err(Error::Stream("its format is unknown to this release")),
            }
        }
        let rest = &self.buffer[self.position..];
        if self.has_ended && !rest.is_empty() {
            return Err(Error::Stream("it continues after its end"));
        }
        let Some((head, rest)) = rest.split_first_chunk::<HEAD_BYTES>() else { return Ok(None) };
        let number = |at: usize| u32::from_le_bytes(std::array::from_fn(|byte| head[at + byte]));
        let crc = crc32c::crc32c_append(self.crc, &head[..LENGTHS_BYTES]);
        if crc != number(LENGTHS_BYTES) {
            return Err(Error::Stream("a checksum does not match"));
        }
        let (name_len, key_len) = (usize::from(head[1]), number(2) as usize);
        let Some(body) = rest.get(..name_len + key_len + number(6) as usize) else {
            return Ok(None);
        };
        self.crc = crc32c::crc32c_append(crc, body);
        self.position += HEAD_BYTES + body.len();
        let (name, rest) = body.split_at(name_len);
        let (key, value) = rest.split_at(key_len);
        let item = match head[0] {
            END => {
                self.has_ended = true;
                return Ok(None);
            }
            DICTIONARY => Some(Item::Dictionary(value)),
            ENTRY => {
                let bucket = Bucket::ALL.into_iter().find(|it| it.name().as_bytes() == name);
                bucket.map(|bucket| Item::Entry { bucket, key, value })
            }
            COMPRESSED => Compressed::item(key, value),
            _ => None,
        };
        item.map(Some).ok_or(Error::Stream("an item cannot be decoded"))
    }

    /// # Errors
    /// [`Error::Stream`]: the stream is not complete.
    pub fn finish(mut self) -> Result<(), Error> {
        if self.next_item()?.is_none() && self.has_ended {
            Ok(())
        } else {
            Err(Error::Stream("it ends too early"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ITEMS: [Item<'static>; 2] = [
        Item::Dictionary(b"words"),
        Item::Entry { bucket: Bucket::Lease, key: b"id", value: b"lease" },
    ];

    fn encoded() -> Vec<u8> {
        let mut bytes = Vec::new();
        let mut encoder = Encoder::new(&mut bytes);
        for item in ITEMS {
            encoder.add(item, &mut bytes);
        }
        encoder.finish(&mut bytes);
        bytes
    }

    fn decode(bytes: &[u8], piece_bytes: usize) -> Result<Vec<String>, Error> {
        let (mut decoder, mut items) = (Decoder::default(), Vec::new());
        for piece in bytes.chunks(piece_bytes) {
            decoder.push(piece);
            while let Some(item) = decoder.next_item()? {
                items.push(format!("{item:?}"));
            }
        }
        decoder.finish().map(|()| items)
    }

    #[test]
    fn pieces_of_any_size_give_the_same_items() {
        let bytes = encoded();
        for piece_bytes in 1..=bytes.len() {
            assert_eq!(decode(&bytes, piece_bytes).unwrap(), ITEMS.map(|it| format!("{it:?}")));
        }
    }

    #[test]
    fn every_flipped_bit_and_every_other_length_is_damage() {
        let bytes = encoded();
        let is_damaged = |bytes: &[u8]| decode(bytes, 7).is_err_and(|error| error.is_damage());
        for bit in 0..8 * bytes.len() {
            let mut flipped = bytes.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert!(is_damaged(&flipped) && is_damaged(&bytes[..bit / 8]), "{bit}");
        }
        assert!(is_damaged(&[&bytes[..], &[0]].concat()));
    }
}
