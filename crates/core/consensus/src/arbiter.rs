//! Arbiter: a voter that stores no keys, and leads only to replicate its log to a full member.
//!
//! Of two full members A and B and an arbiter, A and the arbiter may have committed entries that B lacks. If A is lost then, B cannot be
//! elected, since the arbiter's log is ahead:
//!
//! ```text
//!   B ── asks for a vote ──► arbiter     refuses, and stands for election itself
//!   B ◄── entries ────────── arbiter     leads; takes no proposals
//!   B ◄── MsgTimeoutNow ──── arbiter     as soon as B has them all
//! ```
//!
//! For Raft an arbiter is an ordinary voter. Safety depends on one rule only: **an arbiter never sends a snapshot**. It reads
//! compacted entries from the WAL instead ([`Node::missing_entries`]). If the WAL lacks them too, the arbiter steps down, and
//! the cluster has no leader until a member with these entries returns.

use std::collections::BTreeMap;

use raft::eraftpb::{self, MessageType};
use retcd_api::raftpb;
use retcd_mutants::{Mutant, is_on};

use crate::node::Node;
use crate::{Role, convert};

/// An arbiter steps down after this many election timeouts in which no follower makes progress.
const IDLE_TIMEOUTS_MAX: usize = 3;

#[derive(Debug, Default)]
pub(crate) struct Arbiter {
    /// The last commit index that each follower reported. Its log matches up to that index.
    commits: BTreeMap<u64, u64>,
    /// The WAL reads since the last tick: the member, and the index after which the read began.
    read: Vec<(u64, u64)>,
    /// The sum of the full voters' match indexes, and the ticks since it last changed.
    progress: (u64, usize),
    transfers: usize,
    /// This arbiter stepped down for lack of progress, and no other member has led since.
    has_given_up: bool,
}

/// Entries that a member needs and that this arbiter has only in its WAL.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MissingEntries {
    pub member: u64,
    /// The member has all entries up to this index.
    pub after: u64,
    /// Index and term of the last entry that is not in memory.
    pub until: (u64, u64),
    term: u64,
}

impl Node {
    pub fn is_arbiter(&self) -> bool {
        self.arbiter.is_some()
    }

    /// Returns the range to read from the WAL for [`send_missing`](Node::send_missing). A range is returned at most once per
    /// tick.
    pub fn missing_entries(&mut self) -> Option<MissingEntries> {
        let arbiter = self.arbiter.as_ref().filter(|_| self.is_leader())?;
        let base = self.first_index() - 1;
        let until = (base, self.term_of(base)?);
        let missing = self.other_full_voters().find_map(|member| {
            let progress = self.library.members().get(member)?;
            let after = progress.matched.max(*arbiter.commits.get(&member)?).min(base);
            let is_due = progress.next_idx <= base && !arbiter.read.contains(&(member, after));
            is_due.then_some(MissingEntries { member, after, until, term: self.term() })
        })?;
        self.arbiter.as_mut()?.read.push((missing.member, missing.after));
        Some(missing).filter(|_| !is_on(Mutant::ArbiterKeepsEntries))
    }

    /// Reports that missing entries are still being read. The arbiter does not step down meanwhile: the first read of a long log on
    /// a slow disk takes several election timeouts.
    pub fn note_log_read(&mut self) {
        if let Some(arbiter) = &mut self.arbiter {
            arbiter.progress.1 = 0;
        }
    }

    /// Sends entries read from the WAL, if this arbiter still leads in that term. `before`: index and term of the preceding entry.
    pub fn send_missing(
        &mut self,
        missing: MissingEntries,
        before: (u64, u64),
        entries: Vec<raftpb::Entry>,
    ) {
        let entries: Result<Vec<_>, _> = entries.into_iter().map(convert::entry_to_raft).collect();
        let (Ok(entries), true) = (entries, self.is_leader() && self.term() == missing.term) else {
            return;
        };
        let append = eraftpb::Message {
            msg_type: MessageType::MsgAppend,
            from: self.id(),
            to: missing.member,
            term: missing.term,
            index: before.0,
            log_term: before.1,
            entries: entries.into(),
            commit: self.commit_index(),
            ..eraftpb::Message::default()
        };
        self.library.outbox().push(append);
    }

    pub(crate) fn note_commit_of(&mut self, response: &eraftpb::Message) {
        if let Some(arbiter) = &mut self.arbiter {
            arbiter.commits.insert(response.from, response.commit);
        }
    }

    /// Handles a candidate whose log is behind this member's: an arbiter without a leader campaigns.
    pub(crate) fn note_lagging_candidate(&mut self) {
        let has_leader = self.leader() != 0 && !self.is_leader_silent();
        let may_help = self.arbiter.as_ref().is_some_and(|arbiter| !arbiter.has_given_up);
        if may_help && !has_leader && self.role() != Role::Candidate {
            self.update();
            self.start_election();
        }
    }

    /// If this member is a leading arbiter, transfers the leadership to an active full voter that is caught up.
    pub(crate) fn hand_over(&mut self) {
        if !self.is_arbiter() || !self.is_leader() || self.transferee().is_some() {
            return;
        }
        let has_all = |id: &u64| {
            let progress = self.library.members().get(*id);
            progress.is_some_and(|peer| peer.recent_active && peer.matched == self.last_index())
        };
        let ready: Vec<u64> = self.other_full_voters().filter(has_all).collect();
        if let Some(arbiter) = self.arbiter.as_mut().filter(|_| !ready.is_empty()) {
            // Round robin, because a member may be unable to campaign.
            arbiter.transfers += 1;
            self.library.transfer_leader(ready[arbiter.transfers % ready.len()]);
        }
    }

    pub(crate) fn tick_arbiter(&mut self) {
        let Some(mut arbiter) = self.arbiter.take() else { return };
        arbiter.read.clear();
        if self.is_leader() {
            let peers = self.other_full_voters().filter_map(|id| self.library.members().get(id));
            let sum = peers.map(|peer| peer.matched).fold(0, u64::wrapping_add);
            let (before, ticks) = arbiter.progress;
            arbiter.progress = (sum, if sum == before { ticks + 1 } else { 0 });
            if ticks > IDLE_TIMEOUTS_MAX * self.election_ticks {
                arbiter.has_given_up = true;
                self.library.step_down(self.term());
            }
        } else {
            arbiter.progress = (0, 0);
            arbiter.commits.clear();
            arbiter.has_given_up &= self.leader() == 0;
        }
        self.arbiter = Some(arbiter);
        self.update();
    }
}
