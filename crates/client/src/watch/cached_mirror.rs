//! A prefix in memory: a map to read from, and a stream of its changes.
//!
//! A task copies the keys and follows them. Readers take what is there; nobody waits for the cluster. When history that the
//! task has missed is compacted, or the cluster is restored, it reads all keys again and reports
//! the differences. If the task's runtime ends, the next use of the mirror starts it on another
//! one.
//!
//! A stream of changes keeps the names of the keys that have changed since it was read, each once, and looks their values up
//! when it is read: a slow reader sees fewer changes, never a wrong last one, and costs no more than those names.

use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};
use std::future::poll_fn;
use std::ops::Bound;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use futures_core::Stream;
use retcd_api::error::RpcError;
use retcd_api::etcdserverpb::WatchResponse;
use retcd_api::mvccpb::KeyValue;
use retcd_api::mvccpb::event::EventType;
use tokio::runtime::Handle;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use crate::locking::lock;
use crate::seen::Seen;
use crate::task::Task;
use crate::watch::hub::Slot;
use crate::{Client, Error, IntoBytes, Mirror, ResponseHeader, Watch};

/// Pause after an error that no other endpoint could help with, such as a permission that was taken away.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// Before the cluster is asked again how far it is.
const QUESTION_PAUSE: Duration = Duration::from_millis(50);
/// After this long without progress, a mirror that is waited for reads all keys instead.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(2);

/// All keys with a prefix, in memory and up to date. Clones share it.
///
/// Reads are answered at once and may be as old as a message takes from the cluster; [`Self::reached`] waits until a write is
/// there. For reads that must never be old there is [`Leasing`](crate::Leasing).
///
/// ```no_run
/// # async fn example(client: retcd_client::Client) -> Result<(), retcd_client::Error> {
/// use retcd_client::{CachedMirror, Put};
///
/// let config = CachedMirror::start(&client, "config/").await?;
/// let written = client.put(Put::new("config/color", "red")).await?;
/// config.reached(written.header.unwrap_or_default().revision).await;
/// assert_eq!(config.get("config/color").unwrap().value, "red");
///
/// let mut changes = config.changes();
/// let change = changes.next().await;
/// println!("{:?} is {:?} now", change.key, change.kv.map(|kv| kv.value));
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone)]
pub struct CachedMirror {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    /// Only used to restart the task.
    client: Client,
    prefix: Bytes,
    /// Never locked across a call.
    state: Mutex<State>,
    /// The revision that the keys show.
    revision: watch::Sender<i64>,
    /// Makes the task ask how far the cluster is.
    questions: Arc<Notify>,
    task: Mutex<Option<Task<Option<()>>>>,
}

#[derive(Debug, Default)]
struct State {
    kvs: BTreeMap<Bytes, KeyValue>,
    readers: HashMap<u64, Reader>,
    last_reader: u64,
    /// Why the keys cannot be followed at the moment.
    error: Option<Error>,
    /// The current watch.
    slot: Arc<Slot>,
    /// The header of the last read of all keys.
    header: ResponseHeader,
    has_follower: bool,
}

/// What a stream of changes has not read yet.
#[derive(Debug, Default)]
struct Reader {
    queue: VecDeque<Bytes>,
    queued: HashSet<Bytes>,
    waker: Option<Waker>,
}

impl CachedMirror {
    /// Reads the keys with `prefix`, all of them if it is empty, and begins to follow them.
    pub async fn start(client: &Client, prefix: impl IntoBytes) -> Result<Self, Error> {
        let prefix = prefix.into_bytes();
        let (kvs, mirror) = read(client, &prefix).await?;
        let shared = Shared::new(client, prefix, kvs, mirror.header);
        drop(shared.followed());
        Ok(CachedMirror { shared })
    }

    /// A key as it is now.
    pub fn get(&self, key: impl AsRef<[u8]>) -> Option<KeyValue> {
        self.shared.followed().kvs.get(key.as_ref()).cloned()
    }

    /// The value of a key, read as JSON.
    ///
    /// # Errors
    /// [`json::Error::Value`](crate::json::Error::Value) for a value of another kind.
    #[cfg(feature = "json")]
    pub fn get_json<T: serde_core::de::DeserializeOwned>(
        &self,
        key: impl AsRef<[u8]>,
    ) -> Result<Option<T>, crate::json::Error> {
        self.get(key).as_ref().map(crate::json::value).transpose()
    }

    /// The keys that begin with `prefix` as they are now, in order.
    pub fn with_prefix(&self, prefix: impl AsRef<[u8]>) -> Vec<KeyValue> {
        let prefix = prefix.as_ref();
        let state = self.shared.followed();
        let from = state.kvs.range::<[u8], _>((Bound::Included(prefix), Bound::Unbounded));
        let found = from.take_while(|(key, _)| key.starts_with(prefix));
        found.map(|(_, kv)| kv.clone()).collect()
    }

