//! Status of a node, for metrics and health checks.

use retcd_api::raftpb::ConfState;

use crate::{Node, Report};

/// The role of a member in the current term.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    Follower,
    /// Asks the others whether it would win an election, without a new term.
    PreCandidate,
    Candidate,
    Leader,
}

impl Role {
    /// The word etcd's raft uses in logs and in `/debug/vars`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Follower => "StateFollower",
            Self::PreCandidate => "StatePreCandidate",
            Self::Candidate => "StateCandidate",
            Self::Leader => "StateLeader",
        }
    }
}

impl From<raft::StateRole> for Role {
    fn from(role: raft::StateRole) -> Self {
        match role {
            raft::StateRole::Follower => Self::Follower,
            raft::StateRole::PreCandidate => Self::PreCandidate,
            raft::StateRole::Candidate => Self::Candidate,
            raft::StateRole::Leader => Self::Leader,
        }
    }
}

/// A copy of the node's state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Status {
    pub id: u64,
    pub term: u64,
    /// The candidate that this member voted for in `term`; 0 for none.
    pub vote: u64,
    pub commit: u64,
    /// Whether the entry at `commit` is of this term. Until then an earlier leader may have committed more.
    pub is_commit_of_term: bool,
    pub applied: u64,
    /// The first entry in memory; peers that need older ones get a snapshot.
    pub first_index: u64,
    pub last_index: u64,
    /// 0 when unknown.
    pub leader: u64,
    pub role: Role,
    pub is_learner: bool,
    /// See [`Config::priority`](crate::Config::priority).
    pub priority: u32,
    /// The target of a leader transfer, while one is in progress.
    pub transfer_to: Option<u64>,
    /// Voters and learners, ascending.
    pub conf_state: ConfState,
    /// The leader's replication progress per member, itself included, by ascending id. Empty on other members.
    pub progress: Vec<PeerProgress>,
}

/// Replication progress of one member, as the leader knows it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerProgress {
    pub id: u64,
    pub is_learner: bool,
    /// The match index: the member's durable log is known to match the leader's up to here.
    pub matched: u64,
    /// The next entry to send.
    pub next: u64,
    /// Whether it has responded since the last quorum check (one election timeout). Always true for the leader itself.
    pub recently_active: bool,
    pub state: ProgressState,
    /// The member's last reported priority; 0 while it has an apply backlog.
    pub priority: u32,
    pub report: Report,
}

/// How a leader sends entries to a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProgressState {
    /// One message per heartbeat, until the last common entry is known.
    Probe,
    /// Appends without waiting for the responses.
    Replicate,
    /// No entries are sent until the end of a snapshot transfer is reported.
    Snapshot,
    /// No entries are sent: the member is an observer, and gets them from a follower.
    Relayed,
}

impl From<raft::ProgressState> for ProgressState {
    fn from(state: raft::ProgressState) -> Self {
        match state {
            raft::ProgressState::Probe => Self::Probe,
            raft::ProgressState::Replicate => Self::Replicate,
            raft::ProgressState::Snapshot => Self::Snapshot,
        }
    }
}

impl Node {
    /// A copy of the whole state. The getters of single values are cheaper.
    pub fn status(&self) -> Status {
        let members = self.library.members().iter().filter(|_| self.is_leader());
        let mut progress: Vec<_> = members.map(|(id, peer)| self.progress(*id, peer)).collect();
        progress.sort_unstable_by_key(|peer| peer.id);
        Status {
            id: self.id(),
            term: self.term(),
            vote: self.vote(),
            commit: self.commit_index(),
            is_commit_of_term: self.is_commit_of_term(),
            applied: self.applied_index(),
            first_index: self.first_index(),
            last_index: self.last_index(),
            leader: self.leader(),
            role: self.role(),
            is_learner: self.conf_state().learners.contains(&self.id()),
            priority: self.priorities.own,
            transfer_to: self.transferee(),
            conf_state: self.conf_state().clone(),
            progress,
        }
    }

    fn progress(&self, id: u64, peer: &raft::Progress) -> PeerProgress {
        PeerProgress {
            id,
            is_learner: self.conf_state().learners.contains(&id),
            matched: peer.matched,
            next: peer.next_idx,
            recently_active: id == self.id() || peer.recent_active,
            state: if self.relay.serves(id) { ProgressState::Relayed } else { peer.state.into() },
            priority: self.priorities.of(id),
            report: self.report_of(id),
        }
    }
}
