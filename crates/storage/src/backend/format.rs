//! Versions of the file format, and the entries by which a file describes itself.
//!
//! | version | entries | name of the sum over all keys |
//! |---|---|---|
//! | 1 | as they are | none |
//! | 2 | with [checksums](super::sums) | `sum` |
//! | 3 | the same; records may be [compressed](super::compressed) | `keys` |
//!
//! A file becomes version 3 with its first dictionary, so small ones stay readable by older releases. Each version has its own
//! name for the sum: a file with a known name and another version is damaged, one with neither is from a newer release.

/// The LMDB database with these entries.
pub(super) const FILE_DATABASE: &str = "retcd";
pub(super) const FORMAT_KEY: &[u8] = b"format";
/// Present in files that this release or a later one has created. Others are not compressed before they are defragmented,
/// since the release that has created them could not read them any more.
pub(super) const MAY_COMPRESS_KEY: &[u8] = b"may compress";
/// Followed by the dictionary's number, in four bytes, highest first.
pub(super) const DICTIONARY_PREFIX: &[u8] = b"dictionary/";

/// A new one, if older programs cannot read the file any more.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Format {
    /// Without checksums. The file gets them when it is defragmented.
    Plain = 1,
    Sums = 2,
    Compressed = 3,
}

impl Format {
    pub(super) const ALL: [Format; 3] = [Format::Plain, Format::Sums, Format::Compressed];

    /// As it stands in the file.
    pub(super) fn name(self) -> &'static str {
        match self {
            Format::Plain => "1",
            Format::Sums => "2",
            Format::Compressed => "3",
        }
    }

    /// The key of the sum over the keys of all buckets.
    pub(super) fn sum_key(self) -> Option<&'static [u8]> {
        match self {
            Format::Plain => None,
            Format::Sums => Some(b"sum"),
            Format::Compressed => Some(b"keys"),
        }
    }
}
