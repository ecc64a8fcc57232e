//! The hashes of the last compactions, which members compare.

use std::collections::VecDeque;

use crate::schema::Bucket;

/// `HashKVResponse` without its header.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HashKv {
    pub hash: u32,
    /// -1 when nothing was compacted yet.
    pub compact_revision: i64,
    pub hash_revision: i64,
    /// Current revision of the store, for the header.
    pub current_revision: i64,
    /// Whether any key exists at `hash_revision`. If not, the hash may differ after a compaction: see [`crate::rules`].
    pub has_keys: bool,
}

/// Hashes of the last compactions, newest last.
#[derive(Debug, Default)]
pub(crate) struct Hashes {
    stored: VecDeque<HashKv>,
}

impl Hashes {
    pub(crate) const MAX: usize = 10;

    pub(crate) fn store(&mut self, hash: HashKv) {
        self.stored.push_back(hash);
        if self.stored.len() > Self::MAX {
            self.stored.pop_front();
        }
    }

    pub(crate) fn get(&self, revision: i64) -> Option<HashKv> {
        self.stored.iter().find(|hash| hash.hash_revision == revision).copied()
    }

    pub(crate) fn newest_first(&self) -> Vec<HashKv> {
        self.stored.iter().rev().copied().collect()
    }
}

/// The hash of no records.
pub(crate) fn empty_hash() -> u32 {
    crc32c::crc32c(Bucket::Key.name().as_bytes())
}
