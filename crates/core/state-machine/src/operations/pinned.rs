//! Reads that see one revision while the store changes.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::scan::{Item, Projection, Scan, ScanError, View};
use super::write::into_failure;
use crate::backend::{Backend, Failure};
use crate::mvcc::KeyRange;
use crate::mvcc::index::Version;
use crate::outcome::ReadError;
use crate::rejection::Rejection;
use crate::shared::Shared;
use crate::store::{SLICE, Store};

/// The state at one revision, while the store changes: scans go in slices, between which others get the lock.
pub(crate) struct Pinned {
    pub(crate) shared: Arc<Shared>,
    pub(crate) generation: u64,
    pub(crate) current: i64,
    pub(crate) compacted: i64,
    /// Keeps the records of an answer that is under way.
    pub(crate) hold: Option<Hold>,
    pub(crate) reads_disk: bool,
}

impl Pinned {
    /// The newest revision when it was pinned.
    pub(crate) fn current(&self) -> i64 {
        self.current
    }

    /// The last compaction, as of now.
    pub(crate) fn compacted_now(&self) -> i64 {
        self.shared.store.read().compacted
    }

    /// The same state, whose records at main revision `at` and above stay until this view is dropped.
    pub(crate) fn hold(&self, at: i64) -> Result<Self, ScanError> {
        let store = self.shared.store.read();
        if store.compacted > at || store.generation != self.generation {
            return Err(ScanError::Overtaken);
        }
        let hold = Some(Hold::new(Arc::clone(&self.shared), at));
        Ok(Pinned { shared: Arc::clone(&self.shared), hold, reads_disk: true, ..*self })
    }

    /// Counts bytes that the client of a held answer has taken.
    pub(crate) fn count_progress(&self, bytes: u64) {
        if let Some(hold) = &self.hold {
            hold.count_progress(bytes);
        }
    }

    /// The lowest revision whose records this view keeps.
    pub(crate) fn held_at(&self) -> i64 {
        self.hold.as_ref().map_or(self.current, Hold::at)
    }

    /// Whether the records at `at` may have been deleted.
    pub(crate) fn is_overtaken(&self, store: &Store, at: i64) -> bool {
        store.generation != self.generation
            || store.compacted > at && self.hold.as_ref().is_none_or(Hold::is_broken)
    }

    /// Finds records by their versions, in memory as far as they are there.
    pub(crate) fn find(&self, versions: Vec<Version>) -> Result<Scan<'static>, ScanError> {
        let store = self.shared.store.read();
        if self.is_overtaken(&store, self.held_at()) {
            return Err(ScanError::Overtaken);
        }
        let find = |version: Version| {
            let record = store.tail.get(version.revision());
            Item::new(version, record.map(|record| Arc::clone(&record.kv)))
        };
        let mut scan = Scan::new(KeyRange::ALL, self.current, Projection::Records);
        scan.items = versions.into_iter().map(find).collect();
        Ok(scan)
    }

    /// The error for the client of a read at main revision `at` that began before.
    pub(crate) fn read_error(&self, at: i64, error: ScanError) -> ReadError {
        let compacted = self.compacted_now();
        match error {
            ScanError::Rejected(rejection) => rejection.into(),
            ScanError::TooLarge(bytes) => ReadError::TooLarge(bytes),
            ScanError::NeedsDisk => ReadError::NeedsDisk,
            ScanError::Overtaken => Rejection::Compacted { requested: at, compacted }.into(),
            ScanError::Missing(_) if compacted > at => {
                Rejection::Compacted { requested: at, compacted }.into()
            }
            ScanError::Missing(_) | ScanError::Failed(_) => into_failure(error).into(),
        }
    }
}

impl View for Pinned {
    fn scan_slice(&self, scan: &mut Scan<'_>) -> Result<bool, ScanError> {
        let store = self.shared.store.read();
        if self.is_overtaken(&store, scan.at()) {
            return Err(ScanError::Overtaken);
        }
        if store.is_index_lost {
            return Err(ScanError::Failed(Failure::new("a received database was not loaded")));
        }
        Ok(scan.step(&store, SLICE))
    }

    fn backend(&self) -> Result<Arc<dyn Backend>, ScanError> {
        if !self.reads_disk {
            return Err(ScanError::NeedsDisk);
        }
        let store = self.shared.store.read();
        if store.generation == self.generation {
            store.backend()
        } else {
            Err(ScanError::Overtaken)
        }
    }

    fn offer(&self, version: Version, record: &[u8]) {
        self.shared.recent_reads.offer(version, record);
    }
}

/// Keeps the records of one main revision from being deleted.
pub(crate) struct Hold {
    shared: Arc<Shared>,
    at: i64,
}

impl Hold {
    /// The caller has the store's lock, and has checked that `at` is not compacted.
    pub(crate) fn new(shared: Arc<Shared>, at: i64) -> Self {
        *shared.holds.lock().held.entry(at).or_default() += 1;
        Hold { shared, at }
    }

    pub(crate) fn at(&self) -> i64 {
        self.at
    }

    pub(crate) fn count_progress(&self, bytes: u64) {
        if self.at < self.shared.gauges.compacted.load(Ordering::Acquire) {
            self.shared.holds.lock().progress_bytes += bytes;
        }
    }

    /// Whether a compaction has deleted what this hold was to keep.
    pub(crate) fn is_broken(&self) -> bool {
        self.shared.holds.lock().is_broken(self.at)
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        let mut holds = self.shared.holds.lock();
        if let Some(count) = holds.held.get_mut(&self.at) {
            *count -= 1;
            if *count == 0 {
                holds.held.remove(&self.at);
            }
        }
    }
}
