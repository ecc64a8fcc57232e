//! A client that wants a lock: one half of them call the lock service, the others use the recipes of the client library.
//!
//! Each runs as a program would: it starts a session, waits for the lock, writes under its guard, and gives the lock back. It
//! loses patience, too: then it drops the call and repeats it at another member, with the same lease.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::pin::pin;
use std::rc::Rc;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use prost::Message as _;
use retcd_api::error::RpcError;
use retcd_api::etcdserverpb as pb;
use retcd_api::etcdserverpb::request_op::Request as Op;
use retcd_api::etcdserverpb::response_op;
use retcd_api::mvccpb::KeyValue;
use retcd_checkers::history::{self, Outcome, Record};
use retcd_checkers::{GuardedWrite, Hold};
use retcd_client::Error;
use retcd_client::concurrency::queue_requests::{self, Connection, Found};
use retcd_lock_queue::{Held, if_created_at, removal};
use retcd_state_machine::Response;

use super::{Call, CallError, Outgoing, Payload, Shared};
use crate::environment::STEPS_PER_SECOND;
use crate::member::calls::{Answer, Request};
use crate::tasks::Slot;

const NAME: &str = "l";
/// The key that is written only by who has the lock.
const GUARDED_KEY: &[u8] = b"g";

#[derive(Clone)]
pub(super) struct Client {
    number: usize,
    /// The member that it uses.
    member: Cell<u64>,
    shared: Rc<RefCell<Shared>>,
}

/// A lease. Once this is dropped, it is not renewed any more.
struct Session {
    client: Client,
    lease: i64,
    is_over: Rc<Cell<bool>>,
}

impl Drop for Session {
    fn drop(&mut self) {
        self.is_over.set(true);
    }
}

impl Client {
    pub(super) fn new(number: usize, shared: Rc<RefCell<Shared>>) -> Self {
        Client { number, member: Cell::new(1), shared }
    }

    fn now(&self) -> u64 {
        self.shared.borrow().now
    }

    fn below(&self, end: u64) -> u64 {
        self.shared.borrow_mut().rng.below(end)
    }

    async fn sleep(&self, steps: u64) {
        let _: Option<()> = self.within(steps, std::future::pending()).await;
    }

    /// Drops the work after so many steps.
    async fn within<T>(&self, steps: u64, work: impl Future<Output = T>) -> Option<T> {
        let deadline = self.now() + steps;
        let mut work = pin!(work);
        poll_fn(|context| match work.as_mut().poll(context) {
            Poll::Ready(result) => Poll::Ready(Some(result)),
            Poll::Pending if self.now() >= deadline => Poll::Ready(None),
            Poll::Pending => Poll::Pending,
        })
        .await
    }

    fn use_another_member(&self) {
        let Shared { rng, members, .. } = &mut *self.shared.borrow_mut();
        self.member.set(members[rng.index(members.len())]);
    }

    fn call(&self, payload: Payload) -> Call {
        let mut shared = self.shared.borrow_mut();
        shared.last_call += 1;
        let (id, slot, member) = (shared.last_call, Slot::new(), self.member.get());
        shared.outgoing.push(Outgoing::Call { id, member, payload, slot: slot.clone() });
        Call { id, slot, is_ended: false, shared: self.shared.clone() }
    }

    /// Makes attempts as the client library does: what was not sent is sent again, a read also after other errors.
    async fn request(&self, request: Request, is_read: bool) -> Result<Answer, Error> {
        loop {
            let patience = 100 + self.below(300);
            let call = self.call(Payload::Request(request.clone()));
            let error = match self.within(patience, call).await {
                Some(Ok(answer)) => return Ok(answer),
                Some(Err(CallError::NotSent)) => None,
                Some(Err(CallError::Lost)) => Some(Error::ConnectionLost("reset".into())),
                Some(Err(CallError::Rpc(error))) => Some(Error::Rpc(error)),
                None => Some(Error::DeadlineExceeded { last_attempt: None }),
            };
            self.use_another_member();
            match error {
                Some(error) if !is_read || !error.may_have_happened() => {
                    return Err(error);
                }
                Some(_) | None => self.sleep(5).await,
            }
        }
    }

    async fn write(&self, request: pb::InternalRaftRequest) -> Result<Response, Error> {
        Ok(response(self.request(Request::Write(request.into()), false).await?))
    }

    pub(super) async fn run(self) {
        loop {
            if let Some(session) = self.start_session().await {
                while !session.is_over.get() && self.below(5) > 0 {
                    if self.number.is_multiple_of(2) {
                        session.use_service().await;
                    } else {
                        session.use_recipe().await;
                    }
                    self.sleep(self.below(50)).await;
                }
            }
            self.use_another_member();
            self.sleep(self.below(100)).await;
        }
    }

