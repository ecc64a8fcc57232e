//! The memory that the store takes, and how a write would enlarge it.

use std::sync::atomic::Ordering;

use retcd_api::etcdserverpb as pb;
use retcd_api::etcdserverpb::request_op::Request;
use retcd_btree::Key;

use crate::memory::{DELETION_BYTES, DELETION_KEY_COPIES};
use crate::mvcc::KeyRange;
use crate::operations::cost;
use crate::operations::scan::bounds;
use crate::reader::Reader;
use crate::store::Store;

impl Store {
    fn growth_by_put(&self, put: &pb::PutRequest) -> Growth {
        let entry = self.index.get(&put.key);
        let copied = entry.filter(|_| put.ignore_value);
        Growth {
            adds_keys: entry.is_none_or(|entry| put.lease != 0 && entry.lease() == 0),
            adds_versions: true,
            attaches_keys: put.lease != 0 && entry.is_none_or(|entry| entry.lease() != put.lease),
            copied_bytes: copied.map_or(0, |entry| entry.newest.put_bytes()),
            ..Growth::default()
        }
    }

    /// Visits the keys only if their lengths matter for whether they fit into `bytes_max`.
    fn growth_by_delete(&self, delete: &pb::DeleteRangeRequest, bytes_max: u64) -> Growth {
        let deleted_keys = cost::keys(self, &delete.key, &delete.range_end);
        let range = KeyRange::new(&delete.key, &delete.range_end);
        let mut deletion_bytes = deleted_keys * DELETION_BYTES;
        let all_copies = DELETION_KEY_COPIES * self.sizes.key_bytes;
        if deletion_bytes > bytes_max {
            deletion_bytes += all_copies / self.index.len().max(1) as u64 * deleted_keys;
        } else if all_copies > bytes_max / 4 && !range.is_empty() {
            let (from, to) = bounds(range);
            let add =
                |key: Key<'_>, _: &_| deletion_bytes += DELETION_KEY_COPIES * key.len() as u64;
            self.index.for_each_live(from, to, add);
        }
        Growth { deleted_keys, deletion_bytes, ..Growth::default() }
    }

    /// Counts both branches.
    fn growth_by_txn(&self, txn: &pb::TxnRequest, bytes_max: u64) -> Growth {
        // Without comparisons, only the first branch runs. etcdctl tests permissions in the other.
        let failure = if txn.compare.is_empty() { &[][..] } else { &txn.failure };
        let parts = txn.success.iter().chain(failure).map(|op| match &op.request {
            Some(Request::RequestPut(put)) => self.growth_by_put(put),
            Some(Request::RequestDeleteRange(delete)) => self.growth_by_delete(delete, bytes_max),
            Some(Request::RequestTxn(nested)) => self.growth_by_txn(nested, bytes_max),
            Some(Request::RequestRange(_)) | None => Growth::default(),
        });
        let mut all = parts.fold(Growth::default(), |all, part| Growth {
            adds_keys: all.adds_keys || part.adds_keys,
            adds_versions: all.adds_versions || part.adds_versions,
            attaches_keys: all.attaches_keys || part.attaches_keys,
            copied_bytes: all.copied_bytes + part.copied_bytes,
            deletion_bytes: all.deletion_bytes + part.deletion_bytes,
            deleted_keys: all.deleted_keys + part.deleted_keys,
        });
        let live_keys = self.index.live_len();
        let everything = live_keys * DELETION_BYTES + DELETION_KEY_COPIES * self.sizes.key_bytes;
        all.deleted_keys = all.deleted_keys.min(live_keys);
        all.deletion_bytes = all.deletion_bytes.min(everything);
        all
    }
}

/// How a write would enlarge the memory, if it were applied now.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Growth {
    /// It creates a key, or gives a lease to a key without one.
    pub adds_keys: bool,
    pub adds_versions: bool,
    /// It attaches a key to a lease that did not have the key.
    pub attaches_keys: bool,
    /// The size of the stored values that it writes again.
    pub copied_bytes: u64,
    pub deleted_keys: u64,
    /// The memory that those take until they are flushed.
    pub deletion_bytes: u64,
}

/// # Memory
///
/// Only the methods about growth lock the store.
impl Reader {
    /// The memory of the key index and the leases, which cannot be evicted.
    #[inline]
    pub fn index_bytes(&self) -> u64 {
        let gauges = &self.shared.gauges;
        gauges.index_bytes.load(Ordering::Relaxed) + gauges.lease_bytes.load(Ordering::Relaxed)
    }

    /// The approximate memory that the revocation of the largest lease will take.
    #[inline]
    pub fn revocation_bytes(&self) -> u64 {
        self.shared.gauges.revocation_bytes.load(Ordering::Relaxed)
    }

    /// Bytes of the values in memory.
    pub fn cached_bytes(&self) -> usize {
        self.shared.gauges.cached_bytes.load(Ordering::Relaxed)
    }

    /// The memory of the flushed records that are kept for watchers.
    pub fn history_bytes(&self) -> usize {
        self.shared.gauges.history_bytes.load(Ordering::Relaxed)
    }

    /// The memory of the changes that are not on disk yet.
    #[inline]
    pub fn unwritten_bytes(&self) -> usize {
        self.shared.gauges.unwritten_bytes.load(Ordering::Relaxed)
    }

    /// Replaces the sizes of the same names in the [`Config`](crate::Config). The next eviction
    /// applies them.
    pub fn resize_caches(&self, cache_bytes: usize, history_bytes: usize) {
        self.shared.memory.cache.store(cache_bytes, Ordering::Relaxed);
        self.shared.memory.history.store(history_bytes, Ordering::Relaxed);
    }

    /// Replaces [`answer_bytes_max`](crate::Config::answer_bytes_max).
    pub fn limit_answers(&self, bytes: usize) {
        self.shared.memory.answer.store(bytes, Ordering::Relaxed);
    }

    pub fn growth_by_put(&self, put: &pb::PutRequest) -> Growth {
        self.shared.store.read().growth_by_put(put)
    }

    pub fn growth_by_delete(&self, delete: &pb::DeleteRangeRequest, bytes_max: u64) -> Growth {
        self.shared.store.read().growth_by_delete(delete, bytes_max)
    }

    pub fn growth_by_txn(&self, txn: &pb::TxnRequest, bytes_max: u64) -> Growth {
        self.shared.store.read().growth_by_txn(txn, bytes_max)
    }
}
