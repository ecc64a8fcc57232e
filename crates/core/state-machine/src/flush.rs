//! Flush: consistent batches of changes for the backend.
//!
//! The writer ends every batch with a *mark*: the applied index, and the number of records and changes up to it. A
//! flush takes everything up to one mark, so the disk always holds the complete state after some entry, together with
//! that entry's index. Replay begins after it and nothing is applied twice.

use std::collections::VecDeque;

use retcd_mutants::{Mutant, is_on};

use crate::backend::{Batch, Change};
use crate::mvcc::tail::Tail;
use crate::schema::{Bucket, meta};

/// The content of one commit of the backend: all changes up to one applied entry.
#[derive(Debug)]
pub struct Flush {
    pub batch: Batch,
    /// The last entry whose effects the batch completes.
    pub applied_index: u64,
    /// Bytes of the batch, roughly.
    pub bytes: usize,
    pub(crate) mark: Mark,
}

/// Positions after one entry: what a flush up to this entry includes.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Mark {
    pub(crate) index: u64,
    pub(crate) term: u64,
    pub(crate) revision: i64,
    /// Position of the next record in the tail.
    pub(crate) records: u64,
    /// Number of the next change.
    changes: u64,
    /// Bytes of all records and changes so far.
    bytes: u64,
    knows_rules: bool,
}

/// Changes of the small buckets, and the marks.
#[derive(Debug, Default)]
pub(crate) struct Pending {
    changes: VecDeque<Change>,
    /// Number of the first change.
    first_change: u64,
    marks: VecDeque<Mark>,
    /// Bytes of everything that was ever pending.
    bytes: u64,
    /// The same, of what is on disk.
    flushed_bytes: u64,
    flushed_index: u64,
    /// A membership change was accepted, and Raft's new configuration is not known yet. No mark may be set in between,
    /// or the disk would hold members without the matching Raft configuration.
    pub(crate) awaits_conf_state: bool,
}

impl Pending {
    /// Nothing pending: the disk is complete up to this entry.
    pub(crate) fn new(flushed_index: u64) -> Self {
        Pending { flushed_index, ..Pending::default() }
    }

    pub(crate) fn push(&mut self, change: Change) {
        self.bytes += change_bytes(&change) as u64;
        self.changes.push_back(change);
    }

    /// Counts the bytes of a record; the record itself is in the tail.
    pub(crate) fn add_record(&mut self, bytes: usize) {
        self.bytes += bytes as u64;
    }

    /// Whether there were changes since the last batch ended.
    pub(crate) fn has_unmarked(&self) -> bool {
        self.bytes > self.marks.back().map_or(self.flushed_bytes, |mark| mark.bytes)
    }

    /// Ends a batch.
    pub(crate) fn mark(
        &mut self,
        (index, term): (u64, u64),
        revision: i64,
        tail: &Tail,
        knows_rules: bool,
    ) {
        if self.awaits_conf_state && !is_on(Mutant::MembersWithoutRaft) {
            return;
        }
        self.marks.push_back(Mark {
            index,
            term,
            revision,
            records: tail.next(),
            changes: self.first_change + self.changes.len() as u64,
            bytes: self.bytes,
            knows_rules,
        });
    }

    pub(crate) fn bytes(&self) -> usize {
        usize::try_from(self.bytes - self.flushed_bytes).unwrap_or(usize::MAX)
    }

    /// The last entry that is completely on disk.
    pub(crate) fn flushed_index(&self) -> u64 {
        self.flushed_index
    }

    /// The last mark within `max_bytes`, but at least the first one.
    pub(crate) fn cut(&self, max_bytes: usize) -> Option<Mark> {
        let limit = self.flushed_bytes.saturating_add(max_bytes as u64);
        let within = self.marks.partition_point(|mark| mark.bytes <= limit);
        self.marks.get(within.saturating_sub(1)).copied()
    }

    /// Takes the changes up to a mark out, followed by the index they complete.
    pub(crate) fn take_changes(&mut self, mark: Mark) -> Vec<Change> {
        let count =
            usize::try_from(mark.changes - self.first_change).expect("changes fit into memory");
        self.first_change = mark.changes;
        let mut changes: Vec<_> = self.changes.drain(..count).collect();
        let newest = self.marks.back().map_or(mark.index, |newest| newest.index);
        let index = match () {
            () if is_on(Mutant::IndexAheadOfData) => newest,
            () if is_on(Mutant::IndexBehindData) => mark.index - 1,
            () => mark.index,
        };
        changes.push(meta_change(meta::CONSISTENT_INDEX, index.to_be_bytes().to_vec()));
        changes.push(meta_change(meta::TERM, mark.term.to_be_bytes().to_vec()));
        changes.push(meta_change(meta::HISTORY_INDEX, index.to_be_bytes().to_vec()));
        let rules_index = if mark.knows_rules { index } else { 0 };
        changes.push(meta_change(meta::RULES_INDEX, rules_index.to_be_bytes().to_vec()));
        changes
    }

    /// Bytes up to a mark that are not on disk yet.
    pub(crate) fn bytes_to(&self, mark: Mark) -> usize {
        usize::try_from(mark.bytes - self.flushed_bytes).unwrap_or(usize::MAX)
    }

    pub(crate) fn mark_flushed(&mut self, mark: Mark) {
        assert!(mark.index >= self.flushed_index, "a flush goes forward");
        self.flushed_index = mark.index;
        self.flushed_bytes = mark.bytes;
        let done = self.marks.partition_point(|other| other.index <= mark.index);
        self.marks.drain(..done);
    }
}

/// A change of bucket `meta`.
pub(crate) fn meta_change(key: &[u8], value: Vec<u8>) -> Change {
    Change { bucket: Bucket::Meta, key: key.to_vec(), value: Some(value) }
}

fn change_bytes(change: &Change) -> usize {
    change.key.len() + change.value.as_ref().map_or(0, Vec::len)
}
