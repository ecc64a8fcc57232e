//! A cache of keys that is never stale, as in etcd's Go package `leasing`, with its protocol and keys.
//!
//! A client that reads a key may become its owner: it puts the leasing key, `<prefix><key>`, under its lease. The owner
//! answers reads from memory, because others must have the leasing key deleted before they write:
//!
//! ```text
//!   other: txn( leasing key absent? write : leasing key = "REVOKE" )      refused
//!   owner: sees "REVOKE", drops the value, deletes the leasing key
//!   other: sees the deletion, tries again                                 written
//! ```
//!
//! Invariants
//! - a value is in the cache only while its leasing key, as created at a known revision, is certain to exist: the
//!   lease's deadline is counted here from before the last renewal was sent, so it passes here before it does at the
//!   server;
//! - every write of the owner is conditional on that very leasing key, so one that is late, or whose answer was lost,
//!   cannot change a value that was cached again: the leasing key in its condition has been deleted by then;
//! - a key under a lease is not cached: when the lease ends, the server deletes it without a look at the leasing key;
//! - a leasing key of ours has a task that watches it. If it is not known whether there is one, the lease is given up, and
//!   with it whatever the request has done or may still do.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use retcd_api::etcdserverpb::compare::{CompareResult, TargetUnion};
use retcd_api::etcdserverpb::response_op::Response;
use retcd_api::etcdserverpb::{
    Compare, DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse, RangeRequest,
    RangeResponse, RequestOp, ResponseHeader, ResponseOp, TxnRequest, TxnResponse,
    request_op::Request,
};
use retcd_api::mvccpb::KeyValue;
use retcd_api::mvccpb::event::EventType;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::concurrency::{Session, next_event};
use crate::locking::lock;
use crate::{
    Client, Condition, Delete, Error, Get, IntoBytes, Put, RpcError, Ttl, Txn, Watch, key,
    namespace,
};

/// The value that asks an owner to delete its leasing key.
const REVOKE: &str = "REVOKE";
/// How long a key is not cached again after it was revoked, so that its writer comes first; as in Go.
const REVOKED_PAUSE: Duration = Duration::from_secs(2);
/// Acquiring a key is a write, which cannot leave a member that hangs. After this time the key is
/// also read without it.
const ACQUIRE_PATIENCE: Duration = Duration::from_millis(500);

/// Reads and writes keys, and caches what it has read until another client writes it. Clones share the cache.
///
/// Pays for keys that are read often and written seldom. All writers of the keys must use such a cache with the same
/// prefix, here or in Go: other writes do not reach the cache.
///
/// ```no_run
/// # async fn example(client: retcd_client::Client) -> Result<(), retcd_client::Error> {
/// use retcd_client::{Leasing, Put};
///
/// let config = Leasing::start(&client, "leasing/", 60).await?;
/// config.put(Put::new("color", "red")).await?;
/// config.get("color").await?;
/// // Answered from memory, and still not older than the last write of any client.
/// assert_eq!(config.get("color").await?.kvs[0].value, "red");
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone)]
pub struct Leasing {
    shared: Arc<Shared>,
    /// Closes with the last clone. The tasks of the owned keys then give them up.
    clones: watch::Sender<()>,
}

#[derive(Debug)]
struct Shared {
    client: Client,
    prefix: Bytes,
    ttl: Ttl,
    /// Replaced when it has ended.
    session: Mutex<Session>,
    /// Held while the session is replaced.
    replacing: tokio::sync::Mutex<()>,
    /// Never locked across a call.
    entries: Mutex<HashMap<Bytes, Entry>>,
}

#[derive(Debug)]
enum Entry {
    Owned(Owned),
    /// Another client has written the key. Not cached again until then.
    Revoked(Instant),
}

/// A key that this client owns.
#[derive(Debug)]
struct Owned {
    session: Session,
    /// The create revision of the leasing key.
    created: i64,
    kv: Option<KeyValue>,
    /// Of the answer that brought `kv`.
    header: ResponseHeader,
    /// Own writes that are under way. Meanwhile reads go to the server.
    writers: usize,
}

