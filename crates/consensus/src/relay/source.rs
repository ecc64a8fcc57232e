//! The follower's part in a relay: passes committed entries on to the observers that have subscribed.

use std::collections::VecDeque;

use raft::{GetEntriesContext, StateRole};
use retcd_api::raftpb;
use retcd_mutants::{Mutant, is_on};

use super::RELAYED;
use crate::convert;
use crate::node::Node;

#[derive(Debug, Default)]
pub(super) struct Subscriber {
    /// The last entry that the observer has or was sent.
    sent: u64,
    /// The last index of each unacknowledged message.
    inflight: VecDeque<u64>,
    silent_ticks: usize,
}

impl Node {
    pub(super) fn step_subscription(&mut self, message: &raftpb::Message) {
        let (observer, has) = (message.from, message.index);
        let known = self.relay.subscribers.remove(&observer).filter(|_| !message.reject);
        let mut subscriber = known.unwrap_or_default();
        subscriber.sent = subscriber.sent.max(has);
        subscriber.inflight.retain(|last| *last > has);
        subscriber.silent_ticks = 0;
        let Some(answer) = self.relayed_after(observer, subscriber.sent) else { return };
        if message.commit != 0 {
            self.relay.outbox.push(answer);
        }
        self.relay.subscribers.insert(observer, subscriber);
    }

    pub(super) fn forget_silent_subscribers(&mut self) {
        let patience = self.relay.patience;
        self.relay.subscribers.retain(|_, subscriber| {
            subscriber.silent_ticks += 1;
            subscriber.silent_ticks <= patience
        });
    }

    pub(super) fn relay_committed(&mut self) {
        let mut subscribers = std::mem::take(&mut self.relay.subscribers);
        subscribers.retain(|observer, subscriber| self.relay_to(*observer, subscriber).is_some());
        self.relay.subscribers = subscribers;
    }

    /// Sends newly committed entries. Returns `None` if this member can no longer serve the observer.
    fn relay_to(&mut self, observer: u64, subscriber: &mut Subscriber) -> Option<()> {
        let end =
            if is_on(Mutant::RelayUncommitted) { self.last_index() } else { self.commit_index() };
        while subscriber.sent < end && subscriber.inflight.len() < self.relay.max_inflight {
            let mut message = self.relayed_after(observer, subscriber.sent)?;
            let (log, context) = (&self.raft.raft.raft_log, GetEntriesContext::empty(false));
            let bytes_max = self.relay.max_message_bytes;
            let entries = log.slice(subscriber.sent + 1, end + 1, bytes_max, context).ok()?;
            message.entries = entries.into_iter().map(convert::entry_from_raft).collect();
            subscriber.sent = message.entries.last()?.index;
            subscriber.inflight.push_back(subscriber.sent);
            self.relay.outbox.push(message);
        }
        Some(())
    }

    /// Builds the header of a message for the entries after `sent`. If this member cannot relay them, sends a refusal and
    /// returns `None`.
    fn relayed_after(&mut self, observer: u64, sent: u64) -> Option<raftpb::Message> {
        let (raft, commit) = (&self.raft.raft, self.commit_index());
        let follows = raft.state == StateRole::Follower && self.leader() != 0 && !self.is_arbiter();
        let index = if is_on(Mutant::RelayUncommitted) { sent } else { sent.min(commit) };
        let message = self.relay_message(RELAYED, observer);
        let Some(log_term) = self.term_of(index).filter(|_| follows) else {
            self.relay.outbox.push(raftpb::Message { reject: true, ..message });
            return None;
        };
        Some(raftpb::Message { index, log_term, commit, ..message })
    }
}