    /// The number of keys.
    pub fn len(&self) -> usize {
        self.shared.followed().kvs.len()
    }

    /// Whether there are no keys.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The revision that the keys show.
    pub fn revision(&self) -> i64 {
        *self.shared.revision.borrow()
    }

    /// Waits until the keys show this revision, for instance that of a write.
    pub async fn reached(&self, revision: i64) {
        let mut shown = self.shared.revision.subscribe();
        // A revision that changes no key here is known only from the cluster's answer, and the member that gives it may lag.
        loop {
            // Until its watch has resumed, the mirror may show a history that a restore has undone.
            let is_resuming = {
                let state = self.shared.followed();
                self.shared.is_connected(&state) && !state.slot.is_live()
            };
            if *shown.borrow_and_update() < revision {
                self.shared.questions.notify_one();
            } else if !is_resuming {
                return;
            }
            let _ = tokio::time::timeout(QUESTION_PAUSE, shown.changed()).await;
        }
    }

    /// Whether the mirror has a watch at a member that is not known to be unhealthy. If not, its
    /// keys may be stale. This is also false for a moment after the start and during a failover.
    pub fn is_following(&self) -> bool {
        let state = self.shared.followed();
        self.shared.is_connected(&state) && state.slot.is_live()
    }

    /// Why the cluster refuses the mirror's watch, for instance a revoked permission, or `NoLeader`.
    /// An unreachable cluster is no error; see [`Self::is_following`]. The mirror keeps trying.
    pub fn error(&self) -> Option<Error> {
        self.shared.followed().error.clone()
    }

    /// What changes from now on.
    pub fn changes(&self) -> MirrorChanges {
        let mut state = self.shared.lock();
        state.last_reader += 1;
        let id = state.last_reader;
        state.readers.insert(id, Reader::default());
        MirrorChanges { shared: self.shared.clone(), id }
    }
}

/// A key that has changed.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct MirrorChange {
    /// The key.
    pub key: Bytes,
    /// As it is now; `None` when it is deleted.
    pub kv: Option<KeyValue>,
}

/// The changes of a [`CachedMirror`], in the order in which keys have changed first since the last read. Changes that follow
/// each other more quickly than they are read come as one.
#[derive(Debug)]
pub struct MirrorChanges {
    shared: Arc<Shared>,
    id: u64,
}

impl MirrorChanges {
    /// Waits for the next change. May be dropped at any point and called again.
    pub async fn next(&mut self) -> MirrorChange {
        poll_fn(|context| self.poll_change(context)).await
    }

    fn poll_change(&mut self, context: &mut Context<'_>) -> Poll<MirrorChange> {
        let mut state = self.shared.followed();
        let State { kvs, readers, .. } = &mut *state;
        let reader = readers.get_mut(&self.id).expect("it is removed when this is dropped");
        let Some(key) = reader.queue.pop_front() else {
            reader.waker = Some(context.waker().clone());
            return Poll::Pending;
        };
        reader.queued.remove(&key);
        let kv = kvs.get(&key).cloned();
        Poll::Ready(MirrorChange { key, kv })
    }
}

impl Stream for MirrorChanges {
    type Item = MirrorChange;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.get_mut().poll_change(context).map(Some)
    }
}

impl Drop for MirrorChanges {
    fn drop(&mut self) {
        self.shared.lock().readers.remove(&self.id);
    }
}

impl Shared {
    fn new(
        client: &Client,
        prefix: Bytes,
        kvs: BTreeMap<Bytes, KeyValue>,
        header: ResponseHeader,
    ) -> Arc<Self> {
        let state = Mutex::new(State { kvs, header, ..State::default() });
        let (revision, (questions, task)) =
            (watch::Sender::new(header.revision), Default::default());
        Arc::new(Shared { client: client.clone(), prefix, state, revision, questions, task })
    }

