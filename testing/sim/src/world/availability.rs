//! Availability: a cluster without faults serves reads, keeps leases and replaces its leader, at any distance and while its
//! members apply nothing. Beside a member whose disk hangs, every call is answered or failed in time.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use retcd_api::etcdserverpb as pb;

use super::World;
use crate::environment::{CALL_STEPS_MAX, ELECTION_STEPS, Environment, Reply, STEPS_PER_SECOND};
use crate::member::{HungDisk, Member, Process};
use crate::network::one_way_steps;
use crate::workload::renew;

/// Ids of the probes' calls, and of their leases, so that they differ from all others.
const CALLS: Range<u64> = 1 << 60..1 << 61;
const FIRST_LEASE: i64 = 1 << 50;
const TTL_SECS: u64 = 4;

/// Calls that must succeed within the request timeout.
#[derive(Default)]
pub(crate) struct Probes {
    last_call: u64,
    /// What each call is, and when it began.
    open: BTreeMap<u64, (String, u64)>,
    pub(crate) leases_kept: usize,
    pub(crate) fast_failovers: usize,
}

impl Probes {
    fn begin(&mut self, what: String, now: u64) -> u64 {
        self.last_call += 1;
        self.open.insert(CALLS.start + self.last_call, (what, now));
        CALLS.start + self.last_call
    }

    /// Takes the results of probes out of the replies.
    pub(super) fn take(&mut self, environment: &mut Environment) {
        let Environment { replies, checkers, now, .. } = environment;
        replies.retain(|(call, reply)| {
            let Some((what, _)) = self.open.remove(call) else { return !CALLS.contains(call) };
            if !matches!(reply, Reply::ReadReady | Reply::Renewed | Reply::Applied(_)) {
                checkers
                    .violations
                    .push(format!("beside a healthy quorum, {what} ends in {reply:?}"));
            }
            false
        });
        if let Some((what, began)) = self.open.values().next()
            && began + CALL_STEPS_MAX < *now
        {
            checkers.violations.push(format!("beside a healthy quorum, {what} gets no answer"));
        }
    }
}

impl World {
    /// To be called when the faults are over and the clients are quiet.
    pub(crate) fn check_availability(&mut self) {
        // Until the last calls, membership changes and transfers have ended.
        self.run(4 * CALL_STEPS_MAX);
        self.check_reads();
        // Checkpoints are cleared through the log.
        if !self.environment.plan.has_checkpoints {
            self.check_renewals();
        }
        self.check_hung_disk();
        self.check_failover();
    }

    fn check_reads(&mut self) {
        for id in self.serving().repeat(3) {
            self.probe_read(id);
            self.run(7);
        }
        self.wait_for_probes();
    }

    fn probe_read(&mut self, id: u64) -> u64 {
        let call = self.probes.begin(format!("a read at {id}"), self.environment.now);
        if let Some(member) = self.members.get_mut(&id) {
            let (process, disk) = member.parts();
            process.read_barrier(call, disk, &mut self.environment);
        }
        call
    }

    /// One stream renews all leases for longer than their TTL.
    fn check_renewals(&mut self) {
        let count = if self.environment.plan.seed.is_multiple_of(16) { 2000 } else { 20 };
        let leases: Vec<i64> = (FIRST_LEASE..).take(count).collect();
        for &id in &leases {
            let grant = pb::LeaseGrantRequest { id, ttl: TTL_SECS.cast_signed() };
            let now = self.environment.now;
            let call = self.probes.begin(format!("the grant of {id}"), now);
            let Some(leader) = self.leader() else { return };
            leader.propose(
                call,
                pb::InternalRaftRequest { lease_grant: Some(grant), ..<_>::default() },
                now,
            );
        }
        self.wait_for_probes();
        let interval = TTL_SECS * STEPS_PER_SECOND / 3;
        self.stall_applies(5 * interval);
        let serving = self.serving();
        for &id in serving.iter().cycle().take(5) {
            let call = self.probes.begin(format!("a keep-alive at {id}"), self.environment.now);
            let World { members, network, environment, .. } = self;
            renew(call, leases.clone(), id, members, network, environment);
            self.run(interval);
        }
        self.wait_for_probes();
        self.probes.leases_kept += count;
    }

