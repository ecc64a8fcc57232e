//! Sections: what objects consist of. Several objects can be joined to one without reading what is in them.
//!
//! ```text
//!  0  magic       "RBK1"
//!  4  kind        1 entries of the log, 2 a part of a database, 3 a head
//!  5  is encrypted
//!  6  unused
//!  8  cluster id
//! 16  index       of the entry before the first one, or of the copied state
//! 24  part        number of the part of a database
//! 28  length      of the body
//! 32  CRC32C      of all before it and of the body
//! 36  body        a zstd frame; encrypted: a nonce of 12 bytes, then the frame by AES-256-GCM with the bytes 0 to 28 as associated data
//! ```
//!
//! Numbers are little-endian.

use std::io::Read;

use aws_lc_rs::aead::NONCE_LEN;

use crate::{Error, Keys};

const MAGIC: [u8; 4] = *b"RBK1";
const HEAD_BYTES: usize = 36;
/// What the encryption covers besides the body.
const COVERED_BYTES: usize = 28;
/// Levels of compression. The log is written all the time, so it must cost little; copies are large and rare.
const LOG_LEVEL: i32 = -4;
const COPY_LEVEL: i32 = 1;
/// The largest content of a section.
const CONTENT_BYTES_MAX: u64 = 256 << 20;

/// What a section belongs to: it cannot take the place of another one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Head {
    pub(crate) kind: SectionType,
    pub(crate) cluster_id: u64,
    pub(crate) index: u64,
    pub(crate) part: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SectionType {
    Log = 1,
    Copy = 2,
    Head = 3,
}

/// Appends a section.
pub(crate) fn seal(
    head: Head,
    content: &[u8],
    keys: Option<&Keys>,
    out: &mut Vec<u8>,
) -> Result<(), Error> {
    if content.len() as u64 > CONTENT_BYTES_MAX {
        return Err(Error::Seal("so long"));
    }
    let start = out.len();
    out.extend(MAGIC);
    out.extend([head.kind as u8, u8::from(keys.is_some()), 0, 0]);
    out.extend(head.cluster_id.to_le_bytes());
    out.extend(head.index.to_le_bytes());
    out.extend(head.part.to_le_bytes());
    out.extend([0; HEAD_BYTES - COVERED_BYTES]);
    let level = if matches!(head.kind, SectionType::Log) { LOG_LEVEL } else { COPY_LEVEL };
    let mut body = zstd::bulk::compress(content, level).map_err(|_| Error::Seal("compressed"))?;
    if let Some(keys) = keys {
        let covered = &out[start..start + COVERED_BYTES];
        out.extend(keys.seal(covered, &mut body).ok_or(Error::Seal("encrypted"))?);
    }
    out.append(&mut body);
    let length =
        u32::try_from(out.len() - start - HEAD_BYTES).map_err(|_| Error::Seal("so long"))?;
    out[start + 28..start + 32].copy_from_slice(&length.to_le_bytes());
    let sum = checksum(&out[start..]);
    out[start + 32..start + 36].copy_from_slice(&sum.to_le_bytes());
    Ok(())
}

fn checksum(section: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(&section[..32]), &section[HEAD_BYTES..])
}

/// The last section of an object, found by the lengths of those before it.
pub(crate) fn last(mut bytes: &[u8]) -> &[u8] {
    while let Some(length) = bytes.get(28..32) {
        let length = u32::from_le_bytes(length.try_into().expect("4 bytes"));
        match bytes.get(HEAD_BYTES + length as usize..) {
            Some(rest) if !rest.is_empty() => bytes = rest,
            _ => break,
        }
    }
    bytes
}

/// As [`last`], but the checksums of all sections must fit.
pub(crate) fn last_checked<'a>(mut bytes: &'a [u8], name: &str) -> Result<&'a [u8], Error> {
    loop {
        match split(bytes, name)? {
            (section, []) => return Ok(section),
            (_, rest) => bytes = rest,
        }
    }
}

/// Checks the first section, and returns it and the rest.
fn split<'a>(bytes: &'a [u8], name: &str) -> Result<(&'a [u8], &'a [u8]), Error> {
    let damaged = |reason| Error::Damaged { name: name.to_owned(), reason };
    if bytes.len() < HEAD_BYTES || bytes[..4] != MAGIC {
        return Err(damaged("no section begins where one should"));
    }
    let number = |at: usize| u32::from_le_bytes(bytes[at..at + 4].try_into().expect("4 bytes"));
    let parts = bytes.split_at_checked(HEAD_BYTES + number(28) as usize);
    let (section, rest) = parts.ok_or_else(|| damaged("its end is missing"))?;
    if checksum(section) != number(32) {
        return Err(damaged("the checksum does not fit"));
    }
    Ok((section, rest))
}

/// Whether a section is encrypted, as its head says.
pub(crate) fn is_encrypted(section: &[u8]) -> bool {
    section.get(5).is_some_and(|is_encrypted| *is_encrypted != 0)
}

