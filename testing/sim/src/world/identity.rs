//! Invariant "one cluster": a host without data never bootstraps a second cluster, and never joins a foreign one.
//!
//! In runs that lose several disks, `--join` names only the first two or three hosts, and all of those lose their disks at once. If
//! that costs the quorum, the disks come back later, as if they had not been mounted.

use retcd_replica::replacement::identity::{Answer, Decision, Pin, Waiting, decide};
use retcd_state_machine::cluster;

use super::World;
use super::newcomers::{FIRST_KEY, url};
use crate::Plan;
use crate::member::Member;
use crate::workload::operator::removal;

/// The foreign one is the first by ID.
const FOREIGN_CLUSTER: u64 = 1;
const OWN_CLUSTER: u64 = 2;

/// Disks without which there is no quorum.
pub(super) struct Outage {
    /// By the keys of their hosts.
    members: Vec<(u64, Member)>,
    ends_at: u64,
}

impl Outage {
    pub(super) fn includes(&self, key: u64) -> bool {
        self.members.iter().any(|(host, _)| *host == key)
    }
}

/// The hosts up to this key are those that `--join` names.
fn last_named(plan: Plan) -> u64 {
    match (plan.loses_several_disks, plan.members, plan.seed / 2 % 2) {
        (false, members, _) => members,
        (true, 5, 0) => 3,
        (true, ..) => 2,
    }
}

fn pin(plan: Plan) -> Pin {
    let pins = [Pin::None, Pin::None, Pin::Any, Pin::Cluster(OWN_CLUSTER)];
    if plan.loses_several_disks { pins[(plan.seed / 4 % 4) as usize] } else { Pin::None }
}

impl World {
    /// Returns true if the host has found its cluster. `answers`: of the members that can be reached now.
    pub(super) fn search(&mut self, key: u64, answers: &[(u64, Vec<cluster::Member>)]) -> bool {
        let (plan, is_calm) = (self.environment.plan, self.environment.is_calm);
        let (pin, named) = (pin(plan), ..=last_named(plan));
        let has_only_named = plan.loses_several_disks && key < FIRST_KEY;
        // A pinned host must do without calls.
        let lists_it = |list: &Vec<cluster::Member>| {
            list.iter().any(|it| it.peer_urls[0].eq_ignore_ascii_case(&url(key)))
        };
        let is_called = has_only_named
            && (pin == Pin::None || is_calm)
            && answers.iter().any(|(_, list)| lists_it(list));
        self.machines.all.entry(key).and_modify(|machine| machine.was_called |= is_called);
        let machines = &self.machines.all;
        let waiting = |key: u64| Waiting {
            url: url(key),
            may_bootstrap: machines[&key].flags.kind.is_full(),
            knows_of_cluster: machines[&key].was_called,
        };
        // Without any sign of their cluster, empty hosts rightly bootstrap one. So they are started only when a member runs.
        let is_unaware = machines.range(named).all(|(_, it)| it.member.is_none() && !it.was_called);
        if is_unaware && pin == Pin::None {
            return (!has_only_named || is_calm) && !answers.is_empty();
        }
        let mut given: Vec<Answer> = machines
            .range(named)
            .map(|(key, machine)| match machine.member {
                Some(id) if answers.iter().any(|(from, _)| *from == id) => {
                    Answer::Member(OWN_CLUSTER)
                }
                None if !machine.is_lost => Answer::Waiting(waiting(*key)),
                Some(_) | None => Answer::Silent,
            })
            .collect();
        // The operator gives a further address when those that are named have left.
        if !answers.is_empty() && (!has_only_named || is_calm) {
            given.push(Answer::Member(OWN_CLUSTER));
        }
        let can_tell = pin == Pin::Cluster(OWN_CLUSTER)
            || is_called
            || given.contains(&Answer::Member(OWN_CLUSTER));
        if has_only_named && can_tell && !is_calm && self.environment.rng.one_in(4) {
            given.push(Answer::Member(FOREIGN_CLUSTER));
        }
        let callers = is_called.then_some(OWN_CLUSTER);
        let violation = match decide(&waiting(key), pin, &given, callers.as_slice()) {
            Decision::Join(OWN_CLUSTER) => return true,
            Decision::Wait(_) => return false,
            Decision::Join(_) => format!("machine {key} joins a foreign cluster"),
            Decision::Bootstrap => format!("machine {key} bootstraps a second cluster"),
        };
        self.environment.checkers.violations.push(violation);
        false
    }

    /// All hosts that `--join` names lose their disks, or any two hosts.
    pub(super) fn lose_several_disks(&mut self) {
        let plan = self.environment.plan;
        let mut keys: Vec<u64> = (1..=last_named(plan)).collect();
        if self.environment.rng.one_in(3) {
            keys = [(); 2].map(|()| 1 + self.environment.rng.below(plan.members)).to_vec();
            keys.dedup();
        }
        let has_member = |key: &u64| {
            self.machines.all[key].member.is_some() && !self.machines.all[key].is_joining()
        };
        if keys.len() < 2
            || !keys.iter().all(|key| has_member(key) && self.may_lose(*key))
            || !self.environment.acts()
        {
            return;
        }
        let newest = self.environment.checkers.agreement.newest_configuration();
        let voters = newest.map_or_default(|newest| newest.voters.clone());
        let lost = keys.iter().filter_map(|key| Some((*key, self.lose_disk(*key)?)));
        let members: Vec<_> = lost.collect();
        self.environment.newcomers.simultaneous_losses += 1;
        let lost_voters = members.iter().filter(|(_, member)| voters.contains(&member.id)).count();
        if 2 * lost_voters >= voters.len() {
            let ends_at = self.environment.now + 100 + self.environment.rng.below(500);
            self.machines.outage = Some(Outage { members, ends_at });
        }
    }

    /// Mounts the disks of an outage again when its time has come.
    pub(super) fn end_outage(&mut self) {
        let (now, is_calm) = (self.environment.now, self.environment.is_calm);
        let Some(outage) = self.machines.outage.take_if(|it| is_calm || it.ends_at <= now) else {
            return;
        };
        for (key, mut member) in outage.members {
            let id = member.id;
            self.environment.trace(format_args!("machine {key} has the disk of {id} again"));
            let machine = self.machines.all.get_mut(&key).expect("hosts are never forgotten");
            if let Some(new) = machine.member.replace(id) {
                self.environment
                    .checkers
                    .violations
                    .push(format!("{new} has joined without a quorum"));
            }
            machine.plan = None;
            self.machines.lost.remove(&id);
            member.disk.end_faults();
            self.members.insert(id, member);
            self.restart(id);
        }
    }

    /// The operator removes learners that hosts asked for before their disks came back.
    pub(super) fn remove_abandoned_learners(&mut self) {
        let members = self.newest_members();
        if let Some(learner) = members.iter().find(|it| self.machines.abandoned.contains(&it.id)) {
            let answers = self.answers(0);
            self.send_change(learner.id, &removal(learner.id), &answers);
        }
    }
}
