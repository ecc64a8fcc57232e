//! The lowest memory limit among the voters, within which the key index of all members must stay.
//!
//! Followers report their limits in heartbeat responses, and the leader sends the lowest in its
//! heartbeats. A follower records it for every other voter, so as a new leader it starts from that
//! value until each voter has reported its own. The limit of a silent voter counts for a while,
//! since that voter has to load all keys when it returns.

use std::collections::BTreeMap;

use crate::node::Node;

/// After this many election timeouts without a report, a limit is forgotten: 5 minutes by default.
const SILENT_TIMEOUTS_MAX: usize = 300;

/// By member: its limit in bytes, and the ticks since it was reported.
#[derive(Debug, Default)]
pub(crate) struct MemoryLimits(BTreeMap<u64, (u64, usize)>);

impl MemoryLimits {
    pub(crate) fn note(&mut self, member: u64, limit: Option<u64>) {
        match limit {
            Some(limit) => self.0.insert(member, (limit, 0)),
            None => self.0.remove(&member),
        };
    }

    pub(crate) fn tick(&mut self, election_ticks: usize) {
        self.0.retain(|_, (_, ticks)| {
            *ticks += 1;
            *ticks <= SILENT_TIMEOUTS_MAX * election_ticks
        });
    }
}

impl Node {
    /// The lowest known limit of the voters with keys, in bytes. Learners do not count, so that they
    /// cannot stop the writes of the cluster.
    pub fn memory_limit(&self) -> Option<u64> {
        let others = self.other_full_voters().filter_map(|id| Some(self.limits.0.get(&id)?.0));
        others.chain(self.own_memory_limit().filter(|_| self.is_voter())).min()
    }

    pub(crate) fn own_memory_limit(&self) -> Option<u64> {
        self.flow.memory.filter(|_| !self.is_arbiter()).map(|memory| memory.limit_bytes)
    }

    /// Records the lowest limit that the leader knows.
    pub(crate) fn note_voters_limit(&mut self, limit: Option<u64>) {
        for &voter in &self.conf_state.voters {
            self.limits.note(voter, limit);
        }
    }
}
