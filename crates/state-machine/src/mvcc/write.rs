//! Writes: puts and deletes of one request, which share a main revision and are numbered by sub revisions.

use std::ops::ControlFlow;

use parking_lot::Mutex;
use retcd_btree::Slot;

use super::index::{Entry, Version};
use super::key_range::KeyRange;
use super::kv::KeyValue;
use super::scan::{Projection, Scan, ScanError, bounds};
use super::{Record, Revision};
use crate::backend::{Encoded, Failure};
use crate::lease::Lessor;
use crate::limits::capacity;
use crate::machine::Response;
use crate::rejection::Rejection;
use crate::store::{SLICE, Store};
use crate::store_lock::ApplyGuard;

/// Executes one write request. A new revision is used only when it changes something.
pub(crate) struct Writer<'a, 'l> {
    store: &'a mut ApplyGuard<'l>,
    lessor: &'a Mutex<Lessor>,
    sub: i64,
    /// Bytes that the answer may still take; `None` when it was too large.
    answer_left: Option<usize>,
    answer_bytes_max: usize,
}

impl<'a, 'l> Writer<'a, 'l> {
    pub(crate) fn new(
        store: &'a mut ApplyGuard<'l>,
        lessor: &'a Mutex<Lessor>,
        answer_bytes_max: usize,
    ) -> Self {
        Writer { store, lessor, sub: 0, answer_left: Some(answer_bytes_max), answer_bytes_max }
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

    pub(crate) fn lease_exists(&self, lease: i64) -> bool {
        lease == 0 || self.lessor.lock().exists(lease)
    }

    /// The revision for response headers: the request's own once it has changed something.
    pub(crate) fn newest_revision(&self) -> i64 {
        self.store.newest
    }

    /// Makes the changes visible and returns the response.
    pub(crate) fn answer(self, body: Vec<u8>) -> Result<Response, Rejection> {
        self.store.tally.txns += u64::from(self.sub > 1);
        self.store.revision = self.store.newest;
        if self.has_answer() {
            Ok(Response { revision: self.store.revision, body })
        } else {
            Err(Rejection::AnswerTooLarge { limit: self.answer_bytes_max })
        }
    }

    /// The encoded newest value of a key.
    pub(crate) fn current(&self, key: &[u8]) -> Result<Option<Encoded>, Failure> {
        Ok(self.records(KeyRange::new(key, b""))?.pop())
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
        self.read(|store| scan.fetch(store)).map_err(into_failure)?;
        Ok(scan.into_records())
    }

    fn records(&self, range: KeyRange<'_>) -> Result<Vec<Encoded>, Failure> {
        let mut scan = Scan::new(range, self.newest_revision(), Projection::Records);
        scan.step(self.store, usize::MAX);
        scan.fetch(self.store()).map_err(into_failure)?;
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
                (version, encoded, 0)
            }
        });
        *cached_bytes += encoded.len();
        sizes.live_bytes = sizes.live_bytes - replaced + version.put_bytes();
        capacity::count(limits, key, replaced, version.put_bytes());
        self.store.tally.puts += 1;
        self.store.tally.put_bytes += (key.len() + value.len()) as u64;
        self.record(version, encoded);
        self.move_lease(key, old_lease, lease);
    }

    fn move_lease(&self, key: &[u8], old: i64, new: i64) {
        if old == new {
            return;
        }
        let mut lessor = self.lessor.lock();
        if old != 0 {
            lessor.detach(old, key);
        }
        if new != 0 {
            lessor.attach(new, key);
        }
    }

    /// Deletes the live keys of a range in key order; returns how many there were.
    pub(crate) fn delete(&mut self, range: KeyRange<'_>) -> usize {
        if range.is_single() {
            return usize::from(self.delete_key(range.start));
        }
        let mut keys = Vec::new();
        let (from, to) = bounds(range);
        if !range.is_empty() {
            let _ = self.read(|store| {
                store.index.for_each_range(from, to, |key, entry| {
                    if entry.is_live() {
                        keys.push(key.to_vec());
                    }
                    ControlFlow::Continue(())
                })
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
        capacity::count(&self.store.limits, key, dead, 0);
        self.store.tally.deletes += 1;
        let tombstone = KeyValue { key, ..KeyValue::default() }.to_encoded(&mut self.store.scratch);
        self.record(version, tombstone);
        self.move_lease(key, old_lease, 0);
        if self.sub.cast_unsigned().is_multiple_of(SLICE as u64) {
            // Lets the readers in that wait.
            self.read(|_| ());
        }
        true
    }

    fn next_revision(&self) -> Revision {
        Revision::new(self.store.revision + 1, self.sub)
    }

    fn record(&mut self, version: Version, kv: Encoded) {
        self.sub += 1;
        self.store.newest = version.main;
        self.store.sizes.records += 1;
        self.store.sizes.bytes += kv.len() as u64;
        self.store.pending.add_record(kv.len());
        self.store.tail.push(Record {
            revision: version.revision(),
            is_tombstone: version.is_tombstone(),
            kv,
        });
    }
}

/// The failure behind a read that must not fail: under the writer's lock no compaction can overtake it, so a missing
/// record means a damaged database.
pub(crate) fn into_failure(error: ScanError) -> Failure {
    match error {
        ScanError::Failed(failure) => failure,
        ScanError::Missing(revision) => Failure::new(format!(
            "the record of revision {}.{} is missing",
            revision.main, revision.sub
        )),
        ScanError::Rejected(_) | ScanError::Overtaken | ScanError::TooLarge(_) => {
            unreachable!("the writer's reads are of the newest state and have no limits")
        }
    }
}
