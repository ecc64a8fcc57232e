//! Disk of a simulated member: the files of the log and of Raft snapshots, and databases, which survive a crash.
//!
//! Log and snapshot files are written by the crate `storage` to its simulated file system, where a crash keeps, loses or
//! tears what was not synced. A database commits a batch as a whole, and committed batches are durable. It lags behind the
//! log, as in a server.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::path::PathBuf;
use std::sync::Arc;

use retcd_api::raftpb::Entry;
use retcd_api::walpb;
use retcd_checkers::Rng;
use retcd_consensus::{EvictedEntries, InitialState, MissingEntries};
use retcd_replica::start::{self, Databases, open_database};
use retcd_simulated_disk::{Faults, SimFs};
use retcd_state_machine::DurableState;
use retcd_state_machine::backend::{Backend, Batch, Change, Failure, MemoryBackend};
use retcd_state_machine::schema::{Bucket, is_kept_by_arbiter};
use retcd_storage::encryption::Keys;
use retcd_storage::fs::Fs;
use retcd_storage::snapshot::{self, Snapshots};
use retcd_storage::wal::{self, EntryRef, Wal};

use crate::encryption::Encryption;

/// Small, so that segments change often.
const SEGMENT_BYTES: u64 = 8 << 10;

pub(crate) struct Disk {
    pub(crate) fs: SimFs,
    files: Files,
    pub(crate) encryption: Encryption,
    /// What is durable in the log, for the checkers.
    pub(crate) durable: Log,
    fault: Fault,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fault {
    None,
    Full,
    /// Some writes and syncs fail.
    Failing,
}

/// Why a member does not start.
#[derive(Debug)]
pub(crate) enum StartError {
    /// The disk is full or fails: it may start later.
    Disk,
    /// It has to be replaced.
    Damaged(String),
}

impl From<start::Error> for StartError {
    fn from(error: start::Error) -> Self {
        match error {
            start::Error::Wal(wal::Error::Io { .. })
            | start::Error::Snapshot(snapshot::Error::Io { .. }) => StartError::Disk,
            start::Error::Wal(error @ wal::Error::MissingKey { .. }) => {
                panic!("a key was given up too early: {error}")
            }
            error => StartError::Damaged(error.to_string()),
        }
    }
}

/// The databases.
#[derive(Default)]
struct Files {
    own: RefCell<Arc<MemoryBackend>>,
    /// From other members, by the snapshot that they came with.
    received: RefCell<BTreeMap<u64, Arc<MemoryBackend>>>,
}

/// What a start reads.
pub(crate) struct Opened {
    pub(crate) wal: Wal,
    pub(crate) snapshots: Snapshots,
    pub(crate) snapshot: walpb::Snapshot,
    pub(crate) initial: InitialState,
    pub(crate) log_bytes: u64,
    /// A synced entry that the log does not have any more.
    pub(crate) lost: Option<u64>,
    pub(crate) database: Arc<MemoryBackend>,
}

/// Entries of a log that are durable, behind a snapshot.
#[derive(Debug, Clone, Default)]
pub(crate) struct Log {
    snapshot: u64,
    entries: BTreeMap<u64, Entry>,
    /// What is being written: after a crash the log may have any part of it.
    unsynced: Vec<Entry>,
}

fn wal_dir() -> PathBuf {
    PathBuf::from("/member/wal")
}

fn snap_dir() -> PathBuf {
    PathBuf::from("/member/snap")
}

fn options(applied_index: u64, keys: &Keys) -> wal::Options {
    wal::Options {
        segment_bytes: SEGMENT_BYTES,
        prepares_in_background: false,
        applied_index,
        keys: keys.clone(),
        ..wal::Options::default()
    }
}

/// The state that a database has.
pub(crate) fn durable_state(database: &MemoryBackend) -> Option<DurableState> {
    DurableState::read(|key| database.get(Bucket::Meta, key)).expect("memory does not fail")
}

/// The length of a file without the zeros at its end.
fn used(bytes: &[u8]) -> usize {
    bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1)
}

