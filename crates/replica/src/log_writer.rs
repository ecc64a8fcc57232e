//! [`LogWriter`]: writes Raft's outputs to the log in order, with one write for all waiting outputs.
//!
//! ```text
//!   push ─► queued ─ begin ─► batch, in the log's buffer ─ Write::run, end ─► written ─► take_written
//!              └── nothing to sync, and nothing before it ──────────────────────┘
//! ```
//!
//! A [`Write`] owns the log while it runs, so the commit loop can continue while a slow disk works.
//!
//! If the disk is full, the batch stays in the buffer, and the next write retries it.

use std::time::Duration;

use retcd_api::raftpb::{Entry, HardState, Message, Snapshot};
use retcd_api::walpb;
use retcd_consensus::Persist;
use retcd_failpoints::hit;
use retcd_mutants::{Mutant, checks_invariants, is_on};
use retcd_state_machine::backend::Failure;
use retcd_storage::snapshot::Snapshots;
use retcd_storage::wal::{self, EntryRef, Flushed, Wal};

use crate::environment::{CommitEnvironment, LogWrite};
use crate::start::wal_record;

/// The most bytes that may be queued during a write. Above this limit the commit loop waits for the disk.
const QUEUED_BYTES_MAX: usize = 32 << 20;
/// The approximate memory overhead of an output or an entry.
const OVERHEAD_BYTES: usize = 128;

/// One write of the log, with its sync.
pub struct Write {
    wal: Box<Wal>,
    syncs: bool,
    began: Duration,
    result: Option<Result<Flushed, wal::Error>>,
}

impl Write {
    /// Blocks until the disk is done.
    pub fn run(&mut self) {
        self.result = Some(self.wal.flush(self.syncs));
    }
}

/// The part of an output that depends on the disk.
pub(crate) struct Unwritten {
    /// Raft's number of the output.
    pub(crate) number: u64,
    pub(crate) persist: Persist,
    /// Messages to send once the output is persisted.
    pub(crate) messages: Vec<Message>,
}

impl Unwritten {
    fn must_sync(&self) -> bool {
        self.persist.must_sync || self.persist.snapshot.is_some()
    }
}

/// Outputs in the log's buffer, up to `number`.
#[derive(Default)]
pub(crate) struct Batch {
    pub(crate) number: u64,
    pub(crate) messages: Vec<Message>,
    entries: Vec<Entry>,
    /// The snapshot of a database that another member has sent.
    snapshot: Option<walpb::Snapshot>,
}

/// How a write has ended.
pub(crate) enum Ended {
    DiskFull,
    /// The write succeeded. If it included a received snapshot, that snapshot's database must be installed now.
    Written(Option<walpb::Snapshot>),
}

pub(crate) struct LogWriter {
    /// `None` while a [`Write`] has it.
    wal: Option<Box<Wal>>,
    snapshots: Snapshots,
    /// `--unsafe-no-fsync`.
    is_unsynced: bool,
    queued: Vec<Unwritten>,
    queued_bytes: usize,
    /// The buffered outputs that wait for a sync.
    batch: Option<Batch>,
    written: Option<Batch>,
    /// Saved snapshots whose records are not in the log yet.
    saved: Vec<walpb::Snapshot>,
    /// Segments before this index can be removed once the record of their snapshot is durable.
    release_to: Option<u64>,
    buffer: Buffer,
    is_full: bool,
    /// The duration of the last write that needed a sync.
    took: Option<Duration>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Buffer {
    Empty,
    /// The buffered records can wait for the next entries.
    Waiting,
    /// The buffered records must be written now.
    Due,
}

impl LogWriter {
    pub(crate) fn new(wal: Wal, snapshots: Snapshots, is_unsynced: bool) -> Self {
        LogWriter {
            wal: Some(Box::new(wal)),
            snapshots,
            is_unsynced,
            queued: Vec::new(),
            queued_bytes: 0,
            batch: None,
            written: None,
            saved: Vec::new(),
            release_to: None,
            buffer: Buffer::Empty,
            is_full: false,
            took: None,
        }
    }

    pub(crate) fn is_writing(&self) -> bool {
        self.wal.is_none()
    }

    /// Whether a write should begin now. The previous write must be reported to Raft first, or its messages would be delayed.
    pub(crate) fn has_to_write(&self) -> bool {
        let has_work = self.batch.is_some()
            || !(self.queued.is_empty() && self.saved.is_empty())
            || self.buffer == Buffer::Due;
        has_work && !self.is_writing() && self.written.is_none()
    }

    /// Whether the log's buffer holds unwritten records.
    pub(crate) fn has_unwritten(&self) -> bool {
        self.buffer != Buffer::Empty
    }

    /// Whether the last write of an output failed because the disk was full.
    pub(crate) fn is_full(&self) -> bool {
        self.is_full
    }

