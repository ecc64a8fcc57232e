//! A hash of the replicated state in a database: keys with their uncompacted versions, lease IDs,
//! users, roles, limits, alarms and the cluster version.
//!
//! It does not depend on the members, the file format, or how far a compaction has come. Backups
//! and [history IDs](crate::history) contain it, so its definition must not change.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use prost::Message;
use retcd_api::retcdpb::StoredLimits;
use twox_hash::XxHash64;

use crate::backend::{Failure, Visit};
use crate::mvcc::{KeyValue, RecordKey};
use crate::schema::{Bucket, meta};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StateHash {
    pub revision: i64,
    pub hash: u64,
}

/// Visits a whole bucket of a database that does not change meanwhile.
pub type ScanBucket<'a> = &'a dyn Fn(Bucket, Visit<'_>) -> Result<(), Failure>;

/// Reads the whole database, and keeps two numbers in memory per key below the last compaction.
///
/// # Errors
/// Those of `scan`.
pub fn state_hash(scan: ScanBucket<'_>) -> Result<StateHash, Failure> {
    // A sum, so that a version can be taken out again when a newer one supersedes it.
    let (mut sum, mut compacted) = (std::num::Wrapping(0), 0);
    let for_each = |bucket, visit: &mut dyn FnMut(&[u8], &[u8])| {
        scan(bucket, &mut |key, value| {
            visit(key, value);
            ControlFlow::Continue(())
        })
    };
    for_each(Bucket::Meta, &mut |key, value| match key {
        meta::SCHEDULED_COMPACT_REVISION | meta::FINISHED_COMPACT_REVISION => {
            compacted = RecordKey::decode(value).map_or(0, |(it, _)| it.main).max(compacted);
        }
        meta::LIMITS => {
            for limit in StoredLimits::decode(value).unwrap_or_default().limits {
                sum += hash(Bucket::Meta, key, &limit.encode_to_vec());
            }
        }
        _ => {}
    })?;
    sum += hash(Bucket::Meta, meta::SCHEDULED_COMPACT_REVISION, &compacted.to_be_bytes());
    // Each member raises a short TTL to its own minimum.
    for_each(Bucket::Lease, &mut |id, _| sum += hash(Bucket::Lease, id, &[]))?;
    for bucket in
        [Bucket::Alarm, Bucket::Auth, Bucket::AuthRoles, Bucket::AuthUsers, Bucket::Cluster]
    {
        for_each(bucket, &mut |key, value| sum += hash(bucket, key, value))?;
    }
    let (mut revision, mut kept) = (compacted.max(1), BTreeMap::new());
    for_each(Bucket::Key, &mut |key, record| {
        let (at, is_tombstone) = RecordKey::decode(key).unwrap_or_default();
        revision = revision.max(at.main);
        let mut hash = hash(Bucket::Key, key, record);
        if at.main <= compacted {
            let name = KeyValue::decode(record).map_or(0, |kv| XxHash64::oneshot(0, kv.key));
            hash = if is_tombstone { 0 } else { hash };
            sum -= kept.insert(name, hash).unwrap_or(0);
        }
        sum += hash;
    })?;
    Ok(StateHash { revision, hash: sum.0 })
}

fn hash(bucket: Bucket, key: &[u8], value: &[u8]) -> u64 {
    [bucket.name().as_bytes(), key, value].into_iter().fold(0, XxHash64::oneshot)
}