impl Leasing {
    /// Begins a cache, whose leasing keys begin with `prefix` and live under a lease with this time to live, as a
    /// `Duration` or in seconds. When this client dies, writers wait that long at most.
    pub async fn start(
        client: &Client,
        prefix: impl IntoBytes,
        ttl: impl Into<Ttl>,
    ) -> Result<Self, Error> {
        let ttl = ttl.into();
        let session = Session::with_ttl(client, ttl).await?;
        let shared = Shared {
            client: client.clone(),
            prefix: prefix.into_bytes(),
            ttl,
            session: Mutex::new(session),
            replacing: tokio::sync::Mutex::default(),
            entries: Mutex::default(),
        };
        Ok(Leasing { shared: Arc::new(shared), clones: watch::Sender::new(()) })
    }

    /// Reads one key: from memory if it is cached, else from the cluster, after which it is cached if no other client
    /// owns it. The header is that of the answer that had the value.
    pub async fn get(&self, name: impl IntoBytes) -> Result<RangeResponse, Error> {
        let name = name.into_bytes();
        match self.shared.cached(&name) {
            Found::Value(reply) => Ok(reply),
            Found::Busy => self.shared.client.range(Get::key(name)).await,
            Found::Nothing => self.acquire(name).await,
        }
    }

    /// Reads keys. Only the plain read of one key is answered from memory.
    pub async fn range(&self, request: impl Into<RangeRequest>) -> Result<RangeResponse, Error> {
        let request = request.into();
        let plain = RangeRequest { key: request.key.clone(), ..Default::default() };
        if request == plain {
            self.get(request.key).await
        } else {
            self.shared.client.range(request).await
        }
    }

    /// Writes one key, after all caches have dropped it.
    pub async fn put(&self, request: impl Into<PutRequest>) -> Result<PutResponse, Error> {
        let request = request.into();
        let name = request.key.clone();
        let reply = self.write(&name, Request::RequestPut(request)).await?;
        match reply.responses.into_iter().next().and_then(|operation| operation.response) {
            Some(Response::ResponsePut(put)) => Ok(PutResponse { header: reply.header, ..put }),
            _ => Err(unexpected()),
        }
    }

    /// Deletes keys, after all caches have dropped them.
    pub async fn delete_range(
        &self,
        request: impl Into<DeleteRangeRequest>,
    ) -> Result<DeleteRangeResponse, Error> {
        let request = request.into();
        let is_single = request.range_end.is_empty();
        let name = request.key.clone();
        let operation = Request::RequestDeleteRange(request);
        let reply = if is_single {
            self.write(&name, operation).await?
        } else {
            let success = vec![RequestOp { request: Some(operation) }];
            self.txn(TxnRequest { success, ..Default::default() }).await?
        };
        match reply.responses.into_iter().next().and_then(|operation| operation.response) {
            Some(Response::ResponseDeleteRange(delete)) => {
                Ok(DeleteRangeResponse { header: reply.header, ..delete })
            }
            _ => Err(unexpected()),
        }
    }

    /// Runs a transaction, after all caches, this one included, have dropped the keys that it might write.
    pub async fn txn(&self, request: impl Into<TxnRequest>) -> Result<TxnResponse, Error> {
        let request = request.into();
        let written = written_ranges(&request);
        if written.is_empty() {
            return self.shared.client.txn(request).await;
        }
        let leasing: Vec<(Bytes, Bytes)> =
            written.into_iter().map(|range| self.shared.leasing_range(range)).collect();
        loop {
            let mut txn = Txn::new();
            for (begin, end) in &leasing {
                txn = txn.when(none_exists(begin, end));
            }
            txn = txn.txn(request.clone()).otherwise();
            for (begin, end) in &leasing {
                txn = txn.range(Get::range(begin.clone(), end.clone()));
            }
            let reply = self.shared.client.txn(txn).await?;
            if reply.succeeded {
                return nested(reply);
            }
            for operation in reply.responses {
                if let Some(Response::ResponseRange(owned)) = operation.response {
                    for kv in owned.kvs {
                        self.shared.revoke(kv.key).await?;
                    }
                }
            }
        }
    }

    /// Gives up all keys and ends the lease.
    pub async fn close(&self) -> Result<(), Error> {
        let session = self.shared.last_session().clone();
        self.shared.lock().clear();
        session.close().await
    }

    /// Reads a key and tries to own it. A task does so to the end, even if the caller goes.
    async fn acquire(&self, name: Bytes) -> Result<RangeResponse, Error> {
        let (cache, get, client) = (self.clone(), Get::key(name.clone()), &self.shared.client);
        let acquired = tokio::spawn(async move { cache.acquire_in_one_step(name).await });
        let read = async {
            tokio::time::sleep(ACQUIRE_PATIENCE).await;
            client.range(get).await
        };
        let first = async {
            tokio::select! {
                acquired = acquired => acquired.unwrap_or_else(|_| Err(unexpected())),
                read = read => read,
            }
        };
        client.in_time(Box::pin(first)).await
    }

