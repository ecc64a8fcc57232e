//! Recent reads: which values clients have read lately, so that the cache keeps these.
//!
//! Readers hold the store's lock together and cannot write to an entry. So the marks are bits in a table beside the
//! index, found by the hash of a version; versions that share a bit are kept a little longer than they deserve. Eviction
//! clears the bit of a value that it spares, and drops the value when it finds no bit: the second-chance algorithm.
//!
//! A value that was read from disk twice is offered to the cache again; the storage thread takes it.

use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

use crate::backend::Encoded;
use crate::mvcc::index::Version;

/// Limit of the values that wait for the storage thread. More are not taken.
const OFFERED_BYTES_MAX: usize = 8 << 20;

#[derive(Debug)]
pub(crate) struct RecentReads {
    /// A power of two.
    marks: Box<[AtomicU64]>,
    offered: Mutex<Offered>,
}

#[derive(Debug, Default)]
struct Offered {
    records: Vec<(Version, Encoded)>,
    bytes: usize,
}

impl RecentReads {
    /// `cache_bytes`: the size of the cache, which determines that of the table.
    pub(crate) fn new(cache_bytes: usize) -> Self {
        let words = (cache_bytes / 4096).next_power_of_two().clamp(1, 1 << 15);
        let marks = (0..words).map(|_| AtomicU64::new(0)).collect();
        RecentReads { marks, offered: Mutex::default() }
    }

    fn find(&self, version: Version) -> (&AtomicU64, u64) {
        let number = version.main.cast_unsigned() ^ u64::from(version.sub) << 48;
        let hash = number.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32;
        let word = usize::try_from(hash >> 6).unwrap_or_default() & (self.marks.len() - 1);
        (&self.marks[word], 1 << (hash & 63))
    }

    /// Marks a version. Returns whether it was marked before.
    pub(crate) fn mark(&self, version: Version) -> bool {
        let (word, bit) = self.find(version);
        let is_marked = word.load(Ordering::Relaxed) & bit != 0;
        if !is_marked {
            word.fetch_or(bit, Ordering::Relaxed);
        }
        is_marked
    }

    /// Removes the mark of a version. Returns whether there was one.
    pub(crate) fn unmark(&self, version: Version) -> bool {
        let (word, bit) = self.find(version);
        word.load(Ordering::Relaxed) & bit != 0
            && word.fetch_and(!bit, Ordering::Relaxed) & bit != 0
    }

    /// Offers a record that was read from disk.
    pub(crate) fn offer(&self, version: Version, record: &[u8]) {
        let mut offered = self.offered.lock();
        if offered.bytes + record.len() <= OFFERED_BYTES_MAX {
            offered.bytes += record.len();
            offered.records.push((version, record.into()));
        }
    }

    pub(crate) fn take_offered(&self) -> Vec<(Version, Encoded)> {
        std::mem::take(&mut *self.offered.lock()).records
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mvcc::Revision;

    #[test]
    fn a_mark_counts_once() {
        let reads = RecentReads::new(1 << 20);
        let version = Version::new(Revision::new(7, 1), false, 10);
        assert!(!reads.mark(version));
        assert!(reads.mark(version));
        assert!(reads.unmark(version));
        assert!(!reads.unmark(version));
    }

    #[test]
    fn marks_spread_over_the_table() {
        let reads = RecentReads::new(1 << 24);
        let version = |main| Version::new(Revision::new(main, 0), false, 10);
        let shared = (0..10_000).filter(|main| reads.mark(version(*main))).count();
        assert!(shared < 500, "{shared} of 10,000 versions share a bit");
    }

    #[test]
    fn offers_are_limited() {
        let reads = RecentReads::new(0);
        let record: Encoded = vec![0; OFFERED_BYTES_MAX / 3].into();
        (0..9)
            .for_each(|main| reads.offer(Version::new(Revision::new(main, 0), false, 1), &record));
        assert_eq!(reads.take_offered().len(), 3);
        assert!(reads.take_offered().is_empty());
    }
}
