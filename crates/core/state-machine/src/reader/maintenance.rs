//! The storage thread's work on the state: flushes, the value cache, compaction and hashes.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::Reader;
use crate::backend::{Batch, Failure};
use crate::flush::Flush;
use crate::mvcc::{HashKv, Revision};
use crate::operations::CompactionStep;
use crate::outcome::ReadError;
use crate::stamps::{self, Stamp};
use crate::store::SLICE;

/// # Storage thread
impl Reader {
    /// The next batch to write, of up to about `max_bytes`. `None` when all is on disk. Commit the batch, then call
    /// [`flushed`](Self::flushed); one flush at a time.
    pub fn take_flush(&self, max_bytes: usize) -> Result<Option<Flush>, Failure> {
        let (mark, changes, bytes, mut from) = {
            let mut store = self.shared.store.write();
            let Some(mark) = store.pending.cut(max_bytes) else { return Ok(None) };
            let changes = store.pending.take_changes(mark);
            (mark, changes, store.pending.bytes_to(mark), store.tail.flushed())
        };
        let mut batch = Batch { changes, ..Batch::default() };
        let mut new_stamps: Vec<Stamp> = Vec::new();
        while from < mark.records {
            let to = mark.records.min(from + SLICE as u64);
            let store = self.shared.store.read();
            let records = store.tail.slice(from, to);
            batch
                .records
                .extend(records.map(|record| (record.record_key(), Arc::clone(&record.kv))));
            // A revision has at least one record, so these are no more.
            let newer = store.stamps.after(new_stamps.last().map_or(0, Stamp::revision));
            new_stamps.extend(
                newer.take(SLICE).take_while(|stamp| stamp.revision() <= mark.revision).cloned(),
            );
            from = to;
        }
        let backend = Arc::clone(&self.shared.store.read().backend);
        batch.changes.extend(stamps::add(&*backend, &new_stamps)?);
        Ok(Some(Flush { batch, applied_index: mark.index, bytes, mark }))
    }

    /// Marks a committed flush as on disk, and drops records from memory that are over the history's limits.
    pub fn flushed(&self, flush: Flush) -> Result<(), Failure> {
        let Flush { mark, batch, .. } = flush;
        let record_bytes = batch.records.iter().map(|(_, kv)| kv.len()).sum();
        // Before the lock is taken: freeing a big batch takes a while.
        drop(batch);
        {
            let mut store = self.shared.store.write();
            store.pending.mark_flushed(mark);
            store.tail.mark_flushed(mark.records, mark.revision, record_bytes);
            self.shared.gauges.update(&store);
        }
        while self.shared.store.write().stamps.drop_flushed(mark.revision, 8 * SLICE) {}
        while self.shared.store.write().tail.trim(SLICE, self.shared.memory.history_bytes()) {}
        let history_bytes = self.shared.store.read().tail.flushed_bytes();
        self.shared.gauges.history_bytes.store(history_bytes, Ordering::Relaxed);
        self.refresh_size()
    }

    /// Takes values into the cache that clients read from disk again and again.
    pub fn cache_offered(&self) {
        self.shared.cache_offered();
    }

    /// Drops flushed values from memory while the cache is over its budget, visiting no more than `keys` keys. Returns
    /// whether to call again.
    pub fn evict(&self, keys: usize) -> bool {
        self.shared.evict(keys)
    }

    /// Loads values into a cache that is under its budget, visiting no more than `keys` keys. Returns whether to call
    /// again.
    pub fn warm(&self, keys: usize) -> Result<bool, Failure> {
        self.shared.warm(keys)
    }

    /// The next step of the pending compaction, visiting about `records` records. A returned batch must be
    /// committed before the next call.
    pub fn compaction_step(&self, records: usize) -> Result<CompactionStep, Failure> {
        self.shared.compaction_step(records)
    }

    /// Brings the batch of a compaction step up to date, if flushes may have been committed since it was made.
    pub fn refresh_compaction(&self, batch: &mut Batch) -> Result<(), Failure> {
        let backend = Arc::clone(&self.shared.store.read().backend);
        stamps::follow_compaction(&*backend, batch)
    }

    /// The bytes that clients have taken, since the start, of answers that delayed a compaction.
    pub fn held_progress_bytes(&self) -> u64 {
        self.shared.holds.lock().progress_bytes
    }

    /// Gives up the large answers under way that delay the pending compaction.
    pub fn break_holds(&self) {
        self.shared.holds.lock().break_below(self.compacted_revision());
    }

    /// etcd's `HashKV`; revision 0 means the current one.
    pub fn hash_kv(&self, revision: i64) -> Result<HashKv, ReadError> {
        let hash = self.hash_kv_in_slices(revision, &mut |_| ControlFlow::Continue(()))?;
        Ok(hash.expect("the hash is not cancelled"))
    }

    /// Like [`hash_kv`](Self::hash_kv). Returns `None` if `on_slice` has cancelled the hash.
    pub fn hash_kv_in_slices(
        &self,
        revision: i64,
        on_slice: crate::operations::OnSlice<'_>,
    ) -> Result<Option<HashKv>, ReadError> {
        self.shared.hash_kv(revision, on_slice)
    }

    /// The result of [`hash_kv`](Self::hash_kv), if a compaction has stored it.
    pub fn stored_hash_kv(&self, revision: i64) -> Option<HashKv> {
        self.shared.stored_hash(revision, self.revision())
    }

    /// The phase of the running compaction, and the work that is left in it, in a unit of its own.
    pub fn compaction_work_left(&self) -> Option<(&'static str, u64)> {
        self.shared.compaction_work_left()
    }

    /// Reads a slice of the stored records, which verifies their checksums. Returns where the next
    /// slice begins.
    pub fn verify_records(&self, from: Revision) -> Result<Option<Revision>, Failure> {
        crate::mvcc::verify_slice(&*self.backend(), from)
    }

    /// Reads about `records` of the records that compactions have skipped, for their hashes. Returns true if more remain: until
    /// then [`compaction_hashes`](Self::compaction_hashes) lacks these hashes, and [`hash_kv`](Self::hash_kv) completes them on demand.
    pub fn compaction_hash_step(&self, records: usize) -> Result<bool, Failure> {
        self.shared.compaction_hash_step(records)
    }

    /// The number of databases that other members have sent since the start. Takes no lock.
    pub fn generation(&self) -> u64 {
        self.shared.gauges.generation.load(Ordering::SeqCst)
    }

    /// The last compactions' hashes, newest first, as the corruption check compares them.
    pub fn compaction_hashes(&self) -> Vec<HashKv> {
        self.shared.hashes.lock().newest_first()
    }
}
