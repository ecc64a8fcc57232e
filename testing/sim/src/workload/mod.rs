//! Workload: clients that call members and record the calls and their results.
//!
//! Each client uses one member, and another one after a call without reply. A request takes some steps to arrive, and
//! so does the reply; if the member crashes in between, or takes too long, the outcome is unknown.

pub(crate) mod locks;
pub(crate) mod operator;
mod requests;
pub(crate) mod watchers;

use std::collections::{BTreeMap, BTreeSet};

use retcd_api::etcdserverpb::InternalRaftRequest;
use retcd_api::raftpb::ConfChange;
use retcd_checkers::history::{Op, Outcome, Record};

use self::locks::LockClients;
use self::requests::CallResult;
use self::watchers::Watcher;
use crate::environment::{CALL_STEPS_MAX, Environment, Reply};
use crate::member::Member;
use crate::network::Network;

pub(crate) type Members = BTreeMap<u64, Member>;

const CLIENTS: usize = 5;
const WATCHERS: usize = 4;
pub(crate) const KEYS: [&str; 4] = ["k/0", "k/1", "k/2", "k/3"];

/// Leases are renewed by the leader, to which the member `own` forwards the call.
pub(crate) fn renew(
    call: u64,
    leases: Vec<i64>,
    own: u64,
    members: &mut Members,
    network: &Network,
    environment: &mut Environment,
) {
    let process = members.get(&own).and_then(|member| member.process.as_ref());
    let (leader, term) = process.map_or((0, 0), |process| {
        let raft = process.replica.raft();
        (raft.leader(), raft.term())
    });
    let is_reached =
        own == leader || network.connects(own, leader) && network.connects(leader, own);
    let now = environment.now;
    let is_able = |leader: &&mut Member| leader.is_up() && leader.paused_until(now).is_none();
    match members.get_mut(&leader).filter(|leader| is_reached && is_able(leader)) {
        Some(leader) => {
            let (leader, disk) = leader.parts();
            leader.keep_alive(call, leases, (own, term), disk, environment);
        }
        None => environment.reply(call, Reply::Unknown),
    }
}

pub(crate) struct Workload {
    clients: Vec<Client>,
    pub(crate) watchers: Vec<Watcher>,
    pub(crate) locks: LockClients,
    calls: BTreeMap<u64, Call>,
    /// Calls in transit to a member, by the step of their arrival.
    arriving: BTreeSet<(u64, u64)>,
    /// Results in transit to clients.
    returning: BTreeMap<(u64, u64), CallResult>,
    last_call: u64,
    last_value: u64,
    /// Leases that were granted, as far as clients know.
    leases: Vec<i64>,
    last_lease: i64,
    next_member: u64,
    /// The newest revision that a client has received.
    newest: i64,
    pub(crate) records: Vec<Record>,
    /// No new requests.
    pub(crate) is_quiet: bool,
    pub(crate) changes: usize,
}

#[derive(Default)]
struct Client {
    member: u64,
    /// The call that it waits for.
    call: Option<u64>,
    idle_until: u64,
    /// Key and revision of its last read, for a swap.
    seen: Option<(String, i64)>,
}

/// One call.
struct Call {
    client: usize,
    member: u64,
    /// The incarnation of the member that has the call; 0 while the request is in transit.
    incarnation: u64,
    action: Action,
    called: u64,
}

/// The request of a call.
#[derive(Debug, Clone)]
enum Action {
    Op(Op),
    Grant {
        lease: i64,
        ttl: i64,
    },
    KeepAlive {
        lease: i64,
        ttl: i64,
    },
    /// Reads all keys at an older revision.
    ReadAt(i64),
    Compact(i64),
    /// Changes users or roles.
    Users(Box<InternalRaftRequest>),
    Change(ConfChange),
}

