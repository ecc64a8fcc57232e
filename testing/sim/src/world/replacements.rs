//! Members whose files are damaged and that are replaced, by the steps that ship; and an operator who interferes.
//!
//! A [`Machine`] has the files of one member at a time. What it does between two steps can be broken off at any time: only its plan and
//! its files survive that.

use std::collections::{BTreeMap, BTreeSet};

use prost::Message as _;
use retcd_api::raftpb::{
    ConfChange, ConfChangeType, ConfState, Entry, EntryType, Message, MessageType,
};
use retcd_consensus::InitialState;
use retcd_replica::replacement::{
    self, Files, REPLACEMENTS_MAX, Stage, Step, Task, is_damaged, is_too_often,
};
use retcd_state_machine::cluster;

use super::World;
use super::barrier::FIRST_CALL;
use crate::Plan;
use crate::disk::Disk;
use crate::environment::STEPS_PER_SECOND;
use crate::member::Member;
use crate::workload::operator::{addition, removal};

pub(super) const LEARNERS_MAX: usize = 1;
/// Times that files are damaged in a run.
const DAMAGES_MAX: usize = 5;
/// Ids of members that replace others.
const FIRST_ID: u64 = 100;

#[derive(Default)]
pub(super) struct Replacements {
    /// By the member that was there first.
    machines: BTreeMap<u64, Machine>,
    /// Members that start only by a step here, or never.
    pub(super) own: BTreeSet<u64>,
    created: u64,
    damages: usize,
    operation: Option<Operation>,
    /// A learner that the operator has added and never starts.
    idle_learner: Option<u64>,
    checked: usize,
    pub(super) done: usize,
}

#[allow(clippy::struct_excessive_bools, reason = "each is a fact of its own")]
struct Machine {
    /// Whose files it has.
    member: u64,
    files: Files,
    /// The files as they were before the damage.
    backup: Option<Disk>,
    is_repaired: bool,
    /// Its process waits for the others, or has ended because of the damage.
    is_stopped: bool,
    /// Durable.
    plan: Option<replacement::Plan>,
    /// A plan that nobody knows yet.
    draft: Option<replacement::Plan>,
    /// When it was replaced, in seconds.
    replaced: Vec<u64>,
    is_refused: bool,
    /// When others have removed its member.
    removed_at: Option<u64>,
    /// The new member has run.
    has_run: bool,
}

/// An operator replaces a machine by another one.
struct Operation {
    machine: u64,
    member: u64,
    successor: u64,
    /// The removal was proposed, and may take effect at any time.
    has_begun: bool,
}

impl Replacements {
    /// Whether a member may not be started.
    pub(super) fn holds(&self, member: u64) -> bool {
        self.machines.values().any(|machine| machine.is_stopped && machine.member == member)
    }

    fn of_member(&mut self, member: u64) -> &mut Machine {
        let known = self.machines.iter().find(|(_, machine)| machine.member == member);
        let key = known.map_or(member, |(key, _)| *key);
        self.machines.entry(key).or_insert_with(|| Machine {
            member,
            files: Files::Whole(member),
            backup: None,
            is_repaired: false,
            is_stopped: false,
            plan: None,
            draft: None,
            replaced: Vec::new(),
            is_refused: false,
            removed_at: None,
            has_run: false,
        })
    }
}

/// Whether one machine has a disk that damages files again and again.
fn has_failing_disk(plan: Plan) -> bool {
    plan.seed % 8 == 6
}

impl World {
    /// Damages the files of a member that is about to start. Returns whether it did.
    pub(super) fn damage_files(&mut self, id: u64) -> bool {
        let environment = &mut self.environment;
        if !environment.plan.replaces || environment.is_calm {
            return false;
        }
        let machines = &self.replacements.machines;
        let is_due = if has_failing_disk(environment.plan) {
            // Whatever is written there is damaged, but not before it was used.
            machines.is_empty()
                || machines.values().any(|machine| machine.member == id && machine.plan.is_none())
        } else {
            self.replacements.damages < DAMAGES_MAX && environment.rng.one_in(4)
        };
        if !is_due || !environment.acts() {
            return false;
        }
        let Some(member) = self.members.get_mut(&id) else { return false };
        self.replacements.damages += 1;
        self.replacements.of_member(id).backup = Some(member.disk.copy());
        let damage = member.disk.damage(&mut environment.rng);
        environment.trace(format_args!("files of {id}: {damage}"));
        true
    }

