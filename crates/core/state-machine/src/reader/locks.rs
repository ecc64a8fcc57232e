//! Locks and elections: who holds them since when, and who waits.
//!
//! A claim is a key `NAME/LEASE-ID` that is attached to that lease. It waits for every older key
//! under `NAME/`, even for one without a lease or of a nested lock. So the holder is the oldest key
//! under `NAME/`, which need not be a claim.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use bytes::Bytes;
use retcd_api::mvccpb::KeyValue;
use retcd_api::retcdpb::{HistoryRequest, Lock, LocksRequest, LocksResponse, Stamp};

use super::Reader;
use super::inspection::{ANSWER_BYTES, limit};
use crate::outcome::ReadError;

/// At most this much of a holder's value is returned.
const HOLDER_BYTES: usize = 256;
/// The keys of one lock, deleted ones too, that are searched for the one that held it before.
const LOCK_KEYS_MAX: usize = 100_000;
/// The keys of all holders and waiters in one answer. Beyond that it is cut, and has `more` set.
const CLAIMS_BYTES_MAX: usize = 16 << 20;
/// An answer gets no further lock after so many visited keys. Nested locks visit the same keys.
const VISITED_KEYS_MAX: usize = 10_000_000;

/// The keys under the name of a lock.
#[derive(Default)]
struct Queue {
    /// Oldest first, and without their keys, which follow from the leases.
    claims: Vec<KeyValue>,
    /// A key that is no claim, and older than all claims.
    blocker: Option<KeyValue>,
    visited_keys: usize,
}

/// # Locks
impl Reader {
    /// The locks and elections that have a claim, and all their keys under the prefix.
    ///
    /// # Errors
    /// The database cannot be read.
    pub fn locks(&self, request: &LocksRequest) -> Result<LocksResponse, ReadError> {
        let (names, mut more) = self.lock_names(&request.prefix, limit(request.limit, 100));
        let (mut locks, mut free_bytes, mut visited_keys) = (Vec::new(), CLAIMS_BYTES_MAX, 0);
        for name in names {
            let mut queue = self.queue(&name);
            visited_keys += queue.visited_keys;
            // The lock has ended meanwhile.
            if queue.claims.is_empty() {
                continue;
            }
            let blocker_bytes = queue.blocker.as_ref().map_or(0, |blocker| blocker.key.len());
            let claim_bytes = name.len() + size_of::<KeyValue>();
            free_bytes = free_bytes.saturating_sub(blocker_bytes);
            let claims_max = free_bytes / claim_bytes;
            more |= queue.claims.len() > claims_max;
            let fits = queue.claims.len() <= claims_max && visited_keys <= VISITED_KEYS_MAX;
            if !fits && !locks.is_empty() {
                more = true;
                break;
            }
            queue.claims.truncate(claims_max.max(1));
            free_bytes = free_bytes.saturating_sub(queue.claims.len() * claim_bytes);
            locks.push(self.lock(name, queue)?);
        }
        Ok(LocksResponse { header: None, locks, more })
    }

    /// The first names of locks, and whether there are more.
    fn lock_names(&self, prefix: &[u8], limit: usize) -> (BTreeSet<Vec<u8>>, bool) {
        let mut names = BTreeSet::new();
        let (mut bytes, mut first_omitted) = (0, None::<Vec<u8>>);
        let leases = self.lessor().leases();
        for lease in leases {
            let end = key_end(lease);
            let lessor = self.lessor();
            let keys = lessor.keys(lease).into_iter().flatten().filter(|it| it.starts_with(prefix));
            for name in keys.filter_map(|key| key.strip_suffix(&end[..])) {
                // If the prefix ends inside the lease ID, the caller may not read the whole queue.
                if prefix.len() > name.len() + 1
                    || first_omitted.as_deref().is_some_and(|omitted| name >= omitted)
                {
                    continue;
                }
                bytes += if names.insert(name.to_vec()) { name.len() } else { 0 };
                while names.len() > limit || names.len() > 1 && bytes > ANSWER_BYTES {
                    first_omitted = names.pop_last();
                    bytes -= first_omitted.as_ref().map_or(0, Vec::len);
                }
            }
        }
        (names, first_omitted.is_some())
    }

