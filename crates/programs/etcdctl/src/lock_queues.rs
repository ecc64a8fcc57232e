//! Locks and elections from a member of any kind, for the console and for `etcdctl locks`.
//!
//! A claim is a key `NAME/LEASE-ID` that is attached to that lease. retcd finds the claims through
//! its leases; on etcd the keys are scanned. The holder is the oldest key under `NAME/`, which need
//! not be a claim. After a scan it is read as a waiter reads it, because the scan may end before
//! it.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use retcd_api::mvccpb::KeyValue;
use retcd_api::retcdpb::{HistoryRequest, Lock, LocksRequest, LocksResponse, Stamp};
use retcd_client::{Client, Error, Get};
use retcd_key_file::lease_text;

use crate::failure::is_unimplemented;

/// At most this much of a value is kept, as in `Inspection.Locks`.
pub(crate) const VALUE_BYTES: usize = 256;
/// How many requests about single keys or leases are in flight.
pub(crate) const PARALLEL_REQUESTS: usize = 16;
/// A scan ends when its results take this much memory.
pub(crate) const RESULT_BYTES_MAX: usize = 16 << 20;
const PAGE_KEYS: i64 = 1000;

/// How much a scan may read.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Budget {
    pub(crate) keys: usize,
    pub(crate) bytes: usize,
}

impl Budget {
    pub(crate) const ALL: Budget = Budget { keys: usize::MAX, bytes: usize::MAX };
    /// A page repeats its scan every few seconds.
    pub(crate) const PAGE: Budget = Budget { keys: 10_000, bytes: 4 << 20 };
}

/// Like `Inspection.Locks`. A scan that exceeds its budget sets `more`.
pub(crate) async fn list(
    client: &Client,
    request: LocksRequest,
    budget: Budget,
) -> Result<LocksResponse, Error> {
    let found = match client.inspection().locks(request.clone()).await {
        Err(error) if is_unimplemented(&error) => scan_claims(client, &request, budget).await?,
        listed => return listed,
    };
    let checked = stream::iter(found.locks).map(|lock| with_holder(client, lock));
    let (mut checked, mut locks, mut bytes) = (checked.buffered(PARALLEL_REQUESTS), Vec::new(), 0);
    while let Some(lock) = checked.try_next().await? {
        // One long key can block many nested locks.
        bytes += lock.claims.first().map_or(0, |holder| holder.key.len());
        if bytes > RESULT_BYTES_MAX {
            return Ok(LocksResponse { header: found.header, locks, more: true });
        }
        // Otherwise the lock has ended meanwhile.
        if lock.claims.iter().any(|kv| is_claim(&lock, kv)) {
            locks.push(lock);
        }
    }
    Ok(LocksResponse { locks, ..found })
}

/// False for a key that only blocks the lock.
pub(crate) fn is_claim(lock: &Lock, kv: &KeyValue) -> bool {
    claimed_name(kv) == Some(&lock.name[..])
}

/// When and by whom a key was created. `None` on etcd, and if that version is compacted.
pub(crate) async fn creation(client: &Client, kv: &KeyValue) -> Result<Option<Stamp>, Error> {
    let (key, before_revision) = (kv.key.clone(), kv.create_revision + 1);
    let request = HistoryRequest { key, before_revision, limit: 1, keys_only: true };
    match client.inspection().history(request).await {
        Ok(history) => Ok(history.stamps.into_iter().find(|it| it.revision == kv.create_revision)),
        Err(error) if is_unimplemented(&error) => Ok(None),
        Err(error) => Err(error),
    }
}

/// A copy with the start of the value, so that the response that holds `kv` can be freed.
pub(crate) fn detached(kv: &KeyValue) -> KeyValue {
    let value = Bytes::copy_from_slice(&kv.value[..kv.value.len().min(VALUE_BYTES)]);
    KeyValue { key: Bytes::copy_from_slice(&kv.key), value, ..*kv }
}