/// The number of the key that has encrypted a section. `None`: nobody has, or with another key.
pub(crate) fn key_number(section: &[u8], keys: &Keys) -> Option<usize> {
    let length = u32::from_le_bytes(*section.get(28..32)?.first_chunk()?);
    let body = section.get(HEAD_BYTES..HEAD_BYTES + length as usize)?;
    let (nonce, sealed) = body.split_first_chunk::<NONCE_LEN>()?;
    keys.open(nonce, &section[..COVERED_BYTES], sealed).map(|(number, _)| number)
}

/// Takes the next section off `bytes`. With keys, only what one of them has encrypted is trusted.
pub(crate) fn open(
    bytes: &mut &[u8],
    keys: Option<&Keys>,
    name: &str,
) -> Result<(Head, Vec<u8>), Error> {
    let damaged = |reason| Error::Damaged { name: name.to_owned(), reason };
    let (section, rest) = split(bytes, name)?;
    let number = |at: usize| u32::from_le_bytes(section[at..at + 4].try_into().expect("4 bytes"));
    let long = |at: usize| u64::from_le_bytes(section[at..at + 8].try_into().expect("8 bytes"));
    let kind = match section[4] {
        1 => SectionType::Log,
        2 => SectionType::Copy,
        3 => SectionType::Head,
        _ => return Err(damaged("it is of an unknown kind: a newer release has written it")),
    };
    let head = Head { kind, cluster_id: long(8), index: long(16), part: number(24) };
    let body = &section[HEAD_BYTES..];
    let decrypted;
    let frame = if is_encrypted(section) {
        let keys = keys.ok_or(Error::Encrypted)?;
        let (nonce, sealed) =
            body.split_first_chunk::<NONCE_LEN>().ok_or_else(|| damaged("it is too short"))?;
        let opened = keys.open(nonce, &section[..COVERED_BYTES], sealed);
        (_, decrypted) = opened.ok_or_else(|| Error::OtherKey { name: name.to_owned() })?;
        &decrypted
    } else if keys.is_none_or(|keys| keys.allows_unencrypted) {
        body
    } else {
        return Err(Error::Unencrypted { name: name.to_owned() });
    };
    let mut content = Vec::new();
    zstd::stream::read::Decoder::with_buffer(frame)
        .and_then(|frame| frame.take(CONTENT_BYTES_MAX).read_to_end(&mut content))
        .map_err(|_| damaged("it cannot be decompressed"))?;
    *bytes = rest;
    Ok((head, content))
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEAD: Head = Head { kind: SectionType::Copy, cluster_id: 7, index: 42, part: 3 };

    fn sealed(key: Option<&Keys>) -> Vec<u8> {
        let mut bytes = Vec::new();
        seal(HEAD, b"first", key, &mut bytes).unwrap();
        seal(Head { part: 4, ..HEAD }, &[b'x'; 10_000], key, &mut bytes).unwrap();
        bytes
    }

    #[test]
    fn sections_stand_one_behind_the_other() {
        for key in [None, Keys::new(&[[1; 32]])] {
            let bytes = sealed(key.as_ref());
            assert!(bytes.len() < 300, "it is compressed");
            let mut rest = &bytes[..];
            assert_eq!(open(&mut rest, key.as_ref(), "a").unwrap(), (HEAD, b"first".to_vec()));
            let (head, content) = open(&mut rest, key.as_ref(), "a").unwrap();
            assert_eq!((head.part, content.len(), rest.len()), (4, 10_000, 0));
            assert_eq!(open(&mut last(&bytes), key.as_ref(), "a").unwrap().0.part, 4);
        }
    }

    #[test]
    fn every_changed_bit_and_every_missing_end_is_found() {
        let bytes = sealed(None);
        for bit in 0..bytes.len() * 8 {
            let mut changed = bytes.clone();
            changed[bit / 8] ^= 1 << (bit % 8);
            let mut rest = &changed[..];
            let both = open(&mut rest, None, "a").and_then(|_| open(&mut rest, None, "a"));
            assert!(both.is_err(), "bit {bit}");
        }
        for length in 0..bytes.len() - 1 {
            let mut rest = &bytes[..length];
            let both = open(&mut rest, None, "a").and_then(|_| open(&mut rest, None, "a"));
            assert!(both.is_err(), "{length} bytes");
        }
    }

    #[test]
    fn without_the_key_nothing_is_read() {
        let bytes = sealed(Keys::new(&[[1; 32]]).as_ref());
        assert!(!bytes.windows(5).any(|window| window == b"first"));
        assert!(matches!(open(&mut &bytes[..], None, "a"), Err(Error::Encrypted)));
        let other = Keys::new(&[[2; 32]]);
        let refused = open(&mut &bytes[..], other.as_ref(), "a");
        assert!(matches!(refused, Err(Error::OtherKey { .. })));
    }

    #[test]
    fn with_a_key_nothing_is_trusted_that_it_has_not_encrypted() {
        let bytes = sealed(None);
        let keys = Keys::new(&[[1; 32]]).unwrap();
        let refused = open(&mut &bytes[..], Some(&keys), "a");
        assert!(matches!(refused, Err(Error::Unencrypted { .. })));
        let keys = keys.allow_unencrypted();
        assert_eq!(open(&mut &bytes[..], Some(&keys), "a").unwrap(), (HEAD, b"first".to_vec()));
    }
}
