//! `ReadIndex`: the index that must be applied before a linearizable read.
//!
//! A leader takes its commit index, confirms with one round of heartbeats to a quorum that it still leads, and returns
//! the index. A follower forwards the request. A new leader knows its commit index only after an entry of its own term
//! is committed; the library drops reads until then, here they wait for that (as in etcd).
//!
//! Requests that arrive during a round share the next round, unless rounds [overlap](Node::set_overlaps_reads). A round confirms
//! all earlier requests. The heartbeats carry the round number instead of a request's context: etcd members retry a request
//! with the same context, and a late response to an earlier round must not confirm a later one.
//!
//! A follower's request is itself a confirmation, because it carries the follower's term. If leader and follower form a quorum,
//! as among three voters, no later leader was elected before the request was sent, and no round is needed. etcd members send no
//! term and always get a round: they learn the commit index from its heartbeats, whereas retcd members learn it from the
//! response.

use bytes::Bytes;
use raft::eraftpb;
use retcd_mutants::{Mutant, is_on};

use crate::node::Node;
use crate::{ReadState, convert, extensions};

/// Read requests that may wait for a new leader's first commit or for the next round. More are dropped, and retried by
/// their senders. The reads of a member share a few requests, so the limit is rarely reached.
const WAITING_READS_MAX: usize = 1024;
/// The prefix of the context in a round's heartbeats.
const ROUND: &str = "round ";

/// Converts the library's read states, and drops those of the internal requests that start rounds.
pub(crate) fn read_states(states: Vec<raft::ReadState>) -> Vec<ReadState> {
    let requested =
        states.into_iter().filter(|state| !state.request_ctx.starts_with(ROUND.as_bytes()));
    requested
        .map(|state| ReadState { context: state.request_ctx.into(), index: state.index })
        .collect()
}

fn request(context: Bytes) -> eraftpb::Message {
    let mut message = eraftpb::Message {
        msg_type: eraftpb::MessageType::MsgReadIndex,
        ..eraftpb::Message::default()
    };
    message.set_entries(vec![convert::proposal(context)].into());
    message
}

impl Node {
    /// Requests a read index; the result is a [`ReadState`] with the same `context`.
    ///
    /// `context` must be unique in the cluster, across members and restarts. Returns false when no leader is known:
    /// there will be no result. Even after true the result may never come (lost messages, a new leader): retry after a
    /// while.
    pub fn read_index(&mut self, context: Bytes) -> bool {
        if self.leader() == 0 {
            return false;
        }
        self.step_read(request(context));
        self.add_term_to_forwarded();
        self.update();
        true
    }

    /// Sets whether a request starts a round while others are running. That costs messages, and saves half a round trip on average.
    pub fn set_overlaps_reads(&mut self, overlaps_reads: bool) {
        self.overlaps_reads = overlaps_reads;
    }

    /// Steps a read request of this member or of a follower.
    pub(crate) fn step_read(&mut self, message: eraftpb::Message) {
        if let Some(index) = self.confirmed_index(message.from, extensions::senders_term(&message))
        {
            self.answer_read(message, index);
        } else if !self.is_leader() {
            // A read that cannot be served is dropped without an error.
            let _ = self.library.step(message);
        } else if self.waiting_reads.len() < WAITING_READS_MAX {
            self.waiting_reads.push(message);
        }
    }

    /// The index that must be applied before a linearizable read that `follower` has requested in `term`, if this member leads
    /// and the two are a quorum.
    pub fn confirmed_index(&self, follower: u64, term: u64) -> Option<u64> {
        let is_quorum = || {
            self.library.members().has_quorum(&[self.id(), follower].into_iter().collect())
                || is_on(Mutant::ConfirmByAnyFollower)
        };
        let is_confirmed = self.is_leader()
            && follower != self.id()
            && (1..=self.term()).contains(&term)
            && self.is_commit_of_term()
            && is_quorum();
        is_confirmed.then_some(self.commit_index())
    }

    fn answer_read(&mut self, mut request: eraftpb::Message, index: u64) {
        let mut answer = eraftpb::Message {
            msg_type: eraftpb::MessageType::MsgReadIndexResp,
            from: self.id(),
            to: request.from,
            term: self.term(),
            index,
            ..eraftpb::Message::default()
        };
        answer.set_entries(request.take_entries());
        self.library.outbox().push(answer);
    }

    /// Whether the leader has committed an entry of its term and need not wait for a round. A round that lost its messages continues
    /// with the next heartbeats. A sole voter needs no rounds.
    fn may_start_reads(&self) -> bool {
        let pending_max = if self.overlaps_reads { WAITING_READS_MAX } else { 0 };
        let may_start =
            self.library.pending_reads() <= pending_max || self.library.members().is_singleton();
        self.is_commit_of_term() && may_start
    }

    /// Starts a round for all reads that wait; drops them when this member no longer leads.
    pub(crate) fn start_waiting_reads(&mut self) {
        if self.waiting_reads.is_empty() {
            return;
        }
        if !self.is_leader() {
            self.waiting_reads.clear();
        } else if self.may_start_reads() {
            let waiting = std::mem::take(&mut self.waiting_reads);
            if self.library.members().is_singleton() || is_on(Mutant::TrustLeaderLease) {
                for message in waiting {
                    let _ = self.library.step(message);
                }
                return;
            }
            for message in waiting {
                self.library.queue_read(message);
            }
            // One internal request starts the round. Its heartbeats confirm all reads queued before it.
            self.read_rounds += 1;
            let _ = self.library.step(request(format!("{ROUND}{}", self.read_rounds).into()));
        }
    }
}
