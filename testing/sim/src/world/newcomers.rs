//! Machines that join by themselves, by the steps that ship: as members, observers and arbiters, for the first time or after they have
//! lost their disks. Some never come back, and an operator changes members meanwhile.
//!
//! A voter loses its disk only while all others have theirs and know the voters: no cluster of three survives more. For
//! several at once see [`identity`](super::identity).

use std::collections::{BTreeMap, BTreeSet};

use retcd_api::raftpb::{ConfChange, ConfChangeType, Message, MessageType};
use retcd_consensus::InitialState;
use retcd_replica::VacancyRequest;
use retcd_replica::replacement::{self, Files, Reason, Step, Task};
use retcd_state_machine::cluster::{self, MemberKind, Vacancy};

use super::World;
use super::barrier::FIRST_CALL;
use super::identity::Outage;
use super::removals::Removals;
use super::replacements::LEARNERS_MAX;
use crate::Plan;
use crate::disk::{Log, durable_state};
use crate::environment::{ELECTION_STEPS, Environment, STEPS_PER_TICK, clock};
use crate::member::{Flags, Member, Process};
use crate::workload::Members;

/// Keys of machines that are not there at the beginning, and ids of members that join.
pub(super) const FIRST_KEY: u64 = 50;
const FIRST_ID: u64 = 100;
const NEWCOMERS_MAX: usize = 2;
/// `--replace-after`, in steps.
const REPLACE_AFTER: u64 = 200;
/// How long machines may take to join when the faults are over.
const SETTLE_STEPS: u64 = 6000;

#[derive(Default)]
pub(super) struct Machines {
    /// By the number in their peer URLs.
    pub(super) all: BTreeMap<u64, Machine>,
    created: u64,
    /// By member: when its disk was lost or its last message arrived, whichever was later, and the log on that disk.
    pub(super) lost: BTreeMap<u64, (u64, Log)>,
    pub(super) outage: Option<Outage>,
    /// Members that were planned during an outage, and never run.
    pub(super) abandoned: BTreeSet<u64>,
    pub(super) removals: Removals,
    /// The last shadow whose promotion was proposed.
    pub(super) promoted_shadow: Option<u64>,
    /// When a leader has last got a response from a member: by leader and member.
    heard: BTreeMap<(u64, u64), u64>,
    /// The voters that each leader knows, and since when.
    voters: BTreeMap<u64, (Voters, u64)>,
}

/// Ids and peer URLs.
type Voters = Vec<(u64, Vec<String>)>;

pub(super) struct Machine {
    pub(super) flags: Flags,
    /// Whose files it has.
    pub(super) member: Option<u64>,
    pub(super) plan: Option<replacement::Plan>,
    /// It never runs again.
    pub(super) is_lost: bool,
    /// A member has called it since it has lost its disk.
    pub(super) was_called: bool,
    /// The member elsewhere that was removed for it.
    displaced: Option<u64>,
}

impl Machine {
    fn new(flags: Flags, member: Option<u64>) -> Self {
        Machine { flags, member, plan: None, is_lost: false, was_called: false, displaced: None }
    }

    pub(super) fn is_joining(&self) -> bool {
        !self.is_lost && (self.member.is_none() || self.plan.is_some())
    }
}

pub(super) fn url(key: u64) -> String {
    super::member(key).peer_urls.remove(0)
}

fn replaces_absent(plan: Plan) -> bool {
    plan.seed.is_multiple_of(3)
}

/// The arbiter's log does not reach far. Then a member with keys may be the only one that has an entry, and keeps its disk.
fn has_short_log(plan: Plan) -> bool {
    plan.seed % 7 == 4
}

impl Machines {
    /// Gives the first members their flags.
    pub(super) fn new(plan: Plan, members: &mut Members) -> Self {
        let mut machines = Machines::default();
        for member in members.values_mut().filter(|_| plan.has_newcomers) {
            if member.id == plan.members && !plan.has_shadows && plan.seed % 5 != 4 {
                member.flags.kind = MemberKind::Arbiter;
                member.flags.segments_kept = usize::from(has_short_log(plan));
            } else if member.id == 2 && plan.seed.is_multiple_of(2) {
                member.flags.priority = 1;
            }
            machines.all.insert(member.id, Machine::new(member.flags, Some(member.id)));
        }
        machines
    }

