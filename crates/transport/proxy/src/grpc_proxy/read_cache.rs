//! Cache of serializable reads, which may be stale by definition.
//!
//! Entries are keyed by token and request; identical concurrent reads share one upstream call. A write through the proxy
//! invalidates the entries for its keys before the writer gets its answer. Events on the proxy's watches invalidate entries too.
//! Other writes become visible when the entry expires, after [`AGE_MAX`].

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use retcd_api::error::RpcError;
use retcd_api::etcdserverpb::RangeRequest;
use tokio::sync::OnceCell;
use tokio::time::Instant;

const AGE_MAX: Duration = Duration::from_secs(1);
/// As many as etcd's proxy keeps.
const ENTRIES_MAX: usize = 2048;
const BYTES_MAX: usize = 32 << 20;
/// Larger answers are not kept.
const ANSWER_BYTES_MAX: usize = 1 << 20;

#[derive(Default)]
pub(super) struct ReadCache {
    state: Mutex<State>,
    /// The number of entries, so that writes need no lock while there are none.
    len: AtomicUsize,
    hits: AtomicUsize,
    misses: AtomicUsize,
}

#[derive(Default)]
struct State {
    /// The oldest first.
    entries: BTreeMap<u64, Entry>,
    by_request: HashMap<Request, u64>,
    /// Entries for one key.
    by_key: BTreeSet<(Bytes, u64)>,
    /// Entries for ranges.
    ranges: BTreeSet<u64>,
    bytes: usize,
    last_id: u64,
}

/// The user's ID and the encoded request.
type Request = (u64, Bytes);

struct Entry {
    request: Request,
    key: Bytes,
    end: Bytes,
    /// As in the request; 0 for the newest.
    revision: i64,
    made: Instant,
    /// Empty until the answer is there.
    answer: Arc<OnceCell<Bytes>>,
    bytes: usize,
}

impl ReadCache {
    /// Answers a user's serializable read from the cache, or calls `read` on a miss.
    pub(super) async fn get<Reading>(
        &self,
        user: u64,
        request: &RangeRequest,
        encoded: Bytes,
        read: impl FnOnce() -> Reading,
    ) -> Result<Bytes, RpcError>
    where
        Reading: Future<Output = Result<Bytes, RpcError>>,
    {
        let (id, answer) = self.entry(user, request, encoded);
        let mut is_read = false;
        let answered = answer.get_or_try_init(|| {
            is_read = true;
            read()
        });
        let answered = answered.await.cloned();
        if is_read {
            self.misses.fetch_add(1, Ordering::Relaxed);
            self.keep(id, answered.as_ref().ok());
        } else {
            self.hits.fetch_add(1, Ordering::Relaxed);
        }
        answered
    }

    fn entry(
        &self,
        user: u64,
        request: &RangeRequest,
        encoded: Bytes,
    ) -> (u64, Arc<OnceCell<Bytes>>) {
        let mut state = self.state.lock();
        let now = Instant::now();
        while let Some((id, oldest)) = state.entries.first_key_value()
            && (now - oldest.made >= AGE_MAX
                || state.entries.len() >= ENTRIES_MAX
                || state.bytes >= BYTES_MAX)
        {
            let id = *id;
            state.remove(id);
        }
        let key = (user, encoded);
        let id = state.by_request.get(&key).copied();
        if let Some((id, entry)) = id.and_then(|id| Some((id, state.entries.get(&id)?))) {
            return (id, entry.answer.clone());
        }
        state.last_id += 1;
        let id = state.last_id;
        let entry = Entry {
            request: key.clone(),
            key: request.key.clone(),
            end: request.range_end.clone(),
            revision: request.revision,
            made: now,
            answer: Arc::default(),
            bytes: 0,
        };
        let answer = entry.answer.clone();
        if entry.end.is_empty() {
            state.by_key.insert((entry.key.clone(), id));
        } else {
            state.ranges.insert(id);
        }
        state.by_request.insert(key, id);
        state.entries.insert(id, entry);
        self.len.store(state.entries.len(), Ordering::Release);
        (id, answer)
    }

    /// Accounts for the size of an answer. Removes the entry if the read failed or the answer is too large.
    fn keep(&self, id: u64, answer: Option<&Bytes>) {
        let mut state = self.state.lock();
        match answer.map(Bytes::len).filter(|bytes| *bytes <= ANSWER_BYTES_MAX) {
            Some(bytes) => {
                if let Some(entry) = state.entries.get_mut(&id) {
                    entry.bytes = bytes;
                    state.bytes += bytes;
                }
            }
            None => state.remove(id),
        }
        self.len.store(state.entries.len(), Ordering::Release);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len.load(Ordering::Acquire) == 0
    }

    /// Invalidates the cached and in-flight reads that a write to these keys affects.
    pub(super) fn written(&self, key: &[u8], end: &[u8]) {
        self.drop_where(|state| {
            let of_key = (Bytes::copy_from_slice(key), 0);
            let keys = state.by_key.range(of_key..);
            let keys = keys.take_while(|(name, _)| is_in(name, key, end)).map(|(_, id)| *id);
            let ranges = state.ranges.iter().copied().filter(|id| {
                let Entry { key: first, end: last, .. } = &state.entries[id];
                is_in(key, first, last) || is_in(first, key, end)
            });
            keys.chain(ranges).collect()
        });
    }

