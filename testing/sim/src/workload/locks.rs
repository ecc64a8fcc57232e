//! Calls of the clients that want the same lock, on their way to members and back.
//!
//! A client may give a call up. Its member learns of that later, or when it goes on after a pause.

mod client;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll};

use retcd_api::error::RpcError;
use retcd_checkers::history::Record;
use retcd_checkers::{GuardedWrite, Hold, Rng};
use retcd_state_machine::Response;

use self::client::Client;
use super::{Members, renew};
use crate::environment::{Environment, Reply};
use crate::member::calls::{Answer, Request};
use crate::network::Network;
use crate::tasks::{Slot, Task, poll};

const CLIENTS: usize = 4;
/// Ids of calls and leases begin here, so that they differ from those of other clients.
pub(super) const FIRST_CALL: u64 = 1 << 62;
const FIRST_LEASE: i64 = 1 << 32;

/// What the clients have seen.
#[derive(Debug, Default)]
pub(crate) struct Log {
    /// Each lasts until the client gives the lock back, or its lease may be over.
    pub(crate) holds: Vec<Hold>,
    pub(crate) guarded_writes: Vec<GuardedWrite>,
    /// What the recipes have read about their own keys.
    pub(crate) reads: Vec<Record>,
    /// Calls that a client gave up to repeat them.
    pub(crate) repeated_calls: usize,
}

/// All clients, and the way between them and the members.
pub(crate) struct LockClients {
    tasks: Vec<Task<()>>,
    shared: Rc<RefCell<Shared>>,
    /// Calls without a result yet.
    calls: BTreeMap<u64, Sent>,
    /// By the step of their arrival. A call arrives before its end.
    arriving: BTreeMap<(u64, u64, Packet), Option<Payload>>,
    returning: BTreeMap<(u64, u64), CallResult>,
}

struct Shared {
    now: u64,
    rng: Rng,
    members: Vec<u64>,
    last_call: u64,
    last_lease: i64,
    last_value: u64,
    outgoing: Vec<Outgoing>,
    new_tasks: Vec<Task<()>>,
    /// Grants and renewals of leases that have succeeded: lease, time of the call, seconds to live.
    acknowledged: Vec<(i64, u64, i64)>,
    log: Log,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Packet {
    Call,
    Cancellation,
}

#[derive(Debug)]
enum Payload {
    Request(Request),
    KeepAlive(i64),
}

enum Outgoing {
    Call { id: u64, member: u64, payload: Payload, slot: Slot<CallResult> },
    Cancellation(u64),
}

struct Sent {
    member: u64,
    /// The incarnation of the member that has the call; 0 while the request is in transit.
    incarnation: u64,
    arrives_at: u64,
    /// `None`: the client has given it up.
    slot: Option<Slot<CallResult>>,
}

#[derive(Debug)]
enum CallError {
    /// The request did not reach a member.
    NotSent,
    /// The connection broke.
    Lost,
    Rpc(RpcError),
}

type CallResult = Result<Answer, CallError>;

impl LockClients {
    pub(super) fn new(seed: u64, members: u64) -> Self {
        let shared = Rc::new(RefCell::new(Shared {
            now: 0,
            rng: Rng::from_seed(!seed),
            members: (1..=members).collect(),
            last_call: FIRST_CALL,
            last_lease: FIRST_LEASE,
            last_value: 0,
            outgoing: Vec::new(),
            new_tasks: Vec::new(),
            acknowledged: Vec::new(),
            log: Log::default(),
        }));
        let client = |number| Client::new(number, Rc::clone(&shared));
        let tasks = (0..CLIENTS).map(|number| Box::pin(client(number).run()) as Task<()>).collect();
        LockClients {
            tasks,
            shared,
            calls: BTreeMap::new(),
            arriving: BTreeMap::new(),
            returning: BTreeMap::new(),
        }
    }

    /// All clients end: their connections break.
    pub(super) fn end(&mut self) {
        self.tasks.clear();
    }

    pub(super) fn is_idle(&self) -> bool {
        self.calls.is_empty()
    }

    pub(crate) fn with_log<T>(&self, read: impl FnOnce(&mut Log) -> T) -> T {
        read(&mut self.shared.borrow_mut().log)
    }

    pub(super) fn step(
        &mut self,
        members: &mut Members,
        network: &Network,
        environment: &mut Environment,
    ) {
        let now = environment.now;
        {
            let mut shared = self.shared.borrow_mut();
            shared.now = now;
            shared.members.clear();
            shared.members.extend(environment.known.iter().copied());
        }
        self.tasks.retain_mut(|task| poll(task).is_none());
        self.tasks.append(&mut self.shared.borrow_mut().new_tasks);
        let acknowledged = std::mem::take(&mut self.shared.borrow_mut().acknowledged);
        for (lease, called, ttl) in acknowledged {
            environment.lease_acknowledged(lease, called, ttl);
        }
        let outgoing = std::mem::take(&mut self.shared.borrow_mut().outgoing);
        for outgoing in outgoing {
            self.send(outgoing, environment);
        }
        while let Some(first) = self.arriving.first_entry()
            && first.key().0 <= now
        {
            let ((_, id, packet), payload) = first.remove_entry();
            self.arrive(id, packet, payload, members, network, environment);
        }
        self.serve(members, environment);
        while let Some(first) = self.returning.first_entry()
            && first.key().0 <= now
        {
            let ((_, id), result) = first.remove_entry();
            let Some(call) = self.calls.remove(&id) else { continue };
            if let Some(slot) = call.slot {
                environment.trace(format_args!("lock call {id} gets {result:?}"));
                slot.fill(result);
            }
        }
    }

