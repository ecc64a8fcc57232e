//! A hash of the replicated state in a database: keys with their uncompacted versions, lease IDs,
//! users, roles, limits, alarms and the cluster version.
//!
//! It does not depend on the members, the file format, or how far a compaction has come. Backups
//! and [history IDs](crate::history) contain it, so its definition must not change.
//!
//! It is a sum, without the versions that a compaction drops. A finished compaction has left at
//! most one record per key below its revision, so only the keys from there to a scheduled
//! compaction are kept in memory.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::num::Wrapping;
use std::ops::ControlFlow;

use prost::Message;
use retcd_api::retcdpb::StoredLimits;
use twox_hash::XxHash64;

use crate::backend::{Failure, Item, Visit};
use crate::mvcc::{KeyValue, RecordKey, Revision};
use crate::schema::{Bucket, meta};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StateHash {
    pub revision: i64,
    pub hash: u64,
}

/// Visits a bucket from a key on, in a database that does not change meanwhile.
pub type ScanBucket<'a> = &'a dyn Fn(Bucket, &[u8], Visit<'_>) -> Result<(), Failure>;

/// Reads the whole database.
///
/// # Errors
/// Those of `scan`.
pub fn state_hash(scan: ScanBucket<'_>) -> Result<StateHash, Failure> {
    StateHasher { resume_at: Some(Vec::new()), ..StateHasher::begin(scan)? }.finish(scan)
}

/// Computes the hash from a record stream, while the database is copied.
#[derive(Debug)]
pub struct StateHasher {
    sum: Wrapping<u64>,
    revision: i64,
    /// The revision of the last finished compaction, and of the last one, finished or not.
    finished: i64,
    compacted: i64,
    /// For each key that changed from `finished` to `compacted`, its last version's hash.
    kept: BTreeMap<u64, u64>,
    /// The records from this key on are scanned, since a compressed item lacks the value.
    resume_at: Option<Vec<u8>>,
}

impl StateHasher {
    /// Hashes the other buckets, and the records of an unfinished compaction.
    ///
    /// # Errors
    /// Those of `scan`.
    pub fn begin(scan: ScanBucket<'_>) -> Result<Self, Failure> {
        let (mut sum, mut finished, mut compacted) = (Wrapping(0), 0, 0);
        let revision_in =
            |value: &[u8]| RecordKey::decode(value).map_or(0, |(it, _)| it.main.max(0));
        for_each(scan, Bucket::Meta, &[], |key, value| match key {
            meta::FINISHED_COMPACT_REVISION => finished = revision_in(value),
            meta::SCHEDULED_COMPACT_REVISION => compacted = revision_in(value),
            meta::LIMITS => {
                for limit in StoredLimits::decode(value).unwrap_or_default().limits {
                    sum += hash(Bucket::Meta, key, &limit.encode_to_vec());
                }
            }
            _ => {}
        })?;
        let compacted = compacted.max(finished);
        sum += hash(Bucket::Meta, meta::SCHEDULED_COMPACT_REVISION, &compacted.to_be_bytes());
        // Each member raises a short TTL to its own minimum.
        for_each(scan, Bucket::Lease, &[], |id, _| sum += hash(Bucket::Lease, id, &[]))?;
        for bucket in
            [Bucket::Alarm, Bucket::Auth, Bucket::AuthRoles, Bucket::AuthUsers, Bucket::Cluster]
        {
            for_each(scan, bucket, &[], |key, value| sum += hash(bucket, key, value))?;
        }
        let (mut kept, from) = (BTreeMap::new(), RecordKey::new(Revision::new(finished, 0), false));
        scan(Bucket::Key, from.as_bytes(), &mut |key, record| {
            match RecordKey::decode(key).unwrap_or_default() {
                (at, _) if at.main > compacted => return ControlFlow::Break(()),
                // One revision may delete millions of keys, whose older versions are gone.
                (_, true) if finished == compacted => kept.remove(&name_hash(record)),
                (_, true) => kept.insert(name_hash(record), 0),
                (_, false) => kept.insert(name_hash(record), hash(Bucket::Key, key, record)),
            };
            ControlFlow::Continue(())
        })?;
        sum += kept.values().copied().map(Wrapping).sum::<Wrapping<u64>>();
        Ok(StateHasher {
            sum,
            revision: compacted.max(1),
            finished,
            compacted,
            kept,
            resume_at: None,
        })
    }

    /// Takes the next item of the record stream.
    #[inline]
    pub fn add(&mut self, item: Item<'_>) {
        match item {
            _ if self.resume_at.is_some() => {}
            Item::Entry { bucket: Bucket::Key, key, value } => self.add_record(key, value),
            Item::Compressed { key, .. } => self.resume_at = Some(key.to_vec()),
            Item::Entry { .. } | Item::Dictionary(_) => {}
        }
    }

    /// # Errors
    /// Those of `scan`.
    pub fn finish(mut self, scan: ScanBucket<'_>) -> Result<StateHash, Failure> {
        if let Some(from) = self.resume_at.take() {
            for_each(scan, Bucket::Key, &from, |key, record| self.add_record(key, record))?;
        }
        Ok(StateHash { revision: self.revision, hash: self.sum.0 })
    }

    fn add_record(&mut self, key: &[u8], record: &[u8]) {
        let (at, is_tombstone) = RecordKey::decode(key).unwrap_or_default();
        self.revision = self.revision.max(at.main);
        let is_superseded =
            || self.finished < self.compacted && self.kept.contains_key(&name_hash(record));
        if at.main > self.compacted || at.main < self.finished && !is_tombstone && !is_superseded()
        {
            self.sum += hash(Bucket::Key, key, record);
        }
    }
}

fn for_each(
    scan: ScanBucket<'_>,
    bucket: Bucket,
    from: &[u8],
    mut visit: impl FnMut(&[u8], &[u8]),
) -> Result<(), Failure> {
    scan(bucket, from, &mut |key, value| {
        visit(key, value);
        ControlFlow::Continue(())
    })
}

fn hash(bucket: Bucket, key: &[u8], value: &[u8]) -> u64 {
    [bucket.name().as_bytes(), key, value].into_iter().fold(0, XxHash64::oneshot)
}

fn name_hash(record: &[u8]) -> u64 {
    KeyValue::decode(record).map_or(0, |kv| XxHash64::oneshot(0, kv.key))
}
