//! World: advances members, network and clients in steps of simulated time, and injects faults.

mod availability;
mod barrier;
mod identity;
mod newcomers;
mod removals;
mod replacements;
mod shadows;

use std::collections::BTreeSet;

use retcd_api::raftpb::{ConfState, Message, MessageType};
use retcd_checkers::Trace;
use retcd_consensus::{FirstMember, InitialState};
use retcd_replica::Replica;
use retcd_state_machine::backend::Failure;
use retcd_state_machine::cluster;

use self::availability::Probes;
use self::barrier::Barriers;
use self::newcomers::Machines;
use self::replacements::Replacements;
use crate::disk::{Log, StartError, applied_index, without_keys};
use crate::environment::Environment;
use crate::member::{Around, Member};
use crate::network::{Network, Packet};
use crate::workload::{Members, Workload};

/// Steps between two searches for expired leases: half a second.
const EXPIRY_STEPS: u64 = 50;

pub(crate) struct World {
    pub(crate) environment: Environment,
    members: Members,
    network: Network,
    pub(crate) workload: Workload,
    /// Members that are restarted soon after a crash, as by a supervisor: step and member.
    restarts: BTreeSet<(u64, u64)>,
    /// The member whose files were damaged.
    damage: Option<u64>,
    replacements: Replacements,
    machines: Machines,
    barriers: Barriers,
    pub(crate) probes: Probes,
    pub(crate) crashes: usize,
    pub(crate) disk_failures: usize,
    pub(crate) damage_found: usize,
    pub(crate) databases_sent: usize,
    pub(crate) databases_of_followers: usize,
}

/// A member as the cluster knows it.
pub(crate) fn member(id: u64) -> cluster::Member {
    let peer_urls = vec![format!("http://m{id}:2380")];
    cluster::Member { id, peer_urls, name: format!("m{id}"), ..cluster::Member::default() }
}

impl World {
    pub(crate) fn new(mut environment: Environment) -> Self {
        let plan = environment.plan;
        let ids = 1..=plan.members;
        let first = |id| FirstMember { id, context: member(id).to_json().into() };
        let initial = InitialState::bootstrap(ids.clone().map(first).collect());
        environment.known.extend(ids.clone());
        let voters = ConfState { voters: ids.clone().collect(), ..ConfState::default() };
        environment.checkers.agreement.bootstrap(&initial.entries, voters);
        let mut members: Members = ids.map(|id| (id, Member::new(id, &plan, &initial))).collect();
        let machines = Machines::new(plan, &mut members);
        for member in members.values_mut() {
            member.start(&mut environment).expect("a new disk works");
        }
        World {
            environment,
            members,
            network: Network::new(plan.round_trip_ms),
            workload: Workload::new(plan.seed, plan.members),
            restarts: BTreeSet::new(),
            damage: None,
            replacements: Replacements::default(),
            machines,
            barriers: Barriers::default(),
            probes: Probes::default(),
            crashes: 0,
            disk_failures: 0,
            damage_found: 0,
            databases_sent: 0,
            databases_of_followers: 0,
        }
    }

    /// Runs for so many steps, or until the first violation.
    pub(crate) fn run(&mut self, steps: u64) {
        for _ in 0..steps {
            if !self.environment.checkers.violations.is_empty() {
                return;
            }
            self.step();
        }
    }

    pub(crate) fn step(&mut self) {
        self.environment.now += 1;
        if !self.environment.is_calm {
            for _ in 0..self.environment.plan.fault_rate {
                self.inject_faults();
            }
        }
        self.deliver();
        while let Some(id) = due(&mut self.restarts, self.environment.now) {
            self.restart(id);
        }
        let ids: Vec<u64> = self.members.keys().copied().collect();
        for id in ids {
            self.advance(id);
        }
        self.barriers.take(&mut self.environment);
        self.probes.take(&mut self.environment);
        self.advance_replacements();
        self.advance_newcomers();
        self.workload.step(&mut self.members, &self.network, &mut self.environment);
        for watcher in &mut self.workload.watchers {
            watcher.step(&mut self.members, &mut self.environment);
        }
        self.send();
        self.membership();
    }

