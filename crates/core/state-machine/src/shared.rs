//! What the writer and the readers share: the store, and the state that has other locks or none.
//!
//! Lock order: the store, the lessor, the tokens, then the limits, the metadata or the holds. The writer holds the store's
//! lock for one batch of entries, a reader for [`SLICE`](crate::store::SLICE) keys. When a batch
//! ends, the [`Gauges`] and the [`Metadata`] are published, and can be read without that lock.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU32, AtomicU64, AtomicUsize, Ordering};

use parking_lot::{Mutex, RwLock};

use crate::alarm::Alarms;
use crate::auth::{Auth, Tokens};
use crate::backend::Size;
use crate::cache_cursors::CacheCursors;
use crate::cluster::Cluster;
use crate::config::{Config, MemoryLimits};
use crate::etcd_release::EtcdRelease;
use crate::history::HistoryRecord;
use crate::lease::Lessor;
use crate::limits::LimitTable;
use crate::memory::RECORD_BYTES;
use crate::mvcc::Hashes;
use crate::mvcc::holds::Holds;
use crate::recent_reads::RecentReads;
use crate::store::{Census, Store, Tally};
use crate::store_lock::StoreLock;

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