impl Workload {
    pub(crate) fn new(seed: u64, members: u64) -> Self {
        let clients = (0..=CLIENTS)
            .map(|number| Client { member: 1 + number as u64 % members, ..Client::default() });
        Workload {
            clients: clients.collect(),
            watchers: (0..WATCHERS).map(Watcher::new).collect(),
            locks: LockClients::new(seed, members),
            calls: BTreeMap::new(),
            arriving: BTreeSet::new(),
            returning: BTreeMap::new(),
            last_call: 0,
            last_value: 0,
            leases: Vec::new(),
            last_lease: 0,
            next_member: members + 1,
            newest: 1,
            records: Vec::new(),
            is_quiet: false,
            changes: 0,
        }
    }

    pub(crate) fn step(
        &mut self,
        members: &mut Members,
        network: &Network,
        environment: &mut Environment,
    ) {
        self.time_out_calls(members, environment);
        if self.is_quiet {
            self.locks.end();
        } else {
            self.start_calls(members, environment);
            operator::publish_members(members, environment);
        }
        while let Some(&first) = self.arriving.first()
            && first.0 <= environment.now
        {
            self.arriving.remove(&first);
            let call = first.1;
            self.arrive(call, members, network, environment);
        }
        self.take_replies(members, environment);
        while let Some(first) = self.returning.first_entry()
            && first.key().0 <= environment.now
        {
            let ((_, call), result) = first.remove_entry();
            self.end(call, result, environment);
        }
        self.locks.step(members, network, environment);
    }

    /// Whether no call is pending.
    pub(crate) fn is_idle(&self) -> bool {
        self.calls.is_empty() && self.locks.is_idle()
    }

    /// Idle clients start calls.
    fn start_calls(&mut self, members: &Members, environment: &mut Environment) {
        for client in 0..self.clients.len() {
            let Client { call, idle_until, member, .. } = &self.clients[client];
            if call.is_some() || *idle_until > environment.now {
                continue;
            }
            let member = *member;
            let is_operator = client == CLIENTS;
            let action = if is_operator {
                self.clients[client].idle_until =
                    environment.now + 100 + environment.rng.below(300);
                let Some((member, change)) = self.next_change(members, environment) else {
                    continue;
                };
                self.clients[client].member = member;
                Action::Change(change)
            } else {
                self.next_request(client, &mut environment.rng)
            };
            let member = if is_operator { self.clients[client].member } else { member };
            if !environment.acts() {
                self.clients[client].idle_until = environment.now + 1 + environment.rng.below(20);
                continue;
            }
            self.last_call += 1;
            let called = environment.now;
            match &action {
                Action::Op(Op::Revoke { lease }) => {
                    environment.checkers.leases.revoke_called(*lease, called);
                }
                Action::Compact(revision) => {
                    environment.trace(format_args!("compacts at {revision}"));
                }
                _ => {}
            }
            environment.trace(format_args!("client {client} calls {member}: {action:?}"));
            self.calls
                .insert(self.last_call, Call { client, member, incarnation: 0, action, called });
            self.clients[client].call = Some(self.last_call);
            self.arriving.insert((called + environment.rng.below(4), self.last_call));
        }
    }

    /// A request arrives at its member.
    fn arrive(
        &mut self,
        id: u64,
        members: &mut Members,
        network: &Network,
        environment: &mut Environment,
    ) {
        let Some(call) = self.calls.get_mut(&id) else { return };
        let Some(member) = members.get_mut(&call.member).filter(|member| member.serves_clients())
        else {
            self.returning.insert((environment.now, id), CallResult::Failed("refused".to_owned()));
            return;
        };
        if let Some(until) = member.paused_until(environment.now) {
            self.arriving.insert((until, id));
            return;
        }
        let (process, disk) = member.parts();
        call.incarnation = process.incarnation;
        if let Action::KeepAlive { lease, .. } = call.action {
            let own = process.id;
            renew(id, vec![lease], own, members, network, environment);
            return;
        }
        requests::submit(id, &call.action, process, disk, environment);
    }

