//! Configuration of a Raft node: timing in ticks, sizes in bytes.

use std::ops::Range;

use retcd_mutants::{Mutant, is_on};

use crate::Error;

/// Maximum bytes of committed entries in one [`Output`](crate::Output). A single entry may be larger.
///
/// Limits how long one batch of applies delays the next disk sync, and the memory of a long replay at start.
const COMMITTED_BYTES_PER_OUTPUT: u64 = 4 << 20;

/// Settings of one [`Node`](crate::Node). [`Config::new`] has etcd's defaults.
#[derive(Debug, Clone)]
pub struct Config {
    /// This member's id, never 0.
    pub id: u64,
    /// A follower without messages from a leader starts an election after a random number of ticks in `[n, 2n - 1]`.
    pub election_ticks: usize,
    /// The number of ticks between a leader's heartbeats.
    pub heartbeat_ticks: usize,
    /// Before an election, ask the others whether it could be won, so that no lost election raises their term.
    pub pre_vote: bool,
    /// A leader without responses from a quorum for an election timeout steps down; members with an active leader
    /// refuse to vote.
    pub check_quorum: bool,
    /// Maximum bytes of entries in one append; a larger entry is sent alone.
    pub max_message_bytes: u64,
    /// Maximum number of in-flight appends per peer. [`Memory`](crate::Memory) limits their size.
    pub max_inflight: usize,
    /// Payload bytes a leader accepts beyond what is committed; `u64::MAX` for no limit.
    pub max_uncommitted_bytes: u64,
    /// Seed of the election timeouts. Members need different ones, or they would start elections at the same time.
    pub seed: u64,
    /// The member stores no keys, and leads only to replicate its log to a full member.
    pub is_arbiter: bool,
    /// Leadership priority. The leader may transfer the leadership to a member with a higher value.
    pub priority: u32,
}

impl Config {
    /// etcd's defaults for the member `id`: a tick is 100 ms.
    pub fn new(id: u64, seed: u64) -> Self {
        Self {
            id,
            election_ticks: 10,
            heartbeat_ticks: 1,
            pre_vote: true,
            check_quorum: true,
            max_message_bytes: 1 << 20,
            max_inflight: 512,
            max_uncommitted_bytes: u64::MAX,
            seed,
            is_arbiter: false,
            priority: 0,
        }
    }

    /// An arbiter has longer timeouts, so that full members campaign first.
    pub(crate) fn election_timeouts(&self) -> Range<usize> {
        let shortest = if self.is_arbiter { 3 * self.election_ticks } else { self.election_ticks };
        shortest..shortest + self.election_ticks
    }

    pub(crate) fn to_raft(&self, applied: u64) -> Result<raft::Config, Error> {
        let config = raft::Config {
            id: self.id,
            election_tick: self.election_ticks,
            min_election_tick: self.election_timeouts().start,
            max_election_tick: self.election_timeouts().end,
            heartbeat_tick: self.heartbeat_ticks,
            applied,
            max_size_per_msg: self.max_message_bytes,
            max_inflight_msgs: self.max_inflight,
            check_quorum: self.check_quorum,
            pre_vote: self.pre_vote,
            // Merging appends has no size limit in the library; proposals come in batches anyway.
            batch_append: false,
            // See `commit_notices`.
            skip_bcast_commit: true,
            max_uncommitted_size: self.max_uncommitted_bytes,
            max_committed_size_per_ready: COMMITTED_BYTES_PER_OUTPUT,
            read_only_option: if is_on(Mutant::TrustLeaderLease) {
                raft::ReadOnlyOption::LeaseBased
            } else {
                raft::ReadOnlyOption::Safe
            },
            ..raft::Config::default()
        };
        config.validate().map_err(|error| Error::InvalidConfig(error.to_string()))?;
        Ok(config)
    }
}