pub(crate) fn applied_index(database: &MemoryBackend) -> u64 {
    durable_state(database).map_or(0, |state| state.index)
}

/// What an arbiter gets of a database.
pub(crate) fn without_keys(database: &MemoryBackend) -> MemoryBackend {
    let mut batch = Batch::default();
    for bucket in Bucket::ALL {
        let scanned = database.scan(bucket, &[], &mut |key, value| {
            if is_kept_by_arbiter(bucket, key) {
                batch.changes.push(Change {
                    bucket,
                    key: key.to_vec(),
                    value: Some(value.to_vec()),
                });
            }
            ControlFlow::Continue(())
        });
        scanned.expect("memory does not fail");
    }
    let kept = MemoryBackend::default();
    kept.commit(&batch).expect("memory does not fail");
    kept
}

impl Disk {
    /// The disk of a member that has never run: with the first entries of a new cluster, or with none if it joins one.
    pub(crate) fn new(seed: u64, initial: &InitialState, encrypts: bool) -> Self {
        let encryption = Encryption::new(seed, encrypts);
        let fs = SimFs::new(seed);
        fs.create_dir_all(&snap_dir()).expect("the disk works");
        let shared: Arc<dyn Fs> = Arc::new(fs.clone());
        let mut wal = Wal::create(shared, &wal_dir(), &[], options(0, &encryption.keys))
            .expect("the disk works");
        let entries = initial.entries.iter().map(EntryRef::from);
        let hard_state = Some(&initial.hard_state).filter(|_| !initial.entries.is_empty());
        wal.append(hard_state, entries).expect("the first entries are good");
        wal.flush(true).expect("the disk works");
        Disk {
            fs,
            encryption,
            files: Files::default(),
            durable: Log::default(),
            fault: Fault::None,
        }
    }

    /// A disk with the same content, as an operator may keep one.
    pub(crate) fn copy(&self) -> Self {
        let files = Files::default();
        *files.own.borrow_mut() = Arc::new(self.files.own.borrow().copy());
        let received = self.files.received.borrow();
        let received = received.iter().map(|(index, database)| (*index, Arc::new(database.copy())));
        *files.received.borrow_mut() = received.collect();
        Disk {
            fs: self.fs.copy(),
            encryption: self.encryption.clone(),
            files,
            durable: self.durable.clone(),
            fault: self.fault,
        }
    }

    /// Reads everything for the next process, as the server does at its start.
    pub(crate) fn open(&mut self) -> Result<Opened, StartError> {
        let fs: Arc<dyn Fs> = Arc::new(self.fs.clone());
        self.encryption.restart();
        let snapshots =
            Snapshots::new(fs.clone(), &snap_dir()).with_keys(self.encryption.keys.clone());
        snapshots.remove_leftovers().map_err(start::Error::from)?;
        let applied = applied_index(&self.files.own.borrow());
        let (snapshot, wal, replayed) = start::open_log(
            fs,
            &wal_dir(),
            &snapshots,
            applied,
            options(applied, &self.encryption.keys),
        )?;
        let log_bytes = replayed.data_bytes;
        let initial = start::initial_state(&snapshot, replayed);
        let lost = self.durable.first_lost(&initial);
        self.durable = Log {
            snapshot: initial.snapshot_index,
            entries: initial.entries.iter().map(|entry| (entry.index, entry.clone())).collect(),
            unsynced: Vec::new(),
        };
        let database = open_database(&self.files, &snapshot)
            .map_err(|failure| StartError::Damaged(failure.to_string()))?;
        Ok(Opened { wal, snapshots, snapshot, initial, log_bytes, lost, database })
    }

    pub(crate) fn database(&self) -> Arc<MemoryBackend> {
        Arc::clone(&self.files.own.borrow())
    }

    /// A database has come from another member, for its snapshot at `index`.
    pub(crate) fn receive(&mut self, index: u64, database: &MemoryBackend) {
        self.files.received.borrow_mut().insert(index, Arc::new(database.copy()));
    }