    /// A start has found damage, or none though there is some: then the files are put back before anybody relies on them.
    pub(super) fn note_damage(&mut self, id: u64, is_found: bool) {
        let machine = self.replacements.of_member(id);
        if is_found {
            machine.files = Files::Damaged;
            machine.is_stopped = true;
            machine.is_repaired = false;
            self.damage_found += 1;
        } else if let Some((member, disk)) = self.members.get_mut(&id).zip(machine.backup.take()) {
            member.end();
            member.disk = disk;
            self.restart(id);
        }
    }

    pub(super) fn advance_replacements(&mut self) {
        if !self.environment.plan.replaces {
            return;
        }
        self.check_configurations();
        if has_failing_disk(self.environment.plan)
            && !self.environment.is_calm
            && self.environment.rng.one_in(100)
        {
            let machine = self.replacements.machines.values().next();
            let used = machine.filter(|machine| machine.plan.is_none() && !machine.is_stopped);
            if let Some(member) = used.map(|machine| machine.member) {
                self.crash(member);
            }
        }
        self.interfere();
        let machines: Vec<u64> = self.replacements.machines.keys().copied().collect();
        for key in machines {
            if !self.environment.rng.one_in(8) {
                continue;
            }
            let machine = &self.replacements.machines[&key];
            if machine.is_stopped {
                self.step_before_start(key);
            } else if machine.plan.is_some() {
                self.step_while_running(key);
            }
        }
    }

    /// What some of the other members know.
    pub(super) fn answers(&mut self, own: u64) -> Vec<(u64, Vec<cluster::Member>)> {
        let now = self.environment.now;
        let mut answers = Vec::new();
        for member in self.members.values().filter(|member| member.id != own) {
            let is_awake = member.paused_until(now).is_none();
            if let Some(process) = member.process.as_ref().filter(|_| is_awake)
                && !process.local.is_removed
                && !self.environment.rng.one_in(4)
            {
                answers.push((member.id, process.reader.members()));
            }
        }
        answers
    }

