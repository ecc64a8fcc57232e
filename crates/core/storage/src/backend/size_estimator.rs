//! [`SizeEstimator`]: the size of the file that a [`Loader`](super::Loader) would write.
//!
//! Records are compressed as the loader does it, and counted in LMDB's layout: a leaf page is filled until the next node does not fit,
//! and the value of a node above half a page gets whole overflow pages.

use retcd_state_machine::schema::Bucket;

use super::compressed::compressible_value;
use super::copy_compression::{CopyCompression, GROUP_BYTES};
use super::dictionaries::DATABASE_BYTES_MIN;
use super::{Options, loader, reserve, sums};
use crate::encryption::{KeyId, OVERHEAD_BYTES};

const PAGE_BYTES_MAX: usize = 32 << 10;
const PAGE_HEADER_BYTES: usize = 16;
/// A node's header and its slot in the page.
const NODE_BYTES: usize = 8 + 2;
const PAGE_NUMBER_BYTES: usize = 8;
/// A branch node with a record key.
const BRANCH_NODE_BYTES: usize = NODE_BYTES + 18;
/// Meta pages, the roots of the buckets, and free pages.
const FIXED_PAGES: usize = 16;

/// The disk space of a database.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SizeEstimate {
    pub file_bytes: u64,
    /// Preallocated past the end of the file when a member opens it.
    pub reserve_bytes: u64,
    pub is_compressed: bool,
}

/// Adds up the pages of a database, and writes nothing.
#[derive(Debug)]
pub struct SizeEstimator {
    compression: CopyCompression,
    pages: Pages,
    /// Records that are not counted yet: their offset among the pending bytes, the key's length, and the value.
    pending: Vec<(usize, usize, Vec<u8>)>,
    pending_bytes: usize,
    is_large: bool,
}

impl SizeEstimator {
    pub fn new(options: &Options) -> Self {
        let is_encrypted = options.keys.current() != KeyId::NONE;
        let pages = Pages {
            page_bytes: rustix::param::page_size().min(PAGE_BYTES_MAX),
            seal_bytes: sums::BYTES + if is_encrypted { OVERHEAD_BYTES } else { 0 },
            ..Pages::default()
        };
        let compression = CopyCompression::new(options);
        SizeEstimator { compression, pages, pending: Vec::new(), pending_bytes: 0, is_large: false }
    }

    pub fn put(&mut self, bucket: Bucket, key: &[u8], value: &[u8]) {
        if bucket != Bucket::Key {
            return self.pages.add(key.len() + 1, value.len());
        }
        self.pending.push((self.pending_bytes, key.len(), value.to_vec()));
        self.pending_bytes += key.len() + value.len();
        let held_bytes = self.pending_bytes + self.pending.len() * loader::PENDING_BYTES;
        self.is_large |= held_bytes as u64 >= DATABASE_BYTES_MIN;
        if self.is_large && held_bytes >= loader::BATCH_BYTES {
            self.count_pending();
        }
    }

    pub fn finish(mut self) -> SizeEstimate {
        self.count_pending();
        let dictionaries = self.compression.needed();
        for dictionary in &dictionaries {
            self.pages.add(1, dictionary.bytes.len());
        }
        let Pages { page_bytes, leaves, overflow, .. } = self.pages;
        let file_bytes =
            ((FIXED_PAGES + leaves + overflow) * page_bytes + leaves * BRANCH_NODE_BYTES) as u64;
        let reserve_bytes = reserve::allocated_bytes(file_bytes);
        SizeEstimate { file_bytes, reserve_bytes, is_compressed: !dictionaries.is_empty() }
    }

    fn count_pending(&mut self) {
        for group in self.pending.chunk_by(|a, b| a.0 / GROUP_BYTES == b.0 / GROUP_BYTES) {
            if self.is_large {
                let values = group.iter().filter_map(|(_, _, record)| compressible_value(record));
                self.compression.prepare_for(values);
            }
            let records: Vec<_> = group.iter().map(|(_, _, record)| &record[..]).collect();
            let mut compressed = self.compression.compress(&records).into_iter();
            for (_, key_bytes, record) in group {
                self.pages.add(
                    *key_bytes,
                    compressed.next().flatten().map_or(record.len(), |it| it.len()),
                );
            }
        }
        self.pending.clear();
        self.pending_bytes = 0;
    }
}

#[derive(Debug, Default)]
struct Pages {
    page_bytes: usize,
    /// What the checksum and the encryption add to a value.
    seal_bytes: usize,
    leaves: usize,
    overflow: usize,
    /// The free space of the last leaf.
    free_bytes: usize,
}

impl Pages {
    fn add(&mut self, key_bytes: usize, value_bytes: usize) {
        let capacity = self.page_bytes - PAGE_HEADER_BYTES;
        let mut inline_bytes = value_bytes + self.seal_bytes;
        if NODE_BYTES + key_bytes + inline_bytes > capacity / 2 {
            self.overflow += (PAGE_HEADER_BYTES + inline_bytes).div_ceil(self.page_bytes);
            inline_bytes = PAGE_NUMBER_BYTES;
        }
        let node_bytes = (NODE_BYTES + key_bytes + inline_bytes).next_multiple_of(2);
        if node_bytes > self.free_bytes {
            self.leaves += 1;
            self.free_bytes = capacity;
        }
        self.free_bytes = self.free_bytes.saturating_sub(node_bytes);
    }
}
