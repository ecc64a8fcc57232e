//! Calls of the lock and election services, and the requests of the client library's recipes, as the member serves them.
//!
//! The lock queue is the one that ships. Its futures are polled here, and what they need of the member is done between two
//! polls. A call that its client gives up is dropped, as in the server.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll};

use bytes::Bytes;
use retcd_api::error::RpcError;
use retcd_api::etcdserverpb as pb;
use retcd_api::etcdserverpb::watch_request::RequestUnion;
use retcd_lock_queue::{Held, LockQueue};
use retcd_replica::Outcome;
use retcd_state_machine::auth::Identity;
use retcd_state_machine::watch::StreamId;
use retcd_state_machine::{Reader, Response, check};

use super::Process;
use crate::disk::Disk;
use crate::environment::{CALL_STEPS_MAX, Environment, clock};
use crate::tasks::{Slot, Task, poll};
use crate::watch;

/// Ids of what calls wait for begin here, so that they differ from those of calls.
const FIRST_ID: u64 = 1 << 63;

#[derive(Debug, Clone)]
pub(crate) enum Request {
    /// A write other than a transaction.
    Write(Box<pb::InternalRaftRequest>),
    Txn(pb::TxnRequest),
    Range(pb::RangeRequest),
    /// Waits until this key is deleted at this revision or later.
    Deletion(Bytes, i64),
    /// Waits for a lock or a leadership.
    Acquire {
        name: &'static str,
        lease: i64,
    },
}

#[derive(Debug)]
pub(crate) enum Answer {
    Response(Response),
    Deleted,
    /// `None`: the key was lost while it waited.
    Acquired(Option<Held>),
}

pub(crate) type Result<T> = std::result::Result<T, RpcError>;

/// The calls that a process serves.
pub(super) struct Calls {
    running: BTreeMap<u64, Running>,
    follow_ups: Vec<Task<()>>,
    watching: Vec<Watching>,
    /// What calls wait for, by its id.
    awaited: BTreeMap<u64, Slot<Outcome>>,
    shared: Rc<RefCell<Shared>>,
}

struct Running {
    task: Task<Result<Answer>>,
    notified_at: Rc<Cell<u64>>,
}

struct Watching {
    stream: StreamId,
    bytes: Vec<u8>,
    slot: Slot<()>,
}

#[derive(Default)]
struct Shared {
    now: u64,
    last_id: u64,
    needs: Vec<Need>,
    cancelled: Vec<u64>,
}

/// What a call needs of its process.
enum Need {
    Proposal(Option<(u64, Slot<Outcome>)>, Box<pb::InternalRaftRequest>),
    ReadBarrier(u64, Slot<Outcome>),
    Watch(Vec<pb::WatchCreateRequest>, Slot<()>),
    FollowUp(Task<()>),
}

/// The member, for one call.
#[derive(Clone)]
struct LocalMember {
    reader: Reader,
    shared: Rc<RefCell<Shared>>,
    /// When the last watch of the call has ended.
    notified_at: Rc<Cell<u64>>,
}

/// A proposal or a read that waits for its answer, at most for the request timeout.
struct Pending {
    id: u64,
    slot: Slot<Outcome>,
    deadline: u64,
    is_answered: bool,
    shared: Rc<RefCell<Shared>>,
}

impl Future for Pending {
    type Output = Outcome;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Outcome> {
        let polled = Pin::new(&mut self.slot).poll(context);
        self.is_answered = polled.is_ready();
        if polled.is_pending() && self.shared.borrow().now > self.deadline {
            return Poll::Ready(Err(RpcError::Timeout));
        }
        polled
    }
}

impl Drop for Pending {
    fn drop(&mut self) {
        if !self.is_answered {
            self.shared.borrow_mut().cancelled.push(self.id);
        }
    }
}

impl LocalMember {
    fn need(&self, need: Need) {
        self.shared.borrow_mut().needs.push(need);
    }

