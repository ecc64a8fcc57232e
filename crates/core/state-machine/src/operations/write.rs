//! Writes: puts and deletes of one request, which share a main revision and are numbered by sub revisions.
//!
//! Readers may run beside a request, and some never lock the store. They see all of the request or
//! nothing: the revision, the keys of leases and the usage of limits change when it ends.

use std::sync::Arc;

use retcd_btree::Slot;

use super::capacity;
use super::scan::{Projection, Scan, ScanError, View, bounds};
use crate::backend::{Backend, Encoded, Failure};
use crate::limits::Limit;
use crate::mvcc::KeyRange;
use crate::mvcc::index::{Entry, Version};
use crate::mvcc::kv::KeyValue;
use crate::mvcc::{Record, Revision};
use crate::outcome::Response;
use crate::rejection::Rejection;
use crate::shared::Shared;
use crate::store::{SLICE, Store};
use crate::store_lock::ApplyGuard;

/// Executes one write request. A new revision is used only when it changes something.
pub(crate) struct Writer<'a, 'l> {
    store: &'a mut ApplyGuard<'l>,
    shared: &'a Shared,
    sub: i64,
    /// Bytes that the answer may still take; `None` when it was too large.
    answer_left: Option<usize>,
    /// The records whose keys change their lease, with the old lease and the new one.
    moved: Vec<(Record, i64, i64)>,
    revoked: Option<i64>,
    /// The limits whose usage has changed.
    counted: Vec<Arc<Limit>>,
}

/// The store as a request reads it.
pub(crate) struct WriterView<'a> {
    store: &'a Store,
    reads_disk: bool,
}

impl View for WriterView<'_> {
    fn scan_slice(&self, scan: &mut Scan<'_>) -> Result<bool, ScanError> {
        self.store.scan_slice(scan)
    }

    fn backend(&self) -> Result<Arc<dyn Backend>, ScanError> {
        if self.reads_disk { self.store.backend() } else { Err(ScanError::NeedsDisk) }
    }
}

impl<'a, 'l> Writer<'a, 'l> {
    pub(crate) fn new(store: &'a mut ApplyGuard<'l>, shared: &'a Shared) -> Self {
        let answer_left = Some(shared.memory.answer_bytes());
        Writer {
            store,
            shared,
            sub: 0,
            answer_left,
            moved: Vec::new(),
            revoked: None,
            counted: Vec::new(),
        }
    }

    /// What the answer may still take.
    pub(crate) fn answer_left(&self) -> usize {
        self.answer_left.unwrap_or(0)
    }

    /// Counts a part of the answer. Returns whether it fits. After a part that does not, none does.
    pub(crate) fn may_answer(&mut self, bytes: u64) -> bool {
        let bytes = usize::try_from(bytes).unwrap_or(usize::MAX);
        self.answer_left = self.answer_left.and_then(|left| left.checked_sub(bytes));
        self.answer_left.is_some()
    }

    pub(crate) fn has_answer(&self) -> bool {
        self.answer_left.is_some()
    }

    pub(crate) fn store(&self) -> &Store {
        self.store
    }

    /// Runs a scan that may take long. Readers go on meanwhile, and do not see the changes of this request.
    pub(crate) fn read<T>(&mut self, scan: impl FnOnce(&Store) -> T) -> T {
        self.store.read(scan)
    }

