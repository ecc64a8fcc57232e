//! [`Turns`]: chooses the next slice of history for the watchers that are behind.
//!
//! Most turns go to the watchers that are farthest behind. They reach the others and then share
//! their slices, so watches that resume one after another need about one pass in all. The remaining
//! turns go round from the newest position to the oldest, so that no watcher waits for a whole pass.

use std::collections::BTreeSet;
use std::ops::Range;

use crate::mvcc::Record;

/// One turn in this many goes round.
const FAIR_TURN_PERIOD: u64 = 4;
/// Records of a slice. A response has at most one slice, so never more than 1000 revisions.
const SLICE_RECORDS_MAX: usize = 1000;
const SLICE_RECORDS_MIN: usize = 16;
const SLICE_RECORDS_FIRST: usize = 128;
/// A slice with more bytes makes the next one smaller, one with less than a quarter larger.
pub(crate) const SLICE_BYTES: usize = 1 << 20;

/// The next revision and the index of each watcher that is behind.
type Behind = BTreeSet<(i64, u32)>;

#[derive(Debug)]
pub(super) struct Turns {
    /// The revisions of the current slice; until it is read, only the first. The turn lasts while
    /// the next revision of a watcher is among them.
    pub(super) revisions: Range<i64>,
    pub(super) records: Option<Vec<Record>>,
    /// How many records the next slice asks for.
    pub(super) slice_records: usize,
    count: u64,
    /// Where the last of the turns that go round began.
    fair_position: i64,
}

impl Default for Turns {
    fn default() -> Self {
        let slice_records = SLICE_RECORDS_FIRST;
        Turns { revisions: 0..0, records: None, slice_records, count: 0, fair_position: 0 }
    }
}

impl Turns {
    /// The watchers that the current slice serves, the farthest behind first.
    pub(super) fn served<'a>(
        &self,
        behind: &'a Behind,
    ) -> impl Iterator<Item = (i64, u32)> + use<'a> {
        behind.range((self.revisions.start, 0)..(self.revisions.end, 0)).copied()
    }

    /// The first watcher of the current turn, or else of a new one.
    pub(super) fn next_watcher(&mut self, behind: &Behind) -> Option<(i64, u32)> {
        self.release_unneeded(behind);
        if self.revisions.is_empty() {
            let mut from = behind.first()?.0;
            if self.count % FAIR_TURN_PERIOD == 1 {
                from = behind
                    .range(..(self.fair_position, 0))
                    .next_back()
                    .or_else(|| behind.last())?
                    .0;
                self.fair_position = from;
            }
            self.count += 1;
            self.revisions = from..from + 1;
        }
        self.served(behind).next()
    }

    /// Ends the turn if no watcher needs its slice.
    pub(super) fn release_unneeded(&mut self, behind: &Behind) {
        if self.served(behind).next().is_none() {
            (self.revisions, self.records) = (0..0, None);
        }
        if behind.is_empty() {
            (self.count, self.fair_position) = (0, 0);
        }
    }

    /// Keeps the memory of a slice near [`SLICE_BYTES`], whatever the size of the values.
    pub(super) fn adapt(&mut self, records: &[Record]) {
        let bytes: usize = records.iter().map(|record| record.kv.len()).sum();
        if bytes > SLICE_BYTES {
            self.slice_records = (self.slice_records / 2).max(SLICE_RECORDS_MIN);
        } else if bytes < SLICE_BYTES / 4 && records.len() >= self.slice_records {
            self.slice_records = (self.slice_records * 2).min(SLICE_RECORDS_MAX);
        }
    }
}
