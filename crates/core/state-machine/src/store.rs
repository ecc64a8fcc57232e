//! Store: the state of a member in memory, behind one lock.

use std::sync::Arc;

use retcd_api::raftpb::ConfState;

use crate::alarm::Alarms;
use crate::auth::Auth;
use crate::backend::{Backend, Encoded};
use crate::cluster::Cluster;
use crate::flush::Pending;
use crate::history::HistoryRecord;
use crate::limits::LimitTable;
use crate::memory::{KEY_BYTES, VERSION_BYTES};
use crate::mvcc::Compactions;
use crate::mvcc::index::{Entry, Index, Version};
use crate::mvcc::tail::Tail;
use crate::recent_reads::RecentReads;
use crate::rules::LIMITS_LEVEL;
use crate::stamps;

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

    /// Errs on the high side: the index stores a common prefix of adjacent keys once. The tombstone
    /// of each live key is counted in advance, so that a full index can still be emptied.
    pub(crate) fn index_bytes(&self) -> u64 {
        let keys = self.index.len() as u64;
        let versions = self.sizes.records.saturating_sub(keys) + self.index.live_len();
        keys * KEY_BYTES + self.sizes.key_bytes + versions * VERSION_BYTES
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
