//! Checksums of entries, which are stored behind their values.
//!
//! They cover bucket and key, too, so that an entry is not taken for another one. What no checksum of an entry can show, that one is
//! missing, shows the sum over all keys, which the file has as well.

use std::path::Path;

use super::Error;

const BYTES: usize = 4;

/// What is stored of an entry. The checksum of a compressed one is inverted, so the others are as in files without any.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Content<'a> {
    Plain(&'a [u8]),
    Compressed(&'a [u8]),
}

/// Appends an entry's content with its checksum.
pub(super) fn seal(bucket: &str, key: &[u8], content: Content<'_>, out: &mut Vec<u8>) {
    let (Content::Plain(bytes) | Content::Compressed(bytes)) = content;
    let sum = crc32c::crc32c_append(Start::of(bucket).with_key(key).0, bytes);
    let sum = if matches!(content, Content::Plain(_)) { sum } else { !sum };
    out.extend_from_slice(bytes);
    out.extend_from_slice(&sum.to_le_bytes());
}

/// The value of an entry that is never compressed; `None` if its checksum does not fit.
pub(super) fn open<'a>(bucket: &str, key: &[u8], stored: &'a [u8]) -> Option<&'a [u8]> {
    match Start::of(bucket).with_key(key).open(stored)? {
        Content::Plain(value) => Some(value),
        Content::Compressed(_) => None,
    }
}

/// The checksum of an entry up to some place.
#[derive(Debug, Clone, Copy)]
pub(super) struct Start(u32);

impl Start {
    pub(super) fn of(bucket: &str) -> Self {
        Start(crc32c::crc32c(bucket.as_bytes()))
    }

    pub(super) fn with_key(self, key: &[u8]) -> Self {
        Start(crc32c::crc32c_append(self.0, key))
    }

    /// The content of an entry without its checksum; `None` if that does not fit.
    pub(super) fn open(self, stored: &[u8]) -> Option<Content<'_>> {
        let (bytes, sum) = stored.split_last_chunk::<BYTES>()?;
        match crc32c::crc32c_append(self.0, bytes) ^ u32::from_le_bytes(*sum) {
            0 => Some(Content::Plain(bytes)),
            u32::MAX => Some(Content::Compressed(bytes)),
            _ => None,
        }
    }
}

/// A sum over keys, in any order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct KeySum(u64);

impl KeySum {
    pub(super) fn add(&mut self, bucket: &str, key: &[u8]) {
        self.add_key(Start::of(bucket).with_key(key));
    }

    pub(super) fn add_key(&mut self, key: Start) {
        self.0 = self.0.wrapping_add(KeySum::part(key));
    }

    pub(super) fn remove(&mut self, bucket: &str, key: &[u8]) {
        self.0 = self.0.wrapping_sub(KeySum::part(Start::of(bucket).with_key(key)));
    }

    /// The upper half counts.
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
        seal("key", b"a", Content::Plain(b"value"), &mut stored);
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