    fn send(&mut self, outgoing: Outgoing, environment: &mut Environment) {
        let now = environment.now;
        match outgoing {
            Outgoing::Call { id, member, payload, slot } => {
                environment.trace(format_args!("lock call {id} to {member}: {payload:?}"));
                let is_left_out = matches!(payload, Payload::Request(_)) && !environment.acts();
                let arrives_at = now + environment.rng.below(4);
                let sent = Sent { member, incarnation: 0, arrives_at, slot: Some(slot) };
                self.calls.insert(id, sent);
                if is_left_out {
                    self.returning.insert((arrives_at, id), Err(CallError::NotSent));
                } else {
                    self.arriving.insert((arrives_at, id, Packet::Call), Some(payload));
                }
            }
            Outgoing::Cancellation(id) => {
                let Some(call) = self.calls.get_mut(&id) else { return };
                call.slot = None;
                // Sometimes the connection is dead, which the member finds out late.
                let is_dead = !environment.is_calm && environment.rng.one_in(4);
                let delay = environment.rng.below(if is_dead { 300 } else { 4 });
                let arrives_at = call.arrives_at.max(now + delay);
                environment
                    .trace(format_args!("lock call {id} is given up, known at {arrives_at}"));
                self.arriving.insert((arrives_at, id, Packet::Cancellation), None);
            }
        }
    }

    fn arrive(
        &mut self,
        id: u64,
        packet: Packet,
        payload: Option<Payload>,
        members: &mut Members,
        network: &Network,
        environment: &mut Environment,
    ) {
        let now = environment.now;
        let Some(call) = self.calls.get_mut(&id) else { return };
        let Some(member) = members.get_mut(&call.member).filter(|member| member.serves_clients())
        else {
            self.returning.insert((now, id), Err(CallError::NotSent));
            return;
        };
        if let Some(until) = member.paused_until(now) {
            // When it goes on, it works on its calls before it learns that a client has given one up.
            let delay = if packet == Packet::Cancellation { environment.rng.below(50) } else { 0 };
            self.arriving.insert((until + delay, id, packet), payload);
            return;
        }
        let (process, _) = member.parts();
        match payload {
            None => {
                process.cancel(id);
                self.calls.remove(&id);
            }
            Some(Payload::Request(request)) => {
                call.incarnation = process.incarnation;
                process.call(id, request);
            }
            Some(Payload::KeepAlive(lease)) => {
                call.incarnation = process.incarnation;
                let own = process.id;
                renew(id, vec![lease], own, members, network, environment);
            }
        }
    }

    /// The result of a keep-alive.
    pub(super) fn renewed(&mut self, id: u64, reply: &Reply, environment: &mut Environment) {
        let result = match reply {
            Reply::Renewed | Reply::Applied(_) => Ok(Answer::Response(Response::default())),
            Reply::Refused(_) => Err(CallError::Rpc(RpcError::LeaseNotFound)),
            Reply::Failed(_) | Reply::ReadReady | Reply::Unknown => Err(CallError::Lost),
        };
        self.returning.insert((environment.now + environment.rng.below(4), id), result);
    }

    /// Has the members work on their calls, and ends those whose member has crashed.
    fn serve(&mut self, members: &mut Members, environment: &mut Environment) {
        let now = environment.now;
        for member in members.values_mut() {
            // The client threads may have to wait for the processor.
            if !member.is_up() || member.paused_until(now).is_some() || environment.rng.one_in(4) {
                continue;
            }
            let (process, disk) = member.parts();
            for (id, result) in process.serve(disk, environment) {
                let result = result.map_err(CallError::Rpc);
                self.returning.insert((now + environment.rng.below(4), id), result);
            }
        }
        for (id, call) in &self.calls {
            let process = members.get(&call.member).and_then(|member| member.process.as_ref());
            let is_broken = call.incarnation != 0
                && process.is_none_or(|process| process.incarnation != call.incarnation);
            if is_broken {
                self.returning.entry((now, *id)).or_insert(Err(CallError::Lost));
            }
        }
    }
}

/// A call that waits for its result. Dropping it before gives the call up.
struct Call {
    id: u64,
    slot: Slot<CallResult>,
    is_ended: bool,
    shared: Rc<RefCell<Shared>>,
}

impl Future for Call {
    type Output = CallResult;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<CallResult> {
        let polled = Pin::new(&mut self.slot).poll(context);
        self.is_ended = polled.is_ready();
        polled
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        if !self.is_ended {
            self.shared.borrow_mut().outgoing.push(Outgoing::Cancellation(self.id));
        }
    }
}
