//! Writer of the state machine: applies entries of the log.
//!
//! The commit loop owns [`StateMachine`], and only the thread that runs it changes the state.
//! Everything else holds a [`Reader`]. Both share one store behind a lock. The writer takes it once
//! per batch of entries, and readers for a few hundred keys at a time.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use parking_lot::{Mutex, RwLock, RwLockWriteGuard};
use retcd_api::raftpb;
use retcd_failpoints::hit;

use crate::apply::{Applier, Budget, LongEntry};
use crate::auth::Tokens;
use crate::backend::{Backend, Failure, Size};
use crate::config::{Config, MemoryLimits};
use crate::flush::meta_change;
use crate::lease::Lessor;
use crate::mvcc::Hashes;
use crate::mvcc::index::Index;
use crate::mvcc::tail::Tail;
use crate::open::open;
use crate::outcome::Applied;
use crate::reader::Reader;
use crate::recent_reads::RecentReads;
use crate::schema::{conf_state_json, meta};
use crate::shared::{Gauges, Metadata, Shared};
use crate::store::Store;
use crate::store_lock::StoreLock;

/// Entries that [`StateMachine::apply`] applies under one lock: few, so that readers do not wait long.
pub const BATCH_ENTRIES_MAX: usize = 64;

/// The writer. See the [module](self).
pub struct StateMachine {
    pub(crate) shared: Arc<Shared>,
}

impl StateMachine {
    /// Reads the state from a backend, which may be empty.
    pub fn open(backend: Arc<dyn Backend>, config: Config) -> Result<Self, Failure> {
        let mut lessor = Lessor::new(config.lease.clone());
        let size = backend.size()?;
        let recent_reads = Arc::new(RecentReads::new(config.cache_bytes));
        let store = open(backend, &mut lessor, Arc::clone(&recent_reads), config.holds_keys)?;
        let gauges =
            Gauges { rules_level: store.cluster.rules_level().into(), ..Gauges::default() };
        gauges.update(&store);
        gauges.set_size(size);
        let shared = Shared {
            limits: RwLock::new(store.limits.clone()),
            metadata: RwLock::new(Metadata::of(&store)),
            etcd_release: store.stored_etcd_release.into(),
            store: StoreLock::new(store),
            lessor: Mutex::new(lessor),
            tokens: RwLock::new(Tokens::new(config.token_ttl)),
            hashes: Mutex::default(),
            holds: Mutex::default(),
            recent_reads,
            cache_cursors: Mutex::default(),
            gauges,
            memory: MemoryLimits::new(&config),
            before_reload: Mutex::default(),
            config,
        };
        shared.publish_lease_bytes();
        Ok(StateMachine { shared: Arc::new(shared) })
    }

    pub fn reader(&self) -> Reader {
        Reader::new(Arc::clone(&self.shared))
    }

    /// The last entry whose effects are in the state: replay begins behind it.
    pub fn applied_index(&self) -> u64 {
        self.shared.gauges.applied_index.load(Ordering::Acquire)
    }

    /// The term of that entry.
    pub fn applied_term(&self) -> u64 {
        self.shared.store.read().applied_term
    }

    /// Raft's view of the membership as of the last [`set_conf_state`](Self::set_conf_state).
    pub fn conf_state(&self) -> Option<raftpb::ConfState> {
        self.shared.store.read().conf_state.clone()
    }

    /// Applies committed entries in order, and pushes one [`Applied`] per entry to `out`.
    ///
    /// `is_awaited` says whether a client waits for the response to a request id; other responses are not built. `now`
    /// is the caller's monotonic clock, which only lease deadlines and token expiry use.
    ///
    /// # Errors
    /// A failure is local and final: the state may hold half a batch and must be thrown away.
    pub fn apply(
        &mut self,
        mut entries: &[raftpb::Entry],
        is_awaited: impl Fn(u64) -> bool,
        now: Duration,
        out: &mut Vec<Applied>,
    ) -> Result<(), Failure> {
        while !entries.is_empty() {
            let count = self.apply_slice(entries, LongEntry::Apply, &is_awaited, now, out)?;
            entries = &entries[count..];
        }
        Ok(())
    }

