//! Relay: an observer gets the log from a follower, so that it costs the leader only heartbeats.
//!
//! ```text
//!              appends                    committed entries
//!   leader ═══════════► follower (source) ═════════════════► observer
//!      │                           ▲  subscription, each tick   │ ▲
//!      │                           └────────────────────────────┘ │
//!      └──── heartbeat, with the commit index ────────────────────┘    the response names the source
//! ```
//!
//! For Raft an observer is a learner. While it reports a source, the leader sends it no entries. A source must respond, have
//! the next entry and keep up with the leader. If no follower does, the leader sends appends or a snapshot, as to any learner.
//!
//! Invariants
//! - **Only committed entries are relayed.** They are the same in every log, so it does not matter who sends them, in which
//!   term, or how often. They replace conflicting entries in the observer's log.
//! - **No quorum depends on an observer**, so its messages wait for no sync.

mod leader;
mod observer;
mod source;

use std::collections::{BTreeMap, BTreeSet};

use retcd_api::raftpb;

use self::observer::Subscription;
use self::source::Subscriber;
use crate::Config;
use crate::node::Node;

#[derive(Debug)]
pub(crate) struct Relay {
    max_message_bytes: u64,
    max_inflight: usize,
    /// The number of ticks after which a source or observer counts as unreachable or lagging.
    timeout_ticks: usize,
    outbox: Vec<raftpb::Message>,
    /// Used by an observer.
    subscription: Subscription,
    /// Used by a source.
    subscribers: BTreeMap<u64, Subscriber>,
    /// Used by a leader: the source of each observer, and the observers that were sent a heartbeat since the last tick.
    sources: BTreeMap<u64, u64>,
    got_heartbeat: BTreeSet<u64>,
}

impl Relay {
    pub(crate) fn new(config: &Config) -> Self {
        Relay {
            max_message_bytes: config.max_message_bytes,
            max_inflight: config.max_inflight,
            timeout_ticks: config.election_ticks / 2,
            outbox: Vec::new(),
            subscription: Subscription::default(),
            subscribers: BTreeMap::new(),
            sources: BTreeMap::new(),
            got_heartbeat: BTreeSet::new(),
        }
    }
}

impl Node {
    pub(crate) fn tick_relay(&mut self) {
        self.relay.got_heartbeat.clear();
        self.forget_silent_subscribers();
        if self.is_observer() {
            self.tick_observer();
        }
    }

    /// Takes the pending relay messages. A source first adds messages for newly committed entries.
    pub(crate) fn take_relayed(&mut self) -> Vec<raftpb::Message> {
        if !self.relay.subscribers.is_empty() {
            self.relay_committed();
        }
        std::mem::take(&mut self.relay.outbox)
    }

    fn header(&self, to: u64) -> raftpb::Message {
        raftpb::Message { from: self.id(), to, term: self.term(), ..Default::default() }
    }
}
