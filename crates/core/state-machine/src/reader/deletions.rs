//! The last deletion of a key or under a prefix, for restores of the state before it.

use std::ops::ControlFlow;

use retcd_api::retcdpb::HistoryRequest;

use super::Reader;
use crate::mvcc::Revision;
use crate::outcome::ReadError;

/// The keys whose tombstones are collected at a time.
const KEYS_MAX: usize = 10_000;

/// # Deletions
impl Reader {
    /// The last revision above `after` that has deleted a key. Also a compacted one, until its
    /// tombstone is removed.
    pub fn last_deletion(&self, key: &[u8], after: i64) -> Option<i64> {
        let store = self.shared.store.read();
        let entry = store.index.get(key)?;
        let mut newer = entry.versions_before(i64::MAX).take_while(|version| version.main > after);
        newer.find(|version| version.is_tombstone()).map(|version| version.main)
    }

    /// The last revision above `after` that has deleted a key without a lease under a prefix.
    /// A deletion counts only while the version before it is not compacted.
    ///
    /// # Errors
    /// The database cannot be read.
    pub fn last_deletion_under(&self, prefix: &[u8], after: i64) -> Result<Option<i64>, ReadError> {
        let store = self.shared.store.read();
        // A replay asks after each entry, and must not walk the index each time.
        if after >= store.tail.covers_from() - 1 {
            let newer = store.tail.since(Revision::new(after + 1, 0));
            let deleted = newer.filter(|it| it.is_tombstone && it.key().starts_with(prefix));
            let tombstones = deleted.map(|it| (it.revision.main, it.key().to_vec())).collect();
            drop(store);
            return self.last_without_lease(tombstones);
        }
        drop(store);
        let (mut last, mut next) = (None, Some(Vec::new()));
        while let Some(from) = next {
            let (mut tombstones, after) = (Vec::new(), last.unwrap_or(after));
            next = self.walk_keys(prefix, &from, KEYS_MAX, |key, entry| {
                let newer = entry.versions_before(i64::MAX).take_while(|it| it.main > after);
                let deleted = newer.filter(|version| version.is_tombstone());
                tombstones.extend(deleted.map(|version| (version.main, key.to_vec())));
                ControlFlow::Continue(())
            });
            last = self.last_without_lease(tombstones)?.or(last);
        }
        Ok(last)
    }

    fn last_without_lease(
        &self,
        mut tombstones: Vec<(i64, Vec<u8>)>,
    ) -> Result<Option<i64>, ReadError> {
        tombstones.sort_unstable_by_key(|(revision, _)| *revision);
        for (before_revision, key) in tombstones.into_iter().rev() {
            let request =
                HistoryRequest { key: key.into(), before_revision, limit: 1, keys_only: true };
            let before = self.history(&request)?.versions.pop().and_then(|event| event.kv);
            if before.is_some_and(|kv| kv.version > 0 && kv.lease == 0) {
                return Ok(Some(before_revision));
            }
        }
        Ok(None)
    }
}
