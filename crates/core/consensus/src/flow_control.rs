//! Flow control in bytes: no member is sent more entries than its memory can hold.
//!
//! As in TCP, each response of a follower carries a *credit*: the bytes that the leader may have in
//! flight beyond what the follower has acknowledged. The credit falls while committed entries wait
//! to be applied and flushed. Uncommitted entries do not reduce it, because their commit may depend
//! on further appends. In the other direction, a heartbeat carries the credit for forwarded
//! proposals.
//!
//! etcd and older releases neither grant nor observe a credit. They get this member's own window,
//! and what they send beyond its memory is [dropped](Node::is_overloaded).
//!
//! The library limits only the number of appends. While a follower's backlog exceeds its window,
//! that number is set so that the library sends one append at a time, or none.

use std::collections::{BTreeMap, VecDeque};

use raft::ProgressState;
use raft::eraftpb::{self, MessageType};
use retcd_api::raftpb;

use crate::extensions::{self, MemoryState};
use crate::log::ENTRY_OVERHEAD_BYTES;
use crate::node::Node;

/// An arbiter is meant to run in very little memory.
const ARBITER_WINDOW_BYTES: u64 = 2 << 20;

/// The credit for proposals until the first heartbeat of a new leader, which may have little memory.
const FIRST_CREDIT_BYTES: u64 = 1 << 20;

/// The memory of a member, as far as replication depends on it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Memory {
    /// The limit of the whole member.
    pub limit_bytes: u64,
    /// For entries and their changes, until the database has them.
    pub capacity_bytes: u64,
    /// The part of the capacity for which credit is granted. It may fall at once, while entries
    /// that were sent on earlier credit are still accepted.
    pub credit_bytes: u64,
    /// The most bytes in flight between this member and another.
    pub window_bytes: u64,
}

#[derive(Debug, Default)]
pub(crate) struct FlowControl {
    /// Without it, this member grants no credit and observes only that of others.
    pub(crate) memory: Option<Memory>,
    unwritten_bytes: u64,
    /// Used by a leader.
    followers: BTreeMap<u64, Follower>,
    /// Used by a follower.
    leaders_credit: Option<u64>,
}

impl FlowControl {
    pub(crate) fn leader_changed(&mut self) {
        self.followers.clear();
        self.leaders_credit = self.memory.map(|_| FIRST_CREDIT_BYTES);
    }

    /// The smaller of a peer's credit and this member's window.
    pub(crate) fn window(&self, credit: Option<u64>) -> u64 {
        let own = self.memory.map_or(u64::MAX, |memory| memory.window_bytes);
        own.min(credit.unwrap_or(u64::MAX))
    }
}

#[derive(Debug, Default)]
struct Follower {
    credit: Option<u64>,
    sent: Unacknowledged,
    /// Its backlog exceeds its window.
    is_limited: bool,
}

/// The messages with entries that are in flight to one member.
#[derive(Debug, Default)]
pub(crate) struct Unacknowledged {
    /// The last index and the size of each message.
    messages: VecDeque<(u64, u64)>,
    bytes: u64,
}

impl Unacknowledged {
    pub(crate) fn count(&self) -> usize {
        self.messages.len()
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Adds a message whose entries have data of these lengths, unless it was added before.
    pub(crate) fn add(&mut self, last: u64, lengths: impl Iterator<Item = usize>) {
        if self.messages.back().is_none_or(|(known, _)| *known < last) {
            let bytes = lengths.map(|length| length as u64 + ENTRY_OVERHEAD_BYTES).sum();
            self.messages.push_back((last, bytes));
            self.bytes += bytes;
        }
    }

    pub(crate) fn acknowledge(&mut self, index: u64) {
        while let Some(&(_, bytes)) = self.messages.front().filter(|(last, _)| *last <= index) {
            self.messages.pop_front();
            self.bytes -= bytes;
        }
    }
}

/// The receiving side.
impl Node {
    pub fn set_memory(&mut self, memory: Memory) {
        self.flow.memory = Some(memory);
    }