    async fn acquire_in_one_step(&self, name: Bytes) -> Result<RangeResponse, Error> {
        // Without a lease, for instance when the database is full, the key can still be read.
        let Ok(session) = self.shared.session().await else {
            return self.shared.client.range(Get::key(name)).await;
        };
        // A leasing key must not outlive its task, so the task runs where the session is renewed.
        let (cache, get, runtime) =
            (self.clone(), Get::key(name.clone()), session.runtime().clone());
        match runtime.spawn(async move { cache.acquire_under(session, name).await }).await {
            Ok(acquired) => acquired,
            Err(_) => self.shared.client.range(get).await,
        }
    }

    async fn acquire_under(&self, session: Session, name: Bytes) -> Result<RangeResponse, Error> {
        let leasing_key = self.shared.leasing_key(&name);
        let txn = Txn::new()
            .when(key(leasing_key.clone()).is_absent())
            .when(key(name.clone()).lease_is(0))
            .range(Get::key(name.clone()))
            .put(Put::new(leasing_key, "").lease(session.lease()))
            .otherwise()
            .range(Get::key(name.clone()));
        // Writers wait for a leasing key whose response is outstanding, so the TTL limits that.
        let ttl = Duration::from_secs(self.shared.ttl.seconds.unsigned_abs().max(1));
        let client = self.shared.client.with_timeout(self.shared.client.timeout.unwrap_or(ttl));
        let reply = match client.txn(txn).await {
            Ok(reply) => reply,
            Err(error)
                if error.may_have_happened() || error.rpc() == Some(&RpcError::LeaseNotFound) =>
            {
                tokio::spawn(async move { session.close().await });
                return self.shared.client.range(Get::key(name)).await;
            }
            Err(error) if error.outcome() == crate::Outcome::Unsent => {
                return self.shared.client.range(Get::key(name)).await;
            }
            Err(error) => return Err(error),
        };
        let (header, is_ours) = (reply.header.unwrap_or_default(), reply.succeeded);
        let read = reply.responses.into_iter().next().and_then(|operation| operation.response);
        let Some(Response::ResponseRange(mut read)) = read else {
            return Err(unexpected());
        };
        read.header = Some(header);
        if is_ours {
            self.own(name, session, &read, header);
        }
        Ok(read)
    }

    fn own(&self, name: Bytes, session: Session, read: &RangeResponse, header: ResponseHeader) {
        let created = header.revision;
        let kv = read.kvs.first().cloned();
        let owned = Owned { session: session.clone(), created, kv, header, writers: 0 };
        self.shared.lock().insert(name.clone(), Entry::Owned(owned));
        session.depends_on(&name, Some(header));
        let (shared, mut clones) = (self.shared.clone(), self.clones.subscribe());
        tokio::spawn(async move {
            tokio::select! {
                () = shared.wait_until_revoked(&name, &header) => {}
                _ = clones.changed() => {}
                () = session.done() => return shared.forget(&name, created),
            }
            Box::pin(shared.rescind(&session, &name, created)).await;
        });
    }

    /// Writes one key: at once if this client owns it, else after its owner has given it up.
    async fn write(&self, name: &Bytes, operation: Request) -> Result<TxnResponse, Error> {
        if let Some(mut writing) = Writing::begin(&self.shared, name) {
            let owned = key(self.shared.leasing_key(name)).create_revision_is(writing.created);
            let mut request = Txn::new().when(owned).into_request();
            request.success.push(RequestOp { request: Some(operation.clone()) });
            let read = Request::RequestRange(Get::key(name.clone()).into());
            request.success.push(RequestOp { request: Some(read) });
            let reply = self.shared.client.txn(request).await;
            writing.outcome = match &reply {
                Ok(reply) if reply.succeeded => Outcome::Written(written_kv(reply)),
                Ok(_) => Outcome::Lost,
                Err(error) if error.may_have_happened() => Outcome::Unknown,
                Err(_) => Outcome::Refused,
            };
            drop(writing);
            let reply = reply?;
            if reply.succeeded {
                return Ok(reply);
            }
        }
        let success = vec![RequestOp { request: Some(operation) }];
        self.txn(TxnRequest { success, ..Default::default() }).await
    }
}