    /// As [`Self::lock`]. Starts the task first, if it does not run and this thread has a runtime.
    fn followed(self: &Arc<Self>) -> MutexGuard<'_, State> {
        let mut state = self.lock();
        if state.has_follower || Handle::try_current().is_err() {
            return state;
        }
        state.has_follower = true;
        // A runtime that is shutting down drops the task at once, which takes the lock.
        drop(state);
        let (client, prefix, questions) =
            (self.client.clone(), self.prefix.clone(), self.questions.clone());
        let follower = Follower { client, prefix, shared: Arc::downgrade(self), questions };
        let mut task = lock(&self.task);
        *task = Some(Task::spawn(follower.run()));
        drop(task);
        self.lock()
    }

    fn is_connected(&self, state: &State) -> bool {
        state.error.is_none() && self.client.balancer.slots.has_healthy()
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }

    /// Applies events, except those that the keys show already.
    fn apply(&self, reply: WatchResponse) {
        let revision = reply.header.map_or(0, |header| header.revision);
        let shown = *self.revision.borrow();
        let mut state = self.lock();
        let mut last = 0;
        for event in reply.events {
            let is_deletion = event.r#type() == EventType::Delete;
            let Some(kv) = event.kv else { continue };
            last = kv.mod_revision;
            if last <= shown {
                continue;
            }
            state.set(kv.key.clone(), (!is_deletion).then_some(kv));
        }
        drop(state);
        // The header of events may be ahead of them.
        self.show(if last > 0 { last } else { revision });
    }

    /// Replaces all keys by the result of a new read.
    fn replace(&self, mut kvs: BTreeMap<Bytes, KeyValue>, header: ResponseHeader) {
        let mut state = self.lock();
        (state.error, state.header) = (None, header);
        let gone: Vec<Bytes> =
            state.kvs.keys().filter(|key| !kvs.contains_key(*key)).cloned().collect();
        for key in gone {
            state.set(key, None);
        }
        kvs.retain(|key, kv| state.kvs.get(key) != Some(kv));
        for (key, kv) in kvs {
            state.set(key, Some(kv));
        }
        drop(state);
        // After a restore this is lower than before.
        self.revision.send_replace(header.revision);
    }

    fn show(&self, revision: i64) {
        self.revision.send_if_modified(|shown| {
            let is_newer = revision > *shown;
            *shown = revision.max(*shown);
            is_newer
        });
    }
}

impl State {
    fn set(&mut self, key: Bytes, kv: Option<KeyValue>) {
        for reader in self.readers.values_mut() {
            if reader.queued.insert(key.clone()) {
                reader.queue.push_back(key.clone());
            }
            reader.waker.take().into_iter().for_each(Waker::wake);
        }
        match kv {
            Some(kv) => self.kvs.insert(key, kv),
            None => self.kvs.remove(&key),
        };
    }
}

/// All keys, and where to go on from.
async fn read(
    client: &Client,
    prefix: &Bytes,
) -> Result<(BTreeMap<Bytes, KeyValue>, Mirror), Error> {
    loop {
        let mirror = Mirror::new(client, prefix.clone()).await?;
        let mut kvs = BTreeMap::new();
        let mut base = mirror.base();
        loop {
            match base.next().await {
                Ok(Some(page)) => kvs.extend(page.kvs.into_iter().map(|kv| (kv.key.clone(), kv))),
                Ok(None) => return Ok((kvs, mirror)),
                // Reading has taken longer than history is kept.
                Err(Error::Rpc(RpcError::Compacted)) => break,
                Err(error) => return Err(error),
            }
        }
    }
}

/// The task that keeps the keys up to date.
struct Follower {
    client: Client,
    prefix: Bytes,
    shared: Weak<Shared>,
    questions: Arc<Notify>,
}

impl Drop for Follower {
    fn drop(&mut self) {
        let Some(shared) = self.shared.upgrade() else { return };
        let mut state = shared.lock();
        (state.has_follower, state.slot) = (false, Arc::default());
        state.readers.values_mut().filter_map(|reader| reader.waker.take()).for_each(Waker::wake);
    }
}

impl Follower {
    /// Runs until nobody reads the keys any more.
    async fn run(self) -> Option<()> {
        loop {
            let error = self.follow().await?;
            if error != Error::Rpc(RpcError::Compacted) {
                self.report(error).await?;
                continue;
            }
            let (kvs, mirror) = loop {
                match read(&self.client, &self.prefix).await {
                    Ok(read) => break read,
                    Err(error) => self.report(error).await?,
                }
            };
            self.shared.upgrade()?.replace(kvs, mirror.header);
        }
    }

    /// Publishes an error and pauses. Returns `None` if the mirror was dropped.
    async fn report(&self, error: Error) -> Option<()> {
        if self.shared.upgrade()?.lock().error.replace(error.clone()).is_none() {
            tracing::warn!(prefix = ?self.prefix, %error, "the mirror cannot follow its keys");
        }
        tokio::time::sleep(RETRY_PAUSE).await;
        Some(())
    }

    /// Applies changes until the watch ends, and returns why it did; `None` when nobody reads any more.
    async fn follow(&self) -> Option<Error> {
        let header = self.shown()?;
        let changes =
            self.client.needing_leader().watch_after(Watch::prefix(&self.prefix), &header);
        let mut changes = changes.with_reliable_progress();
        let (slot, mut is_created) = (changes.slot.clone(), false);
        self.shared.upgrade()?.lock().slot = slot.clone();
        // The time of the first question that has had no answer.
        let mut asked = None;
        loop {
            tokio::select! {
                answer = changes.next_or_progress() => match answer {
                    Ok(reply) => {
                        asked = None;
                        self.shared.upgrade()?.apply(reply);
                    }
                    Err(error) => return Some(error),
                },
                Ok(_) = poll_fn(|context| slot.poll_created(context)), if !is_created => {
                    is_created = true;
                    self.shared.upgrade()?.lock().error = None;
                }
                () = self.questions.notified() => {
                    changes.request_progress();
                    let is_late = asked.get_or_insert_with(Instant::now).elapsed() > PROGRESS_TIMEOUT;
                    if is_late || slot.lacks_progress() {
                        asked = None;
                        self.catch_up().await?;
                    }
                }
            }
        }
    }

