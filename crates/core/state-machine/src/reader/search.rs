//! Search for keys by any part of their names. It reads only the index.

use std::ops::{Bound, ControlFlow};

use memchr::memmem::Finder;
use retcd_api::prefix_end;
use retcd_api::retcdpb::{FoundKey, SearchRequest, SearchResponse};

use super::Reader;
use super::inspection::{ANSWER_BYTES, limit};
use crate::mvcc::index::Entry;
use crate::store::SLICE;

/// The keys that one call searches: some tens of milliseconds of work.
const KEYS_MAX: usize = 500_000;
/// A key counts once more for each such part of its name.
const NAME_BYTES: usize = 256;

/// # Search
impl Reader {
    /// The keys whose names contain a text, also those whose deletion is not compacted.
    pub fn search(&self, request: &SearchRequest) -> SearchResponse {
        let text = request.text.to_ascii_lowercase();
        let (finder, limit) = (Finder::new(&text), limit(request.limit, 100));
        let compacted = self.shared.store.read().compacted;
        let (mut keys, mut bytes, mut name) = (Vec::new(), 0, Vec::new());
        let next = self.walk_keys(&request.prefix, &request.after, KEYS_MAX, |key, entry| {
            let deleted = !entry.is_live();
            let is_wanted = if deleted {
                entry.survives(entry.newest, compacted)
            } else {
                !request.only_deleted
            };
            name.clear();
            name.extend(key[request.prefix.len()..].iter().map(u8::to_ascii_lowercase));
            if is_wanted && finder.find(&name).is_some() {
                bytes += key.len();
                keys.push(FoundKey {
                    key: key.to_vec().into(),
                    mod_revision: entry.newest.main,
                    deleted,
                });
            }
            let is_full = keys.len() == limit || bytes > ANSWER_BYTES;
            if is_full { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        });
        SearchResponse { header: None, keys, next: next.unwrap_or_default().into() }
    }

    /// Visits the keys with a prefix that come behind `after`, deleted ones too. Others get the lock between slices.
    ///
    /// Returns the last key that it visited if it stopped early: after about `keys_max` keys, or because `visit` broke off.
    pub(super) fn walk_keys(
        &self,
        prefix: &[u8],
        after: &[u8],
        keys_max: usize,
        mut visit: impl FnMut(&[u8], &Entry) -> ControlFlow<()>,
    ) -> Option<Vec<u8>> {
        let end = prefix_end(prefix);
        if end.as_ref().is_some_and(|end| after >= &end[..]) {
            return None;
        }
        let to = end.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
        let (mut after, mut visited) = (after.to_vec(), 0);
        loop {
            let from = if &after[..] < prefix {
                Bound::Included(prefix)
            } else {
                Bound::Excluded(&after[..])
            };
            let (slice_end, mut last, mut is_done) = (visited + 8 * SLICE, None, false);
            let _ = self.shared.store.read().index.for_each_range(from, to, |key, entry| {
                visited += 1 + key.len() / NAME_BYTES;
                is_done = visit(key, entry).is_break() || visited >= keys_max;
                last = (is_done || visited >= slice_end).then(|| key.to_vec());
                if last.is_some() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
            });
            after = last?;
            if is_done {
                return Some(after);
            }
        }
    }
}