    /// Drops the reads of revisions that are compacted now.
    pub(super) fn compacted(&self, revision: i64) {
        self.drop_where(|state| {
            let old = |entry: &Entry| entry.revision > 0 && entry.revision < revision;
            state.entries.iter().filter(|(_, entry)| old(entry)).map(|(id, _)| *id).collect()
        });
    }

    /// Drops all entries, after an auth change or a lease revocation.
    pub(super) fn clear(&self) {
        self.drop_where(|state| state.entries.keys().copied().collect());
    }

    fn drop_where(&self, find: impl FnOnce(&State) -> Vec<u64>) {
        if self.is_empty() {
            return;
        }
        let mut state = self.state.lock();
        for id in find(&state) {
            state.remove(id);
        }
        self.len.store(state.entries.len(), Ordering::Release);
    }

    /// Entries, hits and misses.
    pub(super) fn numbers(&self) -> [usize; 3] {
        [&self.len, &self.hits, &self.misses].map(|number| number.load(Ordering::Relaxed))
    }
}

impl State {
    fn remove(&mut self, id: u64) {
        let Some(entry) = self.entries.remove(&id) else { return };
        self.bytes -= entry.bytes;
        self.by_request.remove(&entry.request);
        if entry.end.is_empty() {
            self.by_key.remove(&(entry.key, id));
        } else {
            self.ranges.remove(&id);
        }
    }
}

/// Whether `name` is in `[key, end)`. An empty `end` means only `key`; `\0` means no upper bound.
fn is_in(name: &[u8], key: &[u8], end: &[u8]) -> bool {
    match end {
        b"" => name == key,
        b"\0" => name >= key,
        end => name >= key && name < end,
    }
}

#[cfg(test)]
mod tests {
    use prost::Message;

    use super::*;

    /// Reads a range through the cache. A miss returns `value`.
    async fn read(
        cache: &ReadCache,
        user: u64,
        key: &str,
        end: &str,
        value: &'static str,
    ) -> Bytes {
        let request = RangeRequest {
            key: key.to_owned().into(),
            range_end: end.to_owned().into(),
            ..RangeRequest::default()
        };
        let encoded = request.encode_to_vec().into();
        cache.get(user, &request, encoded, async || Ok(value.into())).await.unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn answers_are_kept_for_a_while_and_for_their_user() {
        let cache = ReadCache::default();
        assert_eq!(read(&cache, 1, "a", "", "old").await, "old");
        assert_eq!(read(&cache, 1, "a", "", "new").await, "old");
        assert_eq!(read(&cache, 2, "a", "", "new").await, "new");
        assert_eq!(cache.numbers(), [2, 1, 2]);
        tokio::time::advance(AGE_MAX).await;
        assert_eq!(read(&cache, 1, "a", "", "new").await, "new");
        assert_eq!(cache.numbers()[0], 1, "old entries go");
    }

    #[tokio::test]
    async fn writes_drop_what_they_change() {
        let ranges = [("a", ""), ("b", ""), ("c", ""), ("a", "c"), ("b", "\0"), ("d", "f")];
        for (key, end, changed) in [
            ("b", "", &[1, 3, 4][..]),
            ("a", "b", &[0, 3]),
            ("bb", "\0", &[2, 3, 4, 5]),
            ("x", "", &[4]),
            ("A", "", &[]),
        ] {
            let cache = ReadCache::default();
            for (first, last) in ranges {
                read(&cache, 1, first, last, "old").await;
            }
            cache.written(key.as_bytes(), end.as_bytes());
            for (position, (first, last)) in ranges.iter().enumerate() {
                let expected = if changed.contains(&position) { "new" } else { "old" };
                assert_eq!(read(&cache, 1, first, last, "new").await, expected, "{key} {first}");
            }
        }
    }

    #[tokio::test]
    async fn an_answer_that_a_write_has_overtaken_is_not_kept() {
        let cache = ReadCache::default();
        let request = RangeRequest { key: "a".into(), ..RangeRequest::default() };
        let encoded: Bytes = request.encode_to_vec().into();
        let overtaken = cache.get(1, &request, encoded, async || {
            cache.written(b"a", b"");
            Ok("old".into())
        });
        assert_eq!(overtaken.await.unwrap(), "old");
        assert_eq!(read(&cache, 1, "a", "", "new").await, "new");
    }

    #[tokio::test]
    async fn failures_and_compacted_revisions_are_not_kept() {
        let cache = ReadCache::default();
        for revision in [0, 4, 5] {
            let request = RangeRequest { key: "a".into(), revision, ..RangeRequest::default() };
            let encoded: Bytes = request.encode_to_vec().into();
            let failed = cache.get(1, &request, encoded.clone(), async || Err(RpcError::NoLeader));
            assert_eq!(failed.await, Err(RpcError::NoLeader));
            cache.get(1, &request, encoded, async || Ok("v".into())).await.unwrap();
        }
        assert_eq!(cache.numbers()[0], 3);
        cache.compacted(5);
        assert_eq!(cache.numbers()[0], 2);
        cache.clear();
        assert_eq!(cache.numbers()[0], 0);
    }
}