    /// Like [`read`](Self::read), for a scan that needs values. If some are only on the disk, the
    /// scan is repeated with readers admitted, so that a disk that hangs does not block them.
    pub(crate) fn fetch<T>(
        &mut self,
        mut scan: impl FnMut(&WriterView<'_>) -> Result<T, ScanError>,
    ) -> Result<T, Failure> {
        let reads_disk = self.store.admits_readers();
        let mut result = self.read(|store| scan(&WriterView { store, reads_disk }));
        if let Err(ScanError::NeedsDisk) = result {
            self.shared.publish(self.store);
            result = self.store.read_shared(|store| scan(&WriterView { store, reads_disk: true }));
        }
        result.map_err(into_failure)
    }

    pub(crate) fn lease_exists(&self, lease: i64) -> bool {
        lease == 0 || self.shared.lessor.lock().exists(lease)
    }

    /// The revision for response headers: the request's own once it has changed something.
    pub(crate) fn newest_revision(&self) -> i64 {
        self.store.newest
    }

    /// Makes the changes visible and returns the response.
    pub(crate) fn answer(self, body: Vec<u8>) -> Result<Response, Rejection> {
        self.store.tally.txns += u64::from(self.sub > 1);
        self.store.revision = self.store.newest;
        self.update_leases();
        for limit in &self.counted {
            limit.publish_usage();
        }
        if self.has_answer() {
            Ok(Response { revision: self.store.revision, body })
        } else {
            Err(Rejection::AnswerTooLarge { limit: self.shared.memory.answer_bytes() })
        }
    }

    /// The encoded newest value of a key.
    pub(crate) fn current(&mut self, key: &[u8]) -> Result<Option<Encoded>, Failure> {
        let range = KeyRange::new(key, b"");
        let mut scan = Scan::new(range, self.newest_revision(), Projection::Records);
        scan.step(self.store, usize::MAX);
        self.fetch(|view| scan.fetch(view))?;
        Ok(scan.into_records().pop())
    }

    /// The encoded newest values of a range, for the answer. None if they are too large for it.
    pub(crate) fn answered_records(
        &mut self,
        range: KeyRange<'_>,
    ) -> Result<Vec<Encoded>, Failure> {
        let mut scan = Scan::new(range, self.newest_revision(), Projection::Records);
        self.read(|store| scan.step(store, usize::MAX));
        let bytes = scan.items.iter().map(|item| item.found().put_bytes()).sum();
        if !self.may_answer(bytes) {
            return Ok(Vec::new());
        }
        self.fetch(|view| scan.fetch(view))?;
        Ok(scan.into_records())
    }

    /// The lease must exist.
    pub(crate) fn put(&mut self, key: &[u8], value: &[u8], lease: i64) {
        let revision = self.next_revision();
        let mut kv = KeyValue {
            key,
            create_revision: revision.main,
            mod_revision: revision.main,
            version: 1,
            value,
            lease,
        };
        let Store { index, scratch, cached_bytes, sizes, limits, .. } = &mut **self.store;
        let mut replaced = 0;
        let (version, encoded, old_lease) = index.upsert(key, |slot| match slot {
            Slot::Occupied(entry) => {
                if entry.is_live() {
                    kv.create_revision = entry.create;
                    kv.version = entry.version + 1;
                }
                let encoded = kv.to_encoded(scratch);
                let version = Version::new(revision, false, encoded.len());
                let old_lease = entry.lease();
                replaced = entry.newest.put_bytes();
                *cached_bytes -= entry.cached_bytes();
                entry.supersede(version);
                entry.create = kv.create_revision;
                entry.version = kv.version;
                entry.value = Some(Encoded::clone(&encoded));
                entry.set_lease(lease);
                (version, encoded, old_lease)
            }
            Slot::Vacant(place) => {
                let encoded = kv.to_encoded(scratch);
                let version = Version::new(revision, false, encoded.len());
                let mut entry =
                    Entry::new(version, version.main, 1, Some(Encoded::clone(&encoded)));
                entry.set_lease(lease);
                place.insert(entry);
                sizes.key_bytes += key.len() as u64;
                (version, encoded, 0)
            }
        });
        *cached_bytes += encoded.len();
        sizes.live_bytes = sizes.live_bytes - replaced + version.put_bytes();
        capacity::count(limits, key, replaced, version.put_bytes(), &mut self.counted);
        self.store.tally.puts += 1;
        self.store.tally.put_bytes += (key.len() + value.len()) as u64;
        self.record(version, encoded, old_lease, lease);
    }

    /// Deletes the keys of a lease in key order, and the lease. Returns false if it does not exist.
    pub(crate) fn revoke(&mut self, lease: i64) -> bool {
        let lessor = self.shared.lessor.lock();
        let keys = lessor.keys(lease).map(|keys| keys.map(Box::from).collect::<Vec<Box<[u8]>>>());
        drop(lessor);
        let Some(keys) = keys else { return false };
        self.revoked = Some(lease);
        for key in keys {
            self.delete_key(&key);
        }
        true
    }

    fn update_leases(&self) {
        if self.moved.is_empty() && self.revoked.is_none() {
            return;
        }
        let mut lessor = self.shared.lessor.lock();
        for (record, old, new) in &self.moved {
            lessor.detach(*old, record.key());
            lessor.attach(*new, record.key());
        }
        // The keys are freed after the lock is released.
        let _keys = self.revoked.map(|lease| lessor.revoke(lease));
        drop(lessor);
    }

    /// Deletes the live keys of a range in key order; returns how many there were.
    pub(crate) fn delete(&mut self, range: KeyRange<'_>) -> usize {
        if range.is_single() {
            return usize::from(self.delete_key(range.start));
        }
        let mut keys = Vec::new();
        let (from, to) = bounds(range);
        if !range.is_empty() {
            self.read(|store| {
                store.index.for_each_live(from, to, |key, _| keys.push(key.to_vec()));
            });
        }
        for key in &keys {
            self.delete_key(key);
        }
        keys.len()
    }

    fn delete_key(&mut self, key: &[u8]) -> bool {
        let version = Version::new(self.next_revision(), true, 0);
        let (mut freed, mut dead) = (0, 0);
        let old_lease = self.store.index.upsert(key, |slot| match slot {
            Slot::Occupied(entry) if entry.is_live() => {
                let lease = entry.lease();
                freed = entry.cached_bytes();
                dead = entry.newest.put_bytes();
                entry.supersede(version);
                entry.create = 0;
                entry.version = 0;
                entry.value = None;
                entry.set_lease(0);
                Some(lease)
            }
            Slot::Occupied(_) | Slot::Vacant(_) => None,
        });
        let Some(old_lease) = old_lease else { return false };
        self.store.cached_bytes -= freed;
        self.store.sizes.live_bytes -= dead;
        capacity::count(&self.store.limits, key, dead, 0, &mut self.counted);
        self.store.tally.deletes += 1;
        let tombstone = KeyValue { key, ..KeyValue::default() }.to_encoded(&mut self.store.scratch);
        self.record(version, tombstone, old_lease, 0);
        if self.sub.cast_unsigned().is_multiple_of(SLICE as u64) {
            // Lets the readers in that wait.
            self.read(|_| ());
        }
        true
    }

    fn next_revision(&self) -> Revision {
        Revision::new(self.store.revision + 1, self.sub)
    }

    fn record(&mut self, version: Version, kv: Encoded, old_lease: i64, new_lease: i64) {
        self.sub += 1;
        self.store.newest = version.main;
        self.store.sizes.records += 1;
        self.store.sizes.bytes += kv.len() as u64;
        self.store.pending.add_record(kv.len());
        let record =
            Record { revision: version.revision(), is_tombstone: version.is_tombstone(), kv };
        if old_lease != new_lease && self.revoked != Some(old_lease) {
            self.moved.push((record.clone(), old_lease, new_lease));
        }
        self.store.tail.push(record);
    }
}

/// The failure behind a read that must not fail: under the writer's lock no compaction can overtake it, so a missing
/// record means a damaged database.
pub(crate) fn into_failure(error: ScanError) -> Failure {
    match error {
        ScanError::Failed(failure) => failure,
        ScanError::Missing(revision) => Failure::damage(format!(
            "the record of revision {}.{} is missing",
            revision.main, revision.sub
        )),
        ScanError::Rejected(_)
        | ScanError::Overtaken
        | ScanError::TooLarge(_)
        | ScanError::NeedsDisk => {
            unreachable!("the writer's reads are of the newest state and have no limits")
        }
    }
}
