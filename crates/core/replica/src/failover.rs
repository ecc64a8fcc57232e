//! Fast failover: the followers of a leader whose process has exited do not wait for an election timeout.
//!
//! They campaign one after the other, by their ids, since two candidates at the same time would split the votes. With pre-vote
//! this is harmless if the leader still runs. The pauses grow with the measured round-trip time between the voters.
//!
//! An etcd leader is not replaced early. It renews leases without asking its followers, and relies on them to wait.

use std::time::Duration;

use retcd_consensus::Role;
use retcd_mutants::{Mutant, is_on};

use crate::environment::Environment;
use crate::replica::Replica;

/// Added to the round trip between two followers' campaigns, because they do not detect the loss at the same moment.
const STAGGER_MARGIN: Duration = Duration::from_millis(25);
/// Added to the round trips of an election: candidate and voter sync their votes.
const SYNC_MARGIN: Duration = Duration::from_millis(150);
/// Pre-vote, vote, and the first append.
const ELECTION_ROUND_TRIPS: u32 = 3;

/// A follower's campaigns before its election timeout ends.
#[derive(Debug, Clone, Copy)]
pub struct EarlyElection {
    due: Duration,
    /// From then on Raft's own timeouts start elections.
    end: Duration,
    /// The delay that lets the followers with lower ids campaign first.
    stagger: Duration,
    /// How long the next election may take. It doubles each time.
    backoff: Duration,
    /// How often this member had voted for others when it last checked.
    granted: u64,
}

impl EarlyElection {
    /// When to call [`Replica::campaign_early`], by the member's clock.
    pub fn due(&self) -> Duration {
        self.due
    }
}

impl<R: Copy + Ord> Replica<R> {
    /// The process of member `id` has exited. Returns this member's schedule, if `id` was its leader and may be replaced early.
    pub fn forget_leader(
        &self,
        id: u64,
        environment: &mut impl Environment<ReplyTo = R>,
    ) -> Option<EarlyElection> {
        let mut raft = self.raft();
        if raft.leader() != id || raft.role() != Role::Follower || !raft.follows_retcd() {
            return None;
        }
        raft.forget_leader();
        let (own, granted) = (raft.id(), raft.granted_votes());
        let mut voters = raft.conf_state().voters.clone();
        self.react(raft, environment);
        voters.retain(|voter| *voter != id);
        let rank = voters.iter().take_while(|voter| **voter != own).count();
        let round_trip =
            match voters.iter().filter_map(|voter| environment.round_trip(*voter)).max() {
                _ if is_on(Mutant::FixedElectionPauses) => Duration::ZERO,
                Some(measured) => measured,
                // etcd's tuning guide asks for an election timeout of ten round trips.
                None => self.election_timeout / 10,
            };
        let stagger = (round_trip + STAGGER_MARGIN) * u32::try_from(rank).ok()?;
        let now = environment.now();
        Some(EarlyElection {
            due: now + stagger,
            end: now + self.election_timeout,
            stagger,
            backoff: round_trip * ELECTION_ROUND_TRIPS + SYNC_MARGIN,
            granted,
        })
    }

    /// Campaigns, unless this member has voted for another candidate since the last call. Returns the rest of the schedule.
    pub fn campaign_early(
        &self,
        election: EarlyElection,
        environment: &mut impl Environment<ReplyTo = R>,
    ) -> Option<EarlyElection> {
        let mut raft = self.raft();
        if raft.leader() != 0 || election.due >= election.end {
            return None;
        }
        let granted = raft.granted_votes();
        if granted == election.granted {
            raft.campaign();
        }
        self.react(raft, environment);
        let due = environment.now() + election.backoff + election.stagger;
        Some(EarlyElection { due, backoff: election.backoff * 2, granted, ..election })
    }
}
