//! The accepted compactions that are not finished, and the progress of the first.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;

use super::block_sums::BlockSums;
use super::recent_hashes::HashKv;
use super::runs::{Parts, Runs};
use super::{RecordKey, Revision};

/// The accepted compactions that are not finished, oldest first.
#[derive(Debug)]
pub(crate) struct Compactions {
    pub(crate) jobs: VecDeque<Job>,
    pub(crate) finished: i64,
    /// Locked before the store, by the storage thread and by a hash that needs the sums of runs.
    pub(crate) progress: Arc<Mutex<Progress>>,
}

/// One accepted compaction.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Job {
    pub(crate) target: i64,
    /// The compaction before; -1 when there was none.
    pub(crate) previous: i64,
    /// Everything up to this entry must be flushed first.
    pub(crate) applied_index: u64,
    /// Whether every record since the compaction before is still there to be hashed.
    pub(crate) is_hash_complete: bool,
}

/// How far the first job is, and what it leaves to the next ones.
#[derive(Debug, Default)]
pub(crate) struct Progress {
    pub(crate) next: Next,
    /// Of all records above the previous compaction.
    pub(crate) new_records: Parts,
    /// Those to drop at the end.
    pub(crate) tombstones: VecDeque<Revision>,
    /// The last batch was handed out; by the next call it is on disk.
    pub(crate) is_done: bool,
    pub(crate) sums: BlockSums,
    pub(crate) runs: Runs,
    /// The hashes of finished compactions that wait for the sums of runs, oldest first. Their field `hash` is not set.
    pub(crate) pending_hashes: VecDeque<(HashKv, Parts)>,
}

/// What the next slice is made of.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Next {
    /// New records from this revision on.
    New(Revision),
    /// Old records from this block on.
    Old(usize),
    Tombstones,
}

impl Default for Next {
    fn default() -> Self {
        Next::New(Revision::default())
    }
}

impl Compactions {
    pub(crate) fn new(finished: i64, runs: Runs) -> Self {
        let progress = Arc::new(Mutex::new(Progress { runs, ..Progress::default() }));
        Compactions { jobs: VecDeque::new(), finished, progress }
    }

    /// Queues the work of a compaction that follows the one at `previous`. They run in order, so no record above
    /// `previous` is deleted before this one begins.
    pub(crate) fn push(&mut self, target: i64, previous: i64, applied_index: u64) {
        self.jobs.push_back(Job { target, previous, applied_index, is_hash_complete: true });
    }

    /// Queues a compaction that a restart interrupted. Some records may be deleted already, so it gives no hash.
    pub(crate) fn resume(&mut self, target: i64) {
        let previous = self.finished;
        self.jobs.push_back(Job { target, previous, applied_index: 0, is_hash_complete: false });
    }

    pub(crate) fn finished(&self) -> i64 {
        self.finished
    }
}

impl Progress {
    /// What follows when all new records were read, and the blocks before this one. `None`: nothing.
    pub(crate) fn after(&self, block: usize) -> Option<Next> {
        let old = self.sums.next_superseded(block).map(Next::Old);
        old.or_else(|| (!self.tombstones.is_empty()).then_some(Next::Tombstones))
    }

    pub(crate) fn drop_tombstones(&mut self, limit: usize) -> (Vec<RecordKey>, Option<Next>) {
        let slice = self.tombstones.drain(..limit.min(self.tombstones.len()));
        let dropped = slice.map(|revision| RecordKey::new(revision, true)).collect();
        (dropped, (!self.tombstones.is_empty()).then_some(Next::Tombstones))
    }
}
