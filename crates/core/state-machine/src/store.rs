//! Store: the state that the writer and the readers share.
//!
//! Lock order: the store, the lessor, the tokens, then the limits, the metadata or the holds. The writer holds the store's
//! lock for one batch of entries, a reader for [`SLICE`] keys. When a batch ends, the [`Gauges`] and the [`Metadata`] are
//! published, and can be read without that lock.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU32, AtomicU64, AtomicUsize, Ordering};

use parking_lot::{Mutex, RwLock};
use retcd_api::raftpb::ConfState;

use crate::alarm::Alarms;
use crate::auth::{Auth, Tokens};
use crate::backend::{Backend, Encoded, Size};
use crate::cache::CacheCursors;
use crate::cluster::Cluster;
use crate::etcd_release::EtcdRelease;
use crate::flush::Pending;
use crate::history::HistoryRecord;
use crate::lease::Lessor;
use crate::limits::LimitTable;
use crate::machine::Config;
use crate::memory::{MemoryLimits, RECORD_BYTES};
use crate::mvcc::index::{Entry, Index, Version};
use crate::mvcc::pieces::Holds;
use crate::mvcc::tail::Tail;
use crate::mvcc::{Compactions, Hashes};
use crate::recent_reads::RecentReads;
use crate::rules::LIMITS_LEVEL;
use crate::stamps;
use crate::store_lock::StoreLock;

/// Keys that a reader visits under one lock, while the writer waits.
pub(crate) const SLICE: usize = 128;

/// The state of one member.
pub(crate) struct Store {
    pub(crate) backend: Arc<dyn Backend>,
    /// Increases when a received snapshot replaces the state.
    pub(crate) generation: u64,
    pub(crate) index: Index,
    /// The index was freed for a received snapshot, which then could not be loaded.
    pub(crate) is_index_lost: bool,
    pub(crate) tail: Tail,
    pub(crate) pending: Pending,
    /// The newest revision that a read may see.
    pub(crate) revision: i64,
    /// The newest revision in the index: one above `revision` while a transaction runs.
    pub(crate) newest: i64,
    /// -1 when nothing was compacted.
    pub(crate) compacted: i64,
    pub(crate) compactions: Compactions,
    pub(crate) applied_index: u64,
    pub(crate) applied_term: u64,
    pub(crate) conf_state: Option<ConfState>,
    /// The value of [`Shared::etcd_release`] that is in the backend, or queued for it.
    pub(crate) stored_etcd_release: u64,
    /// These four are shared with the [`Metadata`], and copied on write.
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) alarms: Arc<Alarms>,
    pub(crate) auth: Arc<Auth>,
    pub(crate) history: Arc<HistoryRecord>,
    pub(crate) limits: Arc<LimitTable>,
    pub(crate) stamps: stamps::Unflushed,
    /// Bytes of the values in the index.
    pub(crate) cached_bytes: usize,
    pub(crate) recent_reads: Arc<RecentReads>,
    /// The cache has had to drop values, so it matters which are read.
    pub(crate) is_cache_full: bool,
    /// Buffer for encoding, which saves an allocation per put.
    pub(crate) scratch: Vec<u8>,
    pub(crate) tally: Tally,
    pub(crate) sizes: Sizes,
}

/// Counters of writes since the start, for metrics. Replayed entries count too.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct Tally {
    pub puts: u64,
    /// Keys and values of the puts.
    pub put_bytes: u64,
    /// Deleted keys.
    pub deletes: u64,
    /// Requests that made more than one change.
    pub txns: u64,
}

/// Number and size of all records that compaction has not dropped.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Sizes {
    pub(crate) records: u64,
    pub(crate) bytes: u64,
    /// Bytes of the newest versions of keys that exist.
    pub(crate) live_bytes: u64,
    /// Bytes of the keys in the index.
    pub(crate) key_bytes: u64,
}