    async fn start_session(&self) -> Option<Session> {
        let ttl = 1 + self.below(4).cast_signed();
        let lease = {
            let mut shared = self.shared.borrow_mut();
            shared.last_lease += 1;
            shared.last_lease
        };
        let called = self.now();
        let lease_grant = Some(pb::LeaseGrantRequest { id: lease, ttl });
        let grant = pb::InternalRaftRequest { lease_grant, ..Default::default() };
        self.write(grant).await.ok()?;
        self.shared.borrow_mut().acknowledged.push((lease, called, ttl));
        let is_over = Rc::new(Cell::new(false));
        // Some do not renew their lease, as the server does not for calls without one.
        if self.below(4) > 0 {
            let renewing = Box::pin(self.clone().renew(lease, ttl, is_over.clone()));
            self.shared.borrow_mut().new_tasks.push(renewing);
        }
        Some(Session { client: self.clone(), lease, is_over })
    }

    async fn renew(self, lease: i64, ttl: i64, is_over: Rc<Cell<bool>>) {
        let interval = ttl.cast_unsigned() * STEPS_PER_SECOND / 3;
        while !is_over.get() {
            let called = self.now();
            match self.within(interval, self.call(Payload::KeepAlive(lease))).await {
                Some(Ok(_)) => {
                    self.shared.borrow_mut().acknowledged.push((lease, called, ttl));
                    self.sleep(interval).await;
                }
                Some(Err(CallError::Rpc(_))) => is_over.set(true),
                Some(Err(CallError::NotSent | CallError::Lost)) | None => {
                    self.use_another_member();
                    self.sleep(5).await;
                }
            }
        }
    }
}

impl Session {
    /// Waits for the lock with the lock service or the election service, whose queues are the same.
    async fn use_service(&self) {
        let client = &self.client;
        let (called, held) = loop {
            let called = client.now();
            let patience = 10 + client.below(if client.below(3) == 0 { 600 } else { 100 });
            let request = Request::Acquire { name: NAME, lease: self.lease };
            let call = client.call(Payload::Request(request));
            match client.within(patience, call).await {
                Some(Ok(Answer::Acquired(Some(held)))) => break (called, held),
                Some(Ok(_) | Err(CallError::Rpc(RpcError::LeaseNotFound))) => return,
                Some(Err(_)) => {}
                // It crashes, and its lease ends.
                None if client.below(6) == 0 => self.is_over.set(true),
                None => client.shared.borrow_mut().log.repeated_calls += 1,
            }
            if self.is_over.get() {
                return;
            }
            client.use_another_member();
        };
        let Held { key, create_revision, .. } = held;
        self.hold(&key, create_revision, called).await;
        match client.below(6) {
            // It crashes, and its lease ends.
            0 => self.is_over.set(true),
            1 => self.unlock(key).await,
            _ => queue_requests::remove(self, removal(&key, create_revision)).await,
        }
    }

    /// Deletes the key whoever has put it. A request without an answer may do that later, so the key must not be put again.
    async fn unlock(&self, key: Bytes) {
        let delete_range = Some(pb::DeleteRangeRequest { key, ..Default::default() });
        let delete = pb::InternalRaftRequest { delete_range, ..Default::default() };
        if self.client.write(delete).await.is_err() {
            self.is_over.set(true);
        }
    }

    /// Waits for the lock as `Mutex` and `Election` do.
    async fn use_recipe(&self) {
        let client = &self.client;
        let prefix = Bytes::from(format!("{NAME}/"));
        let called = client.now();
        let Found { place, is_first, .. } =
            match queue_requests::join(self, &prefix, self.lease, Bytes::new()).await {
                Ok(found) => found,
                Err(error) => {
                    if error.may_have_happened() {
                        queue_requests::leave(self, &prefix, self.lease).await;
                    }
                    return;
                }
            };
        let waiting = async {
            place.wait_for_older_keys(self, &prefix).await?;
            if place.create_revision % 2 == 0 {
                return place.is_queued(self).await;
            }
            // Applications check their guard with a transaction, which must be as current.
            let own = pb::RangeRequest { key: place.name.clone(), ..Default::default() };
            let check = if_created_at(&place.name, place.create_revision, Op::RequestRange(own));
            Ok(self.txn(check).await?.succeeded)
        };
        if is_first
            || matches!(client.within(20 + client.below(500), waiting).await, Some(Ok(true)))
        {
            self.hold(&place.name, place.create_revision, called).await;
        }
        queue_requests::remove(self, place.removal()).await;
    }

