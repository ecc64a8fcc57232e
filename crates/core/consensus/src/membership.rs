//! Membership changes, leader transfer, and elections on request.

use prost::Message as _;
use raft::eraftpb;
use retcd_api::raftpb;
use retcd_mutants::{Mutant, is_on};

use crate::node::Node;
use crate::{Error, Refusal, Role, convert};

impl Node {
    /// Proposes one membership change. Its bytes go into the log as etcd writes them.
    ///
    /// Only one change may be pending: a leader refuses the next one until the last is applied, and also right after its
    /// election, when it does not know whether one is pending. A follower forwards the change. If the pending change is
    /// committed, the new change waits at the leader; otherwise it becomes an empty entry, as in etcd, and the proposer must
    /// detect that its change is never committed.
    pub fn propose_conf_change(&mut self, change: &raftpb::ConfChange) -> Result<(), Refusal> {
        let data = change.encode_to_vec();
        self.may_propose(data.len() as u64)?;
        if self.is_leader() && self.pending_change().is_some() {
            return Err(Refusal::ConfChangePending);
        }
        self.step_proposal(vec![convert::conf_change_proposal(data.into())]);
        Ok(())
    }

    /// Applies a committed change, and returns the new configuration.
    ///
    /// Must be called for every committed entry with a change, in order, before [`applied`](Node::applied) is called
    /// with its index. For a change that the cluster rejected, pass one with `node_id` 0: it changes nothing. A leader
    /// that is no longer a voter steps down.
    ///
    /// # Errors
    /// [`Error::ImpossibleConfChange`] when no voter would remain, on every member alike; nothing is changed then.
    pub fn apply_conf_change(
        &mut self,
        change: &raftpb::ConfChange,
    ) -> Result<raftpb::ConfState, Error> {
        let Some(change) = convert::conf_change_to_raft(change)? else {
            return Ok(self.conf_state().clone());
        };
        if self.is_restoring() {
            // The library already has the configuration of a later snapshot, which must not be changed by an older
            // entry.
            self.conf_state = changed(self.conf_state.clone(), &change);
        } else {
            let impossible = |error: raft::Error| Error::ImpossibleConfChange(error.to_string());
            self.conf_state = self.library.change_members(&change).map_err(impossible)?;
            // The library would continue to lead without its own progress entry, and panic on the next commit.
            if self.is_leader() && !self.is_voter() {
                self.library.step_down(self.term());
            }
            self.update();
        }
        Ok(self.conf_state().clone())
    }

    /// Sets which members are observers and which are arbiters, according to the applied state.
    pub fn set_kinds(&mut self, observers: Vec<u64>, arbiters: Vec<u64>) {
        (self.observers, self.arbiters) = (observers, arbiters);
    }

    /// The other voters that hold keys, as far as this member knows.
    pub(crate) fn other_full_voters(&self) -> impl Iterator<Item = u64> {
        let voters = self.conf_state().voters.iter().copied();
        voters.filter(|id| *id != self.id() && !self.arbiters.contains(id))
    }

    /// Transfers the leadership to `to`, which must be a voter; otherwise nothing happens.
    ///
    /// A leader refuses proposals meanwhile, for at most an election timeout. A follower forwards the request.
    pub fn transfer_leader(&mut self, to: u64) {
        self.library.transfer_leader(to);
        self.update();
    }

    /// Starts an election now instead of at the end of the election timeout; with pre-vote on, a pre-vote.
    ///
    /// Does nothing on a leader, a learner, an arbiter, or a member that has not applied its bootstrap membership changes. If
    /// entries are being written, the election starts at the first tick after they are durable.
    pub fn campaign(&mut self) {
        if !self.is_arbiter() {
            self.start_election();
        }
    }

    /// Keeps this member a follower, even as a voter and as the target of a leadership transfer. It still grants votes.
    pub fn forbid_campaigns(&mut self) {
        self.never_campaigns = true;
    }

    pub(crate) fn start_election(&mut self) {
        if self.role() == Role::Leader || !self.is_voter() {
            return;
        }
        if self.may_campaign() {
            self.library.campaign();
            self.update();
        } else {
            self.library.campaign_at_next_tick();
        }
    }

    /// The number of votes and pre-votes that this member has granted to other members.
    pub fn granted_votes(&self) -> u64 {
        self.granted_votes
    }

    /// Steps a request for a vote or a pre-vote.
    pub(crate) fn step_vote_request(&mut self, mut message: eraftpb::Message) -> raft::Result<()> {
        if self.is_arbiter() && is_on(Mutant::ArbiterVotesForAny) {
            message.log_term = message.term;
        }
        let last = self.last_index();
        let lags = (message.log_term, message.index) < (self.term_of(last).unwrap_or(0), last);
        let responses = self.library.step(message)?.iter();
        self.granted_votes += responses.filter(|response| !response.reject).count() as u64;
        if lags {
            self.note_lagging_candidate();
        }
        Ok(())
    }

    /// Forgets the leader, after the caller has detected that the leader's process has exited.
    ///
    /// A follower with an active leader refuses to vote for an election timeout; after this call it votes at once. If
    /// the leader is still alive, its next message restores it as the known leader. Safety does not depend on this.
    pub fn forget_leader(&mut self) {
        if self.role() == Role::Follower {
            self.library.forget_leader();
            self.update();
        }
    }

    /// The last message to `id` could not be delivered: probe before sending more.
    pub fn report_unreachable(&mut self, id: u64) {
        self.library.report_unreachable(id);
    }

    /// Reports whether a snapshot was delivered to `id`. Must be called for every `MsgSnap` of an output.
    pub fn report_snapshot(&mut self, id: u64, delivered: bool) {
        if delivered {
            self.note_delivered_snapshot(id);
        }
        if !self.relay.serves(id) {
            self.library.report_snapshot(id, delivered);
        }
    }
}

/// The configuration after `change`, as the library computes it.
fn changed(mut members: raftpb::ConfState, change: &eraftpb::ConfChange) -> raftpb::ConfState {
    let id = change.node_id;
    members.voters.retain(|&voter| voter != id);
    members.learners.retain(|&learner| learner != id);
    let set = match change.change_type {
        eraftpb::ConfChangeType::AddNode => &mut members.voters,
        eraftpb::ConfChangeType::AddLearnerNode => &mut members.learners,
        eraftpb::ConfChangeType::RemoveNode => return members,
    };
    set.push(id);
    set.sort_unstable();
    members
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Config, InitialState};

    #[test]
    fn members_change_as_in_the_library() {
        let members = raftpb::ConfState {
            voters: vec![1, 2, 4],
            learners: vec![3, 7],
            ..raftpb::ConfState::default()
        };
        for number in [0, 1, 3] {
            for node_id in 1..=8 {
                let initial =
                    InitialState { conf_state: members.clone(), ..InitialState::default() };
                let mut node = Node::new(&Config::new(1, 1), initial).unwrap();
                let change =
                    raftpb::ConfChange { r#type: number, node_id, ..raftpb::ConfChange::default() };
                let expected = node.apply_conf_change(&change).unwrap();
                let change = convert::conf_change_to_raft(&change).unwrap().unwrap();
                assert_eq!(changed(members.clone(), &change), expected, "{change:?}");
            }
        }
    }
}
