//! Versions of the file format, and the file's metadata entries.
//!
//! | version | entries | name of the sum over all keys |
//! |---|---|---|
//! | 1 | without checksums | none |
//! | 2 | with [checksums](super::sums) | `sum` |
//! | 3 | the same; records may be [compressed](super::compressed) | `keys` |
//! | 4 | the same; entries may be [encrypted](super::rekey) | `all` |
//!
//! A file becomes version 3 with its first dictionary, so small files stay readable by older releases. Each version stores the sum under
//! its own name. If name and version disagree, the file is damaged; if both are unknown, it is from a newer release.
//!
//! A file has version 4 only while it is encrypted or stores limits. This locks out releases that do not know limits, which would apply
//! writes that the other members reject.

use crate::encryption::KeyId;

/// The LMDB database that holds the file's metadata entries.
pub(super) const FILE_DATABASE: &str = "retcd";
pub(super) const FORMAT_KEY: &[u8] = b"format";
/// Present in files created by a release that supports compression. Other files stay uncompressed until they are defragmented, so that the
/// release that created them can still read them.
pub(super) const MAY_COMPRESS_KEY: &[u8] = b"may compress";
/// Followed by the dictionary's number, as a big-endian `u32`.
pub(super) const DICTIONARY_PREFIX: &[u8] = b"dictionary/";
/// Stores [`Description::key_ids`], each as a big-endian `u32`. Absent if nothing is encrypted.
pub(super) const KEY_IDS_KEY: &[u8] = b"key ids";
/// An empty envelope, written when encryption is switched off. It proves that a key holder added [`KeyId::NONE`] to the key list.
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

    /// The version as it is stored in the file.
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

/// The properties of a file that determine its format.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Description {
    pub(super) has_sums: bool,
    pub(super) has_dictionaries: bool,
    pub(super) has_limits: bool,
    /// The encryption keys in use, including [`KeyId::NONE`] if entries may be unencrypted. New entries use the first one.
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

/// Decodes the value of [`KEY_IDS_KEY`]. Without a value, returns only [`KeyId::NONE`].
pub(super) fn key_ids(stored: Option<&[u8]>) -> Vec<KeyId> {
    match stored.unwrap_or_default().as_chunks().0 {
        [] => vec![KeyId::NONE],
        ids => ids.iter().map(|id| KeyId(u32::from_be_bytes(*id))).collect(),
    }
}
