//! [`LogWriter`]: writes Raft's outputs to the log in order, with one write for all waiting outputs.
//!
//! ```text
//!   push ─► queued ─ begin ─► batch, in the log's buffer ─ Write::run, end ─► written ─► take_written
//!              └── nothing to sync, and nothing before it ──────────────────────┘
//! ```
//!
//! The commit loop can continue while a [`Write`] runs. If syncs are slow, writes are *offloaded* to other threads, and several may be
//! in flight (`overlap`). They end in any order, and count as written strictly in the order in which they began (`write`).
//!
//! If the disk is full, the batch stays in the buffer, and the next write retries it.

mod overlap;
mod write;

use std::collections::VecDeque;
use std::time::Duration;

use retcd_api::raftpb::{Entry, HardState, Message, Snapshot};
use retcd_api::walpb;
use retcd_consensus::Persist;
use retcd_failpoints::hit;
use retcd_mutants::{Mutant, is_on};
use retcd_state_machine::backend::Failure;
use retcd_storage::snapshot::Snapshots;
use retcd_storage::wal::{EntryRef, Wal};

use self::overlap::Overlap;
pub(crate) use self::write::Ended;
use self::write::InFlight;
pub use self::write::Write;
use crate::environment::CommitEnvironment;
use crate::pacing::{LatencyDetector, RateLimit};
use crate::start::wal_record;

/// The most bytes that may be queued during a write. Above this limit the commit loop waits for the disk.
const QUEUED_BYTES_MAX: usize = 32 << 20;
/// The approximate memory overhead of an output or an entry.
const OVERHEAD_BYTES: usize = 128;
/// The number of offloaded syncs that may begin at once. It absorbs the jitter between a leader's groups.
const SYNC_BURST: u32 = 4;

/// How the log is synced.
#[derive(Debug, Clone, Copy)]
pub struct SyncSettings {
    /// `--unsafe-no-fsync`: a crash of the machine may lose what was acknowledged.
    pub is_unsynced: bool,
    /// Writes are offloaded while their syncs take at least this long.
    pub slow_from: Duration,
    /// The least average interval between offloaded syncs.
    pub interval: Duration,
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

impl Batch {
    pub(crate) fn has_entries(&self) -> bool {
        !self.entries.is_empty()
    }

    fn concat(earlier: Option<Batch>, later: Option<Batch>) -> Option<Batch> {
        earlier.into_iter().chain(later).reduce(|mut all, later| {
            debug_assert!(all.number < later.number, "outputs are written in order");
            join(&mut all.entries, later.entries);
            join(&mut all.messages, later.messages);
            Batch { number: later.number, ..all }
        })
    }
}

#[allow(clippy::struct_excessive_bools, reason = "the facts are independent")]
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
    /// The block writes that do not count as durable yet, oldest first.
    in_flight: VecDeque<InFlight>,
    /// The buffer needs a synced write that overlaps no other.
    needs_flush: bool,
    is_flush_offloaded: bool,
    slow_syncs: LatencyDetector,
    sync_limit: RateLimit,
    /// The time until which `sync_limit` delays the next sync, as of the last turn or write.
    paced_until: Option<Duration>,
    may_pad: bool,
    overlap: Overlap,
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
    /// Writes overlap only with `may_pad`.
    pub(crate) fn new(
        wal: Wal,
        snapshots: Snapshots,
        settings: SyncSettings,
        may_pad: bool,
    ) -> Self {
        LogWriter {
            wal: Some(Box::new(wal)),
            snapshots,
            is_unsynced: settings.is_unsynced,
            queued: Vec::new(),
            queued_bytes: 0,
            batch: None,
            written: None,
            saved: Vec::new(),
            release_to: None,
            buffer: Buffer::Empty,
            is_full: false,
            took: None,
            in_flight: VecDeque::new(),
            needs_flush: false,
            is_flush_offloaded: false,
            slow_syncs: LatencyDetector::new(settings.slow_from),
            sync_limit: RateLimit::new(settings.interval, SYNC_BURST),
            paced_until: None,
            may_pad,
            overlap: Overlap::default(),
        }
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
        self.is_writing() && self.queued_bytes > QUEUED_BYTES_MAX && self.written.is_none()
    }

    /// How long the last write with a sync took.
    pub(crate) fn took(&self) -> Option<Duration> {
        self.took
    }

    /// Queues the next output. `is_awaited`: commits wait for this member's disk, so overlapping writes would speed them up.
    pub(crate) fn push(&mut self, output: Unwritten, is_awaited: bool) -> Result<(), Failure> {
        let entries = output.persist.entries.iter();
        let bytes: usize = entries.map(|entry| entry.data.len() + OVERHEAD_BYTES).sum();
        self.queued_bytes += bytes + OVERHEAD_BYTES;
        if is_awaited && self.is_writing() && output.must_sync() {
            self.overlap.record_demand();
        }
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

    /// Buffers all queued records. Returns false if the disk is too full for the file of a received snapshot.
    fn buffer_all(&mut self, environment: &mut impl CommitEnvironment) -> Result<bool, Failure> {
        if let Some(snapshot) = self.queued.first().and_then(|first| first.persist.snapshot.clone())
            && !self.save_received(&snapshot, environment)?
        {
            self.is_full = true;
            environment.set_log_full(true);
            return Ok(false);
        }
        if !self.queued.is_empty() {
            let batch = self.batch.take();
            self.batch = Some(self.buffer_queued(batch)?);
        }
        for record in std::mem::take(&mut self.saved) {
            self.buffer_saved(&record)?;
        }
        self.buffer = Buffer::Waiting;
        Ok(true)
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
