//! [`Replay`]: applies entries of a log to a copy of a database, by the state machine of a member but without one.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use retcd_api::raftpb::{Entry, EntryType};
use retcd_state_machine::backend::{Backend, Failure};
use retcd_state_machine::{Applied, Config, Reader, StateMachine};
use retcd_storage::backend::{LmdbBackend, Loader, Options};
use retcd_storage::encryption::Keys;

use crate::{Error, LEARNER_LIMIT_GUESSES, LearnerLimit, hash_pinned, load};

/// Applied bytes at which they are written to the database.
const FLUSH_BYTES: usize = 16 << 20;
const EVICT_KEYS: usize = 4096;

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
        let mut config =
            Config { quota_bytes: None, learners_max: usize::MAX, ..Config::default() };
        // The restored members raise short TTLs to their own minimum.
        config.lease.min_ttl_secs = 1;
        let learner_limit = LearnerLimit::guessing(LEARNER_LIMIT_GUESSES[0]);
        let machine = StateMachine::open(backend.clone(), config)?;
        let reader = machine.reader();
        Ok(Replay { learner_limit, machine, reader, backend, results: Vec::new() })
    }

    pub fn reader(&self) -> &Reader {
        &self.reader
    }

    /// Applies the next entries.
    ///
    /// # Errors
    /// I/O; an entry that no member could apply.
    pub fn apply(&mut self, entries: &[Entry]) -> Result<(), Failure> {
        let is_normal = |entry: &Entry| entry.r#type() == EntryType::EntryNormal;
        // Each membership change is a batch of its own.
        for batch in entries.chunk_by(|one, next| is_normal(one) && is_normal(next)) {
            let refused = batch.iter().find(|it| self.learner_limit.refuses(it, &self.reader));
            let empty =
                refused.map(|it| [Entry { term: it.term, index: it.index, ..Entry::default() }]);
            let batch = empty.as_ref().map_or(batch, |empty| &empty[..]);
            self.machine.apply(batch, |_| false, Duration::ZERO, &mut self.results)?;
            self.results.clear();
            if !is_normal(&batch[0]) {
                // The state is not written before Raft's members are known as of a change.
                // They are replaced by those of the new cluster.
                let members = self.machine.conf_state().unwrap_or_default();
                self.machine.set_conf_state(&members);
            }
        }
        if self.reader.pending_bytes() >= FLUSH_BYTES { self.flush() } else { Ok(()) }
    }

    /// The [hash](retcd_state_machine::state_hash) of the current state.
    ///
    /// # Errors
    /// I/O.
    pub fn hash(&mut self) -> Result<u64, Failure> {
        self.flush()?;
        Ok(hash_pinned(&self.backend.pin()?, &|| false)?.hash)
    }

    /// Ends, with everything in the database.
    ///
    /// # Errors
    /// I/O.
    pub fn finish(mut self) -> Result<Arc<LmdbBackend>, Failure> {
        self.flush()?;
        Ok(self.backend)
    }

    fn flush(&mut self) -> Result<(), Failure> {
        while let Some(flush) = self.reader.take_flush(FLUSH_BYTES)? {
            self.backend.commit(&flush.batch)?;
            self.reader.flushed(flush)?;
        }
        while self.reader.evict(EVICT_KEYS) {}
        Ok(())
    }
}
