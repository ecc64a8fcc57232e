//! `HashKV`: the checksum that members compare to detect corruption.
//!
//! The hash covers the records as they are stored on disk, in revision order. Members compact at their own pace, so
//! records at or below the compaction count only when compaction would keep them. Then the hash of one revision is the
//! same before, during and after the physical compaction, and between releases.
//!
//! A hash runs beside applies and flushes. It takes each slice from the disk or from the tail,
//! wherever its records are by then, and delays later compactions with a [`Hold`].

use std::ops::ControlFlow;
use std::sync::Arc;

use super::pinned::Hold;
use super::scan::{Projection, Scan};
use crate::backend::{Failure, Visit};
use crate::mvcc::index::Index;
use crate::mvcc::recent_hashes::{HashKv, empty_hash};
use crate::mvcc::stored_record::{StoredRecord, bytes_of, end_of, read_slice};
use crate::mvcc::{KeyRange, Revision};
use crate::outcome::ReadError;
use crate::rejection::Rejection;
use crate::schema::{Bucket, meta};
use crate::shared::Shared;

/// State of a hash that is being computed.
#[derive(Debug)]
struct Hasher {
    crc: u32,
    compacted: i64,
    revision: i64,
    /// Records up to the compaction count only if a read at this revision finds them.
    found_at: i64,
}

impl Hasher {
    /// `is_empty`: no key exists at `revision`. Then etcd hashes all records that exist, which are those that a
    /// finished compaction has kept: the keys as of the compaction. From rules level 1 on they are left out.
    fn new(compacted: i64, revision: i64, is_empty: bool) -> Self {
        Hasher {
            crc: empty_hash(),
            compacted,
            revision,
            found_at: if is_empty { compacted } else { revision },
        }
    }

    /// Adds the next record. The index must hold every version that a read at or above the compaction finds.
    fn add(&mut self, record: &StoredRecord, index: &Index) {
        let version = record.version;
        if version.main == self.compacted && version.is_tombstone() {
            return;
        }
        if version.main <= self.compacted && !is_found(index, record, self.found_at) {
            return;
        }
        self.crc = record.sum.append_to(self.crc);
    }

    fn finish(self, current_revision: i64, has_keys: bool) -> HashKv {
        HashKv {
            hash: self.crc,
            compact_revision: self.compacted,
            hash_revision: self.revision,
            current_revision,
            has_keys,
        }
    }
}

/// Whether a read at main revision `at` finds this record. A tombstone is never found.
fn is_found(index: &Index, record: &StoredRecord, at: i64) -> bool {
    !record.version.is_tombstone()
        && index.get(&record.key).is_some_and(|entry| entry.at(at) == Some(record.version))
}

/// Records that are hashed under one lock, while the writer may wait.
const SLICE: usize = 64;
/// Records that are read in one transaction.
const READ_RECORDS: usize = 256;

/// Called after each slice of a hash with the number of its records. `Break` cancels the hash.
pub type OnSlice<'a> = &'a mut dyn FnMut(usize) -> ControlFlow<()>;

/// How one pass over the records has ended.
enum Pass {
    Done(HashKv),
    Cancelled,
    /// A compaction has not waited for the hash, or a received database has replaced the state.
    Overtaken,
}

impl Shared {
    /// The hash that a finished compaction at this revision has stored.
    pub(crate) fn stored_hash(&self, requested: i64, current: i64) -> Option<HashKv> {
        // 0 is no revision, but asks for the newest one. There may have been a compaction at 0.
        let stored = (requested > 0).then(|| self.hashes.lock().get(requested)).flatten();
        stored.map(|stored| HashKv { current_revision: current, ..stored })
    }

    /// Returns `None` if the hash was cancelled.
    pub(crate) fn hash_kv(
        self: &Arc<Self>,
        requested: i64,
        on_slice: OnSlice<'_>,
    ) -> Result<Option<HashKv>, ReadError> {
        loop {
            match self.hash_pass(requested, on_slice)? {
                Pass::Done(hash) => return Ok(Some(hash)),
                Pass::Cancelled => return Ok(None),
                Pass::Overtaken => {}
            }
        }
    }

