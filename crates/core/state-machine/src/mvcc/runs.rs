//! Runs: the records that the first compactions after a start do not have to read.
//!
//! A *run* is a [block](super::block_sums) of adjacent puts, each of which was the only version of its key at the start. It has
//! nothing to drop and supersedes nothing, so a compaction *skips* it: the run becomes a block without being read.
//!
//! The hash of that compaction needs the run's sum. The start does not compute it, to be faster. So the hash
//! remains a list of [`Parts`] until the skipped runs are summed, in the background or when the hash is requested.
//!
//! Invariant: a skipped run is summed before any of its records is dropped. Its sum is always that of its content at the start.

use std::collections::VecDeque;

use super::Revision;
use super::block_sums::{BLOCK_BYTES, BLOCK_RECORDS, Part, RunningSum};
use super::crc::Sum;
use super::index::Version;
use super::recent_hashes::empty_hash;
use super::stored_record::{SLICE_BYTES, StoredRecord, read_slice};
use crate::backend::{Backend, Failure};

#[derive(Debug, Clone, Copy)]
pub(crate) struct Run {
    pub(crate) first: Revision,
    /// Above the last record, and not above the record that follows it.
    pub(crate) end: Revision,
    pub(crate) records: u32,
    pub(crate) bytes: u32,
}

/// Divides the records that a start reads into candidates for runs.
#[derive(Debug, Default)]
pub(crate) struct RunsBuilder {
    runs: Vec<Run>,
}

impl RunsBuilder {
    /// Adds a record of `len` bytes above all others.
    pub(crate) fn push(&mut self, version: Version, len: usize) {
        let (first, end) = (version.revision(), version.next());
        let bytes = u32::try_from(len).unwrap_or(u32::MAX);
        if let Some(run) = self.runs.last_mut() {
            if run.records < BLOCK_RECORDS && u64::from(run.bytes) < BLOCK_BYTES {
                run.end = end;
                run.records += 1;
                run.bytes = run.bytes.saturating_add(bytes);
                return;
            }
            run.end = first;
        }
        self.runs.push(Run { first, end, records: 1, bytes });
    }

    /// Drops the candidate with this record, which is a tombstone or one of several versions.
    pub(crate) fn exclude(&mut self, version: Version) {
        let after = self.runs.partition_point(|run| run.first <= version.revision());
        self.runs[after - 1].records = 0;
    }

    pub(crate) fn finish(mut self) -> Runs {
        self.runs.retain(|run| run.records > 0);
        self.runs.shrink_to_fit();
        Runs { ahead: self.runs.into(), ..Runs::default() }
    }
}

/// All runs, in revision order.
#[derive(Debug, Default)]
pub(crate) struct Runs {
    /// The runs that no compaction has reached.
    ahead: VecDeque<Run>,
    /// Indexed by [`Part::Run`].
    skipped: Vec<(Run, Option<Sum>)>,
    /// The skipped runs before this position have their sums.
    summed: usize,
}

impl Runs {
    /// The next run from `from` on that lies wholly before `end`, and on one side of `boundary`.
    pub(crate) fn peek(
        &mut self,
        from: Revision,
        boundary: Revision,
        end: Revision,
    ) -> Option<Run> {
        while let Some(run) = self.ahead.front()
            && (run.first < from || (run.first < boundary && boundary < run.end))
        {
            self.ahead.pop_front();
        }
        self.ahead.front().copied().filter(|run| run.end <= end)
    }

    /// Skips the run that [`peek`](Self::peek) has returned.
    pub(crate) fn skip(&mut self) -> Part {
        let position =
            u32::try_from(self.skipped.len()).expect("fewer than 2^32 runs fit in memory");
        self.skipped.push((self.ahead.pop_front().expect("a run was peeked"), None));
        Part::Run(position)
    }

    pub(crate) fn has_skipped(&self) -> bool {
        !self.skipped.is_empty()
    }

    /// Whether the record of this revision is in a skipped run.
    pub(crate) fn is_skipped(&self, revision: Revision) -> bool {
        let position = self.skipped.partition_point(|(run, _)| run.end <= revision);
        self.skipped.get(position).is_some_and(|(run, _)| run.first <= revision)
    }

    /// Whether all skipped runs have their sums.
    pub(crate) fn is_summed(&self) -> bool {
        self.summed == self.skipped.len()
    }

    /// Reads and sums skipped runs of about `limit` records.
    pub(crate) fn sum_slice(&mut self, backend: &dyn Backend, limit: usize) -> Result<(), Failure> {
        let (mut records, mut bytes) = (0, 0);
        while let Some(&(run, sum)) = self.skipped.get(self.summed)
            && records < limit
            && bytes < SLICE_BYTES
        {
            if sum.is_none() {
                let (stored, _) = read_slice(backend, run.first, run.end, usize::MAX)?;
                self.set_sum(self.summed, &stored);
                records += stored.len();
                bytes += run.bytes as usize;
            }
            self.summed += 1;
        }
        Ok(())
    }

    /// Sums a skipped run whose records were read.
    pub(crate) fn set_sum(&mut self, position: usize, records: &[StoredRecord]) {
        let (run, sum) = &mut self.skipped[position];
        debug_assert_eq!(records.len(), run.records as usize, "a run is summed while it is whole");
        *sum = Some(RunningSum::of(records).sum());
    }

    /// The sum of a part. All skipped runs must be summed.
    pub(crate) fn sum(&self, part: Part) -> Sum {
        match part {
            Part::Sum(sum) => sum,
            Part::Run(position) => self.skipped[position as usize].1.expect("the runs are summed"),
        }
    }

    /// Frees the skipped runs. No [`Part`] may refer to them any more.
    pub(crate) fn forget_skipped(&mut self) {
        (self.skipped, self.summed) = (Vec::new(), 0);
        self.ahead.shrink_to_fit();
    }
}

/// The input of a hash: records and skipped runs, in revision order.
#[derive(Debug, Default)]
pub(crate) struct Parts {
    closed: Vec<Part>,
    /// The records after the last part.
    open: RunningSum,
}

impl Parts {
    pub(crate) fn is_empty(&self) -> bool {
        self.closed.is_empty() && self.open.is_empty()
    }

    pub(crate) fn add(&mut self, record: &StoredRecord) {
        self.open.add(record);
    }

    pub(crate) fn push(&mut self, part: Part) {
        if !self.open.is_empty() {
            self.closed.push(Part::Sum(std::mem::take(&mut self.open).sum()));
        }
        self.closed.push(part);
    }

    pub(crate) fn prepend(&mut self, parts: impl Iterator<Item = Part>) {
        self.closed.splice(..0, parts);
    }

    /// All skipped runs must be summed.
    pub(crate) fn hash(&self, runs: &Runs) -> u32 {
        let sums = self.closed.iter().map(|part| runs.sum(*part)).chain([self.open.sum()]);
        sums.fold(empty_hash(), |crc, sum| sum.append_to(crc))
    }
}