    fn pending(&self) -> Pending {
        let mut shared = self.shared.borrow_mut();
        shared.last_id += 1;
        Pending {
            id: FIRST_ID | shared.last_id,
            slot: Slot::new(),
            deadline: shared.now + CALL_STEPS_MAX,
            is_answered: false,
            shared: self.shared.clone(),
        }
    }

    fn write(&self, request: pb::InternalRaftRequest) -> Pending {
        let pending = self.pending();
        let waiter = (pending.id, pending.slot.clone());
        self.need(Need::Proposal(Some(waiter), request.into()));
        pending
    }

    async fn wait_for_events(&self, watchers: Vec<pb::WatchCreateRequest>) {
        let slot = Slot::new();
        self.need(Need::Watch(watchers, slot.clone()));
        slot.await;
        self.notified_at.set(self.shared.borrow().now);
    }

    async fn serve(self, request: Request) -> Result<Answer> {
        use retcd_lock_queue::Member as _;

        let response = match request {
            Request::Write(request) => self.write(*request).await?,
            Request::Txn(txn) if check::is_read_only(&txn) => {
                if !check::is_serializable(&txn) {
                    self.read_barrier().await?;
                }
                self.read(&txn).await?
            }
            Request::Txn(txn) => self.write(of_txn(txn)).await?,
            Request::Range(range) => {
                self.read_barrier().await?;
                self.reader.range(&range).expect("the present revision can be read")
            }
            Request::Deletion(key, start_revision) => {
                let filters = vec![pb::watch_create_request::FilterType::Noput.into()];
                let watcher =
                    pb::WatchCreateRequest { key, start_revision, filters, ..Default::default() };
                self.wait_for_events(vec![watcher]).await;
                return Ok(Answer::Deleted);
            }
            Request::Acquire { name, lease } => {
                let queue = LockQueue::new(name.as_bytes());
                let held = retcd_lock_queue::acquire(&self, queue, lease, Bytes::new()).await?;
                return Ok(Answer::Acquired(held));
            }
        };
        Ok(Answer::Response(response))
    }
}

fn of_txn(txn: pb::TxnRequest) -> pb::InternalRaftRequest {
    pb::InternalRaftRequest { txn: Some(txn), ..Default::default() }
}

impl retcd_lock_queue::Member for LocalMember {
    type Pending = Pending;

    async fn propose(&self, request: &pb::TxnRequest) -> Result<(Pending, Option<Identity>)> {
        Ok((self.write(of_txn(request.clone())), None))
    }

    fn propose_detached(&self, request: &pb::TxnRequest, _: Option<&Identity>) {
        self.need(Need::Proposal(None, of_txn(request.clone()).into()));
    }

    fn follow_up(
        &self,
        pending: Pending,
        _: Option<Identity>,
        next: impl FnOnce(&Response) -> Option<pb::TxnRequest> + Send + 'static,
    ) {
        let member = self.clone();
        self.need(Need::FollowUp(Box::pin(async move {
            let Ok(response) = pending.await else { return };
            if let Some(request) = next(&response) {
                member.propose_detached(&request, None);
            }
        })));
    }

    async fn read_barrier(&self) -> Result<()> {
        let pending = self.pending();
        self.need(Need::ReadBarrier(pending.id, pending.slot.clone()));
        pending.await.map(drop)
    }

    async fn read(&self, request: &pb::TxnRequest) -> Result<Response> {
        Ok(self.reader.txn_read_only(request).expect("the present revision can be read"))
    }

    async fn watch(&self, watchers: [pb::WatchCreateRequest; 2]) -> Result<()> {
        self.wait_for_events(watchers.into()).await;
        Ok(())
    }
}

impl Calls {
    pub(super) fn new() -> Self {
        Calls {
            running: BTreeMap::new(),
            follow_ups: Vec::new(),
            watching: Vec::new(),
            awaited: BTreeMap::new(),
            shared: Rc::default(),
        }
    }

    pub(super) fn has_watchers(&self) -> bool {
        !self.watching.is_empty()
    }

    /// Returns the outcome if no call here waits for it.
    pub(super) fn answer(&mut self, id: u64, outcome: Outcome) -> Option<Outcome> {
        if id < FIRST_ID {
            return Some(outcome);
        }
        if let Some(slot) = self.awaited.remove(&id) {
            slot.fill(outcome);
        }
        None
    }
}