    /// One step of a member.
    fn advance(&mut self, id: u64) {
        let environment = &mut self.environment;
        let is_awake =
            |member: &&mut Member| member.is_up() && member.paused_until(environment.now).is_none();
        let Some(member) = self.members.get_mut(&id).filter(is_awake) else { return };
        let (process, disk) = member.parts();
        for _ in 0..process.ticks(environment.now) {
            process.with(disk, environment, |replica, around| {
                replica.tick(around.disk_problem(), around)
            });
        }
        if (environment.now + id * 7).is_multiple_of(EXPIRY_STEPS) {
            process.expire_leases(environment);
        }
        let clock = process.clock(environment.now);
        if let Some(election) = process.early_election.take_if(|it| it.due() <= clock) {
            process.early_election = process.with(disk, environment, |replica, around| {
                replica.campaign_early(election, around)
            });
        }
        process.renew_confirmed(environment);
        process.send_missing_entries(disk, environment);
        process.send_evicted_entries(disk, environment);
        // The commit loop is a thread that may have to wait for the processor.
        let may_commit = !environment.rng.one_in(4);
        let committed = if may_commit { process.commit(disk, environment) } else { Ok(()) };
        if let Err(failure) = committed.and_then(|()| process.store(disk, environment)) {
            self.end(id, &failure);
        }
        let environment = &mut self.environment;
        let logs = self.members.iter().map(|(id, member)| (*id, &member.disk.durable));
        environment.checkers.durable(logs.chain(self.machines.lost_logs()));
    }

    /// Ends a process whose disk has failed. It loses nothing that it has written.
    fn end(&mut self, id: u64, failure: &Failure) {
        let environment = &mut self.environment;
        environment.trace(format_args!("{id} ends: {failure}"));
        self.disk_failures += 1;
        if let Some(member) = self.members.get_mut(&id) {
            member.end();
        }
        self.restarts.insert((environment.now + 1 + environment.rng.below(100), id));
    }

    fn inject_faults(&mut self) {
        let environment = &mut self.environment;
        let ids: Vec<u64> = self.members.keys().copied().collect();
        let any = ids[environment.rng.index(ids.len())];
        if environment.rng.one_in(400) && environment.acts() {
            self.network.partition(&mut environment.rng, &ids);
            environment.trace(format_args!("partition"));
        }
        if environment.rng.one_in(300) {
            self.network.heal();
        }
        if environment.plan.has_bad_clocks && environment.rng.one_in(500) && environment.acts() {
            let steps = environment.rng.below(1000);
            environment.trace(format_args!("the clock of {any} jumps by {steps}"));
            environment.checkers.leases.clock_jumped(environment.now);
            if let Some(member) = self.members.get_mut(&any) {
                member.move_clock(steps);
            }
        }
        if environment.rng.one_in(500) && environment.acts() {
            let until = environment.now + environment.rng.below(300);
            environment.trace(format_args!("{any} pauses until {until}"));
            if let Some(member) = self.members.get_mut(&any) {
                member.pause(until);
            }
        }
        if environment.plan.has_bad_disks && environment.rng.one_in(150) && environment.acts() {
            let Some(member) = self.members.get_mut(&any) else { return };
            let fault = member.disk.change_fault(&mut environment.rng);
            environment.trace(format_args!("disk of {any}: {fault}"));
        }
        if environment.rng.one_in(600) && environment.acts() {
            let far = ids[environment.rng.index(ids.len())];
            self.with(far, |replica, around| replica.transfer_leader(any, around));
        }
        let environment = &mut self.environment;
        if environment.plan.splits_leader_off && environment.rng.one_in(200) && environment.acts() {
            self.split_leader_off(any, &ids);
        }
        if self.environment.rng.one_in(400) && self.environment.acts() {
            self.crash(any);
        }
        // A power failure of all members.
        if self.environment.rng.one_in(3000) && self.environment.acts() {
            for id in ids {
                self.crash(id);
            }
        }
        if self.environment.rng.one_in(60) {
            self.restart(any);
        }
    }

