//! Checksums of entries, which are stored after their values.
//!
//! A checksum also covers bucket and key, so that an entry cannot be mistaken for another. A missing entry is detected by the
//! file's sum over all keys.

use std::path::Path;

use super::{Error, crc};
use crate::encryption::Sealer;

pub(super) const BYTES: usize = 4;

/// The stored value of an entry, without its checksum.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Content<'a> {
    Plain(&'a [u8]),
    Compressed(&'a [u8]),
}

impl<'a> Content<'a> {
    pub(super) fn bytes(self) -> &'a [u8] {
        let (Content::Plain(bytes) | Content::Compressed(bytes)) = self;
        bytes
    }

    /// The mask on the checksum, without encryption.
    fn form(self) -> u32 {
        if matches!(self, Content::Plain(_)) { 0 } else { COMPRESSED }
    }

    /// Wraps `bytes` in the same variant as `self`.
    pub(super) fn with(self, bytes: &[u8]) -> Content<'_> {
        match self {
            Content::Plain(_) => Content::Plain(bytes),
            Content::Compressed(_) => Content::Compressed(bytes),
        }
    }
}

/// An entry whose checksum matches.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Checked<'a> {
    /// An envelope if `is_encrypted`.
    pub(super) content: Content<'a>,
    pub(super) is_encrypted: bool,
}

/// XOR masks on the checksum that mark an entry as compressed or encrypted. Plain entries have none, so they match format 2.
const COMPRESSED: u32 = u32::MAX;
const ENCRYPTED: u32 = 0x5555_5555;

/// Appends an entry's content with its checksum, and encrypts it if there is a sealer.
pub(super) fn seal(
    bucket: &str,
    key: &[u8],
    content: Content<'_>,
    sealer: Option<&mut Sealer>,
    out: &mut Vec<u8>,
) {
    let start = out.len();
    let mut form = content.form();
    match sealer {
        None => out.extend_from_slice(content.bytes()),
        Some(sealer) => {
            with_aad(bucket, key, content, |place| sealer.seal(place, content.bytes(), out));
            form ^= ENCRYPTED;
        }
    }
    let sum = crc::append(Start::of(bucket).with_key(key).0, &out[start..]) ^ form;
    out.extend_from_slice(&sum.to_le_bytes());
}

/// Calls `with` on the associated data (AAD) of an entry's envelope: bucket, compression flag and key.
pub(super) fn with_aad<T>(
    bucket: &str,
    key: &[u8],
    content: Content<'_>,
    with: impl FnOnce(&[u8]) -> T,
) -> T {
    let form = [u8::from(matches!(content, Content::Compressed(_)))];
    let parts = [bucket.as_bytes(), &form, key];
    let mut short = [0; 32];
    let mut len = 0;
    for part in parts {
        let Some(target) = short.get_mut(len..len + part.len()) else {
            return with(&parts.concat());
        };
        target.copy_from_slice(part);
        len += part.len();
    }
    with(&short[..len])
}

/// The value of an entry that is neither compressed nor encrypted; `None` if its checksum does not match.
pub(super) fn open<'a>(bucket: &str, key: &[u8], stored: &'a [u8]) -> Option<&'a [u8]> {
    match Start::of(bucket).with_key(key).open(stored)? {
        Checked { content: Content::Plain(value), is_encrypted: false } => Some(value),
        _ => None,
    }
}

/// The running checksum over an entry's bucket name and key.
#[derive(Debug, Clone, Copy)]
pub(super) struct Start(u32);

impl Start {
    pub(super) fn of(bucket: &str) -> Self {
        Start(crc::append(0, bucket.as_bytes()))
    }

    pub(super) fn with_key(self, key: &[u8]) -> Self {
        Start(crc::append(self.0, key))
    }

    /// The checksum that [`seal`] appends to content that is not encrypted.
    pub(super) fn sum_of(self, content: Content<'_>) -> [u8; BYTES] {
        (crc::append(self.0, content.bytes()) ^ content.form()).to_le_bytes()
    }

    /// The content of an entry without its checksum; `None` if the checksum does not match.
    pub(super) fn open(self, stored: &[u8]) -> Option<Checked<'_>> {
        let (bytes, sum) = stored.split_last_chunk::<BYTES>()?;
        let (content, is_encrypted) = match crc::append(self.0, bytes) ^ u32::from_le_bytes(*sum) {
            0 => (Content::Plain(bytes), false),
            COMPRESSED => (Content::Compressed(bytes), false),
            ENCRYPTED => (Content::Plain(bytes), true),
            form if form == COMPRESSED ^ ENCRYPTED => (Content::Compressed(bytes), true),
            _ => return None,
        };
        Some(Checked { content, is_encrypted })
    }
}

/// An order-independent checksum of a set of keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct KeySum(u64);

impl KeySum {
    pub(super) fn add(&mut self, bucket: &str, key: &[u8]) {
        self.add_key(Start::of(bucket).with_key(key));
    }

    pub(super) fn add_key(&mut self, key: Start) {
        self.0 = self.0.wrapping_add(KeySum::part(key));
    }

    /// Adds the keys of a disjoint set.
    pub(super) fn add_all(&mut self, other: KeySum) {
        self.0 = self.0.wrapping_add(other.0);
    }

    pub(super) fn remove(&mut self, bucket: &str, key: &[u8]) {
        self.0 = self.0.wrapping_sub(KeySum::part(Start::of(bucket).with_key(key)));
    }

    /// The upper 32 bits count the keys.
    fn part(key: Start) -> u64 {
        1 << 32 | u64::from(key.0)
    }

    pub(super) fn to_bytes(self) -> [u8; 8] {
        self.0.to_le_bytes()
    }

    pub(super) fn of_bytes(bytes: &[u8]) -> Option<Self> {
        Some(KeySum(u64::from_le_bytes(bytes.try_into().ok()?)))
    }
}

pub(super) fn damaged(path: &Path, bucket: &str, key: &[u8]) -> Error {
    let key = key.escape_ascii();
    let reason = format!("the checksum of entry {key} in bucket {bucket} does not fit");
    Error::Damaged { path: path.to_path_buf(), reason }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flipped_bit_or_another_place_shows() {
        let mut stored = Vec::new();
        seal("key", b"a", Content::Plain(b"value"), None, &mut stored);
        assert_eq!(open("key", b"a", &stored), Some(&b"value"[..]));
        assert_eq!(open("key", b"b", &stored), None);
        assert_eq!(open("lease", b"a", &stored), None);
        for bit in 0..stored.len() * 8 {
            let mut flipped = stored.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(Start::of("key").with_key(b"a").open(&flipped), None);
        }
        assert_eq!(open("key", b"a", b"abc"), None);
    }

    #[test]
    fn the_sum_does_not_depend_on_the_order() {
        let mut one = KeySum::default();
        one.add("key", b"a");
        one.add("key", b"b");
        let mut other = KeySum::default();
        other.add("key", b"b");
        other.add("key", b"c");
        other.add("key", b"a");
        assert_ne!(one, other);
        other.remove("key", b"c");
        assert_eq!(one, other);
        assert_eq!(KeySum::of_bytes(&one.to_bytes()), Some(one));
    }
}
