//! Compaction: deletes old versions of keys.
//!
//! When a compaction is applied, reads below its revision are refused from then on. The work follows on the storage
//! thread, in slices:
//!
//! 1. *New* records, those since the last compaction, are read in revision order. Puts that no read at the compacted
//!    revision needs are dropped. Each record may supersede one that the last compaction has kept.
//! 2. Such *old* records are dropped. Only [blocks](crate::mvcc::block_sums) with some of them are
//!    read.
//! 3. Tombstones are dropped. On disk they must outlive what they delete, or a restart in between would bring it back.
//!
//! So the work depends on what has changed since the last compaction, and not on the number of keys. After a start all
//! records are new to the first compaction: it also drops what an interrupted one has left, and fills the blocks. But it
//! skips the [runs](crate::mvcc::runs) in which the start has found no history, and treats their
//! records as old ones.
//!
//! A record is dropped from the index first, and then from the disk. A reader that found the version in the index before,
//! but not its record on disk, was overtaken by this, and starts again.
//!
//! Every compaction has a hash, over the old records that it keeps and all new ones. The hash is published once
//! the skipped runs are summed; no compaction waits for that.

use std::sync::Arc;

use parking_lot::MutexGuard;

use crate::backend::{Backend, Batch, Failure};
use crate::flush::meta_change;
use crate::mvcc::block_sums::Part;
use crate::mvcc::compaction_queue::{Job, Next, Progress};
use crate::mvcc::index::{Dropped, Version};
use crate::mvcc::recent_hashes::{HashKv, Hashes};
use crate::mvcc::stored_record::{SLICE_BYTES, StoredRecord, bytes_of, end_of, read_slice};
use crate::mvcc::{KeyValue, RecordKey, Revision};
use crate::schema::meta;
use crate::shared::Shared;
use crate::stamps;
use crate::store::Store;

/// Index entries that are changed under one lock, while readers and the writer wait.
const CHANGES: usize = 32;

/// Result of one step of compaction.
#[derive(Debug)]
pub enum CompactionStep {
    /// Nothing to do.
    Idle,
    /// The records to compact are not all flushed yet: flush first.
    NotFlushed,
    /// Large answers still read what would be deleted: call again later, or give them up with
    /// [`Reader::break_holds`](crate::Reader::break_holds).
    Held,
    /// To be committed before the next call.
    Work(Batch),
}

impl Shared {
    pub(crate) fn compaction_step(&self, records: usize) -> Result<CompactionStep, Failure> {
        let progress = Arc::clone(&self.store.read().compactions.progress);
        let mut progress = progress.lock();
        if progress.is_done {
            self.finish_job(&mut progress);
        }
        let (job, backend) = {
            let store = self.store.read();
            let Some(job) = store.compactions.jobs.front() else { return Ok(CompactionStep::Idle) };
            if store.pending.flushed_index() < job.applied_index {
                return Ok(CompactionStep::NotFlushed);
            }
            if self.holds.lock().delay(job.target) {
                return Ok(CompactionStep::Held);
            }
            (*job, Arc::clone(&store.backend))
        };
        let records = records.max(1);
        let (dropped, next) = match progress.next {
            Next::New(from) => self.compact_new(job, &mut progress, &*backend, from, records)?,
            Next::Old(block) => self.compact_old(job, &mut progress, &*backend, block, records)?,
            Next::Tombstones => progress.drop_tombstones(records),
        };
        let mut batch = Batch { dropped, ..Batch::default() };
        stamps::follow_compaction(&*backend, &mut batch)?;
        if let Some(next) = next {
            progress.next = next;
        } else {
            let revision = RecordKey::new(Revision::new(job.target, 0), false);
            batch
                .changes
                .push(meta_change(meta::FINISHED_COMPACT_REVISION, revision.as_bytes().to_vec()));
            progress.is_done = true;
        }
        Ok(CompactionStep::Work(batch))
    }

    /// See [`Reader::compaction_work_left`](crate::Reader::compaction_work_left).
    pub(crate) fn compaction_work_left(&self) -> Option<(&'static str, u64)> {
        let store = self.store.read();
        let (job, progress) =
            (*store.compactions.jobs.front()?, store.compactions.progress.clone());
        drop(store);
        let progress = progress.lock();
        (!progress.is_done).then(|| match progress.next {
            Next::New(from) => ("compacting new records", job.target.abs_diff(from.main)),
            Next::Old(block) => ("compacting old records", (progress.sums.count() - block) as u64),
            Next::Tombstones => ("compacting tombstones", progress.tombstones.len() as u64),
        })
    }