    pub fn memory(&self) -> Option<Memory> {
        self.flow.memory
    }

    /// Sets the memory of the applied changes that the database lacks.
    pub fn set_unwritten_bytes(&mut self, bytes: usize) {
        self.flow.unwritten_bytes = bytes as u64;
    }

    /// The most bytes that this member exchanges with another at a time.
    pub fn window_bytes(&self) -> usize {
        usize::try_from(self.flow.window(None)).unwrap_or(usize::MAX)
    }

    /// The most bytes of this member's own proposals that may wait for their apply.
    pub fn proposal_window_bytes(&self) -> usize {
        let credit = self.flow.leaders_credit.filter(|_| !self.is_leader());
        usize::try_from(self.flow.window(credit)).unwrap_or(usize::MAX)
    }

    /// The approximate size of the entries in memory.
    pub fn log_bytes(&self) -> u64 {
        self.bytes_after(0)
    }

    /// Whether a message with entries from this member must be dropped. The entries that count here
    /// leave the memory without any further append.
    pub fn is_overloaded(&self, from: u64) -> bool {
        let Some(memory) = self.flow.memory else { return false };
        if self.is_leader() {
            // A lost proposal times out. One that was sent on credit is therefore accepted even if
            // the capacity has fallen since.
            let has_credit = self.flow.followers.get(&from).is_some_and(|it| it.credit.is_some());
            let bytes_max = memory.capacity_bytes + 2 * memory.window_bytes;
            return self.held_bytes(u64::MAX) > if has_credit { 3 * bytes_max } else { bytes_max };
        }
        // These are copied into the WAL's buffer.
        let unsynced = self.bytes_after(self.persisted_index());
        // Entries of an earlier term are committed only together with one of the leader's term.
        let held = if self.term_of(self.last_index()) == Some(self.term()) {
            self.held_bytes(u64::MAX)
        } else {
            self.held_bytes(self.logged_index()) + unsynced
        };
        held > memory.capacity_bytes + memory.window_bytes || unsynced > memory.window_bytes / 2 * 3
    }

    /// The credit for entries after `index`.
    pub(crate) fn credit_after(&self, index: u64) -> Option<u64> {
        let memory = self.flow.memory?;
        Some(memory.credit_bytes.saturating_sub(self.held_bytes(index)).min(memory.window_bytes))
    }

    /// The memory of the unapplied entries up to `index`, and of the unwritten changes.
    fn held_bytes(&self, index: u64) -> u64 {
        let later = if index < self.last_index() { self.bytes_after(index) } else { 0 };
        self.bytes_after(self.applied_index()).saturating_sub(later) + self.flow.unwritten_bytes
    }

    fn bytes_after(&self, index: u64) -> u64 {
        let log = self.library.log();
        let stable = log.bytes_after(index.max(log.first() - 1)).unwrap_or(0);
        stable + self.untaken_bytes() as u64
    }

    /// Converts an outgoing message, and adds this member's credit and the memory limit.
    pub(crate) fn outgoing(&self, mut message: eraftpb::Message) -> raftpb::Message {
        let (credit, limit) = match message.msg_type {
            MessageType::MsgAppendResponse if !message.reject => {
                if self.is_restoring() {
                    extensions::set_installing(&mut message);
                }
                (self.credit_after(message.index.min(self.commit_index())), None)
            }
            MessageType::MsgHeartbeatResponse => {
                (self.credit_after(self.logged_index()), self.own_memory_limit())
            }
            MessageType::MsgHeartbeat => {
                let members = self.conf_state.voters.len() + self.conf_state.learners.len();
                let senders = members.saturating_sub(1).max(1) as u64;
                let credit = self.credit_after(u64::MAX).map(|bytes| bytes.div_ceil(senders));
                (credit, self.memory_limit())
            }
            _ => (None, None),
        };
        let mut message = crate::convert::message_from_raft(message);
        MemoryState { credit, limit }.write(&mut message);
        message
    }
}

/// The sending side.
impl Node {
    /// Records the memory state of a message that is about to be stepped.
    pub(crate) fn note_memory(&mut self, message: &eraftpb::Message, state: MemoryState) {
        let from = message.from;
        let is_to_leader = self.is_leader() && self.library.members().get(from).is_some();
        match message.msg_type {
            _ if message.term != self.term() => {}
            MessageType::MsgHeartbeat if !self.is_leader() => {
                self.flow.leaders_credit = state.credit;
                self.note_voters_limit(state.limit);
            }
            MessageType::MsgHeartbeatResponse if is_to_leader => {
                self.flow.followers.entry(from).or_default().credit = state.credit;
                self.limits.note(from, state.limit);
            }
            MessageType::MsgAppendResponse if is_to_leader => {
                let follower = self.flow.followers.entry(from).or_default();
                follower.credit = state.credit.or(follower.credit);
                if follower.is_limited {
                    // The library would fill all slots that this response frees.
                    self.library.limit_inflight(from, 0);
                }
            }
            _ => {}
        }
    }

