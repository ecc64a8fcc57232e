//! [`DatabaseWriter`]: writes the applied state to the database, which lags behind the log.
//!
//! A write is durable once it is in the log. The database gets the state after some entry, together with that entry's
//! index, so a start replays the log from exactly there. Flushes, compactions and Raft snapshots never run at the same
//! time.

use retcd_failpoints::{IS_ACTIVE, hit};
use retcd_mutants::{Mutant, is_on};
use retcd_state_machine::backend::{Batch, Failure};
use retcd_state_machine::operations::CompactionStep;
use retcd_state_machine::schema::meta;
use retcd_state_machine::{Flush, Reader};
use retcd_storage::snapshot::Snapshots;

use crate::environment::DatabaseEnvironment;
use crate::start::wal_record;

/// The largest transaction of a flush: bounds its memory and time.
pub const FLUSH_BYTES_MAX: usize = 8 << 20;
/// Bytes of entries after which a Raft snapshot is saved, however few entries they are: a start reads them into memory.
const SNAPSHOT_BYTES: u64 = 128 << 20;

/// Result of a [compaction step](DatabaseWriter::compact).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Compaction {
    /// There is nothing to drop.
    Idle,
    /// The compaction waits for readers of the records that it would drop.
    Held,
    /// A batch of newer records had to be written first.
    Flushed,
    /// This many records were dropped.
    Dropped(usize),
    /// The database's disk is full.
    DiskFull,
}

/// Result of [`DatabaseWriter::snapshot`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SnapshotSaved {
    /// A snapshot was saved at this index.
    Yes(u64),
    /// The database has not advanced since the last snapshot.
    Unneeded,
    DiskFull,
}

/// The only writer of the database, except for the installation of a received database.
pub struct DatabaseWriter {
    reader: Reader,
    snapshots: Snapshots,
    /// Index of the last Raft snapshot.
    snapshot_index: u64,
    /// The approximate size of the log entries after that snapshot.
    log_bytes: u64,
    /// A batch that was taken from memory and is not written yet.
    taken: Option<Flush>,
    /// A compaction batch that waits for free space.
    delayed_compaction: Option<Batch>,
    batch_bytes: usize,
}

impl DatabaseWriter {
    /// `snapshot_index` is the index of the last Raft snapshot, and `log_bytes` the size of the entries after it.
    pub fn new(reader: Reader, snapshots: Snapshots, snapshot_index: u64, log_bytes: u64) -> Self {
        DatabaseWriter {
            reader,
            snapshots,
            snapshot_index,
            log_bytes,
            taken: None,
            delayed_compaction: None,
            batch_bytes: FLUSH_BYTES_MAX,
        }
    }

    /// Lowers the size of transactions below [`FLUSH_BYTES_MAX`], for a member with little memory.
    pub fn limit_batches(&mut self, bytes: usize) {
        self.batch_bytes = bytes.min(FLUSH_BYTES_MAX);
    }

    pub fn snapshot_index(&self) -> u64 {
        self.snapshot_index
    }

    /// Whether a flush or a compaction batch waits for a retry.
    pub fn is_delayed(&self) -> bool {
        self.taken.is_some() || self.delayed_compaction.is_some()
    }

    /// Takes a batch of about `bytes` from memory for the next [`flush`](Self::flush), unless a batch is already pending.
    ///
    /// # Errors
    /// The database cannot be read.
    pub fn take(&mut self, bytes: usize) -> Result<(), Failure> {
        if self.taken.is_none() {
            self.taken = self.reader.take_flush(bytes)?;
        }
        Ok(())
    }

    /// Writes the batch that was taken, if any. Returns false if the disk is full or the log lacks the batch's entries; the
    /// next call retries.
    ///
    /// # Errors
    /// Those of the environment.
    pub fn write_taken(
        &mut self,
        environment: &mut impl DatabaseEnvironment,
    ) -> Result<bool, Failure> {
        let Some(flush) = self.taken.take() else { return Ok(true) };
        debug_assert!(flush.applied_index >= self.reader.flushed_index(), "flushes are in order");
        let schedules_compaction = sets(&flush.batch, meta::SCHEDULED_COMPACT_REVISION);
        hit_if(schedules_compaction, "compactBeforeCommitScheduledCompact");
        let is_logged =
            environment.is_logged(flush.applied_index) || is_on(Mutant::DatabaseAheadOfLog);
        if !is_logged || !environment.commit(&flush.batch)? {
            self.taken = Some(flush);
            return Ok(false);
        }
        hit_if(schedules_compaction, "compactAfterCommitScheduledCompact");
        self.log_bytes += flush.bytes as u64;
        self.reader.flushed(flush)?;
        Ok(true)
    }

    /// Writes everything that was applied until now. Returns false if a batch has to be retried.
    ///
    /// # Errors
    /// Those of the environment.
    pub fn flush(&mut self, environment: &mut impl DatabaseEnvironment) -> Result<bool, Failure> {
        self.flush_to(self.reader.applied_index(), environment)
    }

