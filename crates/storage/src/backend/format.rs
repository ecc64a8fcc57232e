//! Versions of the file format, and the entries by which a file describes itself.
//!
//! | version | entries | name of the sum over all keys |
//! |---|---|---|
//! | 1 | as they are | none |
//! | 2 | with [checksums](super::sums) | `sum` |
//! | 3 | the same; records may be [compressed](super::compressed) | `keys` |
//! | 4 | the same; entries may be [encrypted](super::rekey) | `all` |
//!
//! A file becomes version 3 with its first dictionary, so small ones stay readable by older releases. Each version has its own
//! name for the sum: a file with a known name and another version is damaged, one with neither is from a newer release.
//!
//! A file has version 4 only while it has a key, or limits: a release that does not know these would apply writes that the other
//! members refuse.

use crate::encryption::KeyId;

/// The LMDB database with these entries.
pub(super) const FILE_DATABASE: &str = "retcd";
pub(super) const FORMAT_KEY: &[u8] = b"format";
/// Present in files that this release or a later one has created. Others are not compressed before they are defragmented,
/// since the release that has created them could not read them any more.
pub(super) const MAY_COMPRESS_KEY: &[u8] = b"may compress";
/// Followed by the dictionary's number, in four bytes, highest first.
pub(super) const DICTIONARY_PREFIX: &[u8] = b"dictionary/";
/// See [`Description::key_ids`]: four bytes for each, highest first. Absent if nothing is encrypted.
pub(super) const KEY_IDS_KEY: &[u8] = b"key ids";
/// An empty envelope, written when encryption is switched off. It proves that the owner of the key has listed [`KeyId::NONE`].
pub(super) const PLAIN_PERMIT_KEY: &[u8] = b"plain permit";

/// The version of the file format. A new version is needed when older releases can no longer read the file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Format {
    /// Without checksums. The file gets them when it is defragmented.
    Plain = 1,
    Sums = 2,
    Compressed = 3,
    Protected = 4,
}

impl Format {
    pub(super) const ALL: [Format; 4] =
        [Format::Plain, Format::Sums, Format::Compressed, Format::Protected];

    /// As it stands in the file.
    pub(super) fn name(self) -> &'static str {
        match self {
            Format::Plain => "1",
            Format::Sums => "2",
            Format::Compressed => "3",
            Format::Protected => "4",
        }
    }

    /// The key of the sum over the keys of all buckets.
    pub(super) fn sum_key(self) -> Option<&'static [u8]> {
        match self {
            Format::Plain => None,
            Format::Sums => Some(b"sum"),
            Format::Compressed => Some(b"keys"),
            Format::Protected => Some(b"all"),
        }
    }
}

/// What decides the format of a file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Description {
    pub(super) has_sums: bool,
    pub(super) has_dictionaries: bool,
    pub(super) has_limits: bool,
    /// The keys that entries may have, [`KeyId::NONE`] too. New entries get the first one.
    pub(super) key_ids: Vec<KeyId>,
}

impl Description {
    pub(super) fn format(&self) -> Format {
        match self {
            Description { has_sums: false, .. } => Format::Plain,
            _ if self.has_limits || self.key_ids != [KeyId::NONE] => Format::Protected,
            Description { has_dictionaries: true, .. } => Format::Compressed,
            Description { has_dictionaries: false, .. } => Format::Sums,
        }
    }

    /// The value of [`KEY_IDS_KEY`].
    pub(super) fn stored_key_ids(&self) -> Option<Vec<u8>> {
        let bytes = self.key_ids.iter().flat_map(|id| id.0.to_be_bytes());
        (self.key_ids != [KeyId::NONE]).then(|| bytes.collect())
    }
}

/// Reads the value of [`KEY_IDS_KEY`]. Returns at least one.
pub(super) fn key_ids(stored: Option<&[u8]>) -> Vec<KeyId> {
    match stored.unwrap_or_default().as_chunks().0 {
        [] => vec![KeyId::NONE],
        ids => ids.iter().map(|id| KeyId(u32::from_be_bytes(*id))).collect(),
    }
}