    /// Replaces the member's database by a received one.
    pub(crate) fn install(&mut self, index: u64) -> Arc<MemoryBackend> {
        let snapshot = walpb::Snapshot { index, ..walpb::Snapshot::default() };
        let database = self.files.take_received(0, &snapshot).expect("it was received before");
        self.files.received.borrow_mut().retain(|&other, _| other > index);
        database
    }

    /// Removes segments of the log that are not needed any more.
    pub(crate) fn purge(&self, segments_max: usize) {
        // A failure is only logged.
        let _ = wal::purge(&self.fs, &wal_dir(), segments_max);
    }

    /// The first entry that an arbiter can hand over, as far as the names of the segments tell.
    pub(crate) fn log_start(&self) -> u64 {
        wal::list_segments(&self.fs, &wal_dir()).map_or(0, |segments| segments[0].first_index + 1)
    }

    pub(crate) fn purge_former_keys(&mut self) {
        self.encryption.purge(&self.fs, &wal_dir());
    }

    /// A file of the log that should be encrypted, and is not.
    pub(crate) fn readable_file(&self) -> Option<String> {
        self.encryption.readable_file(&self.fs, &wal_dir())
    }

    /// Reads entries of an arbiter's log again, a few at a time.
    pub(crate) fn excerpt(&self, missing: MissingEntries) -> Option<wal::Excerpt> {
        let mut reader = wal::ExcerptReader::new(wal_dir(), self.encryption.keys.clone(), 2000);
        reader.read(&self.fs, missing.after, missing.until).ok()?
    }

    /// Reads a few of the entries that a leader has evicted from memory.
    pub(crate) fn evicted(&self, wanted: EvictedEntries) -> Option<Vec<Entry>> {
        let mut reader = wal::ExcerptReader::new(wal_dir(), self.encryption.keys.clone(), 600);
        reader.read_term(&self.fs, wanted.first..=wanted.last, wanted.term).ok()?
    }

    /// Begins a fault, or ends the present one. Returns what it is now.
    pub(crate) fn change_fault(&mut self, rng: &mut Rng) -> &'static str {
        if self.fault != Fault::None {
            self.end_faults();
            return "works again";
        }
        if rng.one_in(2) {
            self.fault = Fault::Full;
            self.fs.set_free_bytes(Some(rng.index(6000)));
            "is full"
        } else {
            self.fault = Fault::Failing;
            self.fs.set_faults(Faults {
                no_space_per_million: 20_000,
                write_error_per_million: 20_000,
                sync_error_per_million: 20_000,
            });
            "fails"
        }
    }

    pub(crate) fn end_faults(&mut self) {
        self.fault = Fault::None;
        self.fs.set_free_bytes(None);
        self.fs.set_faults(Faults::default());
    }

    /// Writes a batch to the database. Returns false without room.
    pub(crate) fn commit(&self, batch: &Batch) -> Result<bool, Failure> {
        if self.fault == Fault::Full {
            return Ok(false);
        }
        // On the same disk as the files.
        self.fs.sync_dir(&snap_dir()).map_err(|error| Failure::because("commit", error))?;
        self.database().commit(batch).map(|()| true)
    }

    /// Damages a file while the member is down: flipped bits, or a write that went to another place. Returns what it did.
    pub(crate) fn damage(&mut self, rng: &mut Rng) -> String {
        let dir = if rng.one_in(8) { snap_dir() } else { wal_dir() };
        let files = self.fs.list(&dir).unwrap_or_default();
        let Some(name) = files.get(rng.index(files.len().max(1))) else {
            return "nothing is there".to_owned();
        };
        let path = dir.join(name);
        let (place, size) = (rng.index(1 << 30), 1 + rng.index(600));
        if rng.one_in(2) {
            let flip = |bytes: &mut Vec<u8>| {
                let used = used(bytes).max(1);
                if let Some(byte) = bytes.get_mut(place % used) {
                    *byte ^= 1 << (size % 8);
                }
            };
            self.fs.damage(&path, flip);
            return format!("a bit of {name} is flipped");
        }
        // The last write has gone to an earlier sector, and its own place still has zeros.
        let misplace = |bytes: &mut Vec<u8>| {
            let end = used(bytes);
            let start = end.saturating_sub(size);
            let sectors = start / 512;
            // Nobody could find a write that left no trace.
            if sectors > 0 {
                let written = bytes[start..end].to_vec();
                bytes[start..end].fill(0);
                let to = place % sectors * 512;
                bytes[to..to + written.len()].copy_from_slice(&written);
            }
        };
        self.fs.damage(&path, misplace);
        format!("the last write of {name} went to an earlier place")
    }

    /// Power failure.
    pub(crate) fn crash(&mut self) {
        self.fs.crash();
        self.restart_database();
    }

    /// The process has ended, and the machine goes on.
    pub(crate) fn end_process(&mut self) {
        self.fs.restart_process();
        self.restart_database();
    }

    fn restart_database(&mut self) {
        let database = Arc::new(self.files.own.borrow().copy());
        *self.files.own.borrow_mut() = database;
    }
}