/// Statistics of the stored versions of all keys. Live versions are the newest ones of keys that exist; historic are
/// older ones and tombstones, until compaction drops them. Bytes are those of encoded key-value messages.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct Census {
    /// Equal to the number of keys.
    pub live_versions: u64,
    pub live_bytes: u64,
    pub historic_versions: u64,
    pub historic_bytes: u64,
}

impl Store {
    pub(crate) fn census(&self) -> Census {
        let Sizes { records, bytes, live_bytes, .. } = self.sizes;
        // A revision bump leaves a record with the empty key, which no client can read.
        let placeholder = self.index.get(&[][..]).filter(|entry| entry.is_live());
        let live_versions = self.index.live_len() - u64::from(placeholder.is_some());
        let live_bytes = live_bytes - placeholder.map_or(0, |entry| entry.newest.put_bytes());
        Census {
            live_versions,
            live_bytes,
            historic_versions: records - live_versions,
            historic_bytes: bytes - live_bytes,
        }
    }

    /// Whether a write is refused that exceeds the keys or bytes of a limit.
    pub(crate) fn enforces_capacity(&self) -> bool {
        self.limits.has_capacity()
            && self.limits.version() > 0
            && self.cluster.rules_level() >= LIMITS_LEVEL
    }

    /// The encoded version of a key if it is in memory.
    pub(crate) fn locate(&self, entry: &Entry, version: Version) -> Option<Encoded> {
        if version == entry.newest
            && let Some(value) = &entry.value
        {
            return Some(Arc::clone(value));
        }
        self.tail.get(version.revision()).map(|record| Arc::clone(&record.kv))
    }
}

/// Everything behind [`Reader`](crate::Reader) and [`StateMachine`](crate::StateMachine).
pub(crate) struct Shared {
    pub(crate) config: Config,
    pub(crate) memory: MemoryLimits,
    /// The statistics from before an [installation](crate::StateMachine::install), while it runs.
    pub(crate) before_reload: Mutex<Option<(Census, Tally)>>,
    pub(crate) store: StoreLock,
    pub(crate) lessor: Mutex<Lessor>,
    pub(crate) tokens: RwLock<Tokens>,
    pub(crate) hashes: Mutex<Hashes>,
    pub(crate) cache_cursors: Mutex<CacheCursors>,
    pub(crate) holds: Mutex<Holds>,
    /// The same as in the store, for readers without its lock.
    pub(crate) recent_reads: Arc<RecentReads>,
    /// Likewise.
    pub(crate) limits: RwLock<Arc<LimitTable>>,
    pub(crate) metadata: RwLock<Metadata>,
    pub(crate) gauges: Gauges,
    /// The number of the [`EtcdRelease`] that was last seen among the peers, or 0.
    pub(crate) etcd_release: AtomicU64,
}

impl Shared {
    pub(crate) fn seen_etcd_release(&self) -> Option<EtcdRelease> {
        EtcdRelease::from_number(self.etcd_release.load(Ordering::Relaxed))
    }

    pub(crate) fn publish_lease_bytes(&self) {
        let lessor = self.lessor.lock();
        self.gauges.lease_bytes.store(lessor.memory_bytes(), Ordering::Relaxed);
        self.gauges.revocation_bytes.store(lessor.largest_revocation_bytes(), Ordering::Relaxed);
    }

    /// Makes the state at the end of a batch visible to those who do not lock the store.
    pub(crate) fn publish(&self, store: &Store) {
        if !self.metadata.read().is_of(store) {
            // Dropped after the lock is released.
            let _old = std::mem::replace(&mut *self.metadata.write(), Metadata::of(store));
            self.gauges.rules_level.store(store.cluster.rules_level(), Ordering::Relaxed);
            self.gauges.metadata_version.fetch_add(1, Ordering::Relaxed);
        }
        self.gauges.update(store);
    }
}

/// Members, alarms, users and the history record as of the last batch.
pub(crate) struct Metadata {
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) alarms: Arc<Alarms>,
    pub(crate) auth: Arc<Auth>,
    pub(crate) history: Arc<HistoryRecord>,
}