    /// Whether the queue behind the running write exceeds [`QUEUED_BYTES_MAX`].
    pub(crate) fn is_congested(&self) -> bool {
        self.is_writing() && self.queued_bytes > QUEUED_BYTES_MAX
    }

    /// How long the last write with a sync took.
    pub(crate) fn took(&self) -> Option<Duration> {
        self.took
    }

    /// Queues the next output.
    pub(crate) fn push(&mut self, output: Unwritten) -> Result<(), Failure> {
        let entries = output.persist.entries.iter();
        let bytes: usize = entries.map(|entry| entry.data.len() + OVERHEAD_BYTES).sum();
        self.queued_bytes += bytes + OVERHEAD_BYTES;
        self.queued.push(output);
        self.skip_sync()
    }

    /// Queues the record of a snapshot that this member has saved.
    pub(crate) fn push_snapshot(&mut self, record: walpb::Snapshot) {
        self.saved.push(record);
    }

    /// Marks the buffered records as due, so that they are written without further entries.
    pub(crate) fn mark_due(&mut self) {
        if self.has_unwritten() && !self.is_writing() {
            self.buffer = Buffer::Due;
        }
    }

    /// Takes the written outputs. They must be reported to Raft before their messages are sent.
    pub(crate) fn take_written(&mut self) -> Option<Batch> {
        self.written.take()
    }

    /// Buffers all queued records, and returns their write. `None` if the disk is too full for the file of a received snapshot.
    pub(crate) fn begin(
        &mut self,
        environment: &mut impl CommitEnvironment,
    ) -> Result<Option<Write>, Failure> {
        let must_sync = self.batch.is_some() || !(self.queued.is_empty() && self.saved.is_empty());
        if let Some(snapshot) = self.queued.first().and_then(|first| first.persist.snapshot.clone())
            && !self.save_received(&snapshot, environment)?
        {
            self.is_full = true;
            environment.set_log_full(true);
            return Ok(None);
        }
        if !self.queued.is_empty() {
            let batch = self.batch.take();
            self.batch = Some(self.buffer_queued(batch)?);
        }
        for record in std::mem::take(&mut self.saved) {
            self.buffer_saved(&record)?;
        }
        self.buffer = Buffer::Waiting;
        let syncs = must_sync && !self.is_unsynced && !is_on(Mutant::AcknowledgeBeforeSync);
        let wal = self.wal.take().expect("one write at a time");
        Ok(Some(Write { wal, syncs, began: environment.now(), result: None }))
    }

    pub(crate) fn end(
        &mut self,
        write: Write,
        environment: &mut impl CommitEnvironment,
    ) -> Result<Ended, Failure> {
        let Write { wal, syncs, began, result } = write;
        self.wal = Some(wal);
        let result = result.expect("a write is run before it ends");
        let has_free_space = !result.as_ref().is_err_and(wal::Error::is_shortage);
        // Only an unwritten output marks the log as full. Other records can wait for the next entries.
        if self.batch.is_some() {
            self.is_full = !has_free_space;
            environment.set_log_full(self.is_full);
        }
        if !has_free_space {
            return Ok(Ended::DiskFull);
        }
        let flushed = result.map_err(|error| Failure::because("write the log", error))?;
        self.buffer = Buffer::Empty;
        if let Some(index) = self.release_to.take_if(|_| syncs || self.is_unsynced) {
            self.release(index);
        }
        let took = environment.now().saturating_sub(began);
        assert!(self.written.is_none(), "the previous write was reported to Raft");
        if checks_invariants() && self.batch.is_some() {
            assert!(syncs || self.is_unsynced, "outputs count as written only after a sync");
        }
        self.written = self.batch.take();
        let batch = self.written.as_ref();
        let snapshot = batch.and_then(|batch| batch.snapshot.clone());
        self.took = batch.map(|_| took).or(self.took);
        environment.log_written(LogWrite {
            entries: batch.map_or(&[], |batch| &batch.entries),
            snapshot_index: snapshot.as_ref().map(|snapshot| snapshot.index),
            bytes: flushed.bytes,
            took,
            sync_took: syncs.then_some(flushed.sync_took),
        });
        self.skip_sync()?;
        Ok(Ended::Written(snapshot))
    }

    /// Lets the segments before a snapshot be removed.
    pub(crate) fn release(&mut self, index: u64) {
        self.wal().release_to(index);
    }

    fn wal(&mut self) -> &mut Wal {
        self.wal.as_mut().expect("no write is under way")
    }

    /// Treats outputs that only advance the commit index as written, unless an earlier output is still unwritten.
    fn skip_sync(&mut self) -> Result<(), Failure> {
        let is_free = !self.is_writing() && self.batch.is_none();
        if is_free && !self.queued.is_empty() && !self.queued.iter().any(Unwritten::must_sync) {
            let written = self.written.take();
            self.written = Some(self.buffer_queued(written)?);
        }
        Ok(())
    }

