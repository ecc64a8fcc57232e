//! [`Replay`]: applies entries of a log to a copy of a database, without a member.
//!
//! It takes a member's steps: apply, flush, compact, evict. So its file and its memory stay as
//! small as the member's.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use retcd_api::raftpb::{Entry, EntryType};
use retcd_mutants::{Mutant, is_on};
use retcd_state_machine::backend::{Backend, Failure};
use retcd_state_machine::operations::CompactionStep;
use retcd_state_machine::{Applied, Config, Reader, StateMachine};
use retcd_storage::backend::{LmdbBackend, Loader, Options};
use retcd_storage::encryption::Keys;

use crate::{Error, LEARNER_LIMIT_GUESSES, LearnerLimit, hash_pinned, load};

/// Applied bytes at which they are written to the database.
const FLUSH_BYTES: usize = 8 << 20;
const EVICT_KEYS: usize = 4096;
/// The records that one transaction of a compaction examines.
const COMPACTION_RECORDS: usize = 10_000;
/// Only transactions and puts that keep a value read one.
const CACHE_BYTES: usize = 4 << 20;

pub struct Replay {
    pub learner_limit: LearnerLimit,
    machine: StateMachine,
    reader: Reader,
    backend: Arc<LmdbBackend>,
    results: Vec<Applied>,
}

impl Replay {
    /// Copies a database to `path`, where none is.
    ///
    /// # Errors
    /// Damage; I/O.
    pub fn of(from: &dyn Backend, path: &Path, keys: &Keys) -> Result<Self, Error> {
        let mut loader = Loader::create(path, &Options::with_keys(keys))?;
        load(from, &mut loader)?;
        Replay::of_loaded(loader, path, keys)
    }

    /// Continues with the database that `loader` has written to `path`.
    ///
    /// # Errors
    /// Damage; I/O.
    pub fn of_loaded(loader: Loader, path: &Path, keys: &Keys) -> Result<Self, Error> {
        loader.finish()?;
        let backend = Arc::new(LmdbBackend::open(path, Options::with_keys(keys))?);
        let mut config = Config {
            quota_bytes: None,
            learners_max: usize::MAX,
            cache_bytes: CACHE_BYTES,
            history_bytes: 0,
            ..Config::default()
        };
        // The restored members raise short TTLs to their own minimum.
        config.lease.min_ttl_secs = 1;
        let learner_limit = LearnerLimit::guessing(LEARNER_LIMIT_GUESSES[0]);
        let machine = backend.skim(|| StateMachine::open(backend.clone(), config))?;
        let reader = machine.reader();
        let mut replay = Replay { learner_limit, machine, reader, backend, results: Vec::new() };
        // The copy may be from the middle of a compaction.
        replay.flush()?;
        Ok(replay)
    }

    pub fn reader(&self) -> &Reader {
        &self.reader
    }

    /// Applies the next entries.
    ///
    /// # Errors
    /// I/O; an entry that no member could apply.
    pub fn apply(&mut self, entries: &[Entry]) -> Result<(), Failure> {
        for entry in entries {
            let empty = Entry { term: entry.term, index: entry.index, ..Entry::default() };
            let entry =
                if self.learner_limit.refuses(entry, &self.reader) { &empty } else { entry };
            let batch = std::slice::from_ref(entry);
            self.machine.apply(batch, |_| false, Duration::ZERO, &mut self.results)?;
            self.results.clear();
            if entry.r#type() != EntryType::EntryNormal {
                // The state is not written before Raft's members are known as of a change.
                // They are replaced by those of the new cluster.
                let members = self.machine.conf_state().unwrap_or_default();
                self.machine.set_conf_state(&members);
            }
            if self.reader.pending_bytes() >= FLUSH_BYTES || self.is_compaction_due() {
                self.flush()?;
            }
        }
        Ok(())
    }

    /// The [hash](retcd_state_machine::state_hash) of the current state.
    ///
    /// # Errors
    /// I/O.
    pub fn hash(&mut self) -> Result<u64, Failure> {
        self.flush()?;
        Ok(hash_pinned(&self.backend.pin()?, &|| false)?.hash)
    }

    /// Ends, with everything in the database. The quota counts free pages, so the file is
    /// defragmented, unless it is about as large as `member_bytes`, the size of the member's.
    ///
    /// # Errors
    /// I/O.
    pub fn finish(mut self, member_bytes: Option<u64>) -> Result<Arc<LmdbBackend>, Failure> {
        self.flush()?;
        assert_eq!(self.reader.flushed_index(), self.reader.applied_index(), "all is written");
        let size = self.backend.size()?;
        let expected_bytes = member_bytes.unwrap_or(0).max(size.in_use_bytes);
        if size.total_bytes > expected_bytes + expected_bytes / 8 {
            match self.backend.defragment() {
                Err(error) if error.is_shortage() => tracing::warn!(%error, "cannot defragment"),
                Err(error) => return Err(error.into()),
                Ok(_) => {}
            }
        }
        Ok(self.backend)
    }

    fn is_compaction_due(&self) -> bool {
        self.reader.finished_compaction_revision() < self.reader.compacted_revision()
            && !is_on(Mutant::ReplayWithoutCompaction)
    }

    fn flush(&mut self) -> Result<(), Failure> {
        while let Some(flush) = self.reader.take_flush(FLUSH_BYTES)? {
            self.backend.commit(&flush.batch)?;
            self.reader.flushed(flush)?;
        }
        while self.is_compaction_due() {
            match self.reader.compaction_step(COMPACTION_RECORDS)? {
                CompactionStep::Work(batch) => {
                    if !batch.dropped.is_empty() || !batch.changes.is_empty() {
                        self.backend.commit(&batch)?;
                    }
                }
                CompactionStep::Idle => break,
                CompactionStep::NotFlushed | CompactionStep::Held => {
                    return Err(Failure::new("a compaction cannot continue in the replay"));
                }
            }
        }
        while self.reader.evict(EVICT_KEYS) {}
        Ok(self.backend.trim_resident()?)
    }
}
