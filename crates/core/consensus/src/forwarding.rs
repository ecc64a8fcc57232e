//! Forwarding of proposals from a follower to the leader.
//!
//! A follower does not learn whether a forwarded proposal has entered the log. The message may be lost, or the leader may be
//! deposed before the commit. The follower may retry only once the first attempt can no longer commit, or the change would be
//! applied twice.
//!
//! That needs two guarantees. Raft gives the first: once an entry of a later term is committed, no further entry of an earlier
//! term is. The second is that a proposal enters the log only in the term in which it was made, whereas in plain Raft a deposed
//! leader forwards late proposals to its successor. So a forwarded proposal carries its term, and leaders of other terms drop it.
//! A leader that enforces this marks its appends; etcd leaders do not.

use std::mem;

use raft::eraftpb::{self, MessageType};
use retcd_mutants::{Mutant, is_on};

use crate::extensions;
use crate::node::Node;

#[derive(Debug, Default)]
pub(crate) struct Forwarding {
    /// Proposals that followers have forwarded to this leader, for the next [`propose`](Node::propose).
    received: Vec<eraftpb::Message>,
    /// A membership change that waits until this leader has applied the previous change.
    deferred: Option<eraftpb::Message>,
    /// The last term whose leader drops proposals of other terms.
    strict_term: u64,
    /// The last term in which this member has received an append.
    followed_term: u64,
}

impl Node {
    /// Whether a proposal made now can enter the log only in the current term. Such a proposal may be retried if an entry of a
    /// later term is applied before it.
    pub fn proposes_for_term(&self) -> bool {
        self.is_leader() || self.forwarding.strict_term == self.term()
    }

    /// Whether the last leader that this member has followed is an etcd member. Only retcd marks its appends.
    pub fn has_followed_etcd(&self) -> bool {
        self.forwarding.followed_term > self.forwarding.strict_term
            && !is_on(Mutant::TrustEtcdLeader)
    }

    /// Whether the current leader is known to be a retcd member.
    pub fn follows_retcd(&self) -> bool {
        self.forwarding.strict_term == self.term() || is_on(Mutant::TrustEtcdLeader)
    }

    /// How many proposals of followers wait on this leader for the next [`propose`](Node::propose).
    pub fn forwarded_count(&self) -> usize {
        self.forwarding.received.len()
    }

    /// Whether a forwarded proposal is accepted: it carries no term, or the term in which this member leads.
    pub(crate) fn is_for_this_term(&self, message: &eraftpb::Message) -> bool {
        let term = extensions::senders_term(message);
        term == 0 || self.is_leader() && term == self.term() || is_on(Mutant::AcceptLateProposals)
    }

    /// Whether a forwarded proposal may wait to be batched with the leader's next proposals. It must not wait for a slow write.
    pub(crate) fn may_group(&self, message: &eraftpb::Message) -> bool {
        let is_normal =
            |entry: &eraftpb::Entry| entry.entry_type == eraftpb::EntryType::EntryNormal;
        let may_wait = self.is_turn_imminent() || self.is_transferring();
        self.is_leader() && may_wait && message.entries.iter().all(is_normal)
    }

    pub(crate) fn group(&mut self, message: eraftpb::Message) {
        self.forwarding.received.push(message);
    }

    pub(crate) fn take_forwarded(&mut self) -> Vec<eraftpb::Message> {
        mem::take(&mut self.forwarding.received)
    }

    /// Whether a forwarded membership change must wait for this leader to apply the previous, committed change. The follower
    /// may have applied that change first, and its client has sent the next. The library would replace the new change with an
    /// empty entry, and the client would time out.
    pub(crate) fn must_defer(&self, message: &eraftpb::Message) -> bool {
        let is_change =
            |entry: &eraftpb::Entry| entry.entry_type == eraftpb::EntryType::EntryConfChange;
        self.is_leader()
            && self.pending_change().is_some_and(|index| index <= self.commit_index())
            && self.forwarding.deferred.is_none()
            && message.entries.iter().any(is_change)
    }

    pub(crate) fn defer(&mut self, change: eraftpb::Message) {
        self.forwarding.deferred = Some(change);
    }

    /// The deferred change, once it may be proposed.
    pub(crate) fn take_deferred(&mut self) -> Option<eraftpb::Message> {
        if self.pending_change().is_none() { self.forwarding.deferred.take() } else { None }
    }

    pub(crate) fn drop_forwarded(&mut self) {
        self.forwarding.received.clear();
        self.forwarding.deferred = None;
    }

    /// Keeps forwarded proposals until a leader transfer has succeeded or failed.
    pub(crate) fn keep_forwarded(&mut self, messages: Vec<eraftpb::Message>) {
        self.forwarding.received = messages;
    }

    /// Adds the current term to the proposal or read that the library has just forwarded.
    pub(crate) fn add_term_to_forwarded(&mut self) {
        if self.is_leader() {
            return;
        }
        let term = self.term();
        let last = self.library.outbox().last_mut();
        let is_forwarded = |message: &&mut eraftpb::Message| {
            matches!(message.msg_type, MessageType::MsgPropose | MessageType::MsgReadIndex)
        };
        if let Some(message) = last.filter(is_forwarded) {
            extensions::set_senders_term(message, term);
        }
    }

    /// Records from an append whether the leader drops proposals of other terms.
    pub(crate) fn note_leader(&mut self, append: &eraftpb::Message) {
        self.forwarding.followed_term = append.term.max(self.forwarding.followed_term);
        if extensions::checks_terms(append) {
            self.note_strict_term(append.term);
        }
    }

    pub(crate) fn note_strict_term(&mut self, term: u64) {
        self.forwarding.strict_term = term.max(self.forwarding.strict_term);
    }
}