    pub(super) fn add(&mut self, flags: Flags) {
        self.all.insert(FIRST_KEY + self.all.len() as u64, Machine::new(flags, None));
    }

    /// The logs on lost disks. Acknowledgements of what they had may still be on their way.
    pub(super) fn lost_logs(&self) -> impl Iterator<Item = (u64, &Log)> {
        self.lost.iter().map(|(id, (_, log))| (*id, log))
    }

    /// A message reaches a member.
    pub(super) fn note(&mut self, message: &Message, to: &Process, environment: &mut Environment) {
        self.lost.entry(message.from).and_modify(|(at, _)| *at = environment.now);
        if retcd_consensus::is_relayed(message) {
            environment.newcomers.entries_relayed += message.entries.len();
        }
        if message.r#type() == MessageType::MsgHeartbeatResp
            && to.replica.leading_term() == Some(message.term)
        {
            self.heard.insert((to.id, message.from), environment.now);
        }
    }
}

impl World {
    pub(super) fn advance_newcomers(&mut self) {
        if !self.environment.plan.has_newcomers {
            return;
        }
        if self.environment.plan.has_shadows {
            self.advance_shadow();
        } else if !self.environment.is_calm {
            self.change_machines();
        }
        if self.environment.plan.loses_several_disks {
            self.end_outage();
            self.advance_removals();
            if self.environment.rng.one_in(50) {
                self.remove_abandoned_learners();
            }
        }
        if replaces_absent(self.environment.plan) {
            self.note_voters();
        }
        for key in self.machines.all.keys().copied().collect::<Vec<_>>() {
            self.remove_stray_learner(key);
            if !self.machines.all[&key].is_joining() || !self.environment.rng.one_in(8) {
                continue;
            }
            match self.machines.all[&key].member {
                None => self.apply_for_membership(key),
                Some(id) => self.settle(key, id),
            }
        }
    }

    /// New machines come, others lose their disks or are lost, and an operator gives members another URL.
    fn change_machines(&mut self) {
        let plan = self.environment.plan;
        let count = |kind| {
            let later = self.machines.all.range(FIRST_KEY..);
            later.filter(|(_, machine)| machine.flags.kind == kind).count()
        };
        let (observers, newcomers) =
            (count(MemberKind::Observer), count(MemberKind::Full) + count(MemberKind::Arbiter));
        let keys: Vec<u64> = self.machines.all.keys().copied().collect();
        let key = keys[self.environment.rng.index(keys.len())];
        match self.environment.rng.below(3000) {
            0..12 if observers < 2 && self.environment.acts() => {
                self.machines.add(Flags { kind: MemberKind::Observer, ..Flags::default() });
            }
            12 if newcomers < NEWCOMERS_MAX && self.environment.acts() => {
                self.machines.add(Flags::default());
            }
            13..24 | 46..80 if plan.loses_several_disks => self.lose_several_disks(),
            13..28 if self.may_lose(key) && self.environment.acts() => drop(self.lose_disk(key)),
            28..38 if replaces_absent(plan) && newcomers < NEWCOMERS_MAX && self.may_lose(key) => {
                let flags = self.machines.all[&key].flags;
                if flags.kind != MemberKind::Observer && self.environment.acts() {
                    self.lose_disk(key);
                    self.machines.all.entry(key).and_modify(|machine| machine.is_lost = true);
                    self.machines.add(flags);
                }
            }
            38..46 if replaces_absent(plan) && self.environment.acts() => self.add_url(key),
            _ => {}
        }
    }

    /// The members as the process knows them that has applied the most.
    pub(super) fn newest_members(&self) -> Vec<cluster::Member> {
        let processes = self.members.values().filter_map(|member| member.process.as_ref());
        let furthest = processes.max_by_key(|process| process.reader.applied_index());
        furthest.map_or_default(|process| process.reader.members())
    }