    /// Runs something on a member that is up.
    fn with<T>(
        &mut self,
        id: u64,
        run: impl FnOnce(&Replica<u64>, &mut Around<'_>) -> T,
    ) -> Option<T> {
        let member = self.members.get_mut(&id).filter(|member| member.is_up())?;
        let (process, disk) = member.parts();
        Some(process.with(disk, &mut self.environment, run))
    }

    /// Tells a member whether its snapshot has arrived.
    fn report_snapshot(&mut self, from: u64, to: u64, is_delivered: bool) {
        self.with(from, |replica, around| {
            let mut raft = replica.raft();
            raft.report_snapshot(to, is_delivered);
            replica.react(raft, around);
        });
    }

    fn crash(&mut self, id: u64) {
        let environment = &mut self.environment;
        let Some(member) = self.members.get_mut(&id).filter(|member| member.is_up()) else {
            return;
        };
        if environment.rng.one_in(3) {
            environment.trace(format_args!("{id} is killed"));
            member.end();
        } else {
            environment.trace(format_args!("{id} has a power failure"));
            member.crash(environment);
        }
        self.crashes += 1;
        if environment.rng.one_in(3) {
            self.restarts.insert((environment.now + 1 + environment.rng.below(10), id));
        }
        // Followers that detect the crash need not wait for an election timeout.
        if environment.rng.one_in(2) {
            return;
        }
        self.forget_leader(id, self.members.keys().copied().collect());
    }

    /// Cuts a member and its leader off. The others find their connections refused, and elect another leader at once.
    fn split_leader_off(&mut self, id: u64, ids: &[u64]) {
        let Some(leader) = self.with(id, |replica, _| replica.leader()).flatten() else { return };
        self.environment.trace(format_args!("{leader} and {id} are cut off"));
        self.network.heal();
        self.network.split_off(&[leader, id], ids);
        self.forget_leader(leader, ids.iter().copied().filter(|other| *other != id).collect());
    }

    /// These members take member `id` for dead.
    fn forget_leader(&mut self, id: u64, others: Vec<u64>) {
        for other in others {
            let election = self.with(other, |replica, around| replica.forget_leader(id, around));
            if let Some(process) = self.members.get_mut(&other).and_then(|it| it.process.as_mut()) {
                process.early_election = election.flatten().or(process.early_election);
            }
        }
    }

    fn restart(&mut self, id: u64) {
        let is_startable = |member: &Member| !member.is_up() && !member.is_removed;
        if !self.members.get(&id).is_some_and(is_startable) || self.replacements.holds(id) {
            return;
        }
        let has_damage = self.damage_files(id);
        let Some(member) = self.members.get_mut(&id) else { return };
        let environment = &mut self.environment;
        let may_damage = environment.plan.has_damage && self.damage.is_none();
        if may_damage && environment.rng.one_in(2) && environment.acts() {
            self.damage = Some(id);
            let damage = member.disk.damage(&mut environment.rng);
            environment.trace(format_args!("files of {id}: {damage}"));
        }
        environment.trace(format_args!("{id} starts"));
        match member.start(environment) {
            Ok(()) if has_damage => self.note_damage(id, false),
            Ok(()) => {}
            Err(StartError::Damaged(what)) if has_damage => {
                environment.trace(format_args!("{id} does not start: {what}"));
                self.note_damage(id, true);
            }
            // It goes on when its disk works again.
            Err(StartError::Disk) => {
                self.restarts.insert((environment.now + 20, id));
            }
            Err(StartError::Damaged(what)) => {
                environment.trace(format_args!("{id} does not start: {what}"));
                if self.damage != Some(id) {
                    let text = format!("member {id} finds its files damaged: {what}");
                    environment.checkers.violations.push(text);
                    if let Some(recorder) = &mut environment.recorder {
                        recorder.unreadable(id);
                    }
                }
                self.damage_found += 1;
                member.is_removed = true;
            }
        }
    }

    /// Sends the messages of all members. A snapshot includes the database.
    fn send(&mut self) {
        for message in std::mem::take(&mut self.environment.outbox) {
            if message.r#type != MessageType::MsgSnap as i32 {
                let packet = Packet { message, database: None };
                self.network.send(self.environment.now, &mut self.environment.rng, &packet);
                continue;
            }
            let (from, to) = (message.from, message.to);
            if !self.send_database(&message) {
                self.report_snapshot(from, to, false);
            }
        }
    }

