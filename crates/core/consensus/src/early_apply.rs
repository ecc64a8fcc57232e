//! Early apply: entries that a quorum has committed are output while this member's own disk is still writing them.
//!
//! The library outputs a committed entry only when it is also durable locally, so one slow disk would delay every client of its
//! member. A caller that takes outputs while earlier ones are being written gets such entries at once. When the library outputs
//! them later, the duplicates are dropped; only then may the library's applied index advance over them.
//!
//! ```text
//!   … applied, as the library knows it ≤ logged ≤ output as committed ≤ commit index ≤ last entry
//! ```
//!
//! A crash may lose applied entries from the local log. A quorum has them, but the applied state must not become durable beyond
//! the [logged index](Node::logged_index). Membership changes are never output early.

use retcd_api::raftpb::{Entry, EntryType};

use crate::node::Node;

/// The highest index output as committed: by the library to the node, and by the node to its caller. Early apply puts the latter ahead.
#[derive(Debug, Clone, Copy)]
pub(crate) struct CommittedOutput {
    pub(crate) by_library: u64,
    pub(crate) to_caller: u64,
}

impl CommittedOutput {
    /// The state after all entries up to `index` were output.
    pub(crate) fn at(index: u64) -> Self {
        CommittedOutput { by_library: index, to_caller: index }
    }
}

impl Node {
    /// The last entry that is committed and durable in this member's own log.
    pub fn logged_index(&self) -> u64 {
        self.commit_index().min(self.persisted_index())
    }

    /// Whether this member leads, and the followers that have synced `index` are a quorum without it.
    pub fn is_on_quorum_of_followers(&self, index: u64) -> bool {
        let (members, voters) = (self.library.members(), &self.conf_state.voters);
        let has_synced = |id: &&u64| {
            **id != self.id() && members.get(**id).is_some_and(|it| it.matched >= index)
        };
        self.is_leader() && voters.iter().filter(has_synced).count() > voters.len() / 2
    }

    /// Limits the caller's applied index to entries that the library has output and that are durable.
    pub(crate) fn applied_for_library(&self, applied: u64) -> u64 {
        applied.min(self.committed_output.by_library).min(self.logged_index())
    }

    /// Removes the entries that were already output early from the library's committed entries.
    pub(crate) fn drop_repeated(&mut self, committed: &mut Vec<Entry>) {
        let Some(last) = committed.last().map(|entry| entry.index) else { return };
        let known = self.committed_output.to_caller;
        committed.drain(..committed.partition_point(|entry| entry.index <= known));
        self.committed_output = CommittedOutput { by_library: last, to_caller: last.max(known) };
    }

    /// The next committed entry, if it may be applied before it is durable here.
    pub(crate) fn next_early(&self) -> Option<&Entry> {
        let index = self.committed_output.to_caller + 1;
        let entry = self.entry(index).filter(|_| index <= self.commit_index())?;
        Some(entry).filter(|entry| entry.r#type() == EntryType::EntryNormal)
    }

    /// Appends all entries that may be applied early. The log in memory must contain the entries of all outputs.
    pub(crate) fn add_early(&mut self, committed: &mut Vec<Entry>) {
        while let Some(entry) = self.next_early() {
            committed.push(entry.clone());
            self.committed_output.to_caller += 1;
        }
    }
}