    pub(super) fn may_lose(&self, key: u64) -> bool {
        let machine = &self.machines.all[&key];
        if machine.is_lost || machine.flags.kind == MemberKind::Observer {
            return !machine.is_lost;
        }
        let Some(newest) = self.environment.checkers.agreement.newest_configuration() else {
            return false;
        };
        let knows_voters = |id: &u64| {
            let state = self.members.get(id).and_then(|it| durable_state(&it.disk.database()));
            state.is_some_and(|state| state.conf_state.voters == newest.voters)
        };
        let mut others = self.machines.all.iter().filter(|(other, _)| **other != key);
        let is_alone =
            others.all(|(_, it)| !it.is_joining() || it.flags.kind == MemberKind::Observer);
        let is_voter = machine.member.is_some_and(|id| newest.voters.contains(&id));
        // While it returns it has nothing that the others lack.
        let is_returning = key < FIRST_KEY && machine.is_joining() && !is_voter;
        let may_hold_alone = has_short_log(self.environment.plan) && machine.flags.kind.is_full();
        let has_lost_voter = || {
            let mut lost = self.machines.all.iter().filter(|(_, machine)| machine.is_lost);
            let members = self.newest_members();
            members.is_empty()
                || lost.any(|(key, _)| {
                    members.iter().any(|it| it.peer_urls[0].eq_ignore_ascii_case(&url(*key)))
                })
        };
        is_alone
            && self.machines.outage.is_none()
            && self.machines.removals.pending.is_none()
            && !may_hold_alone
            && !has_lost_voter()
            && (is_returning || newest.voters.len() > 2 && newest.voters.iter().all(knows_voters))
    }

    /// Returns the member that was on the disk.
    pub(super) fn lose_disk(&mut self, key: u64) -> Option<Member> {
        let machine = self.machines.all.get_mut(&key)?;
        self.environment.trace(format_args!("machine {key} loses its disk: {:?}", machine.member));
        self.environment.newcomers.disks_lost += 1;
        (machine.plan, machine.displaced, machine.was_called) = (None, None, false);
        self.barriers.forget(key);
        let id = machine.member.take()?;
        self.crash(id);
        self.replacements.own.insert(id);
        let member = self.members.remove(&id)?;
        self.machines.lost.insert(id, (self.environment.now, member.disk.durable.clone()));
        Some(member)
    }

    fn add_url(&mut self, key: u64) {
        let is_there = |member: &cluster::Member| member.peer_urls[0] == url(key);
        let Some(mut member) = self.newest_members().into_iter().find(is_there) else { return };
        member.peer_urls = vec![url(key), format!("http://spare:{}", self.environment.now)];
        let change = ConfChange {
            r#type: ConfChangeType::ConfChangeUpdateNode.into(),
            node_id: member.id,
            context: member.to_json().into(),
            id: 0,
        };
        let answers = self.answers(0);
        self.environment.trace(format_args!("operator: updates {}", member.id));
        self.send_change(FIRST_ID, &change, &answers);
    }

    /// One step of a machine without files.
    fn apply_for_membership(&mut self, key: u64) {
        let mut answers = self.answers(0);
        let first = self.environment.rng.index(answers.len().max(1));
        answers.rotate_left(first);
        let Some(plan) = self.machines.all[&key].plan.clone() else {
            if self.search(key, &answers) {
                self.plan_to_join(key);
            }
            return;
        };
        let lists: Vec<_> = answers.iter().map(|(_, members)| members.clone()).collect();
        let step = plan.before_start(Files::Missing, &lists, LEARNERS_MAX);
        self.environment.trace(format_args!("machine {key}: {:?}: {step:?}", plan.stage()));
        let Some(machine) = self.machines.all.get_mut(&key) else { return };
        match step {
            Step::Save(next) => machine.plan = Some(*next),
            Step::StartEmpty => {
                let mut member =
                    Member::new(plan.new, &self.environment.plan, &InitialState::default());
                member.flags = machine.flags;
                machine.member = Some(plan.new);
                self.members.insert(plan.new, member);
                self.restart(plan.new);
            }
            Step::Propose(change) => self.send_change(plan.new, &change, &answers),
            Step::Wait(Reason::NoAnswer) => machine.plan = None,
            Step::Wait(Reason::OtherLearner) => {
                self.ask_vacancy(key, answers[0].0, plan.slot_request(&lists[0]));
            }
            Step::Wait(Reason::NoMajority) => {}
            Step::Start | Step::Forget | Step::Renew | Step::SetAside | Step::Refuse(..) => {
                self.environment.checkers.violations.push(format!("machine {key}: {step:?}"));
            }
        }
    }

