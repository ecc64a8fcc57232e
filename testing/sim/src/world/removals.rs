//! Invariant "never removes the last copy": whenever a leader says that the others can go on without a member, the disks agree.
//!
//! An operator acts on that answer. The host of a removed member deletes its data and joins again.

use std::collections::VecDeque;

use retcd_replica::redundancy::Redundancy;

use super::World;
use super::barrier::FIRST_CALL;
use crate::environment::{ELECTION_STEPS, STEPS_PER_TICK};
use crate::workload::operator::removal;

/// How old the leader's knowledge may be: two election timeouts for a member to count as lagging or missing, and the time on the way.
const GRACE_STEPS: u64 = 3 * ELECTION_STEPS;

#[derive(Default)]
pub(super) struct Removals {
    /// For each tick of the last [`GRACE_STEPS`]: the commit index, and the first entry in the arbiter's log.
    history: VecDeque<(u64, Option<u64>)>,
    /// The key of the host whose member the operator removes, and that member.
    pub(super) pending: Option<(u64, u64)>,
}

impl World {
    pub(super) fn advance_removals(&mut self) {
        let now = self.environment.now;
        if !now.is_multiple_of(STEPS_PER_TICK) {
            return;
        }
        let arbiters = self.members.values().filter(|member| member.flags.is_arbiter());
        let log_start = arbiters.map(|arbiter| arbiter.disk.log_start()).min();
        let history = &mut self.machines.removals.history;
        history.push_back((self.environment.checkers.agreement.len(), log_start));
        if history.len() as u64 > GRACE_STEPS / STEPS_PER_TICK {
            history.pop_front();
        }
        let awake = self.members.values().filter(|member| member.paused_until(now).is_none());
        let answers = awake.filter_map(|member| member.process.as_ref()).filter_map(|process| {
            Some((
                process.id,
                process.replica.committed(),
                process.replica.redundancy(process.clock(now))?,
            ))
        });
        for (leader, commit, redundancy) in answers.collect::<Vec<_>>() {
            self.check_redundancy(leader, commit, &redundancy);
            self.remove(leader, &redundancy);
        }
        self.finish_removal();
    }

    fn check_redundancy(&mut self, leader: u64, commit: u64, redundancy: &Redundancy) {
        let (old_commit, log_start) = self.machines.removals.history[0];
        let needed = old_commit.min(commit);
        let last_index = |id: u64| {
            let lost = self
                .machines
                .lost
                .get(&id)
                .filter(|(at, _)| self.environment.now < at + GRACE_STEPS);
            let log = self
                .members
                .get(&id)
                .map(|member| &member.disk.durable)
                .or_else(|| lost.map(|(_, log)| log));
            log.map(crate::disk::Log::last_index)
        };
        for voter in &redundancy.voters {
            let others = redundancy.voters.iter().filter(|it| it.id != voter.id && !it.is_arbiter);
            let furthest = others.filter_map(|other| last_index(other.id)).max();
            let with_arbiter =
                log_start.map_or(needed, |start| needed.min(start.saturating_sub(1)));
            for (action, answer, needed) in [
                ("be removed", redundancy.check_removal(voter.id), needed),
                ("stop", redundancy.check_stop(voter.id), with_arbiter),
            ] {
                if answer.is_ok() && furthest < Some(needed) {
                    self.environment.checkers.violations.push(format!(
                        "{leader} lets {} {action}, which has the last copy: the others reach {furthest:?} of {needed}",
                        voter.id
                    ));
                }
            }
        }
    }

    /// Removes a voter, mostly the leader itself.
    fn remove(&mut self, leader: u64, redundancy: &Redundancy) {
        if !self.environment.is_calm && self.environment.rng.one_in(60) {
            let any = redundancy.voters[self.environment.rng.index(redundancy.voters.len())].id;
            let id = if self.environment.rng.one_in(3) { any } else { leader };
            let host =
                self.machines.all.iter().find(|(_, it)| it.member == Some(id) && !it.is_joining());
            if let Some(key) = host.map(|(key, _)| *key)
                && self.may_lose(key)
                && self.environment.acts()
            {
                self.machines.removals.pending = Some((key, id));
            }
        }
        let Some((_, id)) = self.machines.removals.pending else { return };
        if redundancy.check_removal(id).is_ok()
            && let Some(member) = self.members.get_mut(&leader)
        {
            self.environment.trace(format_args!("operator: removes {id} at {leader}"));
            member.parts().0.propose_change(FIRST_CALL, removal(id), self.environment.now);
        }
    }

    fn finish_removal(&mut self) {
        let Some((key, id)) = self.machines.removals.pending else { return };
        let newest = self.environment.checkers.agreement.newest_configuration();
        if newest.is_some_and(|newest| !newest.voters.contains(&id)) {
            self.machines.removals.pending = None;
            self.environment.newcomers.removals += 1;
            self.lose_disk(key);
        }
    }
}