    /// Sums a slice of the skipped runs. Returns true if more remain.
    pub(crate) fn compaction_hash_step(&self, records: usize) -> Result<bool, Failure> {
        let (progress, backend, generation) = {
            let store = self.store.read();
            (Arc::clone(&store.compactions.progress), Arc::clone(&store.backend), store.generation)
        };
        let mut progress = progress.lock();
        progress.runs.sum_slice(&*backend, records.max(1))?;
        // The hashes of a state that a received database has replaced are not published.
        let store = self.store.read();
        if store.generation == generation {
            self.publish_hashes(&mut progress);
        }
        drop(store);
        let is_summed = progress.runs.is_summed();
        // A hash calls this in a loop, which must not keep the storage thread waiting.
        MutexGuard::unlock_fair(progress);
        Ok(!is_summed)
    }

    /// Reads a slice of new records, skipping the runs between them, and returns those to drop.
    fn compact_new(
        &self,
        job: Job,
        progress: &mut Progress,
        backend: &dyn Backend,
        from: Revision,
        limit: usize,
    ) -> Result<(Vec<RecordKey>, Option<Next>), Failure> {
        // From the last compaction's own revision on: it has kept the tombstones there.
        let mut from = from.max(Revision::new(progress.sums.revision(), 0));
        let mut dropped = Vec::new();
        let (mut records, mut bytes) = (0, 0);
        while records < limit && bytes < SLICE_BYTES {
            // The hash treats the records up to the previous compaction differently, so a run across it is read.
            let above_blocks = from.max(end_of(progress.sums.revision()));
            let run = progress.runs.peek(above_blocks, end_of(job.previous), end_of(job.target));
            let end = run.map_or_else(|| end_of(job.target), |run| run.first);
            if from < end {
                let (slice, is_end) = read_slice(backend, from, end, limit - records)?;
                dropped.extend(self.examine_new(job, progress, &slice));
                if !is_end && let Some(last) = slice.last() {
                    from = last.version.next();
                    break;
                }
                records += slice.len();
                bytes += bytes_of(&slice);
            }
            let Some(run) = run else {
                progress.sums.end_block();
                return Ok((dropped, progress.after(0)));
            };
            let part = progress.runs.skip();
            progress.sums.push_block(run.first, part, run.records, run.bytes);
            if run.first.main > job.previous {
                progress.new_records.push(part);
            }
            from = run.end;
        }
        Ok((dropped, Some(Next::New(from))))
    }

    /// Returns the new records to drop. The others are added to the blocks. Old records that are superseded leave the index,
    /// and are noted in their blocks.
    fn examine_new(
        &self,
        job: Job,
        progress: &mut Progress,
        slice: &[StoredRecord],
    ) -> Vec<RecordKey> {
        let Progress { sums, runs, new_records, tombstones, .. } = progress;
        let old = sums.revision();
        let has_old_records = old >= 0 || runs.has_skipped();
        let (mut dropped, mut unneeded) = (Vec::new(), Vec::new());
        for records in slice.chunks(CHANGES) {
            let store = self.store.read();
            for record in records {
                let (key, version) = (&record.key[..], record.version);
                if version.main <= old && !version.is_tombstone() {
                    continue;
                }
                if version.main > job.previous {
                    if new_records.is_empty() {
                        // The hash takes the old records from the blocks, and the new ones from this sum.
                        sums.end_block();
                    }
                    new_records.add(record);
                }
                let entry = store.index.get(key);
                if let Some(before) = entry.and_then(|entry| entry.before(version))
                    && (before.main <= old || runs.is_skipped(before.revision()))
                    && !before.is_tombstone()
                {
                    sums.supersede(before.revision());
                    unneeded.push((key, before));
                }
                if !entry.is_some_and(|entry| entry.survives(version, job.target)) {
                    unneeded.push((key, version));
                    // The last compaction's own tombstones go at once: they lie between the records of a block, and what
                    // they delete is gone.
                    if version.is_tombstone() && version.main > old && has_old_records {
                        tombstones.push_back(version.revision());
                    } else {
                        dropped.push(record.record_key());
                    }
                } else if !version.is_tombstone() {
                    sums.push(record);
                }
            }
        }
        self.drop_from_index(&unneeded);
        dropped
    }