    /// Writes one batch, and further ones until the entry at `target` is in the database.
    ///
    /// # Errors
    /// Those of the environment.
    pub fn flush_to(
        &mut self,
        target: u64,
        environment: &mut impl DatabaseEnvironment,
    ) -> Result<bool, Failure> {
        loop {
            self.take(self.batch_bytes)?;
            if self.taken.is_none() {
                return Ok(true);
            }
            if !self.write_taken(environment)? {
                return Ok(false);
            }
            if self.reader.flushed_index() >= target {
                return Ok(true);
            }
        }
    }

    /// Examines up to `records` records, and drops the compacted ones.
    ///
    /// # Errors
    /// Those of the environment.
    pub fn compact(
        &mut self,
        records: usize,
        environment: &mut impl DatabaseEnvironment,
    ) -> Result<Compaction, Failure> {
        let step = match self.delayed_compaction.take() {
            Some(mut batch) => {
                self.reader.refresh_compaction(&mut batch)?;
                CompactionStep::Work(batch)
            }
            None => self.reader.compaction_step(records)?,
        };
        Ok(match step {
            CompactionStep::Idle => Compaction::Idle,
            CompactionStep::Held => Compaction::Held,
            // One batch only: later entries may need the pages that this compaction frees.
            CompactionStep::NotFlushed if self.flush_to(0, environment)? => Compaction::Flushed,
            CompactionStep::NotFlushed => Compaction::DiskFull,
            CompactionStep::Work(batch) => {
                hit("compactAfterAcquiredBatchTxLock");
                let is_last = sets(&batch, meta::FINISHED_COMPACT_REVISION);
                hit_if(is_last, "compactBeforeSetFinishedCompact");
                hit_if(!is_last, "compactBeforeCommitBatch");
                // Most steps find no old versions, and skip the commit.
                let is_empty = batch.dropped.is_empty() && batch.changes.is_empty();
                if !is_empty && !environment.commit(&batch)? {
                    self.delayed_compaction = Some(batch);
                    return Ok(Compaction::DiskFull);
                }
                hit_if(is_last, "compactAfterSetFinishedCompact");
                hit_if(!is_last, "compactAfterCommitBatch");
                self.reader.refresh_size()?;
                Compaction::Dropped(batch.dropped.len())
            }
        })
    }

    /// Whether a Raft snapshot is due: more than `entries` entries, or `SNAPSHOT_BYTES` of them, have followed the last one.
    pub fn is_snapshot_due(&self, entries: u64) -> bool {
        let since = self.reader.applied_index().saturating_sub(self.snapshot_index);
        since > entries || since > 0 && self.log_bytes >= SNAPSHOT_BYTES
    }

    /// Saves a Raft snapshot of what the database has, so that the segments of the log before it can be removed.
    ///
    /// # Errors
    /// Those of the environment; a failure to save the file.
    pub fn snapshot(
        &mut self,
        environment: &mut impl DatabaseEnvironment,
    ) -> Result<SnapshotSaved, Failure> {
        let Some(mut snapshot) = environment.durable_snapshot()? else {
            return Ok(SnapshotSaved::Unneeded);
        };
        if is_on(Mutant::SnapshotAheadOfDatabase)
            && let Some(metadata) = &mut snapshot.metadata
        {
            metadata.index = self.reader.applied_index();
        }
        let record = wal_record(&snapshot);
        if record.index <= self.snapshot_index {
            return Ok(SnapshotSaved::Unneeded);
        }
        environment.saves_snapshot(record.index, self.snapshot_index);
        let times = match self.snapshots.save(&snapshot) {
            Err(error) if error.is_shortage() => {
                tracing::warn!(%error, "no free space for a snapshot file");
                return Ok(SnapshotSaved::DiskFull);
            }
            saved => saved.map_err(|error| Failure::because("save a snapshot file", error))?,
        };
        let index = record.index;
        self.snapshot_index = index;
        self.log_bytes = 0;
        environment.note_snapshot(record, times);
        Ok(SnapshotSaved::Yes(index))
    }

    /// Discards pending batches, because a received database is about to replace the current database.
    pub fn forget(&mut self) {
        self.taken = None;
        self.delayed_compaction = None;
    }

    /// Records that the database received for the Raft snapshot at `index` is installed.
    pub fn installed(&mut self, index: u64) {
        self.snapshot_index = index;
        self.log_bytes = 0;
    }
}

/// Whether a batch sets this key of bucket `meta`. Only failpoints use this.
fn sets(batch: &Batch, key: &[u8]) -> bool {
    IS_ACTIVE && batch.changes.iter().any(|change| change.key == key)
}

fn hit_if(is_there: bool, name: &'static str) {
    if is_there {
        hit(name);
    }
}