/// What the cache has for a key.
enum Found {
    Value(RangeResponse),
    /// Must be read from the server, and not be cached now.
    Busy,
    Nothing,
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, HashMap<Bytes, Entry>> {
        lock(&self.entries)
    }

    fn cached(&self, name: &Bytes) -> Found {
        let mut entries = self.lock();
        match entries.get(name) {
            None => Found::Nothing,
            Some(Entry::Owned(owned)) if !owned.session.is_certain() => Found::Busy,
            Some(Entry::Owned(owned)) if owned.writers > 0 => Found::Busy,
            Some(Entry::Owned(owned)) => Found::Value(RangeResponse {
                header: Some(owned.header),
                kvs: owned.kv.iter().cloned().collect(),
                more: false,
                count: i64::from(owned.kv.is_some()),
            }),
            Some(Entry::Revoked(until)) if Instant::now() < *until => Found::Busy,
            Some(Entry::Revoked(_)) => {
                entries.remove(name);
                Found::Nothing
            }
        }
    }

    /// A session that is alive.
    async fn session(&self) -> Result<Session, Error> {
        let _replacing = self.replacing.lock().await;
        if self.last_session().is_done() {
            let session = Session::with_ttl(&self.client, self.ttl).await?;
            *self.last_session() = session;
        }
        Ok(self.last_session().clone())
    }

    fn last_session(&self) -> MutexGuard<'_, Session> {
        lock(&self.session)
    }

    fn leasing_key(&self, name: &[u8]) -> Bytes {
        namespace::joined(&self.prefix, name)
    }

    /// The leasing keys of a range of keys.
    fn leasing_range(&self, (mut begin, mut end): (Bytes, Bytes)) -> (Bytes, Bytes) {
        namespace::add_to_range(&self.prefix, &mut begin, &mut end);
        (begin, end)
    }

    /// Waits until another client revokes the key, or the watch that would show it fails.
    async fn wait_until_revoked(&self, name: &Bytes, created: &ResponseHeader) {
        let mut changes = self.client.watch_after(Watch::key(self.leasing_key(name)), created);
        while let Ok(reply) = changes.next().await {
            let is_over = reply.events.iter().any(|event| {
                let is_revoke = event.kv.as_ref().is_some_and(|kv| kv.value == REVOKE);
                event.r#type() == EventType::Delete || is_revoke
            });
            if is_over {
                return;
            }
        }
    }

    /// Drops a key from the cache, and then deletes its leasing key, in this order.
    async fn rescind(&self, session: &Session, name: &Bytes, created: i64) {
        self.forget(name, created);
        let leasing_key = self.leasing_key(name);
        let is_this = key(leasing_key.clone()).create_revision_is(created);
        let request =
            Txn::new().when(is_this).delete_range(Delete::key(leasing_key)).into_request();
        // May be repeated: the condition holds for this very leasing key only.
        match session.requests().until_answered(request).await {
            Ok(reply) => session.depends_on(name, reply.header),
            // Writers would wait for this leasing key as long as its lease lives.
            Err(_) => drop(session.close().await),
        }
    }

    fn forget(&self, name: &Bytes, created: i64) {
        let mut entries = self.lock();
        let is_this = matches!(
            entries.get(name),
            Some(Entry::Owned(owned)) if owned.created == created
        );
        if is_this {
            entries.insert(name.clone(), Entry::Revoked(Instant::now() + REVOKED_PAUSE));
        }
        entries.retain(|_, entry| match entry {
            Entry::Owned(_) => true,
            Entry::Revoked(until) => Instant::now() < *until,
        });
    }

    /// Asks the owner of a leasing key to give it up, and waits for that.
    async fn revoke(&self, leasing_key: Bytes) -> Result<(), Error> {
        let revoke = Put::new(leasing_key.clone(), REVOKE).ignore_lease();
        let txn = Txn::new().when(key(leasing_key.clone()).exists()).put(revoke);
        let reply = self.client.txn(txn).await?;
        if !reply.succeeded {
            return Ok(());
        }
        next_event(&self.client, Watch::key(leasing_key).no_put(), reply.header).await
    }
}

/// A write to an owned key that is under way. The cache learns the outcome when this is dropped; that of an abandoned
/// call is unknown.
struct Writing {
    shared: Arc<Shared>,
    name: Bytes,
    created: i64,
    outcome: Outcome,
}

enum Outcome {
    Written(Option<(Option<KeyValue>, ResponseHeader)>),
    /// Certainly not written.
    Refused,
    /// This client did not own the key any more.
    Lost,
    Unknown,
}