/// Visits the keys under a prefix at one revision, until `visit` returns false or the budget is
/// spent. Returns true if it has visited all. Reads values: etcd's keys-only ranges omit leases.
pub(crate) async fn scan(
    client: &Client,
    prefix: &[u8],
    mut budget: Budget,
    mut visit: impl FnMut(&KeyValue) -> bool,
) -> Result<bool, Error> {
    let mut pages =
        client.range_pages(Get::prefix(prefix.to_vec()).serializable().limit(PAGE_KEYS)).bounded();
    while let Some(page) = pages.next().await? {
        for kv in &page.kvs {
            if budget.keys == 0 || budget.bytes == 0 || !visit(kv) {
                return Ok(false);
            }
            budget.keys -= 1;
            budget.bytes = budget.bytes.saturating_sub(kv.key.len() + kv.value.len());
        }
    }
    Ok(true)
}

async fn scan_claims(
    client: &Client,
    request: &LocksRequest,
    budget: Budget,
) -> Result<LocksResponse, Error> {
    let limit = if request.limit > 0 { request.limit.min(10_000) } else { 100 };
    let (mut queues, mut bytes) = (BTreeMap::<Vec<u8>, Vec<KeyValue>>::new(), 0);
    let is_complete = scan(client, &request.prefix, budget, |kv| {
        // A prefix that ends inside the lease ID covers only a part of the queue.
        let name = claimed_name(kv).filter(|name| request.prefix.len() <= name.len() + 1);
        let Some(name) = name else { return true };
        let is_full = usize::try_from(limit) == Ok(queues.len()) && !queues.contains_key(name);
        if is_full || bytes > RESULT_BYTES_MAX {
            return false;
        }
        let claim = detached(kv);
        bytes += size_of::<KeyValue>() + claim.key.len() + claim.value.len();
        queues.entry(name.to_vec()).or_default().push(claim);
        true
    })
    .await?;
    let lock = |(name, mut claims): (Vec<u8>, Vec<KeyValue>)| {
        claims.sort_by_key(|claim| claim.create_revision);
        claims.iter_mut().skip(1).for_each(|waiter| waiter.value.clear());
        Lock { name: name.into(), claims, holder: None, since: None }
    };
    Ok(LocksResponse {
        header: None,
        locks: queues.into_iter().map(lock).collect(),
        more: !is_complete,
    })
}

/// Makes the oldest key under the name the first one.
async fn with_holder(client: &Client, mut lock: Lock) -> Result<Lock, Error> {
    let get = Get::prefix([&lock.name[..], b"/"].concat()).oldest_first().limit(1).serializable();
    let Some(oldest) = client.range(get).await?.kvs.first().map(detached) else {
        return Ok(Lock::default());
    };
    if lock.claims.first().is_none_or(|first| first.create_revision != oldest.create_revision) {
        lock.claims.retain(|claim| claim.create_revision > oldest.create_revision);
        lock.claims.iter_mut().for_each(|waiter| waiter.value.clear());
        lock.claims.insert(0, oldest);
    }
    Ok(lock)
}

fn claimed_name(kv: &KeyValue) -> Option<&[u8]> {
    let name = kv.key.strip_suffix(lease_text(kv.lease).as_bytes())?.strip_suffix(b"/")?;
    (kv.lease != 0).then_some(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_claim_ends_with_the_id_of_its_lease() {
        let name = |key: &'static str, lease| {
            let kv = KeyValue { key: key.into(), lease, ..Default::default() };
            claimed_name(&kv).map(|name| String::from_utf8_lossy(name).into_owned())
        };
        assert_eq!(name("a/b/1f", 31).as_deref(), Some("a/b"));
        assert_eq!(name("a/-1f", -31).as_deref(), Some("a"));
        assert_eq!([name("a/1f", 15), name("a/1f", 0), name("a/0", 0)], [None, None, None]);
    }
}