impl Process {
    /// A request of a client arrives.
    pub(crate) fn call(&mut self, id: u64, request: Request) {
        let (calls, reader) = (&mut self.local.calls, self.reader.clone());
        let notified_at = Rc::default();
        let member = LocalMember {
            reader,
            shared: calls.shared.clone(),
            notified_at: Rc::clone(&notified_at),
        };
        calls.running.insert(id, Running { task: Box::pin(member.serve(request)), notified_at });
    }

    /// The client has given the call up.
    pub(crate) fn cancel(&mut self, id: u64) {
        self.local.calls.running.remove(&id);
    }

    /// One step of all calls. Returns the results of those that end.
    pub(crate) fn serve(
        &mut self,
        disk: &mut Disk,
        environment: &mut Environment,
    ) -> Vec<(u64, Result<Answer>)> {
        self.notify_calls(environment);
        let calls = &mut self.local.calls;
        calls.shared.borrow_mut().now = environment.now;
        let mut ended = Vec::new();
        for (id, running) in &mut calls.running {
            let Some(result) = poll(&mut running.task) else { continue };
            if let Ok(Answer::Acquired(Some(held))) = &result {
                environment.checkers.locks.reported(self.id, held, running.notified_at.get());
            }
            ended.push((*id, result));
        }
        for (id, _) in &ended {
            calls.running.remove(id);
        }
        calls.follow_ups.retain_mut(|task| poll(task).is_none());
        let needs = std::mem::take(&mut calls.shared.borrow_mut().needs);
        for need in needs {
            self.satisfy(need, disk, environment);
        }
        let mut cancelled = std::mem::take(&mut self.local.calls.shared.borrow_mut().cancelled);
        if !cancelled.is_empty() {
            cancelled.sort_unstable();
            self.replica.forget_reads(&cancelled);
            for id in &cancelled {
                self.local.calls.awaited.remove(id);
            }
            self.local.requests.cancelled.extend(cancelled);
            self.local.requests.cancelled.sort_unstable();
        }
        ended
    }

    fn satisfy(&mut self, need: Need, disk: &mut Disk, environment: &mut Environment) {
        match need {
            Need::Proposal(waiter, request) => {
                environment.checkers.locks.proposed(&request, environment.now);
                let id = waiter.map(|(id, slot)| {
                    self.local.calls.awaited.insert(id, slot);
                    id
                });
                self.local.propose(id, *request, None, environment.now);
            }
            Need::ReadBarrier(_, slot) if self.replica.is_linearizable() => {
                slot.fill(Ok(Response::default()));
            }
            Need::ReadBarrier(id, slot) => {
                self.local.calls.awaited.insert(id, slot);
                self.with(disk, environment, |replica, around| replica.join_reads(id, around));
            }
            Need::Watch(watchers, slot) => {
                let stream = self.hub.open_stream(clock(100), self.clock(environment.now));
                for watcher in watchers {
                    watch::request(self, stream, RequestUnion::CreateRequest(watcher));
                }
                self.local.calls.watching.push(Watching { stream, bytes: Vec::new(), slot });
            }
            Need::FollowUp(task) => self.local.calls.follow_ups.push(task),
        }
    }

    /// Passes events on to the calls that wait for them.
    fn notify_calls(&mut self, environment: &mut Environment) {
        if self.local.calls.watching.is_empty() {
            return;
        }
        watch::turn(self, environment);
        let Process { hub, local, .. } = self;
        local.calls.watching.retain_mut(|Watching { stream, bytes, slot }| {
            if let Some(output) = hub.take_output(*stream, usize::MAX) {
                bytes.extend_from_slice(&output);
            }
            let responses = watch::cut(bytes);
            let is_over =
                responses.iter().any(|response| response.canceled || !response.events.is_empty());
            if is_over {
                slot.fill(());
            }
            let is_done = is_over || slot.is_forgotten();
            if is_done {
                hub.close_stream(*stream);
            }
            !is_done
        });
    }
}