    /// Counts the appends in the library's outbox. Must be called before they are taken.
    pub(crate) fn count_appends(&mut self) {
        for message in self.library.outbox() {
            if message.msg_type == MessageType::MsgAppend
                && let Some(last) = message.entries.last()
            {
                let lengths = message.entries.iter().map(|entry| entry.data.len());
                self.flow.followers.entry(message.to).or_default().sent.add(last.index, lengths);
            }
        }
    }

    /// Sends what fits into each follower's window, and stops the library from sending more.
    pub(crate) fn limit_appends(&mut self) {
        if !self.is_leader() {
            return;
        }
        self.count_appends();
        let (voters, learners) = (self.conf_state.voters.len(), self.conf_state.learners.len());
        for position in 0..voters + learners {
            let member = match position.checked_sub(voters) {
                None => self.conf_state.voters[position],
                Some(position) => self.conf_state.learners[position],
            };
            while member != self.id() && self.send_within_window(member) {
                self.count_appends();
            }
        }
    }

    /// Returns true if an append was sent.
    fn send_within_window(&mut self, to: u64) -> bool {
        let window = self.window_of(to);
        let Some(progress) = self.library.members().get(to) else { return false };
        let (next, count) = (progress.next_idx, progress.ins.count());
        let is_replicating = progress.state == ProgressState::Replicate;
        let follower = self.flow.followers.entry(to).or_default();
        // In the other states the library starts again after the acknowledged entries.
        follower.sent.acknowledge(if is_replicating { progress.matched } else { u64::MAX });
        let is_limited = self.library.backlog_bytes(to).is_none_or(|bytes| bytes >= window);
        let was_limited = std::mem::replace(&mut follower.is_limited, is_limited);
        let appends = match is_limited {
            false => usize::MAX,
            true if follower.sent.bytes() < window => count + 1,
            true => 0,
        };
        self.library.limit_inflight(to, appends);
        if !(is_limited || was_limited) || !is_replicating || next > self.last_index() {
            return false;
        }
        self.library.send_append(to);
        let has_sent = self.library.members().get(to).is_some_and(|it| it.next_idx > next);
        // An unlimited follower may still need several appends.
        self.flow.followers.entry(to).or_default().is_limited |= has_sent;
        has_sent
    }

    fn window_of(&self, member: u64) -> u64 {
        let window = self.flow.window(self.flow.followers.get(&member).and_then(|it| it.credit));
        if self.arbiters.contains(&member) { window.min(ARBITER_WINDOW_BYTES) } else { window }
    }

    /// Sends an empty append to each follower whose window is full. It has the commit index, and
    /// its response shows whether appends or acknowledgements were lost.
    pub(crate) fn probe_full_windows(&mut self) {
        self.flow.followers.retain(|id, _| self.library.members().get(*id).is_some());
        let is_full = |(id, follower): &(&u64, &Follower)| {
            follower.sent.count() > 0 && follower.sent.bytes() >= self.window_of(**id)
        };
        let full: Vec<u64> = self.flow.followers.iter().filter(is_full).map(|it| *it.0).collect();
        for to in full {
            self.library.send_empty_append(to);
        }
    }
}
