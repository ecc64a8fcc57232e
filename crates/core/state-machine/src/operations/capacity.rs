//! Capacity: how many keys and bytes lie below a prefix, and whether a write fits.
//!
//! Bytes are those of the newest versions as they are stored, with their keys and numbers. A write that adds nothing always fits, so
//! a prefix that is over its limit can be cleaned up.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering::Relaxed};

use retcd_api::etcdserverpb::{DeleteRangeRequest, PutRequest};

use super::scan::bounds;
use crate::limits::{Exceeded, Limit, LimitTable};
use crate::mvcc::{KeyRange, KeyValue};
use crate::store::Store;

/// More than a stored version has beside its key and value.
const OVERHEAD_BYTES_MAX: usize = 64;

/// The newest version of a key had `before` bytes, and now has `after`; 0 for none.
#[inline]
/// Adds the limits of the key to `counted`.
pub(crate) fn count(
    table: &LimitTable,
    key: &[u8],
    before: u64,
    after: u64,
    counted: &mut Vec<Arc<Limit>>,
) {
    if !table.has_capacity() {
        return;
    }
    for limit in table.of_key(key).filter(|limit| limit.has_capacity()) {
        let (keys, bytes) = (&limit.used.keys, &limit.used.bytes);
        keys.store(keys.load(Relaxed) + i64::from(after > 0) - i64::from(before > 0), Relaxed);
        bytes.store(bytes.load(Relaxed) + after.cast_signed() - before.cast_signed(), Relaxed);
        if !counted.iter().rev().any(|other| Arc::ptr_eq(other, limit)) {
            counted.push(limit.clone());
        }
    }
}

impl Limit {
    /// Whether so many puts, with keys and values of so many bytes, may not fit. Needs no look at the keys.
    #[inline]
    pub fn is_near_capacity(&self, puts: usize, bytes: usize) -> bool {
        let bytes = bytes + puts * OVERHEAD_BYTES_MAX;
        self.has_capacity() && self.excess(signed(puts), signed(bytes)).is_some()
    }

    /// The amount and unit that this growth exceeds.
    #[inline]
    fn excess(&self, keys: i64, bytes: i64) -> Option<(i64, &'static str)> {
        let over = |growth: i64, used: &AtomicI64, allowed: i64, unit| {
            (growth > 0 && allowed > 0 && used.load(Relaxed) + growth > allowed)
                .then_some((allowed, unit))
        };
        over(keys, &self.used.keys, self.allowed.keys, "keys")
            .or_else(|| over(bytes, &self.used.bytes, self.allowed.bytes, "bytes"))
    }
}

/// As [`check`], and quick while the prefixes have room.
#[inline]
pub(crate) fn check_put(store: &Store, put: &PutRequest) -> Result<(), Exceeded> {
    let bytes = put.key.len() + put.value.len();
    let is_near = store.limits.has_capacity()
        && store.limits.of_key(&put.key).any(|limit| limit.is_near_capacity(1, bytes));
    if is_near { check(store, &[put], &[]) } else { Ok(()) }
}

/// Checks the puts and deletions of one request.
pub(crate) fn check(
    store: &Store,
    puts: &[&PutRequest],
    deletes: &[&DeleteRangeRequest],
) -> Result<(), Exceeded> {
    let all_bytes = puts.iter().map(|put| put.key.len() + put.value.len()).sum();
    let limits = puts.iter().flat_map(|put| store.limits.of_key(&put.key));
    let mut checked: Vec<&Arc<Limit>> = Vec::new();
    for limit in limits.filter(|limit| limit.is_near_capacity(puts.len(), all_bytes)) {
        if checked.iter().any(|other| Arc::ptr_eq(other, limit)) {
            continue;
        }
        checked.push(limit);
        let prefix = &*limit.setting.prefix;
        let freed = freed(store, prefix, deletes);
        let (mut keys, mut bytes) = (-signed(freed.len()), -freed.values().sum::<i64>());
        for put in puts.iter().filter(|put| put.key.starts_with(prefix)) {
            let (more_keys, more_bytes) = growth(store, put);
            (keys, bytes) = (keys + more_keys, bytes + more_bytes);
        }
        if let Some((allowed, unit)) = limit.excess(keys, bytes) {
            return Err(limit.exceeded(
                format!("{allowed} {unit}"),
                "when keys below it are deleted".to_owned(),
            ));
        }
    }
    Ok(())
}

/// The keys and bytes that a put adds. Higher revision numbers do not count, so a value of the same size is no growth.
fn growth(store: &Store, put: &PutRequest) -> (i64, i64) {
    let (key, value) = (&*put.key, &*put.value);
    let Some(old) = store.index.get(key).filter(|entry| entry.is_live()) else {
        let (create_revision, mod_revision) = (store.revision + 1, store.revision + 1);
        let new =
            KeyValue { key, create_revision, mod_revision, version: 1, value, lease: put.lease };
        return (1, signed(new.encoded_len()));
    };
    if put.ignore_value {
        return (0, 0);
    }
    let (create_revision, mod_revision) = (old.create, old.newest.main);
    let new = KeyValue {
        key,
        create_revision,
        mod_revision,
        version: old.version,
        value,
        lease: old.lease(),
    };
    (0, signed(new.encoded_len()) - old.newest.put_bytes().cast_signed())
}

/// The keys below a prefix that are deleted, with their bytes. The ranges may overlap.
fn freed(store: &Store, prefix: &[u8], deletes: &[&DeleteRangeRequest]) -> BTreeMap<Vec<u8>, i64> {
    let mut freed = BTreeMap::new();
    let ranges = deletes.iter().map(|delete| KeyRange::new(&delete.key, &delete.range_end));
    for (from, to) in ranges.filter(|range| !range.is_empty()).map(bounds) {
        store.index.for_each_live(from, to, |key, entry| {
            let key = key.to_vec();
            if key.starts_with(prefix) {
                freed.insert(key, entry.newest.put_bytes().cast_signed());
            }
        });
    }
    freed
}

fn signed(count: usize) -> i64 {
    i64::try_from(count).unwrap_or(i64::MAX)
}
