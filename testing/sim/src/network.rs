//! Simulated network: delays, loses, duplicates and reorders messages, and partitions members in either direction.
//!
//! Forwarded proposals are never duplicated: Raft would commit them twice. As in etcd, members rely on the connection,
//! which delivers each at most once.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use retcd_api::raftpb::{Message, MessageType};
use retcd_checkers::Rng;
use retcd_state_machine::backend::MemoryBackend;

use crate::environment::STEP_MS;

/// A message in transit; one with a snapshot includes the database.
#[derive(Clone)]
pub(crate) struct Packet {
    pub(crate) message: Message,
    pub(crate) database: Option<Arc<MemoryBackend>>,
}

#[derive(Default)]
pub(crate) struct Network {
    /// By the step of their arrival, and a sequence number.
    in_transit: BTreeMap<(u64, u64), Box<Packet>>,
    sent: u64,
    /// Pairs of sender and receiver that are disconnected.
    cut: BTreeSet<(u64, u64)>,
    pub(crate) is_calm: bool,
    round_trip_ms: Option<u64>,
    /// When the last message arrives, by sender and receiver.
    last_arrivals: BTreeMap<(u64, u64), u64>,
}

/// The range of steps that a message usually takes.
pub(crate) fn one_way_steps(round_trip_ms: Option<u64>) -> Range<u64> {
    let Some(round_trip_ms) = round_trip_ms else { return 1..5 };
    let least = (round_trip_ms / 2 / STEP_MS).max(1);
    least..least + 2 + least / 5
}

impl Network {
    pub(crate) fn new(round_trip_ms: Option<u64>) -> Self {
        Network { round_trip_ms, ..Network::default() }
    }

    /// Returns false when the message is lost at once, as some are.
    pub(crate) fn send(&mut self, now: u64, rng: &mut Rng, packet: &Packet) -> bool {
        let copies = match rng.below(20) {
            0 if !self.is_calm => 0,
            1 if !self.is_calm && packet.message.r#type() != MessageType::MsgProp => 2,
            _ => 1,
        };
        let usual = one_way_steps(self.round_trip_ms);
        // Availability is checked on connections that only delay.
        let is_orderly = self.is_calm && self.round_trip_ms.is_some();
        for _ in 0..copies {
            let jitter = match (packet.database.is_some(), rng.one_in(30) && !is_orderly) {
                (true, _) => 100,
                (false, true) => 60,
                (false, false) => usual.end - usual.start,
            };
            let mut arrival = now + usual.start + rng.below(jitter);
            if is_orderly && packet.database.is_none() {
                let last = self.last_arrivals.entry((packet.message.from, packet.message.to));
                arrival = *last.and_modify(|last| *last = arrival.max(*last)).or_insert(arrival);
            }
            self.sent += 1;
            self.in_transit.insert((arrival, self.sent), Box::new(packet.clone()));
        }
        copies > 0
    }

    /// The next message that arrives by `now`, and whether sender and receiver are connected.
    pub(crate) fn deliver(&mut self, now: u64) -> Option<(Box<Packet>, bool)> {
        let first = self.in_transit.first_entry().filter(|entry| entry.key().0 <= now)?;
        let packet = first.remove();
        let is_through = self.connects(packet.message.from, packet.message.to);
        Some((packet, is_through))
    }

    /// The receiver does not run: the message waits for it, as in the buffer of a connection.
    pub(crate) fn delay(&mut self, packet: Box<Packet>, until: u64) {
        self.sent += 1;
        self.in_transit.insert((until, self.sent), packet);
    }

    pub(crate) fn connects(&self, from: u64, to: u64) -> bool {
        !self.cut.contains(&(from, to))
    }

    /// Divides the members in two, or disconnects one of them in one direction.
    pub(crate) fn partition(&mut self, rng: &mut Rng, members: &[u64]) {
        let (side, way) = (rng.number(), rng.below(4));
        let one = members[rng.index(members.len())];
        let is_far = |id: u64| if way == 0 { id == one } else { side >> (id % 64) & 1 == 1 };
        for &from in members {
            for &to in members {
                let is_cut = match way {
                    // One direction: messages from one member, or to it.
                    0 if side & 1 == 1 => from == one,
                    0 => to == one,
                    _ => is_far(from) != is_far(to),
                };
                if is_cut && from != to {
                    self.cut.insert((from, to));
                }
            }
        }
    }

    /// Disconnects these members from the others.
    pub(crate) fn split_off(&mut self, these: &[u64], members: &[u64]) {
        for &one in these {
            for &other in members.iter().filter(|other| !these.contains(other)) {
                self.cut.extend([(one, other), (other, one)]);
            }
        }
    }

    pub(crate) fn heal(&mut self) {
        self.cut.clear();
    }
}