    /// Takes the replies of members.
    fn take_replies(&mut self, members: &Members, environment: &mut Environment) {
        for (id, reply) in std::mem::take(&mut environment.replies) {
            if id >= locks::FIRST_CALL {
                self.locks.renewed(id, &reply, environment);
                continue;
            }
            let Some(call) = self.calls.get(&id) else { continue };
            let Some(process) =
                members.get(&call.member).and_then(|member| member.process.as_ref())
            else {
                continue;
            };
            if process.incarnation == call.incarnation {
                let result = requests::result(&call.action, reply, process, environment);
                let at = environment.now + environment.rng.below(4);
                self.returning.insert((at, id), result);
            }
        }
    }

    /// Ends calls whose member has crashed, or that have waited for too long.
    fn time_out_calls(&mut self, members: &Members, environment: &Environment) {
        for (id, call) in &self.calls {
            let incarnation = members.get(&call.member).and_then(|member| member.process.as_ref());
            let is_broken = call.incarnation != 0
                && incarnation.is_none_or(|process| process.incarnation != call.incarnation);
            if is_broken || call.called + CALL_STEPS_MAX < environment.now {
                self.returning.entry((environment.now, *id)).or_insert(CallResult::Unknown);
            }
        }
    }

    /// A client receives the result of its call.
    fn end(&mut self, id: u64, result: CallResult, environment: &mut Environment) {
        let Some(Call { client, action, called, .. }) = self.calls.remove(&id) else { return };
        let now = environment.now;
        environment.trace(format_args!("client {client} gets {result:?}"));
        let state = &mut self.clients[client];
        state.call = None;
        state.idle_until = state.idle_until.max(now + 1 + environment.rng.below(20));
        let moves = environment.plan.round_trip_ms.is_some() && environment.rng.one_in(10);
        if moves || matches!(result, CallResult::Unknown | CallResult::Failed(_)) {
            let known: Vec<u64> = environment.known.iter().copied().collect();
            state.member = known[environment.rng.index(known.len())];
        }
        match (action, result) {
            (Action::Op(op), result) => self.record(client, op, called, result, environment),
            (Action::Grant { lease, ttl }, CallResult::Done) => {
                self.leases.push(lease);
                environment.lease_acknowledged(lease, called, ttl);
            }
            (Action::KeepAlive { lease, ttl }, CallResult::Done) => {
                environment.lease_acknowledged(lease, called, ttl);
            }
            (Action::KeepAlive { lease, .. }, CallResult::Refused(_)) => {
                self.miss(lease, called, environment);
            }
            (Action::Change(_), CallResult::Done) => self.changes += 1,
            _ => {}
        }
    }

    fn record(
        &mut self,
        client: usize,
        op: Op,
        called: u64,
        result: CallResult,
        environment: &mut Environment,
    ) {
        let now = environment.now;
        let (returned, outcome) = match result {
            CallResult::Answer(answer) => {
                self.newest = self.newest.max(answer.revision());
                if let Op::Revoke { lease } = &op {
                    environment.checkers.leases.report_gone(*lease, now);
                }
                if let (Op::Get { key }, retcd_checkers::history::Answer::Read { found, .. }) =
                    (&op, &answer)
                {
                    let revision = found.as_ref().map_or(0, |found| found.mod_revision);
                    self.clients[client].seen = Some((key.clone(), revision));
                }
                (now, Outcome::Ok(answer))
            }
            CallResult::Refused(reason) => {
                if let Op::PutLeased { lease, .. } | Op::Revoke { lease } = &op {
                    self.miss(*lease, called, environment);
                }
                (now, Outcome::Failed(reason))
            }
            CallResult::Failed(reason) => (now, Outcome::Failed(reason)),
            CallResult::Unknown | CallResult::Done => {
                (u64::MAX, Outcome::Unknown("no answer".to_owned()))
            }
        };
        self.records.push(Record { client, op, called, returned, outcome });
    }

    fn miss(&mut self, lease: i64, called: u64, environment: &mut Environment) {
        self.leases.retain(|&other| other != lease);
        let crate::checkers::Checkers { leases, violations, .. } = &mut environment.checkers;
        leases.missed(lease, called, environment.now, violations);
    }
}