    fn hash_pass(
        self: &Arc<Self>,
        requested: i64,
        on_slice: OnSlice<'_>,
    ) -> Result<Pass, ReadError> {
        let store = self.store.read();
        let (current, compacted, generation) = (store.revision, store.compacted, store.generation);
        let level = store.cluster.rules_level();
        let hold = Hold::new(Arc::clone(self), compacted.max(0));
        drop(store);
        while (1..=compacted).contains(&requested) && self.compaction_hash_step(READ_RECORDS)? {
            if on_slice(READ_RECORDS).is_break() {
                return Ok(Pass::Cancelled);
            }
        }
        if let Some(stored) = self.stored_hash(requested, current) {
            return Ok(Pass::Done(stored));
        }
        if requested > 0 && requested < compacted {
            return Err(Rejection::Compacted { requested, compacted }.into());
        }
        if requested > current {
            return Err(Rejection::FutureRevision { requested, current }.into());
        }
        let revision = if requested == 0 { current } else { requested };
        let has_keys = self.has_key_at(revision);
        let mut hasher = Hasher::new(compacted, revision, level == 0 && !has_keys);
        let mut next = Some(Revision::default());
        while let Some(from) = next {
            let records;
            (records, next) = self.records_from(from, revision)?;
            for slice in records.chunks(SLICE) {
                let store = self.store.read();
                for record in slice {
                    hasher.add(record, &store.index);
                }
            }
            let store = self.store.read();
            if store.is_index_lost {
                return Err(Failure::new("the key index could not be built").into());
            }
            if store.generation != generation || hold.is_broken() {
                return Ok(Pass::Overtaken);
            }
            drop(store);
            hold.count_progress(bytes_of(&records) as u64);
            if on_slice(records.len()).is_break() {
                return Ok(Pass::Cancelled);
            }
        }
        Ok(Pass::Done(hasher.finish(current, has_keys)))
    }

    /// A slice of the records up to main revision `to`, and where the next slice begins.
    fn records_from(
        &self,
        from: Revision,
        to: i64,
    ) -> Result<(Vec<StoredRecord>, Option<Revision>), Failure> {
        let store = self.store.read();
        let flushed = store.tail.flushed_revision();
        let after = |records: &[StoredRecord]| records.last().map(|last| last.version.next());
        if from.main > flushed {
            let records = store.tail.since(from).take(SLICE);
            let records: Vec<_> = records.filter(|it| it.revision.main <= to).cloned().collect();
            drop(store);
            let records: Vec<_> = records.iter().map(StoredRecord::from).collect();
            let next = after(&records);
            return Ok((records, next));
        }
        let backend = Arc::clone(&store.backend);
        drop(store);
        let (records, is_end) = read_slice(&*backend, from, end_of(to.min(flushed)), READ_RECORDS)?;
        let unflushed = (flushed < to).then(|| Revision::new(flushed + 1, 0));
        let next = if is_end { unflushed } else { after(&records) };
        Ok((records, next))
    }

    /// Whether any key exists at main revision `at`. The caller keeps later compactions from
    /// dropping the versions of that revision.
    pub(super) fn has_key_at(&self, at: i64) -> bool {
        let mut scan = Scan::new(KeyRange::ALL, at, Projection::Meta).limit(1);
        while !scan.step(&self.store.read(), SLICE) {}
        !scan.items.is_empty()
    }
}

/// etcd's `Hash`: of all buckets, without the keys that differ between members. `scan` visits all
/// entries of a bucket, in one state of the database.
pub fn hash_all_buckets(
    mut scan: impl FnMut(Bucket, Visit<'_>) -> Result<(), Failure>,
) -> Result<u32, Failure> {
    let mut crc = 0;
    for bucket in Bucket::ALL {
        crc = crc32c::crc32c_append(crc, bucket.name().as_bytes());
        scan(bucket, &mut |key, value| {
            let is_local = bucket == Bucket::Meta
                && ([meta::CONSISTENT_INDEX, meta::TERM, meta::STORAGE_VERSION].contains(&key)
                    || meta::is_own(key));
            if !is_local {
                crc = crc32c::crc32c_append(crc, key);
                crc = crc32c::crc32c_append(crc, value);
            }
            ControlFlow::Continue(())
        })?;
    }
    Ok(crc)
}