    /// A disk of the leader or of a follower hangs. Another member leads, every member knows it, and
    /// each one serves reads, writes and renewals unless it knows that it is blocked.
    fn check_hung_disk(&mut self) {
        let Some(status) = self.leader().map(|leader| leader.replica.status()) else { return };
        let (serving, voters) = (self.serving(), &status.conf_state.voters);
        if voters.len() < 3 || !voters.iter().all(|voter| serving.contains(voter)) {
            return;
        }
        let rng = &mut self.environment.rng;
        let hung = if rng.one_in(2) { status.id } else { voters[rng.index(voters.len())] };
        let disk = if rng.one_in(3) { HungDisk::Database } else { HungDisk::Log };
        self.process(hung).local.hung_disk = Some(disk);
        let round_trip = 2 * one_way_steps(self.environment.plan.round_trip_ms).end;
        for _ in 0..4 {
            let now = self.environment.now;
            self.process(hung).propose_detached(alarm_list(), now);
            self.run(ELECTION_STEPS + 2 * round_trip);
        }
        let leaders: BTreeSet<_> =
            voters.iter().map(|id| self.process(*id).replica.leader()).collect();
        if leaders.len() > 1 || leaders.contains(&Some(hung)) {
            let text =
                format!("the {disk:?} disk of {hung} hangs, and the leaders are {leaders:?}");
            self.environment.checkers.violations.push(text);
        }
        let mut calls_at_hung = Vec::new();
        for &id in voters {
            let read = self.probe_read(id);
            let now = self.environment.now;
            let write = self.probes.begin(format!("a write at {id} beside {hung}"), now);
            self.process(id).propose(write, alarm_list(), now);
            if id == hung {
                calls_at_hung.extend([read, write]);
            }
            let call = self.probes.begin(format!("a keep-alive at {id}"), self.environment.now);
            let World { members, network, environment, .. } = self;
            renew(call, Vec::new(), id, members, network, environment);
        }
        while !self.probes.open.is_empty() && self.environment.checkers.violations.is_empty() {
            // The server fails the calls of a blocked member, also those that already wait.
            if self.process(hung).replica.is_blocked() {
                self.probes.open.retain(|call, _| !calls_at_hung.contains(call));
            }
            self.step();
        }
        self.process(hung).local.hung_disk = None;
        // Until a member with a higher priority has the leadership back.
        self.run(10 * ELECTION_STEPS);
    }

    /// The followers of a leader whose process ends elect another one in the next term, without a timeout.
    fn check_failover(&mut self) {
        let Some(old) = self.leader().map(|leader| leader.replica.status()) else { return };
        let serving = self.serving();
        let voters = &old.conf_state.voters;
        // An arbiter may need a term of its own.
        if voters.len() < 3 || !voters.iter().all(|voter| serving.contains(voter)) {
            return;
        }
        // Leases expire first: followers whose logs differ may need a second attempt.
        self.run((TTL_SECS + 4) * STEPS_PER_SECOND);
        let round_trip = 2 * one_way_steps(self.environment.plan.round_trip_ms).end;
        self.stall_applies(3 * ELECTION_STEPS);
        self.run(2 * round_trip + 20);
        self.members.entry(old.id).and_modify(Member::end);
        // The messages that it has sent arrive before the end of its connections.
        self.run(round_trip / 2);
        self.forget_leader(old.id, serving);
        self.run(3 * round_trip + ELECTION_STEPS / 3);
        match self.leader().map(|leader| leader.replica.term()) {
            Some(term) if term == old.term + 1 => self.probes.fast_failovers += 1,
            term => {
                let text = format!("the leader of term {} is followed by {term:?}", old.term);
                self.environment.checkers.violations.push(text);
            }
        }
        self.restart(old.id);
    }

    /// In a run with slow applies, every member begins an apply that takes so many steps.
    fn stall_applies(&mut self, steps: u64) {
        let now = self.environment.now;
        if self.environment.plan.has_slow_applies
            && let Some(leader) = self.leader()
        {
            leader.propose_detached(alarm_list(), now);
            self.environment.applies_end_at = now + steps;
        }
    }

    fn wait_for_probes(&mut self) {
        while !self.probes.open.is_empty() && self.environment.checkers.violations.is_empty() {
            self.step();
        }
    }

    fn process(&mut self, id: u64) -> &mut Process {
        self.members.get_mut(&id).expect("the member exists").parts().0
    }

    fn leader(&mut self) -> Option<&mut Process> {
        let processes = self.members.values_mut().filter_map(|member| member.process.as_mut());
        processes.filter(|it| it.replica.is_leader()).max_by_key(|it| it.replica.term())
    }

    /// The members of the cluster that run and serve clients.
    fn serving(&mut self) -> Vec<u64> {
        let members = self.leader().map_or_default(|leader| leader.reader.members());
        let ids = members.into_iter().map(|member| member.id);
        ids.filter(|id| self.members.get(id).is_some_and(Member::serves_clients)).collect()
    }
}

/// A request that changes nothing.
fn alarm_list() -> pb::InternalRaftRequest {
    pb::InternalRaftRequest { alarm: Some(pb::AlarmRequest::default()), ..<_>::default() }
}
