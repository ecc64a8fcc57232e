//! The [limits](crate::limits), for the threads that serve clients.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use parking_lot::RwLockReadGuard;
use retcd_api::etcdserverpb as pb;

use super::Reader;
use crate::limits::{Exceeded, LimitTable};
use crate::operations::{capacity, txn};
use crate::rules::LIMITS_LEVEL;

/// # Limits
impl Reader {
    /// Takes no lock.
    #[inline]
    pub fn has_limits(&self) -> bool {
        self.shared.gauges.has_limits.load(Ordering::Relaxed)
    }

    /// To be held for a moment only, and not while anything else of the state is read: the writer waits for it.
    #[inline]
    pub fn limits(&self) -> RwLockReadGuard<'_, Arc<LimitTable>> {
        self.shared.limits.read()
    }

    /// Whether all members know limits.
    pub fn all_know_limits(&self) -> bool {
        self.rules_level() >= LIMITS_LEVEL
    }

    /// Checks whether a put would fit below its prefixes now.
    pub fn check_put_capacity(&self, put: &pb::PutRequest) -> Result<(), Exceeded> {
        capacity::check_put(&self.shared.store.read(), put)
    }

    /// The same for the branches that a transaction would take now.
    pub fn check_txn_capacity(&self, request: &pb::TxnRequest) -> Result<(), Exceeded> {
        let store = self.shared.store.read();
        // A failure shows again when it is applied.
        let Ok(path) = txn::path(&*store, store.revision, request) else { return Ok(()) };
        txn::check_capacity(&store, request, &path)
    }
}
