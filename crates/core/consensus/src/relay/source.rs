//! The follower's part in a relay: passes committed entries on to the observers that have subscribed.

use retcd_api::raftpb;
use retcd_mutants::{Mutant, is_on};

use crate::Role;
use crate::extensions::{RELAYED, Subscribe};
use crate::flow_control::Unacknowledged;
use crate::node::Node;

#[derive(Debug, Default)]
pub(super) struct Subscriber {
    /// The last entry that the observer has or was sent.
    sent: u64,
    inflight: Unacknowledged,
    credit: Option<u64>,
    silent_ticks: usize,
}

impl Node {
    pub(crate) fn step_subscription(&mut self, observer: u64, request: Subscribe) {
        let known = self.relay.subscribers.remove(&observer).filter(|_| !request.has_gap);
        let mut subscriber = known.unwrap_or_default();
        subscriber.sent = subscriber.sent.max(request.after);
        subscriber.inflight.acknowledge(request.after);
        subscriber.credit = request.credit;
        subscriber.silent_ticks = 0;
        let Some(answer) = self.relayed_after(observer, subscriber.sent) else { return };
        if request.wants_answer {
            self.relay.outbox.push(answer);
        }
        self.relay.subscribers.insert(observer, subscriber);
    }

    pub(super) fn forget_silent_subscribers(&mut self) {
        let timeout_ticks = self.relay.timeout_ticks;
        self.relay.subscribers.retain(|_, subscriber| {
            subscriber.silent_ticks += 1;
            subscriber.silent_ticks <= timeout_ticks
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
        while subscriber.sent < end
            && subscriber.inflight.count() < self.relay.max_inflight
            && subscriber.inflight.bytes() < self.flow.window(subscriber.credit)
        {
            let mut message = self.relayed_after(observer, subscriber.sent)?;
            let bytes_max = self.relay.max_message_bytes;
            message.entries = self.library.entries(subscriber.sent, end, bytes_max)?;
            subscriber.sent = message.entries.last()?.index;
            let lengths = message.entries.iter().map(|entry| entry.data.len());
            subscriber.inflight.add(subscriber.sent, lengths);
            self.relay.outbox.push(message);
        }
        Some(())
    }

    /// Builds the header of a message for the entries after `sent`. If this member cannot relay them, sends a refusal and
    /// returns `None`.
    fn relayed_after(&mut self, observer: u64, sent: u64) -> Option<raftpb::Message> {
        let commit = self.commit_index();
        let follows = self.role() == Role::Follower && self.leader() != 0 && !self.is_arbiter();
        let index = if is_on(Mutant::RelayUncommitted) { sent } else { sent.min(commit) };
        let message = raftpb::Message { r#type: RELAYED, ..self.header(observer) };
        let Some(log_term) = self.term_of(index).filter(|_| follows) else {
            self.relay.outbox.push(raftpb::Message { reject: true, ..message });
            return None;
        };
        Some(raftpb::Message { index, log_term, commit, ..message })
    }
}