impl Writing {
    /// `None` when this client does not own the key.
    fn begin(shared: &Arc<Shared>, name: &Bytes) -> Option<Self> {
        let mut entries = shared.lock();
        let Some(Entry::Owned(owned)) = entries.get_mut(name) else {
            return None;
        };
        owned.writers += 1;
        let (shared, name) = (shared.clone(), name.clone());
        Some(Writing { shared, name, created: owned.created, outcome: Outcome::Unknown })
    }
}

impl Drop for Writing {
    fn drop(&mut self) {
        let mut entries = self.shared.lock();
        let Some(Entry::Owned(owned)) = entries.get_mut(&self.name) else { return };
        if owned.created != self.created {
            return;
        }
        match std::mem::replace(&mut self.outcome, Outcome::Refused) {
            // Answers of several writes may come in any order.
            Outcome::Written(Some((kv, header))) if header.revision > owned.header.revision => {
                owned.session.depends_on(&self.name, Some(header));
                (owned.kv, owned.header, owned.writers) = (kv, header, owned.writers - 1);
            }
            Outcome::Written(Some(_)) | Outcome::Refused => owned.writers -= 1,
            // The write stays counted, so that no read gets the old value before it is dropped.
            Outcome::Written(None) | Outcome::Lost | Outcome::Unknown => {
                let session = owned.session.clone();
                drop(entries);
                self.shared.forget(&self.name, self.created);
                let (shared, name, created) =
                    (self.shared.clone(), self.name.clone(), self.created);
                let runtime = session.runtime().clone();
                runtime.spawn(async move { shared.rescind(&session, &name, created).await });
            }
        }
    }
}

/// The key after an own write, as it was read in the same transaction; none if it may not be cached.
fn written_kv(reply: &TxnResponse) -> Option<(Option<KeyValue>, ResponseHeader)> {
    match reply.responses.get(1)?.response.as_ref()? {
        Response::ResponseRange(read) => {
            let kv = read.kvs.first().cloned();
            let is_leased = kv.as_ref().is_some_and(|kv| kv.lease != 0);
            if is_leased { None } else { Some((kv, reply.header?)) }
        }
        Response::ResponsePut(_) | Response::ResponseDeleteRange(_) | Response::ResponseTxn(_) => {
            None
        }
    }
}

/// The answer to the only transaction within a transaction.
fn nested(reply: TxnResponse) -> Result<TxnResponse, Error> {
    match reply.responses.into_iter().next() {
        Some(ResponseOp { response: Some(Response::ResponseTxn(nested)) }) => {
            Ok(TxnResponse { header: reply.header, ..nested })
        }
        _ => Err(unexpected()),
    }
}

/// The condition that there is no leasing key in a range.
fn none_exists(begin: &Bytes, end: &Bytes) -> Compare {
    let condition: Condition = key(begin.clone());
    Compare {
        range_end: end.clone(),
        ..condition.compare(CompareResult::Equal, TargetUnion::CreateRevision(0))
    }
}

/// What a transaction might write, whichever way it goes.
fn written_ranges(request: &TxnRequest) -> Vec<(Bytes, Bytes)> {
    let mut ranges = Vec::new();
    for operation in request.success.iter().chain(&request.failure) {
        match &operation.request {
            Some(Request::RequestPut(put)) => ranges.push((put.key.clone(), Bytes::new())),
            Some(Request::RequestDeleteRange(delete)) => {
                ranges.push((delete.key.clone(), delete.range_end.clone()));
            }
            Some(Request::RequestTxn(nested)) => ranges.extend(written_ranges(nested)),
            Some(Request::RequestRange(_)) | None => {}
        }
    }
    ranges.sort_unstable();
    ranges.dedup();
    ranges
}

fn unexpected() -> Error {
    let text = "the answer does not fit the request".to_owned();
    Error::Rpc(RpcError::other(retcd_api::error::Code::Internal, text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_branch_may_write() {
        let inner = Txn::new().delete_range(Delete::prefix("c")).otherwise().put(Put::new("d", ""));
        let txn = Txn::new().put(Put::new("b", "")).range(Get::key("r")).otherwise().txn(inner);
        let written = written_ranges(&txn.put(Put::new("b", "")).into_request());
        let expected = [("b", ""), ("c", "d"), ("d", "")];
        assert_eq!(written, expected.map(|(begin, end)| (Bytes::from(begin), Bytes::from(end))));
    }
}
