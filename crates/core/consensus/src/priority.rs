//! Leadership priorities. Followers report theirs in heartbeat responses, and the caller decides whether to transfer the
//! leadership.

use std::collections::BTreeMap;

use crate::node::Node;

#[derive(Debug)]
pub(crate) struct Priorities {
    pub(crate) own: u32,
    /// An earlier commit index of this member, and the number of ticks for which it has been unapplied.
    unapplied: (u64, usize),
    has_backlog: bool,
    /// The priorities that followers have reported.
    pub(crate) followers: BTreeMap<u64, u32>,
}

impl Priorities {
    pub(crate) fn new(own: u32) -> Self {
        Priorities { own, unapplied: (0, 0), has_backlog: false, followers: BTreeMap::new() }
    }

    /// The priority for the next heartbeat response. It is 0 during an apply backlog, which the leader cannot see.
    pub(crate) fn reported(&self) -> u32 {
        if self.has_backlog { 0 } else { self.own }
    }

    pub(crate) fn of(&self, follower: u64) -> u32 {
        self.followers.get(&follower).copied().unwrap_or_default()
    }
}

impl Node {
    pub(crate) fn tick_priority(&mut self) {
        let (index, ticks) = self.priorities.unapplied;
        let is_applied = self.applied_index() >= index;
        self.priorities.unapplied =
            if is_applied { (self.commit_index(), 0) } else { (index, ticks + 1) };
        self.priorities.has_backlog = !is_applied && ticks >= self.election_ticks / 2;
    }
}
