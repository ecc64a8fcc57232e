//! [`Summary`]: what a parent knows about the entries below each child.

use std::ops::RangeInclusive;

/// What the tree must know of its values.
///
/// The results may depend on the value only, and may change only where the tree hands the value
/// out as `&mut`.
pub trait Weight {
    /// Whether the entry counts. A tombstone does not, though it is still found and walked.
    fn is_live(&self) -> bool;

    /// The time at which the entry last became live or dead, such as a revision.
    fn since(&self) -> i64 {
        0
    }
}

/// The number and the [times](Weight::since) of the entries of a subtree.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Summary {
    pub live: u64,
    /// The lowest time of a live entry; `i64::MAX` if there is none.
    pub oldest: i64,
    /// The highest time of a live entry; `i64::MIN` if there is none.
    pub newest: i64,
    /// An upper bound for the times of all entries, dead ones included.
    pub changed: i64,
}

/// The summary of one entry or one child, before and after a write.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Change {
    pub(crate) before: Summary,
    pub(crate) after: Summary,
}

impl Summary {
    pub(crate) const EMPTY: Self =
        Summary { live: 0, oldest: i64::MAX, newest: i64::MIN, changed: i64::MIN };

    pub(crate) fn of(value: &impl Weight) -> Self {
        let time = value.since();
        if value.is_live() {
            Summary { live: 1, oldest: time, newest: time, changed: time }
        } else {
            Summary { changed: time, ..Summary::EMPTY }
        }
    }

    /// Whether a live entry may have one of these times.
    #[inline]
    pub fn overlaps(&self, times: &RangeInclusive<i64>) -> bool {
        self.live > 0 && self.oldest <= *times.end() && *times.start() <= self.newest
    }

    #[inline]
    pub(crate) fn join(self, other: Self) -> Self {
        Summary {
            live: self.live + other.live,
            oldest: self.oldest.min(other.oldest),
            newest: self.newest.max(other.newest),
            changed: self.changed.max(other.changed),
        }
    }

    /// The summary after a change of one part. `None` if the oldest or the newest time has to be
    /// found again, which an insert never causes.
    #[inline]
    pub(crate) fn updated(self, Change { before, after }: Change) -> Option<Self> {
        let loses_bound = (before.oldest == self.oldest && after.oldest > self.oldest)
            || (before.newest == self.newest && after.newest < self.newest);
        (!loses_bound).then(|| Summary { live: self.live - before.live, ..self }.join(after))
    }
}