    /// Reads all keys again if the cluster is ahead, for a watch that cannot tell how far it is.
    async fn catch_up(&self) -> Option<()> {
        let shown = self.shown()?;
        // Events wait meanwhile, and so does the news that the member has no leader.
        let client = self.client.with_timeout(2 * PROGRESS_TIMEOUT);
        let Ok(current) = Mirror::new(&client, self.prefix.clone()).await else { return Some(()) };
        if current.revision() > shown.revision {
            // The watch notices a restore, and then reads the keys itself.
            let read = read(&self.client, &self.prefix).await.ok();
            if let Some((kvs, read)) =
                read.filter(|(_, it)| !Seen::of(&shown).is_missing_from(&it.header))
            {
                self.shared.upgrade()?.replace(kvs, read.header);
            }
        }
        Some(())
    }

    /// The point of the history that the keys show.
    fn shown(&self) -> Option<ResponseHeader> {
        let shared = self.shared.upgrade()?;
        let (revision, header) = (*shared.revision.borrow(), shared.lock().header);
        Some(ResponseHeader { revision, ..header })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn kv(key: &str, value: &str, mod_revision: i64) -> KeyValue {
        let (key, value) = (key.into_bytes(), value.into_bytes());
        KeyValue { key, value, mod_revision, ..KeyValue::default() }
    }

    fn mirror(kvs: &[KeyValue]) -> CachedMirror {
        let kvs = kvs.iter().map(|kv| (kv.key.clone(), kv.clone())).collect();
        let client = Client::builder(["127.0.0.1:2379"]).build().unwrap();
        let shared = Shared::new(&client, Bytes::new(), kvs, at(1));
        shared.lock().has_follower = true;
        CachedMirror { shared }
    }

    fn at(revision: i64) -> ResponseHeader {
        ResponseHeader { revision, ..ResponseHeader::default() }
    }

    #[tokio::test]
    async fn changes_of_a_key_come_as_one_and_the_last_counts() {
        let mirror = mirror(&[kv("a", "1", 1), kv("b", "1", 1), kv("c", "1", 1)]);
        let mut changes = mirror.changes();
        for (key, value) in [("b", Some("2")), ("a", Some("2")), ("b", None), ("a", Some("3"))] {
            mirror.shared.lock().set(key.into_bytes(), value.map(|value| kv(key, value, 2)));
        }
        let (first, second) = (changes.next().await, changes.next().await);
        assert_eq!((&first.key[..], first.kv), (&b"b"[..], None));
        assert_eq!(second.kv.unwrap().value, "3");
        assert_eq!(mirror.with_prefix("").len(), 2);
        assert_eq!(mirror.get("c").unwrap().value, "1");
    }

    #[test]
    fn events_that_are_shown_already_change_nothing() {
        let mirror = mirror(&[]);
        mirror.shared.replace([("a".into(), kv("a", "new", 5))].into(), at(5));
        let event = |value, revision| retcd_api::mvccpb::Event {
            kv: Some(kv("a", value, revision)),
            ..Default::default()
        };
        let reply = |events| WatchResponse { events, ..Default::default() };
        mirror.shared.apply(reply(vec![event("old", 4)]));
        assert_eq!(mirror.get("a").unwrap().value, "new");
        mirror.shared.apply(reply(vec![event("newer", 6), event("newest", 7)]));
        assert_eq!((mirror.get("a").unwrap().value, mirror.revision()), ("newest".into(), 7));
    }

    #[tokio::test]
    async fn another_read_reports_differences_only() {
        let mirror = mirror(&[kv("a", "1", 1), kv("b", "1", 1), kv("c", "1", 1)]);
        let mut changes = mirror.changes();
        let read = [kv("a", "1", 1), kv("b", "2", 5), kv("d", "1", 6)];
        let read = read.into_iter().map(|kv| (kv.key.clone(), kv)).collect();
        mirror.shared.replace(read, at(7));
        let mut keys = Vec::new();
        for _ in 0..3 {
            keys.push(changes.next().await.key);
        }
        assert_eq!(keys, ["c", "b", "d"]);
        assert!(mirror.shared.lock().readers[&1].queue.is_empty());
        assert_eq!(mirror.revision(), 7);
    }
}
