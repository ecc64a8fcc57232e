//! `HashKV`: the checksum that members compare to detect corruption.
//!
//! The hash covers the records as they are stored on disk, in revision order. Members compact at their own pace, so
//! records at or below the compaction count only when compaction would keep them. Then the hash of one revision is the
//! same before, during and after the physical compaction, and between releases.

use std::collections::VecDeque;
use std::ops::ControlFlow;
use std::sync::Arc;

use super::crc::Sum;
use super::index::{Index, Version};
use super::record_crcs::{RecordCrcs, SummedRecord};
use super::scan::{Projection, Scan};
use super::{KeyRange, Record, RecordKey, Revision, encoded_key};
use crate::backend::{Backend, Failure};
use crate::reader::ReadError;
use crate::rejection::Rejection;
use crate::schema::{Bucket, meta};
use crate::store::Shared;

/// `HashKVResponse` without its header.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HashKv {
    pub hash: u32,
    /// -1 when nothing was compacted yet.
    pub compact_revision: i64,
    pub hash_revision: i64,
    /// Current revision of the store, for the header.
    pub current_revision: i64,
    /// Whether any key exists at `hash_revision`. If not, the hash may differ after a compaction: see [`crate::rules`].
    pub has_keys: bool,
}

/// Hashes of the last compactions, newest last.
#[derive(Debug, Default)]
pub(crate) struct Hashes {
    stored: VecDeque<HashKv>,
    crcs: RecordCrcs,
}

impl Hashes {
    pub(super) const MAX: usize = 10;

    pub(crate) fn store(&mut self, hash: HashKv) {
        self.stored.push_back(hash);
        if self.stored.len() > Self::MAX {
            self.stored.pop_front();
        }
    }

    pub(crate) fn get(&self, revision: i64) -> Option<HashKv> {
        self.stored.iter().find(|hash| hash.hash_revision == revision).copied()
    }

    pub(crate) fn newest_first(&self) -> Vec<HashKv> {
        self.stored.iter().rev().copied().collect()
    }
}

/// A record of the backend, read for hashing or compaction.
#[derive(Debug)]
pub(crate) struct StoredRecord {
    pub(crate) version: Version,
    pub(crate) kv: Vec<u8>,
}

impl StoredRecord {
    pub(crate) fn key(&self) -> &[u8] {
        encoded_key(&self.kv)
    }

    pub(crate) fn record_key(&self) -> RecordKey {
        self.version.record_key()
    }

    /// The CRC of bytes with the CRC `before`, followed by this record.
    pub(crate) fn append_to(&self, before: u32) -> u32 {
        let crc = crc32c::crc32c_append(before, self.record_key().as_bytes());
        crc32c::crc32c_append(crc, &self.kv)
    }
}

/// The hash of no records.
pub(crate) fn empty_hash() -> u32 {
    crc32c::crc32c(Bucket::Key.name().as_bytes())
}

/// Bytes that one slice of stored records may hold before it ends early.
pub(crate) const SLICE_BYTES: usize = 4 << 20;

/// Reads up to `limit` records from `from` on, none above main revision `to`. Returns them, and whether that was all.
pub(crate) fn stored_records(
    backend: &dyn Backend,
    from: Revision,
    to: i64,
    limit: usize,
) -> Result<(Vec<StoredRecord>, bool), Failure> {
    stored_records_before(backend, from, end_of(to), limit)
}

/// A bound above all records of a main revision, and below those of the next one.
pub(super) fn end_of(main: i64) -> Revision {
    Revision::new(main, i64::MAX)
}