    /// Reads blocks with superseded records, from `block` on, and returns these records. The others are summed again.
    fn compact_old(
        &self,
        job: Job,
        progress: &mut Progress,
        backend: &dyn Backend,
        block: usize,
        limit: usize,
    ) -> Result<(Vec<RecordKey>, Option<Next>), Failure> {
        let mut dropped = Vec::new();
        let (mut records, mut bytes) = (0, 0);
        let mut next = Some(Next::Old(block));
        while let Some(Next::Old(block)) = next
            && records < limit
            && bytes < SLICE_BYTES
        {
            let sums = &mut progress.sums;
            let (first, count) = sums.extent(block);
            let (mut stored, _) = read_slice(backend, first, end_of(job.target), count)?;
            if let Part::Run(position) = sums.part(block) {
                progress.runs.set_sum(position as usize, &stored);
            }
            records += stored.len();
            bytes += bytes_of(&stored);
            let store = self.store.read();
            stored.retain(|record| {
                let entry = || store.index.get(&record.key);
                let is_needed = !sums.may_be_superseded(block, record.version.revision())
                    || entry().is_some_and(|entry| entry.survives(record.version, job.target));
                if !is_needed {
                    dropped.push(record.record_key());
                }
                is_needed
            });
            drop(store);
            sums.replace(block, &stored);
            next = progress.after(block + 1);
        }
        Ok((dropped, next))
    }

    /// The versions of a key must be in order: without its tombstone an older one would come back.
    fn drop_from_index(&self, versions: &[(&[u8], Version)]) {
        for versions in versions.chunks(CHANGES) {
            let mut store = self.store.write();
            for (key, version) in versions {
                store.drop_version(key, *version);
            }
        }
    }

    fn finish_job(&self, progress: &mut Progress) {
        (progress.next, progress.is_done) = (Next::default(), false);
        progress.tombstones.shrink_to_fit();
        let mut parts = std::mem::take(&mut progress.new_records);
        let Some(job) = self.store.read().compactions.jobs.front().copied() else { return };
        if job.is_hash_complete {
            parts.prepend(progress.sums.parts(job.previous));
            let has_keys = self.has_key_at(job.target);
            let hash = HashKv {
                hash: 0,
                compact_revision: job.previous,
                hash_revision: job.target,
                current_revision: self.store.read().revision,
                has_keys,
            };
            if progress.pending_hashes.len() == Hashes::MAX {
                progress.pending_hashes.pop_front();
            }
            progress.pending_hashes.push_back((hash, parts));
        }
        self.publish_hashes(progress);
        let Progress { sums, runs, .. } = progress;
        if runs.has_skipped() && runs.is_summed() {
            sums.resolve(|part| runs.sum(part));
            runs.forget_skipped();
        }
        sums.finish(job.target);
        let mut store = self.store.write();
        store.compactions.jobs.pop_front();
        store.compactions.finished = job.target;
        self.gauges.update(&store);
    }

    /// Completes the pending hashes, if all skipped runs are summed.
    fn publish_hashes(&self, progress: &mut Progress) {
        if !progress.runs.is_summed() {
            return;
        }
        for (pending, parts) in progress.pending_hashes.drain(..) {
            let hash = parts.hash(&progress.runs);
            self.hashes.lock().store(HashKv { hash, ..pending });
        }
    }
}

impl Store {
    fn drop_version(&mut self, key: &[u8], version: Version) {
        let dropped = self.index.upsert(key, |slot| match slot {
            retcd_btree::Slot::Occupied(entry) => entry.drop_version(version),
            retcd_btree::Slot::Vacant(_) => Dropped::Nothing,
        });
        match dropped {
            Dropped::Nothing => return,
            Dropped::Older => {}
            Dropped::Newest => {
                self.index.remove(key);
                self.sizes.key_bytes -= key.len() as u64;
            }
        }
        self.sizes.records -= 1;
        self.sizes.bytes -= if version.is_tombstone() {
            KeyValue { key, ..KeyValue::default() }.encoded_len() as u64
        } else {
            version.put_bytes()
        };
    }
}
