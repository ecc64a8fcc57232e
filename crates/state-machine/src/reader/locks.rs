//! Locks and elections: who holds them since when, and who waits.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use bytes::Bytes;
use retcd_api::mvccpb;
use retcd_api::retcdpb::{HistoryRequest, Lock, LocksRequest, LocksResponse, Stamp};

use super::inspection::{ANSWER_BYTES, limit};
use super::{ReadError, Reader};

/// At most this much of a lock owner's value is returned.
const OWNER_BYTES: usize = 256;
/// The keys of one lock, deleted ones too, that are searched for the one that held it before.
const LOCK_KEYS_MAX: usize = 100_000;
/// The keys of all owners and waiters in one answer. Beyond that it is cut, and has `more` set.
const CLAIMS_BYTES_MAX: usize = 16 << 20;

/// # Locks
impl Reader {
    /// Locks and elections. In the store they are keys that end with the hexadecimal id of their lease, as etcd's clients and
    /// services make them; the oldest key is the owner's.
    ///
    /// # Errors
    /// The database cannot be read.
    pub fn locks(&self, request: &LocksRequest) -> Result<LocksResponse, ReadError> {
        let (names, mut more) = self.lock_names(&request.prefix, limit(request.limit, 100));
        let (mut locks, mut free_bytes) = (Vec::new(), CLAIMS_BYTES_MAX);
        for (name, leases) in names {
            let claim_bytes = name.len() + size_of::<mvccpb::KeyValue>();
            let claims_max = (free_bytes / claim_bytes).max(1);
            let is_cut = leases.len() > claims_max;
            free_bytes = free_bytes.saturating_sub(leases.len().saturating_mul(claim_bytes));
            if !is_cut || locks.is_empty() {
                locks.push(self.lock(name, leases, claims_max)?);
            }
            if is_cut {
                more = true;
                break;
            }
        }
        // A lock may have ended meanwhile.
        locks.retain(|lock| !lock.claims.is_empty());
        Ok(LocksResponse { header: None, locks, more })
    }

    /// The first names of locks with the leases of their keys, and whether there are more.
    fn lock_names(&self, prefix: &[u8], limit: usize) -> (BTreeMap<Vec<u8>, Vec<i64>>, bool) {
        let mut names: BTreeMap<Vec<u8>, Vec<i64>> = BTreeMap::new();
        let (mut bytes, mut first_omitted) = (0, None::<Vec<u8>>);
        let leases = self.lessor().leases();
        for lease in leases {
            let end = key_end(lease);
            let lessor = self.lessor();
            let keys = lessor.keys(lease).into_iter().flatten().filter(|it| it.starts_with(prefix));
            for name in keys.filter_map(|key| key.strip_suffix(&end[..])) {
                if first_omitted.as_deref().is_some_and(|omitted| name >= omitted) {
                    continue;
                }
                let queue = names.entry(name.to_vec()).or_default();
                bytes += if queue.is_empty() { name.len() } else { 0 };
                queue.push(lease);
                while names.len() > limit || names.len() > 1 && bytes > ANSWER_BYTES {
                    first_omitted = names.pop_last().map(|(name, _)| name);
                    bytes -= first_omitted.as_ref().map_or(0, Vec::len);
                }
            }
        }
        (names, first_omitted.is_some())
    }

    fn lock(&self, name: Vec<u8>, leases: Vec<i64>, claims_max: usize) -> Result<Lock, ReadError> {
        let key = |lease| [&name[..], &key_end(lease)].concat();
        let claim = |lease| {
            let store = self.shared.store.read();
            let entry = store.index.get(&key(lease)).filter(|entry| entry.is_live())?;
            Some(mvccpb::KeyValue {
                create_revision: entry.create,
                mod_revision: entry.newest.main,
                version: entry.version,
                lease,
                ..Default::default()
            })
        };
        let mut claims: Vec<_> = leases.into_iter().filter_map(claim).collect();
        claims.sort_by_key(|claim| claim.create_revision);
        claims.truncate(claims_max);
        for claim in &mut claims {
            claim.key = key(claim.lease).into();
        }
        let (mut holder, mut since) = (None, None);
        if let Some(owner) = claims.first_mut() {
            let request = HistoryRequest { key: owner.key.clone(), limit: 1, ..Default::default() };
            let newest = self.history(&request)?.versions.pop().and_then(|event| event.kv);
            let value = newest.map(|kv| kv.value).unwrap_or_default();
            // A copy, so that the rest of the value is freed.
            owner.value = Bytes::copy_from_slice(&value[..value.len().min(OWNER_BYTES)]);
            let stamp = |revision| {
                let known = self.at_one_revision(|view| Ok(view.stamp(revision)?));
                known.map(|known| known.unwrap_or_else(|| Stamp { revision, ..Stamp::default() }))
            };
            holder = Some(stamp(owner.create_revision)?);
            since = self.acquired(&name, owner.create_revision).map(stamp).transpose()?;
        }
        Ok(Lock { name: name.into(), claims, holder, since })
    }

    /// The revision at which the key that was created at `created` got the lock: the last deletion of an older key of the
    /// lock, or else `created`. `None` if compaction may have dropped that deletion.
    fn acquired(&self, name: &[u8], created: i64) -> Option<i64> {
        let prefix = [name, b"/"].concat();
        let mut acquired = created;
        let rest = self.walk_keys(&prefix, &[], LOCK_KEYS_MAX, |key, entry| {
            let is_claim = key[prefix.len()..].iter().all(u8::is_ascii_hexdigit);
            if let Some(queued) = entry.at(created).filter(|it| is_claim && !it.is_tombstone()) {
                let left = entry.versions_after(queued.revision()).find(|it| it.is_tombstone());
                acquired = acquired.max(left.map_or(0, |left| left.main));
            }
            ControlFlow::Continue(())
        });
        (rest.is_none() && acquired >= self.shared.store.read().compacted).then_some(acquired)
    }
}

/// What follows the name of a lock in the key of this lease.
fn key_end(lease: i64) -> Vec<u8> {
    format!("/{lease:x}").into_bytes()
}
