//! [`MemoryLog`]: tracks the size of Raft's in-memory log, which serves lagging followers, and decides where to compact it.

use std::collections::VecDeque;

use retcd_api::raftpb::Entry;

pub(crate) struct MemoryLog {
    /// Last index and bytes of each batch.
    batches: VecDeque<(u64, usize)>,
    bytes: usize,
    entries_max: u64,
}

impl MemoryLog {
    /// `entries_max` is the number of applied entries to retain.
    pub(crate) fn new(entries_max: u64) -> Self {
        MemoryLog { batches: VecDeque::new(), bytes: 0, entries_max }
    }

    pub(crate) fn clear(&mut self) {
        self.batches.clear();
        self.bytes = 0;
    }

    pub(crate) fn add(&mut self, entries: &[Entry]) {
        let Some(last) = entries.last() else { return };
        let bytes = entries.iter().map(|entry| entry.data.len()).sum();
        self.batches.push_back((last.index, bytes));
        self.bytes += bytes;
    }

    /// The bytes of the batches that are not fully applied.
    pub(crate) fn bytes_after(&self, applied: u64) -> usize {
        let later = self.batches.iter().rev().take_while(|(index, _)| *index > applied);
        later.map(|(_, bytes)| bytes).sum()
    }

    /// The number of applied entries that absent members may miss without needing a snapshot. A
    /// restart and a snapshot both take longer with more records, so the number grows with them.
    pub(crate) fn kept_entries(&self, (records, record_bytes): (u64, u64)) -> u64 {
        self.entries_max.saturating_mul((records / 1_000_000).max(record_bytes >> 30).max(1))
    }

    /// The index up to which applied entries leave the memory, so that at most `bytes_max` stay.
    pub(crate) fn cut(&mut self, applied: u64, bytes_max: usize) -> Option<u64> {
        let mut cut = None;
        while let Some(&(index, bytes)) = self.batches.front() {
            let is_over =
                index.saturating_add(self.entries_max) < applied || self.bytes > bytes_max;
            if !is_over || index > applied {
                break;
            }
            self.batches.pop_front();
            self.bytes -= bytes;
            cut = Some(index);
        }
        cut
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BYTES_MAX: usize = 1000;

    fn entries(indices: std::ops::RangeInclusive<u64>, bytes: usize) -> Vec<Entry> {
        let entry = |index| Entry { index, data: vec![0; bytes].into(), ..Default::default() };
        indices.map(entry).collect()
    }

    #[test]
    fn the_log_in_memory_is_bounded_in_entries() {
        let mut log = MemoryLog::new(100);
        log.add(&entries(1..=60, 1));
        log.add(&entries(61..=120, 1));
        assert_eq!(log.cut(120, BYTES_MAX), None, "entry 60 is within 100 of the applied one");
        assert_eq!(log.cut(161, BYTES_MAX), Some(60));
        assert_eq!(log.cut(161, BYTES_MAX), None);
        log.add(&entries(121..=122, 1));
        assert_eq!((log.bytes_after(60), log.bytes_after(121), log.bytes_after(122)), (62, 2, 0));
    }

    #[test]
    fn more_entries_are_kept_for_a_large_database() {
        let sizes = [(0, 0), (1_999_999, 1 << 30), (30_000_000, 5 << 30), (4_000_000, 20 << 30)];
        let kept = sizes.map(|totals| MemoryLog::new(100).kept_entries(totals));
        assert_eq!(kept, [100, 100, 3000, 2000]);
    }

    #[test]
    fn the_log_in_memory_is_bounded_in_bytes_but_keeps_what_is_not_applied() {
        let mut log = MemoryLog::new(100);
        for index in 1..=5 {
            log.add(&entries(index..=index, BYTES_MAX / 2));
        }
        assert_eq!(log.cut(0, BYTES_MAX), None);
        assert_eq!(log.cut(2, BYTES_MAX), Some(2));
        assert_eq!(log.cut(5, BYTES_MAX), Some(3));
    }
}