    /// Moves the queued outputs to the log's buffer, behind those of `batch`.
    fn buffer_queued(&mut self, batch: Option<Batch>) -> Result<Batch, Failure> {
        let mut batch = batch.unwrap_or_default();
        let mut queued = std::mem::take(&mut self.queued);
        for Unwritten { number, persist, messages } in queued.drain(..) {
            self.buffer_output(&persist)?;
            debug_assert!(batch.number < number, "outputs are written in order");
            debug_assert!(batch.snapshot.is_none(), "a snapshot is written by itself");
            batch.number = number;
            batch.snapshot = persist.snapshot.as_ref().map(wal_record);
            join(&mut batch.entries, persist.entries);
            join(&mut batch.messages, messages);
        }
        (self.queued, self.queued_bytes) = (queued, 0);
        Ok(batch)
    }

    fn buffer_output(&mut self, persist: &Persist) -> Result<(), Failure> {
        if persist.hard_state.is_none() && persist.entries.is_empty() {
            return Ok(());
        }
        let failed = |error| Failure::because("write the log", error);
        // The log must confirm the snapshot before it has entries after it: a torn write would leave a gap otherwise.
        if let Some(confirmation) = confirmation(persist) {
            self.wal().append(Some(&confirmation), std::iter::empty()).map_err(failed)?;
        }
        let entries = persist.entries.iter().map(EntryRef::from);
        let mut hard_state = persist.hard_state;
        if is_on(Mutant::ForgetVotes) {
            hard_state = hard_state.map(|state| HardState { vote: 0, ..state });
        }
        self.wal().append(hard_state.as_ref(), entries).map_err(failed)?;
        self.buffer = Buffer::Waiting;
        Ok(())
    }

    /// Saves a snapshot that another member has sent, and its record in the log's buffer. Its database is on disk already.
    /// Returns false when the disk is too full for the file.
    ///
    /// A crash before the hard state is written is harmless: no commit index covers the snapshot, so the next start ignores it.
    fn save_received(
        &mut self,
        snapshot: &Snapshot,
        environment: &mut impl CommitEnvironment,
    ) -> Result<bool, Failure> {
        hit("raftBeforeSaveSnap");
        match self.snapshots.save(snapshot) {
            Err(error) if error.is_shortage() => return Ok(false),
            Err(error) => return Err(Failure::because("save a snapshot file", error)),
            Ok(times) => environment.snapshot_saved(times),
        }
        hit("raftAfterSaveSnap");
        self.buffer_snapshot(&wal_record(snapshot))?;
        Ok(true)
    }

    /// Adds the record of a snapshot that this member has saved. The segments that it replaces are released after the write.
    fn buffer_saved(&mut self, record: &walpb::Snapshot) -> Result<(), Failure> {
        hit("raftBeforeWALSaveSnaphot");
        self.buffer_snapshot(record)?;
        // After a crash the log may lack a commit index that the database has reached. The snapshot would then count as
        // invalid, although the segments before it are about to be removed.
        let state = self.wal().hard_state();
        if state.commit < record.index && !is_on(Mutant::CutUnconfirmed) {
            let confirmation = HardState { commit: record.index, ..state };
            self.wal()
                .append(Some(&confirmation), std::iter::empty())
                .map_err(|error| Failure::because("write the commit index", error))?;
        }
        self.release_to = Some(record.index);
        Ok(())
    }

    fn buffer_snapshot(&mut self, record: &walpb::Snapshot) -> Result<(), Failure> {
        let appended = self.wal().append_snapshot(record);
        appended.map_err(|error| Failure::because("write the snapshot record", error))
    }
}

/// Appends `more` to `all`, without a copy if `all` is empty.
fn join<T>(all: &mut Vec<T>, mut more: Vec<T>) {
    if all.is_empty() {
        *all = more;
    } else {
        all.append(&mut more);
    }
}

/// The hard state as of a received snapshot. Its commit index is the snapshot's, since the entries after it are not
/// written.
fn confirmation(persist: &Persist) -> Option<HardState> {
    let snapshot = persist.snapshot.as_ref()?.metadata.as_ref()?;
    persist.hard_state.map(|state| HardState { commit: snapshot.index, ..state })
}

#[cfg(test)]
mod tests {
    use retcd_api::raftpb::SnapshotMetadata;

    use super::*;

    #[test]
    fn a_snapshot_is_confirmed_before_the_entries_after_it() {
        let state = HardState { term: 3, vote: 1, commit: 9 };
        let metadata = SnapshotMetadata { index: 7, term: 3, conf_state: None };
        let snapshot = Snapshot { metadata: Some(metadata), ..Default::default() };
        let mut persist = Persist {
            entries: vec![Entry { index: 8, ..Default::default() }],
            hard_state: Some(state),
            must_sync: true,
            snapshot: None,
        };
        assert_eq!(confirmation(&persist), None);
        persist.snapshot = Some(snapshot);
        let expected = HardState { commit: 7, ..state };
        assert_eq!(confirmation(&persist), Some(expected));
    }
}
