//! [`ServerEnvironment`]: the server's implementation of the environment of [`retcd_replica`], with its metrics and logs.

use std::borrow::Borrow;
use std::time::Duration;

use retcd_api::raftpb::Message;
use retcd_config::logging;
use retcd_replica::{DiskProblem, Environment, Outcome};

use super::channels::Channels;
use super::mailbox::ReplyTo;

/// `H` is a reference to the node's [`Channels`], or the whole [`Node`](super::Node) for the
/// commit loop.
pub(super) struct ServerEnvironment<H> {
    pub(super) node: H,
    /// Answers of the current batch, by client thread. Only the commit loop has any.
    pub(super) answers: Vec<Vec<(ReplyTo, Outcome)>>,
}

impl<H: Borrow<Channels>> ServerEnvironment<H> {
    pub(super) fn new(node: H) -> Self {
        ServerEnvironment { node, answers: Vec::new() }
    }

    fn channels(&self) -> &Channels {
        self.node.borrow()
    }
}

impl<H: Borrow<Channels>> Environment for ServerEnvironment<H> {
    type ReplyTo = ReplyTo;

    fn now(&self) -> Duration {
        self.channels().local.now()
    }

    fn new_request_id(&mut self) -> u64 {
        self.channels().new_request_id()
    }

    fn send(&mut self, messages: Vec<Message>) {
        self.channels().network.send(messages);
    }

    fn wake_commit_loop(&mut self) {
        self.channels().scheduler().request_turn(|_| {});
    }

    fn proposal_forwarded(&mut self) {
        // Raft holds the proposal, so there is nothing to queue.
        let _ = self.channels().scheduler().propose(None, |_| Ok::<(), ()>(()));
    }

    fn begin_read_round_at(&mut self, due: Duration) {
        self.channels().read_timer.set(self.channels().local.instant(due));
    }

    fn answer_reads(&mut self, reads: Vec<ReplyTo>) {
        let mailboxes = &self.channels().mailboxes;
        let mut answers: Vec<Vec<_>> = mailboxes.iter().map(|_| Vec::new()).collect();
        for reply_to in reads {
            answers[usize::from(reply_to.runtime)].push((reply_to, Ok(<_>::default())));
        }
        for (mailbox, answers) in mailboxes.iter().zip(&mut answers) {
            mailbox.post(answers, false);
        }
    }

    fn longest_connected(&self, members: &[u64]) -> Option<u64> {
        self.channels().network.longest_connected(members)
    }

    fn round_trip(&self, member: u64) -> Option<Duration> {
        self.channels().network.round_trip(member)
    }

    fn read_index_overdue(&mut self, context: u64, timeout: Duration) {
        self.channels().local.metrics.server_slow_read_indexes_total.increment();
        tracing::warn!(
            sent_request_id = context,
            retry_timeout = %logging::took(timeout),
            "waiting for ReadIndex response took too long, retrying"
        );
    }

    fn transfers_for_priority(&mut self, to: u64) {
        tracing::info!(to = %format!("{to:x}"), "a member has a higher priority, transferring leadership");
    }

    fn transfers_for_disk(&mut self, problem: DiskProblem, to: u64) {
        tracing::warn!(to = %format!("{to:x}"), "{}, transferring leadership", problem.description());
    }

    fn leader_changed(&mut self, leader: u64, is_leader: bool) {
        if leader != 0 {
            self.channels().local.metrics.server_leader_changes_seen_total.increment();
        }
        tracing::info!(leader = %format!("{leader:x}"), is_leader, "raft leadership changed");
    }
}