impl Metadata {
    pub(crate) fn of(store: &Store) -> Self {
        let Store { cluster, alarms, auth, history, .. } = store;
        Metadata {
            cluster: cluster.clone(),
            alarms: alarms.clone(),
            auth: auth.clone(),
            history: history.clone(),
        }
    }

    fn is_of(&self, store: &Store) -> bool {
        Arc::ptr_eq(&self.cluster, &store.cluster)
            && Arc::ptr_eq(&self.alarms, &store.alarms)
            && Arc::ptr_eq(&self.auth, &store.auth)
            && Arc::ptr_eq(&self.history, &store.history)
    }
}

/// Copies of numbers in the store that can be read without its lock. They may lag by one batch.
#[derive(Debug, Default)]
pub(crate) struct Gauges {
    pub(crate) revision: AtomicI64,
    pub(crate) compacted: AtomicI64,
    pub(crate) finished_compaction: AtomicI64,
    pub(crate) applied_index: AtomicU64,
    pub(crate) metadata_version: AtomicU64,
    /// The store's generation. It rises before the new state can be read.
    pub(crate) generation: AtomicU64,
    pub(crate) auth_is_enabled: AtomicBool,
    pub(crate) auth_revision: AtomicU64,
    pub(crate) has_limits: AtomicBool,
    /// Updated together with the [`Metadata`].
    pub(crate) rules_level: AtomicU32,
    pub(crate) pending_bytes: AtomicUsize,
    pub(crate) unwritten_bytes: AtomicUsize,
    pub(crate) cached_bytes: AtomicUsize,
    pub(crate) history_bytes: AtomicUsize,
    pub(crate) index_bytes: AtomicU64,
    /// Updated after each slice of entries.
    pub(crate) lease_bytes: AtomicU64,
    pub(crate) revocation_bytes: AtomicU64,
    pub(crate) is_reloading: AtomicBool,
    pub(crate) records: AtomicU64,
    pub(crate) record_bytes: AtomicU64,
    pub(crate) total_bytes: AtomicU64,
    pub(crate) in_use_bytes: AtomicU64,
    /// Set by the server, for response headers of watches.
    pub(crate) raft_term: AtomicU64,
}

impl Gauges {
    pub(crate) fn update(&self, store: &Store) {
        self.compacted.store(store.compacted, Ordering::Release);
        self.finished_compaction.store(store.compactions.finished(), Ordering::Release);
        self.pending_bytes.store(store.pending.bytes(), Ordering::Relaxed);
        let unwritten = store.pending.bytes() + store.tail.unflushed_count() * RECORD_BYTES;
        self.unwritten_bytes.store(unwritten, Ordering::Relaxed);
        self.cached_bytes.store(store.cached_bytes, Ordering::Relaxed);
        self.index_bytes.store(store.index_bytes(), Ordering::Relaxed);
        self.auth_is_enabled.store(store.auth.is_enabled(), Ordering::Relaxed);
        self.auth_revision.store(store.auth.revision(), Ordering::Relaxed);
        self.has_limits.store(!store.limits.is_empty(), Ordering::Relaxed);
        self.records.store(store.sizes.records, Ordering::Relaxed);
        self.record_bytes.store(store.sizes.bytes, Ordering::Relaxed);
        self.revision.store(store.revision, Ordering::Release);
        // Last: a reader that has waited for this index must see the other values, too.
        self.applied_index.store(store.applied_index, Ordering::Release);
    }

    pub(crate) fn set_size(&self, size: Size) {
        self.total_bytes.store(size.total_bytes, Ordering::Relaxed);
        self.in_use_bytes.store(size.in_use_bytes, Ordering::Relaxed);
    }

    pub(crate) fn size(&self) -> Size {
        Size {
            total_bytes: self.total_bytes.load(Ordering::Relaxed),
            in_use_bytes: self.in_use_bytes.load(Ordering::Relaxed),
        }
    }
}
