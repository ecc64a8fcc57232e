//! Evicted entries: those that a follower may still get, but that only the leader's WAL has.
//!
//! The [`Log`](crate::log::Log) keeps their terms, so the library finds a follower's position and
//! limits the in-flight appends as usual. It waits where it needs the entries themselves. The caller
//! reads them from the WAL, or else [compacts](Node::compact_log) the log, which causes a snapshot.

use retcd_api::raftpb;

use crate::node::Node;

/// Consecutive committed entries of one term, which a member needs next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct EvictedEntries {
    pub member: u64,
    pub first: u64,
    pub last: u64,
    pub term: u64,
}

impl Node {
    /// Drops the entries up to `to_index` from memory, but none above the applied index. Unlike
    /// [`compact_log`](Node::compact_log), this lets followers get them from the WAL.
    pub fn evict_entries(&mut self, to_index: u64) {
        // An arbiter's own way to read its WAL needs no terms in memory.
        if self.is_arbiter() {
            return self.compact_log(to_index);
        }
        let to_index = to_index.min(self.applied_index());
        self.library.log_mut().evict(to_index);
    }

    /// The entries to read for [`send_evicted`](Node::send_evicted), by member.
    pub fn evicted_entries(&self) -> Vec<EvictedEntries> {
        let members = self.conf_state.voters.iter().chain(&self.conf_state.learners);
        members.filter_map(|member| self.evicted_for(*member)).collect()
    }

    /// Sends the first of the `wanted` entries, unless the member needs others by now.
    pub fn send_evicted(&mut self, wanted: EvictedEntries, entries: Vec<raftpb::Entry>) {
        let is_wanted = |(entry, index): (&raftpb::Entry, u64)| {
            (entry.index, entry.term) == (index, wanted.term) && index <= wanted.last
        };
        assert!(entries.iter().zip(wanted.first..).all(is_wanted), "other entries were read");
        if self.evicted_for(wanted.member).is_some_and(|now| now.first == wanted.first) {
            self.library.log_mut().fetched = entries;
            self.library.send_append(wanted.member);
            self.library.log_mut().fetched = Vec::new();
            self.update();
        }
    }

    fn evicted_for(&self, member: u64) -> Option<EvictedEntries> {
        let progress = self.library.members().get(member)?;
        if !self.is_leader() || member == self.id() || progress.is_paused() {
            return None;
        }
        let first = progress.next_idx;
        let (last, term) = self.library.log().evicted_term(first)?;
        Some(EvictedEntries { member, first, last, term })
    }
}
