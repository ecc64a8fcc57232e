//! Locks and elections: who holds them since when, and who waits.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use bytes::Bytes;
use retcd_api::mvccpb;
use retcd_api::retcdpb::{HistoryRequest, Lock, LocksRequest, LocksResponse, Stamp};

use super::inspection::limit;
use super::{ReadError, Reader};

/// At most this much of a lock owner's value is returned.
const OWNER_BYTES: usize = 256;
/// The keys of one lock, deleted ones too, that are searched for the one that held it before.
const LOCK_KEYS_MAX: usize = 100_000;

/// # Locks
impl Reader {
    /// Locks and elections. In the store they are keys that end with the hexadecimal id of their lease, as etcd's clients and
    /// services make them; the oldest key is the owner's.
    ///
    /// # Errors
    /// The database cannot be read.
    pub fn locks(&self, request: &LocksRequest) -> Result<LocksResponse, ReadError> {
        let mut names: BTreeMap<Vec<u8>, Vec<(i64, Vec<u8>)>> = BTreeMap::new();
        let limit = limit(request.limit, 100);
        let leases = self.lessor().leases();
        for lease in leases {
            let end = format!("/{lease:x}").into_bytes();
            let is_claim = |key: &&[u8]| key.starts_with(&request.prefix) && key.ends_with(&end);
            let lessor = self.lessor();
            let keys = lessor.keys(lease).into_iter().flatten().filter(is_claim);
            for key in keys {
                let name = key[..key.len() - end.len()].to_vec();
                names.entry(name).or_default().push((lease, key.to_vec()));
                if names.len() > limit + 1 {
                    names.pop_last();
                }
            }
        }
        let more = names.len() > limit;
        let locks = names.into_iter().take(limit).map(|(name, claims)| self.lock(name, claims));
        let locks: Vec<_> = locks.collect::<Result<_, _>>()?;
        // A lock may have ended meanwhile.
        let locks = locks.into_iter().filter(|lock| !lock.claims.is_empty()).collect();
        Ok(LocksResponse { header: None, locks, more })
    }

    fn lock(&self, name: Vec<u8>, keys: Vec<(i64, Vec<u8>)>) -> Result<Lock, ReadError> {
        let store = self.shared.store.read();
        let mut claims: Vec<_> = keys
            .into_iter()
            .filter_map(|(lease, key)| {
                let entry = store.index.get(&key).filter(|entry| entry.is_live())?;
                let (create_revision, mod_revision) = (entry.create, entry.newest.main);
                let (key, version) = (key.into(), entry.version);
                let value = Bytes::new();
                Some(mvccpb::KeyValue { key, create_revision, mod_revision, version, value, lease })
            })
            .collect();
        drop(store);
        claims.sort_by_key(|claim| claim.create_revision);
        let (mut holder, mut since) = (None, None);
        if let Some(owner) = claims.first_mut() {
            let request = HistoryRequest { key: owner.key.clone(), limit: 1, ..Default::default() };
            let newest = self.history(&request)?.versions.pop().and_then(|event| event.kv);
            owner.value = newest.map(|kv| kv.value).unwrap_or_default();
            owner.value.truncate(OWNER_BYTES);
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