    fn step_before_start(&mut self, key: u64) {
        let answers = self.answers(self.replacements.machines[&key].member);
        let lists: Vec<_> = answers.iter().map(|(_, members)| members.clone()).collect();
        let now_secs = self.environment.now / STEPS_PER_SECOND;
        let environment = &mut self.environment;
        let Some(machine) = self.replacements.machines.get_mut(&key) else { return };
        if !environment.is_calm && environment.rng.one_in(20) {
            machine.draft = None;
            return;
        }
        if machine.plan.is_none() && matches!(machine.files, Files::Whole(_)) {
            machine.is_stopped = false;
            let member = machine.member;
            return self.restart(member);
        }
        let old = lists.iter().flatten().find(|member| member.id == machine.member);
        let mut new_plan = || {
            self.replacements.created += 1;
            let new = FIRST_ID + self.replacements.created;
            self.replacements.own.insert(new);
            Some(replacement::Plan::new(1, old?, new, Vec::new()))
        };
        let plan = if let Some(plan) = machine.draft.as_ref().or(machine.plan.as_ref()) {
            plan.clone()
        } else if is_too_often(&machine.replaced, now_secs) {
            machine.is_refused = true;
            return;
        } else if let Some(plan) = new_plan() {
            machine.draft.insert(plan).clone()
        } else {
            return;
        };
        let step = plan.before_start(machine.files, &lists, LEARNERS_MAX);
        environment.trace(format_args!("machine {key}: {:?}: {step:?}", plan.stage()));
        match step {
            Step::Start => {
                machine.is_stopped = false;
                machine.has_run |= machine.member == plan.new;
                let member = machine.member;
                self.restart(member);
            }
            Step::StartEmpty => {
                if machine.has_run {
                    let text = format!("the lost log of {} is begun again", plan.new);
                    environment.checkers.violations.push(text);
                }
                machine.member = plan.new;
                machine.files = Files::Whole(plan.new);
                let member = Member::new(plan.new, &environment.plan, &InitialState::default());
                self.members.insert(plan.new, member);
            }
            Step::Save(next) => {
                if next.stage() != plan.stage() && next.stage() == Stage::Added {
                    machine.replaced.push(now_secs);
                    machine.has_run = false;
                }
                machine.draft = None;
                machine.plan = Some(*next);
            }
            Step::Forget => machine.plan = None,
            Step::Renew => machine.draft = new_plan().map(|new| new.instead_of(&plan)),
            Step::SetAside => {
                let configurations = environment.checkers.agreement.configurations();
                let knows = |known: &ConfState| {
                    known.learners.contains(&plan.new) || known.voters.contains(&plan.new)
                };
                if !configurations.iter().any(knows) {
                    let text = format!(
                        "{} gives its files up, and the cluster has not accepted {}",
                        machine.member, plan.new
                    );
                    environment.checkers.violations.push(text);
                }
                // It may be broken off.
                if !environment.rng.one_in(3) {
                    machine.files = Files::Missing;
                    machine.backup = None;
                    self.replacements.own.insert(machine.member);
                    self.members.remove(&machine.member);
                }
            }
            Step::Propose(change) => {
                if machine.draft.take().is_some() {
                    machine.plan = Some(plan.clone());
                }
                self.send_change(plan.new, &change, &answers);
            }
            Step::Wait(_) => {}
            Step::Refuse(_, departure) => {
                machine.is_refused = true;
                if let Some(change) = departure {
                    self.send_change(plan.new, &change, &answers);
                }
            }
        }
    }

    /// Sends a change to one of those that have answered, as a member that does not run.
    pub(super) fn send_change(
        &mut self,
        from: u64,
        change: &ConfChange,
        answers: &[(u64, Vec<cluster::Member>)],
    ) {
        if answers.is_empty() {
            return;
        }
        let (to, _) = answers[self.environment.rng.index(answers.len())];
        let entry = Entry {
            r#type: EntryType::EntryConfChange.into(),
            data: change.encode_to_vec().into(),
            ..Entry::default()
        };
        self.environment.outbox.push(Message {
            r#type: MessageType::MsgProp.into(),
            from,
            to,
            entries: vec![entry],
            ..Message::default()
        });
    }

    fn step_while_running(&mut self, key: u64) {
        let now = self.environment.now;
        let Some(machine) = self.replacements.machines.get_mut(&key) else { return };
        let Some(member) = self.members.get_mut(&machine.member) else { return };
        let Some(began) = self.barriers.pass(key, member, &mut self.environment) else { return };
        let (process, _) = member.parts();
        let Some(plan) = machine.plan.clone() else { return };
        let (members, removed) = (process.reader.members(), process.reader.removed_members());
        let task = plan.while_running(process.id, &members, &removed, LEARNERS_MAX);
        self.environment.trace(format_args!("machine {key} runs {}: {task:?}", process.id));
        match task {
            Task::Save(next) => {
                if process.id == plan.new {
                    if machine.removed_at.is_some_and(|removed| removed < began) {
                        let text =
                            format!("{} counts on a member that others have removed", plan.new);
                        self.environment.checkers.violations.push(text);
                    }
                    machine.removed_at = None;
                }
                machine.plan = Some(*next);
            }
            Task::Propose(change) => {
                process.propose_change(FIRST_CALL, change, now);
            }
            Task::Wait | Task::AskLeader(_) => {}
            Task::End => {
                machine.plan = None;
                self.replacements.done += usize::from(process.id == plan.new);
            }
        }
    }

