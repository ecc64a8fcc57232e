//! Revisions that responses in progress still read, and that compaction must keep.

use std::collections::BTreeMap;

/// Revisions that answers under way still read.
#[derive(Debug, Default)]
pub(crate) struct Holds {
    /// How many answers there are at each main revision.
    pub(crate) held: BTreeMap<i64, usize>,
    /// Answers at lower revisions were given up.
    pub(crate) broken_below: i64,
    /// See [`Reader::held_progress_bytes`](crate::Reader::held_progress_bytes).
    pub(crate) progress_bytes: u64,
}

impl Holds {
    /// Whether an answer needs records that a compaction at `target` would delete.
    pub(crate) fn delay(&self, target: i64) -> bool {
        let awaited = self.held.range(..target).next_back();
        awaited.is_some_and(|(at, _)| !self.is_broken(*at))
    }

    /// Gives up all answers that delay a compaction at `target`.
    pub(crate) fn break_below(&mut self, target: i64) {
        self.broken_below = self.broken_below.max(target);
    }

    pub(crate) fn is_broken(&self, at: i64) -> bool {
        at < self.broken_below
    }
}