    /// Has the lock for a while, and writes under its guard.
    async fn hold(&self, key: &Bytes, token: i64, called: u64) {
        let client = &self.client;
        let number = {
            let mut shared = client.shared.borrow_mut();
            let hold = Hold {
                client: client.number,
                name: NAME.to_owned(),
                lease: self.lease,
                token,
                called,
                since: shared.now,
                until: u64::MAX,
            };
            shared.log.holds.push(hold);
            shared.log.holds.len() - 1
        };
        for _ in 0..client.below(4) {
            client.sleep(client.below(15)).await;
            self.write_guarded(key, token).await;
        }
        client.sleep(client.below(15)).await;
        let mut shared = client.shared.borrow_mut();
        shared.log.holds[number].until = shared.now;
    }

    /// The recipes read their own keys to learn whether they still have the lock: that must not be an old state.
    fn record_read(&self, called: u64, revision: i64, kv: Option<&KeyValue>) {
        // The values of these keys are empty, so it does not matter that they were not asked for.
        let Some(kv) = kv else { return };
        let mut shared = self.client.shared.borrow_mut();
        let read = Record {
            client: self.client.number,
            op: history::Op::Get { key: String::from_utf8_lossy(&kv.key).into_owned() },
            called,
            returned: shared.now,
            outcome: Outcome::Ok(history::Answer::Read { revision, found: Some(kv.into()) }),
        };
        shared.log.reads.push(read);
    }

    async fn write_guarded(&self, key: &Bytes, token: i64) {
        let value = {
            let mut shared = self.client.shared.borrow_mut();
            shared.last_value += 1;
            format!("g{}", shared.last_value)
        };
        let key_of_value = Bytes::from_static(GUARDED_KEY);
        let put = pb::PutRequest { key: key_of_value, value: value.into(), ..Default::default() };
        let request = if_created_at(key, token, Op::RequestPut(put));
        let Ok(reply) = self.txn(request).await else { return };
        if reply.succeeded {
            let revision = reply.header.map_or(0, |header| header.revision);
            let write = GuardedWrite { token, revision };
            self.client.shared.borrow_mut().log.guarded_writes.push(write);
        }
    }
}

/// The first key that a transaction has read; `None` if it has read none.
fn found(reply: &pb::TxnResponse) -> Option<&KeyValue> {
    match reply.responses.first()?.response.as_ref()? {
        response_op::Response::ResponseRange(range) => range.kvs.first(),
        response_op::Response::ResponsePut(_)
        | response_op::Response::ResponseDeleteRange(_)
        | response_op::Response::ResponseTxn(_) => None,
    }
}

fn response(answer: Answer) -> Response {
    match answer {
        Answer::Response(response) => response,
        Answer::Deleted | Answer::Acquired(_) => unreachable!("the answer to another request"),
    }
}

fn header(revision: i64) -> pb::ResponseHeader {
    pb::ResponseHeader { revision, ..Default::default() }
}

impl Connection for Session {
    async fn txn(&self, request: pb::TxnRequest) -> Result<pb::TxnResponse, Error> {
        let is_read = retcd_state_machine::check::is_read_only(&request);
        let called = self.client.now();
        let Response { revision, body } =
            response(self.client.request(Request::Txn(request), is_read).await?);
        let reply = pb::TxnResponse::decode(&*body).expect("an answer of our own");
        if is_read {
            self.record_read(called, revision, found(&reply));
        }
        Ok(pb::TxnResponse { header: Some(header(revision)), ..reply })
    }

    async fn range(&self, request: pb::RangeRequest) -> Result<pb::RangeResponse, Error> {
        let (called, is_one_key) = (self.client.now(), request.range_end.is_empty());
        let Response { revision, body } =
            response(self.client.request(Request::Range(request), true).await?);
        let reply = pb::RangeResponse::decode(&*body).expect("an answer of our own");
        if is_one_key {
            self.record_read(called, revision, reply.kvs.first());
        }
        Ok(pb::RangeResponse { header: Some(header(revision)), ..reply })
    }

    async fn deletion(&self, key: Bytes, revision: i64) -> Result<(), Error> {
        self.client.request(Request::Deletion(key, revision), true).await.map(drop)
    }

    async fn pause(&self, duration: Duration) {
        let millis = u64::try_from(duration.as_millis()).expect("a short pause");
        self.client.sleep(millis * STEPS_PER_SECOND / 1000).await;
    }

    fn is_done(&self) -> bool {
        self.is_over.get()
    }
}