    /// No configuration may need a machine whose member is being replaced.
    fn check_configurations(&mut self) {
        let configurations = self.environment.checkers.agreement.configurations();
        let new = &configurations[self.replacements.checked..];
        let mut found = Vec::new();
        for ConfState { voters, .. } in new {
            for machine in self.replacements.machines.values_mut() {
                let Some(plan) = &machine.plan else {
                    if !voters.contains(&machine.member) {
                        machine.removed_at = Some(self.environment.now);
                    }
                    continue;
                };
                let is_other = |voter: &&u64| ![plan.old, plan.new].contains(voter);
                let others = voters.iter().filter(is_other).count();
                if others < voters.len() / 2 + 1 && voters.len() > 2 {
                    found.push(format!(
                        "with {voters:?} the cluster needs the machine of {}",
                        machine.member
                    ));
                }
                let is_gone = !voters.contains(&plan.old) && plan.is_voter;
                if is_gone && !plan.removes_old() && machine.removed_at.is_none() {
                    machine.removed_at = Some(self.environment.now);
                }
            }
        }
        self.replacements.checked = configurations.len();
        self.environment.checkers.violations.extend(found);
    }

    /// The operator: replaces a machine at the same time, adds a learner that never starts, and puts whole files back.
    fn interfere(&mut self) {
        self.repair();
        if !self.environment.now.is_multiple_of(20) {
            return;
        }
        let leader = self.members.values().filter_map(|member| member.process.as_ref());
        let Some(leader) = leader.clone().find(|process| process.replica.is_leader()) else {
            return;
        };
        let removed = leader.reader.removed_members();
        let (leader, members) = (leader.id, leader.reader.members());
        let is_member = |id: u64| members.iter().any(|member| member.id == id);
        let environment = &mut self.environment;
        let replacements = &mut self.replacements;
        let mut change = None;
        if let Some(Operation { machine, member, successor, .. }) = replacements.operation {
            let plan =
                replacements.machines.get(&machine).and_then(|machine| machine.plan.as_ref());
            let is_back = plan.is_some_and(|plan| {
                members.iter().any(|member| member.id == plan.new && !member.is_learner)
            });
            if is_member(member) {
                change = Some(removal(member));
            } else if !is_member(successor) && !is_back {
                change = Some(addition(successor, false));
            } else {
                replacements.operation = None;
            }
        } else if let Some(learner) = replacements.idle_learner {
            let is_over = environment.is_calm || environment.rng.one_in(20);
            match is_member(learner) {
                true if is_over => change = Some(removal(learner)),
                // Before it was removed, it may still come.
                false if removed.contains(&learner) => replacements.idle_learner = None,
                _ => {}
            }
        } else if environment.is_calm {
            // The new member of a machine that was replaced otherwise: others wait until it is removed.
            let is_awaited = |id: u64| {
                let mut machines = replacements.machines.values();
                machines.any(|machine| {
                    let is_new = machine.plan.as_ref().is_some_and(|plan| plan.new == id);
                    is_new && machine.removed_at.is_none()
                })
            };
            let is_idle = |id: &u64| !self.members.get(id).is_some_and(Member::is_up);
            let learners = members.iter().filter(|member| member.is_learner);
            let mut idle = learners.map(|member| member.id).filter(is_idle);
            change = idle.find(|id| !is_awaited(*id)).map(removal);
        } else if environment.rng.one_in(40) && environment.acts() {
            replacements.created += 1;
            let id = FIRST_ID + replacements.created;
            let replaced = replacements.machines.iter().find(|(_, machine)| {
                machine.plan.as_ref().is_some_and(|plan| {
                    machine.removed_at.is_none() && plan.is_voter && is_member(plan.old)
                })
            });
            match replaced {
                Some((key, machine)) if environment.rng.one_in(2) => {
                    let member = machine.plan.as_ref().map_or(machine.member, |plan| plan.old);
                    let operation =
                        Operation { machine: *key, member, successor: id, has_begun: false };
                    replacements.operation = Some(operation);
                }
                _ if members.iter().all(|member| !member.is_learner) => {
                    replacements.own.insert(id);
                    replacements.idle_learner = Some(id);
                    change = Some(addition(id, true));
                }
                _ => {}
            }
        }
        // As etcd demands it.
        let keeps_majority = |change: &ConfChange| {
            let mut voters: Vec<u64> = members
                .iter()
                .filter(|member| !member.is_learner)
                .map(|member| member.id)
                .collect();
            match change.r#type() {
                ConfChangeType::ConfChangeRemoveNode => voters.retain(|id| *id != change.node_id),
                ConfChangeType::ConfChangeAddNode => voters.push(change.node_id),
                _ => return true,
            }
            let is_up = |id: &&u64| self.members.get(id).is_some_and(Member::is_up);
            // The last but one could go without the last one learning of it.
            voters.len() > 1 && voters.iter().filter(is_up).count() > voters.len() / 2
        };
        let is_refused = change.as_ref().is_some_and(|change| !keeps_majority(change));
        let has_begun =
            matches!(self.replacements.operation, Some(Operation { has_begun: true, .. }));
        if is_refused && !has_begun {
            self.replacements.operation = None;
        }
        if let Some(change) = change.filter(keeps_majority)
            && let Some(leader) = self.members.get_mut(&leader)
        {
            self.environment.trace(format_args!("operator: {change:?}"));
            if let Some(operation) = &mut self.replacements.operation {
                operation.has_begun = true;
            }
            leader.parts().0.propose_change(FIRST_CALL, change, self.environment.now);
        }
    }

    /// Puts whole files back: now and then, and where nothing else helps when the faults are over.
    fn repair(&mut self) {
        let is_calm = self.environment.is_calm;
        let mut processes = self.members.values().filter_map(|member| member.process.as_ref());
        let has_leader = processes.any(|process| process.replica.is_leader());
        for machine in self.replacements.machines.values_mut() {
            let is_due = is_calm && !has_leader || self.environment.rng.one_in(600);
            if !machine.is_stopped || machine.files != Files::Damaged || !is_due {
                continue;
            }
            let Some((member, disk)) =
                self.members.get_mut(&machine.member).zip(machine.backup.take())
            else {
                continue;
            };
            self.environment.trace(format_args!("files of {} are put back", machine.member));
            member.disk = disk;
            member.disk.end_faults();
            machine.is_repaired = true;
            machine.draft = None;
            if !is_damaged(true, true) {
                machine.files = Files::Whole(machine.member);
            }
        }
    }

    /// Checks what has become of the replacements when nothing disturbs them any more.
    pub(crate) fn check_replacements(&mut self) {
        let processes = self.members.values().filter_map(|member| member.process.as_ref());
        let Some(leader) = processes.clone().find(|process| process.replica.is_leader()) else {
            return;
        };
        let members = leader.reader.members();
        let mut found = Vec::new();
        for machine in self.replacements.machines.values() {
            let is_voter =
                members.iter().any(|member| member.id == machine.member && !member.is_learner);
            let is_running = processes.clone().any(|process| process.id == machine.member);
            let name = machine.member;
            if machine.replaced.len() > REPLACEMENTS_MAX {
                found.push(format!("{name} was replaced {} times", machine.replaced.len()));
            }
            if machine.is_repaired && is_voter && !is_running {
                found.push(format!("{name} does not start with repaired files"));
            }
            if machine.removed_at.is_some() && is_voter {
                found.push(format!("{name} is a voter, though others have removed it"));
            }
            let may_be_out = machine.removed_at.is_some() || machine.is_refused;
            if !(may_be_out || is_voter && is_running) {
                found.push(format!("{name} was not replaced"));
            }
        }
        let voters = members.iter().filter(|member| !member.is_learner).count() as u64;
        // Whose new files were damaged, too, after the old member was removed.
        let is_lost = |machine: &&Machine| {
            let plan = machine.plan.as_ref();
            machine.is_refused && plan.is_some_and(|plan| members.iter().all(|m| m.id != plan.old))
        };
        let lost = self.replacements.machines.values().filter(is_lost).count() as u64;
        if voters + lost < self.environment.plan.members {
            found.push(format!("only {voters} voters are left: {members:?}"));
        }
        self.environment.checkers.violations.extend(found);
    }
}