    /// The database is that of any other member if it fits, else the leader's.
    fn send_database(&mut self, message: &Message) -> bool {
        let leader = message.from;
        let ids: Vec<u64> = self.members.keys().copied().filter(|id| *id != message.to).collect();
        let any = ids[self.environment.rng.index(ids.len())];
        let packet =
            if self.members[&any].flags.is_arbiter() { None } else { self.export(any, message) };
        self.databases_of_followers += usize::from(packet.is_some() && any != leader);
        let Some(packet) = packet.or_else(|| self.export(leader, message)) else {
            return false;
        };
        let environment = &mut self.environment;
        if self.members.get(&leader).is_none_or(|member| member.process.is_none()) {
            return false;
        }
        self.databases_sent += 1;
        self.network.send(environment.now, &mut environment.rng, &packet)
    }

    /// The database of member `id`, if it is up and the database fits to the message.
    fn export(&mut self, id: u64, message: &Message) -> Option<Packet> {
        let (process, disk) = self.members.get_mut(&id).filter(|member| member.is_up())?.parts();
        let exported = process.export(message.clone(), disk);
        let (sent, database) = exported.inspect_err(|failure| self.end(id, failure)).ok()??;
        if let Some(recorder) = &mut self.environment.recorder {
            recorder.attached(id, message, applied_index(&database), &sent);
        }
        Some(Packet { message: sent, database: Some(database) })
    }

    fn deliver(&mut self) {
        while let Some((packet, is_through)) = self.network.deliver(self.environment.now) {
            let receiver = self.members.get(&packet.message.to);
            if let Some(until) =
                receiver.and_then(|member| member.paused_until(self.environment.now))
            {
                self.network.delay(packet, until);
                continue;
            }
            let (from, to) = (packet.message.from, packet.message.to);
            let is_snapshot = packet.database.is_some();
            let is_delivered = is_through && self.receive(*packet);
            if is_snapshot {
                self.report_snapshot(from, to, is_delivered);
            }
        }
    }

    /// Returns whether the message was accepted.
    fn receive(&mut self, Packet { message, database }: Packet) -> bool {
        let from = message.from;
        let Some(member) = self.members.get_mut(&message.to).filter(|member| member.is_up()) else {
            return false;
        };
        let (process, disk) = member.parts();
        if process.local.removed.contains(&from) {
            // As the peer server does, which rejects removed members.
            let sender = self.members.get_mut(&from).and_then(|member| member.process.as_mut());
            if let Some(process) = sender {
                process.local.is_removed = true;
            }
            return false;
        }
        if let (Some(database), Some(snapshot)) = (database, &message.snapshot) {
            let index = snapshot.metadata.as_ref().map_or(0, |metadata| metadata.index);
            if process.local.flags.is_arbiter() {
                disk.receive(index, &without_keys(&database));
            } else {
                disk.receive(index, &database);
            }
        }
        self.machines.note(&message, process, &mut self.environment);
        process.with(disk, &mut self.environment, |replica, around| {
            // Responses of removed members are refused; all other messages must be accepted.
            let has_room = !around.is_log_full();
            let result = replica.step(message, || has_room);
            assert!(
                matches!(result, Ok(()) | Err(retcd_consensus::Error::UnknownPeer(_))),
                "{result:?}"
            );
            replica.react(replica.raft(), around);
        });
        true
    }

