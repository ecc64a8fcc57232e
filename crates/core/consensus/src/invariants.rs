//! The invariants of a [`Node`], checked in debug builds.

use raft::eraftpb::{Message, MessageType};
use retcd_mutants::checks_invariants;

use crate::early_apply::CommittedOutput;
use crate::{Node, Output};

impl Node {
    /// Called after every change of the node.
    pub(crate) fn check_invariants(&mut self) {
        if !checks_invariants() {
            return;
        }
        let CommittedOutput { by_library, to_caller } = self.committed_output;
        let (applied, commit) = (self.applied_index(), self.commit_index());
        let indexes = [applied, by_library, to_caller, commit, self.last_index()];
        assert!(indexes.is_sorted(), "entries are committed, output, then applied: {indexes:?}");
        assert!(applied <= self.logged_index(), "the library applies only durable entries");
        assert!(self.first_index() <= applied + 1 || self.is_restoring(), "compacted before apply");
        assert!(self.durable_ballot.term <= self.term(), "the term never decreases");
        assert!(self.term_of(self.last_index()) <= Some(self.term()), "an entry of a future term");
        let mut ballots = self.in_flight.iter().map(|output| output.ballot);
        assert!(ballots.all(|it| it == self.in_flight[0].ballot), "writes in flight share a term");
        let before = std::mem::replace(&mut self.checked_commit, commit);
        assert!(before <= commit, "the commit index never decreases");
        if !self.is_leader() {
            assert_eq!(self.forwarded_count(), 0, "only a leader holds forwarded proposals");
            assert!(self.waiting_reads.is_empty(), "only a leader holds reads");
            return;
        }
        let members = self.library.members();
        let own = members.get(self.id()).expect("a leader is a member");
        assert!(own.matched <= self.persisted_index(), "a leader counts only its durable entries");
        if before < commit {
            let synced = members.iter().filter(|(_, it)| it.matched >= commit).map(|(id, _)| *id);
            assert!(members.has_quorum(&synced.collect()), "a quorum has synced what is committed");
            assert!(self.is_commit_of_term(), "a leader commits only entries of its term");
        }
    }

    /// Checks a new output. `before` is the index of the last committed entry in earlier outputs.
    pub(crate) fn check_output(&self, output: &Output, before: u64) {
        let indexes = output.committed.iter().map(|entry| entry.index);
        let last = self.committed_output.to_caller;
        assert!(indexes.eq(before + 1..=last), "committed entries are output once, in order");
        let first = output.persist.entries.first();
        assert!(first.is_none_or(|it| it.index > before), "committed entries are never replaced");
        assert!(first.is_none() || output.persist.must_sync, "entries are synced");
    }

    /// Checks a message that is sent without waiting for a write.
    pub(crate) fn check_unsynced(&self, message: &Message) {
        match message.msg_type {
            _ if message.reject => {}
            MessageType::MsgRequestVote | MessageType::MsgRequestVoteResponse => {
                assert_eq!(self.durable_ballot, self.ballot(), "a vote is sent after its sync");
            }
            MessageType::MsgAppendResponse => {
                assert!(message.index <= self.persisted_index(), "acknowledged before the sync");
            }
            MessageType::MsgSnapshot => assert!(!self.is_arbiter(), "an arbiter sends no snapshot"),
            _ => {}
        }
    }
}