    /// As [`apply`](Self::apply), but only for a slice of the entries: about a millisecond of work, or one long entry. A
    /// membership change ends the slice. Returns how many entries were applied.
    ///
    /// # Errors
    /// As [`apply`](Self::apply).
    pub fn apply_slice(
        &mut self,
        entries: &[raftpb::Entry],
        long_entry: LongEntry,
        is_awaited: impl Fn(u64) -> bool,
        now: Duration,
        out: &mut Vec<Applied>,
    ) -> Result<usize, Failure> {
        let before = out.len();
        let mut budget = Budget::new(long_entry);
        for batch in entries.chunks(BATCH_ENTRIES_MAX) {
            let mut store = self.shared.store.write_entries();
            let mut applier =
                Applier { shared: &self.shared, store: &mut store, budget: &mut budget, now };
            let mut is_over = false;
            for entry in batch {
                let applied = applier.apply(entry, &is_awaited)?;
                is_over = applied.as_ref().is_none_or(|applied| applied.conf_change.is_some())
                    || applier.budget.is_used_up();
                out.extend(applied);
                if is_over {
                    break;
                }
            }
            self.end_batch(&mut store);
            store.unlock_fair();
            if is_over {
                break;
            }
        }
        self.shared.publish_lease_bytes();
        Ok(out.len() - before)
    }

    /// Stores Raft's configuration after an accepted membership change. Until then nothing after that entry is flushed.
    pub fn set_conf_state(&mut self, conf_state: &raftpb::ConfState) {
        let mut store = self.shared.store.write();
        store.conf_state = Some(conf_state.clone());
        store.pending.push(meta_change(meta::CONF_STATE, conf_state_json(conf_state)));
        store.pending.awaits_conf_state = false;
        self.end_batch(&mut store);
    }

    fn end_batch(&self, store: &mut Store) {
        let Store { pending, tail, applied_index, applied_term, revision, cluster, .. } = store;
        let has_changes = pending.has_unmarked();
        if has_changes {
            hit("beforeWritebackBuf");
        }
        let entry = (*applied_index, *applied_term);
        pending.mark(entry, *revision, tail, cluster.levels().is_known());
        self.shared.publish(store);
        if has_changes {
            hit("afterWritebackBuf");
        }
    }

    /// Replaces the whole state by a received snapshot; readers and watchers continue with it.
    ///
    /// The old index is freed before the new one is built, and readers wait meanwhile: see
    /// [`Reader::is_reloading`]. After a failure all their reads fail. The storage thread must not
    /// be at work: its flushes and compaction batches belong to the old state.
    pub fn install(&mut self, backend: Arc<dyn Backend>) -> Result<(), Failure> {
        let (shared, reader) = (&self.shared, self.reader());
        let statistics = (reader.census(), reader.tally());
        *shared.before_reload.lock() = Some(statistics);
        shared.gauges.is_reloading.store(true, Ordering::SeqCst);
        let mut store = shared.store.write();
        store.is_index_lost = true;
        (store.index, store.tail) = (Index::default(), Tail::new(store.revision));
        self.replace(store, self.load(backend)?);
        shared.gauges.is_reloading.store(false, Ordering::SeqCst);
        *shared.before_reload.lock() = None;
        Ok(())
    }

    fn load(&self, backend: Arc<dyn Backend>) -> Result<(Store, Lessor, Size), Failure> {
        let size = backend.size()?;
        let mut lessor = Lessor::new(self.shared.config.lease.clone());
        let recent_reads = Arc::clone(&self.shared.recent_reads);
        let state = open(backend, &mut lessor, recent_reads, self.shared.config.holds_keys)?;
        Ok((state, lessor, size))
    }

    fn replace(
        &self,
        mut store: RwLockWriteGuard<'_, Store>,
        (mut state, lessor, size): (Store, Lessor, Size),
    ) {
        state.generation = store.generation + 1;
        *self.shared.lessor.lock() = lessor;
        *self.shared.limits.write() = state.limits.clone();
        if self.shared.seen_etcd_release().is_none() && state.stored_etcd_release != 0 {
            self.shared.etcd_release.store(state.stored_etcd_release, Ordering::Relaxed);
        }
        self.shared.gauges.generation.store(state.generation, Ordering::SeqCst);
        *self.shared.hashes.lock() = Hashes::default();
        let old = std::mem::replace(&mut *store, state);
        // A snapshot does not say whether a user was changed in between: tokens stay valid for users who could still
        // log in with the same password.
        let (auth, before) = (&store.auth, &old.auth);
        self.shared
            .tokens
            .write()
            .retain(|user| auth.is_enabled() && auth.has_same_password(before, user));
        self.shared.publish(&store);
        self.shared.publish_lease_bytes();
        self.shared.gauges.set_size(size);
        drop(store);
        // Closing a large database file takes a while: only after the lock is released.
        drop(old);
    }
}