    /// Starts added members, and stops removed ones.
    fn membership(&mut self) {
        for id in self.environment.known.clone() {
            let is_new = !self.members.contains_key(&id) && !self.replacements.own.contains(&id);
            if is_new && self.environment.rng.one_in(20) {
                self.environment.trace(format_args!("{id} joins"));
                self.members
                    .insert(id, Member::new(id, &self.environment.plan, &InitialState::default()));
                self.restart(id);
            }
        }
        for member in self.members.values_mut() {
            let is_removed =
                member.process.as_ref().is_some_and(|process| process.local.is_removed);
            if is_removed && self.environment.rng.one_in(20) {
                self.environment.trace(format_args!("{} stops", member.id));
                member.process = None;
                member.is_removed = true;
            }
        }
    }

    /// Ends all faults.
    pub(crate) fn end_faults(&mut self) {
        self.environment.is_calm = true;
        self.network.is_calm = true;
        self.network.heal();
        for member in self.members.values_mut() {
            member.disk.end_faults();
            member.pause(0);
        }
        let ids: Vec<u64> = self.members.keys().copied().collect();
        for id in ids {
            self.restart(id);
        }
    }

    pub(crate) fn highest_term(&self) -> Option<u64> {
        let processes = self.members.values().filter_map(|member| member.process.as_ref());
        processes.map(|process| process.replica.term()).max()
    }

    pub(crate) fn check_logs(&mut self) {
        let logs: Vec<(u64, &Log)> =
            self.members.iter().map(|(id, member)| (*id, &member.disk.durable)).collect();
        self.environment.checkers.logs(&logs);
    }

    /// Checks that all current members have applied all entries, and that every lease has expired.
    pub(crate) fn check_members_are_equal(&mut self) {
        let environment = &mut self.environment;
        let agreed = environment.checkers.agreement.len();
        let processes = self.members.values().filter_map(|member| member.process.as_ref());
        let furthest = processes.clone().max_by_key(|process| process.reader.applied_index());
        // A removed member may not know it, since it gets no more messages.
        let removed = furthest.map_or_default(|process| process.local.removed.clone());
        for process in processes.filter(|process| !removed.contains(&process.id)) {
            let (applied, leases) = (process.reader.applied_index(), process.reader.lessor().len());
            if applied != agreed {
                let text = format!("member {} is at {applied}, not at {agreed}", process.id);
                environment.checkers.violations.push(text);
            }
            if leases > 0 {
                let text =
                    format!("member {} has {leases} leases that should have expired", process.id);
                environment.checkers.violations.push(text);
            }
            environment.checkers.opened(process.id, process.local.flags, &process.reader);
        }
    }

    /// Whether all watchers have received all events.
    pub(crate) fn are_watchers_done(&self) -> bool {
        let timeline = &self.environment.checkers.states.timeline;
        self.workload.watchers.iter().all(|watcher| watcher.is_done(timeline))
    }

    /// Members that were replaced, and are voters again.
    pub(crate) fn replaced(&self) -> usize {
        self.replacements.done
    }

    pub(crate) fn finish(&mut self) {
        let records = std::mem::take(&mut self.workload.records);
        let traces: Vec<Trace> =
            self.workload.watchers.iter().map(|watcher| watcher.trace.clone()).collect();
        let locks = self.workload.locks.with_log(std::mem::take);
        self.environment.checkers.finish(records, &traces, locks);
    }
}

/// Takes the next member that is due.
fn due(times: &mut BTreeSet<(u64, u64)>, now: u64) -> Option<u64> {
    let first = times.first().copied().filter(|(time, _)| *time <= now)?;
    times.remove(&first);
    Some(first.1)
}