impl Databases for Files {
    type Database = Arc<MemoryBackend>;
    type Error = Failure;

    fn open_own(&self) -> Result<(Arc<MemoryBackend>, u64), Failure> {
        let own = Arc::clone(&self.own.borrow());
        let applied = applied_index(&own);
        Ok((own, applied))
    }

    fn take_received(
        &self,
        applied: u64,
        snapshot: &walpb::Snapshot,
    ) -> Result<Arc<MemoryBackend>, Failure> {
        let index = snapshot.index;
        let missing =
            || Failure::new(format!("no database for {index}, the own one is at {applied}"));
        let database = self.received.borrow_mut().remove(&index).ok_or_else(missing)?;
        *self.own.borrow_mut() = Arc::clone(&database);
        Ok(database)
    }

    fn remove_received(&self) -> Result<(), Failure> {
        self.received.borrow_mut().clear();
        Ok(())
    }
}

impl Log {
    /// A snapshot from another member takes the place of all entries.
    pub(crate) fn replace(&mut self, snapshot: u64) {
        *self = Log { snapshot, ..Log::default() };
    }

    /// These entries are about to be written, after those that wait already.
    pub(crate) fn write(&mut self, entries: &[Entry]) {
        self.unsynced.extend_from_slice(entries);
    }

    /// These entries are synced: the first ones of those that have waited.
    pub(crate) fn add(&mut self, entries: &[Entry]) {
        self.unsynced.drain(..entries.len().min(self.unsynced.len()));
        for entry in entries {
            drop(self.entries.split_off(&entry.index));
            self.entries.insert(entry.index, entry.clone());
        }
    }

    /// The first entry here that is missing in a log that was read after a crash. Entries may have been replaced by others,
    /// which were not synced and have survived nevertheless.
    fn first_lost(&self, found: &InitialState) -> Option<u64> {
        for (index, entry) in self.entries.range(found.snapshot_index + 1..) {
            let position = usize::try_from(index - found.snapshot_index - 1);
            match position.ok().and_then(|position| found.entries.get(position)) {
                Some(other) if other == entry => {}
                Some(other) if self.unsynced.contains(other) => return None,
                _ => return Some(*index),
            }
        }
        None
    }

    /// Whether the log or the snapshot has an entry.
    pub(crate) fn holds(&self, entry: &Entry) -> bool {
        entry.index <= self.snapshot || self.entries.get(&entry.index) == Some(entry)
    }

    pub(crate) fn last_index(&self) -> u64 {
        self.entries.last_key_value().map_or(self.snapshot, |(index, _)| *index)
    }

    /// The entries after the snapshot.
    pub(crate) fn tail(&self) -> &BTreeMap<u64, Entry> {
        &self.entries
    }
}
