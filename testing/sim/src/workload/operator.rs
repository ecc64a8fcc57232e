//! Operator: adds, promotes and removes members, and sometimes runs another program in the place of one.

use retcd_api::raftpb::{ConfChange, ConfChangeType};
use retcd_state_machine::cluster::Member;
use retcd_state_machine::rules::NEWEST_LEVEL;

use super::{Members, Workload};
use crate::FAULT_STEPS;
use crate::environment::Environment;
use crate::member::Process;

impl Workload {
    /// The next change, and the leader to which it is sent.
    ///
    /// Two voters always remain, so that progress is possible. Only the leader can guarantee that: it refuses a change
    /// while another one is pending.
    pub(super) fn next_change(
        &mut self,
        members: &Members,
        environment: &mut Environment,
    ) -> Option<(u64, ConfChange)> {
        if !environment.plan.changes_members {
            return None;
        }
        let mut processes = members.values().filter_map(|member| member.process.as_ref());
        let leader = processes.find(|process| process.replica.raft().is_leader())?;
        let conf_state = leader.replica.raft().conf_state().clone();
        let (voters, learner) = (conf_state.voters, conf_state.learners.first().copied());
        // A cluster never shrinks to one voter, so one that begins so stays so for a while.
        let may_grow = environment.plan.members > 1 || environment.now > FAULT_STEPS * 2 / 3;
        let change = match (environment.rng.below(4), learner) {
            (0, Some(id)) if may_grow && has_caught_up(leader, id) => promotion(id),
            (1, Some(id)) => removal(id),
            (2, _) if voters.len() > 2 => removal(voters[environment.rng.index(voters.len())]),
            (3, _) if may_grow && voters.len() < 6 => {
                self.next_member += 1;
                addition(self.next_member - 1, false)
            }
            (_, None) => {
                self.next_member += 1;
                addition(self.next_member - 1, true)
            }
            _ => return None,
        };
        leader.reader.check_conf_change(&change).ok()?;
        Some((leader.id, change))
    }
}

/// How often a member checks whether it has to publish its rules.
const PUBLISH_STEPS: u64 = 50;

/// Members publish the rules that they know. Now and then a program without levels has been in the place of one.
pub(super) fn publish_members(members: &mut Members, environment: &mut Environment) {
    let now = environment.now;
    if !now.is_multiple_of(PUBLISH_STEPS) {
        return;
    }
    for member in members.values_mut() {
        if !member.is_up() || member.paused_until(now).is_some() {
            continue;
        }
        let (process, _) = member.parts();
        let missing =
            process.reader.missing_rules_levels(process.id, NEWEST_LEVEL).first().copied();
        let level = if environment.rng.one_in(40) { Some(0) } else { missing };
        if let Some(level) = level {
            process.publish(level, now);
        }
    }
}

/// A learner that lags would cost the cluster its quorum.
fn has_caught_up(leader: &Process, id: u64) -> bool {
    let progress = leader.replica.status().progress;
    let matched = |id| progress.iter().find(|peer| peer.id == id).map_or(0, |peer| peer.matched);
    matched(id) * 100 >= matched(leader.id) * 90
}

pub(crate) fn removal(node_id: u64) -> ConfChange {
    let r#type = ConfChangeType::ConfChangeRemoveNode.into();
    ConfChange { r#type, node_id, ..ConfChange::default() }
}

pub(crate) fn promotion(id: u64) -> ConfChange {
    let context = Member { id, ..Member::default() }.to_addition_context(true);
    let r#type = ConfChangeType::ConfChangeAddNode.into();
    ConfChange { r#type, node_id: id, context: context.into(), id: 0 }
}

pub(crate) fn addition(id: u64, is_learner: bool) -> ConfChange {
    let r#type = if is_learner {
        ConfChangeType::ConfChangeAddLearnerNode
    } else {
        ConfChangeType::ConfChangeAddNode
    };
    let member = Member { is_learner, ..crate::world::member(id) };
    let context = member.to_addition_context(false).into();
    ConfChange { r#type: r#type.into(), node_id: id, context, id: 0 }
}