    fn plan_to_join(&mut self, key: u64) {
        let Some(machine) = self.machines.all.get_mut(&key) else { return };
        self.machines.created += 1;
        let id = FIRST_ID + self.machines.created;
        self.replacements.own.insert(id);
        if self.machines.outage.as_ref().is_some_and(|outage| outage.includes(key)) {
            self.machines.abandoned.insert(id);
        }
        let own = cluster::Member {
            id,
            kind: machine.flags.kind,
            peer_urls: vec![url(key)],
            ..Default::default()
        };
        let plan = if machine.flags.is_shadow {
            replacement::Plan::to_shadow
        } else {
            replacement::Plan::to_join
        };
        machine.plan = Some(plan(1, &own));
    }

    /// One step of a machine whose new member runs.
    fn settle(&mut self, key: u64, id: u64) {
        let Some(member) = self.members.get_mut(&id) else { return };
        if self.barriers.pass(key, member, &mut self.environment).is_none() {
            return;
        }
        let Some(plan) = self.machines.all[&key].plan.clone() else { return };
        let (process, _) = member.parts();
        let (members, leader) = (process.reader.members(), process.replica.leader());
        let is_twice = members.iter().any(|it| it.id == id && !it.is_learner)
            && members.iter().any(|it| plan.is_former(it) && !it.is_learner);
        if is_twice {
            self.environment.checkers.violations.push(format!("machine {key} has two votes"));
        }
        let mut task =
            plan.while_running(id, &members, &process.reader.removed_members(), LEARNERS_MAX);
        if let Task::AskLeader(chosen) = task {
            let request = VacancyRequest { newcomer: id, chosen, wanted: None };
            task = plan.on_vacancy(self.ask_vacancy(key, leader.unwrap_or_default(), request));
        }
        self.environment.trace(format_args!("machine {key} runs {id}: {task:?}"));
        let Some(machine) = self.machines.all.get_mut(&key) else { return };
        match task {
            Task::Save(next) => machine.plan = Some(*next),
            Task::Propose(change) => {
                if let Some(process) = self.members.get_mut(&id).and_then(|it| it.process.as_mut())
                {
                    process.propose_change(FIRST_CALL, change, self.environment.now);
                }
            }
            Task::Wait | Task::AskLeader(_) => {}
            Task::End => {
                machine.plan = None;
                self.environment.newcomers.joined += 1;
                self.environment.newcomers.places_taken += usize::from(machine.displaced.is_some());
            }
        }
    }

    fn remove_stray_learner(&mut self, key: u64) {
        let (machine, now) = (&self.machines.all[&key], self.environment.now);
        let is_due = now.is_multiple_of(ELECTION_STEPS) && !machine.is_joining();
        let member = machine.member.filter(|_| is_due).and_then(|id| self.members.get_mut(&id));
        let awake = member.filter(|member| member.paused_until(now).is_none());
        if let Some(process) = awake.and_then(|member| member.process.as_mut())
            && let Some(removal) = replacement::stray_learner(process.id, &process.reader.members())
        {
            process.propose_change(FIRST_CALL, removal, now);
        }
    }