/// Like [`stored_records`], for the records below `end`.
pub(super) fn stored_records_before(
    backend: &dyn Backend,
    from: Revision,
    end: Revision,
    limit: usize,
) -> Result<(Vec<StoredRecord>, bool), Failure> {
    let mut records = Vec::new();
    let mut bytes = 0;
    let mut is_end = true;
    let mut damage = None;
    backend.scan(Bucket::Key, RecordKey::new(from, false).as_bytes(), &mut |key, kv| {
        let Some((revision, is_tombstone)) = RecordKey::decode(key) else {
            damage = Some(Failure::damage("a key of bucket `key` is no revision"));
            return ControlFlow::Break(());
        };
        if revision >= end {
            return ControlFlow::Break(());
        }
        if records.len() >= limit || bytes > SLICE_BYTES {
            is_end = false;
            return ControlFlow::Break(());
        }
        bytes += kv.len();
        records.push(StoredRecord {
            version: Version::new(revision, is_tombstone, kv.len()),
            kv: kv.to_vec(),
        });
        ControlFlow::Continue(())
    })?;
    damage.map_or(Ok((records, is_end)), Err)
}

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
    fn add(&mut self, record: &SummedRecord, index: &Index) {
        let version = record.version;
        if version.main == self.compacted && version.is_tombstone() {
            return;
        }
        if version.main <= self.compacted && !is_found(index, record, self.found_at) {
            return;
        }
        let crc = crc32c::crc32c_append(self.crc, version.record_key().as_bytes());
        self.crc = Sum::new(record.crc, record.len as u64).append_to(crc);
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
fn is_found(index: &Index, record: &SummedRecord, at: i64) -> bool {
    !record.version.is_tombstone()
        && index.get(&record.key).is_some_and(|entry| entry.at(at) == Some(record.version))
}

/// Records that are hashed under one lock, while the writer may wait.
const SLICE: usize = 64;

impl Shared {
    /// Hashes the records on disk, then those that are only in memory. It runs on the storage thread, so no flush or
    /// compaction moves records meanwhile; records above the hashed revision do not matter.
    pub(crate) fn hash_kv(&self, requested: i64) -> Result<HashKv, ReadError> {
        let (current, compacted, backend, flushed, level) = {
            let store = self.store.read();
            let (flushed, level) = (store.tail.flushed_revision(), store.cluster.rules_level());
            (store.revision, store.compacted, Arc::clone(&store.backend), flushed, level)
        };
        if (1..=compacted).contains(&requested) {
            while self.compaction_hash_step(usize::MAX)? {}
        }
        // 0 is no revision, but asks for the newest one. There may have been a compaction at 0 all the same.
        let stored = (requested > 0).then(|| self.hashes.lock().get(requested)).flatten();
        if let Some(stored) = stored {
            return Ok(HashKv { current_revision: current, ..stored });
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
        let mut crcs = std::mem::take(&mut self.hashes.lock().crcs);
        crcs.scan(&*backend, revision.min(flushed), |records| self.add(&mut hasher, records))?;
        self.hashes.lock().crcs = crcs;
        self.add_unflushed(&mut hasher, flushed + 1, revision);
        Ok(hasher.finish(current, has_keys))
    }

    fn add(&self, hasher: &mut Hasher, records: &[SummedRecord]) {
        for slice in records.chunks(SLICE) {
            let store = self.store.read();
            for record in slice {
                hasher.add(record, &store.index);
            }
        }
    }

    fn add_unflushed(&self, hasher: &mut Hasher, from: i64, to: i64) {
        let mut next = Revision::new(from, 0);
        loop {
            let records: Vec<_> = {
                let store = self.store.read();
                let records = store.tail.since(next).take(SLICE);
                records.filter(|record| record.revision.main <= to).cloned().collect()
            };
            let records: Vec<_> = records.iter().map(SummedRecord::from).collect();
            let Some(last) = records.last() else { return };
            next = last.version.next();
            self.add(hasher, &records);
        }
    }

    /// Whether any key exists at main revision `at`. The index still has the versions of that revision, even when a
    /// compaction above `at` is accepted now: only this thread drops versions.
    pub(super) fn has_key_at(&self, at: i64) -> bool {
        let mut scan = Scan::new(KeyRange::ALL, at, Projection::Meta).limit(1);
        while !scan.step(&self.store.read(), SLICE) {}
        !scan.items.is_empty()
    }
}

impl From<&Record> for SummedRecord {
    fn from(record: &Record) -> Self {
        SummedRecord {
            version: Version::new(record.revision, record.is_tombstone, record.kv.len()),
            key: record.key().to_vec(),
            crc: crc32c::crc32c(&record.kv),
            len: record.kv.len(),
        }
    }
}

/// Hash of all buckets, without the keys that differ between members.
pub(crate) fn all_buckets(backend: &dyn Backend) -> Result<u32, Failure> {
    let mut crc = 0;
    for bucket in Bucket::ALL {
        crc = crc32c::crc32c_append(crc, bucket.name().as_bytes());
        backend.scan(bucket, &[], &mut |key, value| {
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