    fn queue(&self, name: &[u8]) -> Queue {
        // The walk could see a key that is created meanwhile, but miss the one that it waits for.
        let revision = self.shared.store.read().revision;
        let mut queue = Queue::default();
        self.walk_keys(&[name, b"/"].concat(), &[], usize::MAX, |key, entry| {
            queue.visited_keys += 1;
            if !entry.is_live() || entry.create > revision {
                return ControlFlow::Continue(());
            }
            let kv = KeyValue {
                create_revision: entry.create,
                mod_revision: entry.newest.main,
                version: entry.version,
                lease: entry.lease(),
                ..Default::default()
            };
            if kv.lease != 0 && key[name.len()..] == key_end(kv.lease) {
                queue.claims.push(kv);
            } else if queue.blocker.as_ref().is_none_or(|it| entry.create < it.create_revision) {
                queue.blocker = Some(KeyValue { key: Bytes::copy_from_slice(key), ..kv });
            }
            ControlFlow::Continue(())
        });
        queue.claims.sort_by_key(|claim| claim.create_revision);
        let first = queue.claims.first().map_or(0, |claim| claim.create_revision);
        queue.blocker.take_if(|blocker| blocker.create_revision >= first);
        queue
    }

    /// `queue` must have a claim.
    fn lock(&self, name: Vec<u8>, queue: Queue) -> Result<Lock, ReadError> {
        let with_key = |claim: KeyValue| KeyValue {
            key: [&name[..], &key_end(claim.lease)].concat().into(),
            ..claim
        };
        let mut claims: Vec<_> =
            queue.blocker.into_iter().chain(queue.claims.into_iter().map(with_key)).collect();
        let first = &mut claims[0];
        let request = HistoryRequest { key: first.key.clone(), limit: 1, ..Default::default() };
        let newest = self.history(&request)?.versions.pop().and_then(|event| event.kv);
        let value = newest.map_or_default(|kv| kv.value);
        // A copy, so that the rest of the value is freed.
        first.value = Bytes::copy_from_slice(&value[..value.len().min(HOLDER_BYTES)]);
        let stamp = |revision| {
            let known = self.at_one_revision(|view| Ok(view.stamps(vec![revision])?.pop()));
            known.map(|known| known.unwrap_or_else(|| Stamp { revision, ..Stamp::default() }))
        };
        let holder = Some(stamp(first.create_revision)?);
        let since = self.acquired(&name, first.create_revision).map(stamp).transpose()?;
        Ok(Lock { name: name.into(), claims, holder, since })
    }

    /// The revision at which the key that was created at `created` got the lock: the last deletion
    /// of an older key under the name, or else `created`. `None` if compaction may have dropped
    /// that deletion.
    fn acquired(&self, name: &[u8], created: i64) -> Option<i64> {
        let mut acquired = created;
        let rest = self.walk_keys(&[name, b"/"].concat(), &[], LOCK_KEYS_MAX, |_, entry| {
            if let Some(older) = entry.at(created - 1).filter(|it| !it.is_tombstone()) {
                let left = entry.versions_after(older.revision()).find(|it| it.is_tombstone());
                acquired = acquired.max(left.map_or(0, |left| left.main));
            }
            ControlFlow::Continue(())
        });
        (rest.is_none() && acquired >= self.shared.store.read().compacted).then_some(acquired)
    }
}

/// What follows the name of a lock in the key of this lease. Go writes a negative ID with a sign.
fn key_end(lease: i64) -> Vec<u8> {
    format!("/{}{:x}", if lease < 0 { "-" } else { "" }, lease.unsigned_abs()).into_bytes()
}