    /// Asks a member for a place, and checks the removal that it may decide.
    fn ask_vacancy(&mut self, key: u64, leader: u64, request: VacancyRequest) -> Vacancy {
        let (now, plan) = (self.environment.now, self.environment.plan);
        let member = self.members.get_mut(&leader).filter(|it| it.paused_until(now).is_none());
        let Some(process) = member.and_then(|member| member.process.as_mut()) else {
            return Vacancy::Undecided;
        };
        let after = replaces_absent(plan).then(|| clock(REPLACE_AFTER));
        let (place, gone) = process.vacancy_for(request, after, now);
        let Some(gone) = gone else { return place };
        self.environment.trace(format_args!("{leader} removes {gone} for {}", request.newcomer));
        let violations = &mut self.environment.checkers.violations;
        // The leader looks once in a tick.
        let is_recent = |at: u64| (STEPS_PER_TICK + 1..REPLACE_AFTER).contains(&(now - at));
        if self.machines.heard.get(&(leader, gone)).is_some_and(|at| is_recent(*at)) {
            violations.push(format!("{leader} removes {gone}, which has answered lately"));
        }
        if self.machines.voters.get(&leader).is_some_and(|(_, at)| now - at < REPLACE_AFTER) {
            violations.push(format!("{leader} removes {gone} soon after the voters have changed"));
        }
        if let Some(machine) = self.machines.all.get_mut(&key).filter(|_| request.chosen.is_some())
            && machine.displaced.replace(gone).is_some_and(|before| before != gone)
        {
            violations.push(format!("machine {key} takes the places of two members"));
        }
        place
    }

    fn note_voters(&mut self) {
        let processes = self.members.values().filter_map(|member| member.process.as_ref());
        for leader in processes.filter(|process| process.replica.is_leader()) {
            let voters = leader.reader.members().into_iter().filter(|member| !member.is_learner);
            let voters: Vec<_> = voters.map(|voter| (voter.id, voter.peer_urls)).collect();
            let known =
                self.machines.voters.entry(leader.id).or_insert_with(|| (voters.clone(), 0));
            if known.0 != voters {
                *known = (voters, self.environment.now);
            }
        }
    }

    /// Runs until every machine is what it wants to be, and all have applied the same. When the faults are over that has to happen.
    pub(crate) fn wait_for_newcomers(&mut self) {
        if !self.environment.plan.has_newcomers || !self.environment.checkers.violations.is_empty()
        {
            return;
        }
        for _ in 0..SETTLE_STEPS {
            if self.unsettled().is_none() {
                return;
            }
            self.run(1);
        }
        let unsettled = self.unsettled();
        self.environment.checkers.violations.extend(unsettled);
    }

    fn unsettled(&self) -> Option<String> {
        if let Some((_, id)) = self.machines.removals.pending {
            return Some(format!("{id} cannot be removed"));
        }
        let members = self.newest_members();
        let full_voters = members.iter().filter(|it| it.is_full_voter()).count();
        let agreed = self.environment.checkers.agreement.len();
        let processes = self.members.values().filter_map(|member| member.process.as_ref());
        let removed: Vec<u64> = processes.flat_map(|it| it.local.removed.iter().copied()).collect();
        for (key, machine) in self.machines.all.iter().filter(|(_, machine)| !machine.is_lost) {
            let Some(id) = machine.member else {
                return Some(format!("machine {key} is no member"));
            };
            // It was away for too long.
            if replaces_absent(self.environment.plan) && removed.contains(&id) {
                continue;
            }
            let listed = members.iter().find(|member| member.id == id);
            let is_observer = machine.flags.kind == MemberKind::Observer;
            if machine.is_joining()
                || listed.is_none_or(|member| {
                    member.is_learner != (is_observer || machine.flags.is_shadow)
                })
            {
                return Some(format!("machine {key} has not joined: {members:?}"));
            }
            if members
                .iter()
                .any(|it| it.id != id && it.peer_urls[0].eq_ignore_ascii_case(&url(*key)))
            {
                return Some(format!("machine {key} has two members: {members:?}"));
            }
            let Some(process) = &self.members[&id].process else {
                return Some(format!("{id} is down"));
            };
            if process
                .replica
                .leader()
                .is_none_or(|id| self.members.get(&id).is_none_or(|it| it.flags.is_arbiter()))
            {
                return Some(format!("{id} has no leader with keys"));
            }
            if is_observer && full_voters > 1 && process.replica.raft().source().is_none() {
                return Some(format!("the observer {id} gets the log from the leader"));
            }
            if self.workload.is_quiet && process.reader.applied_index() < agreed {
                return Some(format!("{id} stays behind"));
            }
        }
        None
    }
}
