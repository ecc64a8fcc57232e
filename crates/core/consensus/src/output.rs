//! Output of a node: messages to send, entries to write and to apply.

use bytes::Bytes;
use retcd_api::raftpb::{Entry, HardState, Message, Snapshot};

use crate::Role;

/// One batch of work from [`Node::take_output`](crate::Node::take_output), in the order in which it must be done.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Output {
    /// Argument for [`Node::persisted`](crate::Node::persisted) once `persist` is written. Increases by one each time.
    pub number: u64,
    /// To be sent at once, before `persist` is written.
    pub messages: Vec<Message>,
    pub persist: Persist,
    /// Messages that depend on `persist` being durable. They must not be sent before `persisted(number)` is called.
    pub messages_after_persist: Vec<Message>,
    /// Committed by a quorum: safe to apply before `persist` is written. In log order, without gaps, each entry once per
    /// start of the node. They are durable on this member, too, if all earlier outputs were written before this was taken.
    pub committed: Vec<Entry>,
    /// Results of `read_index`.
    pub read_states: Vec<ReadState>,
    /// Set when the leader or this member's role has changed since the last output.
    pub soft_state: Option<SoftState>,
}

/// State to be written to disk, in this order: snapshot, entries, hard state.
///
/// The order matters for a torn write. A commit index must not become durable before the entries that it covers. Entries after
/// a snapshot must not become durable before a hard state that commits the snapshot. So with a snapshot and entries, the hard
/// state is written twice: before the entries with the snapshot's index as its commit index, and unchanged after them.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Persist {
    /// Replaces the whole log; the entries below begin right after it.
    pub snapshot: Option<Snapshot>,
    /// Entries to append. Where the log already has an entry of an equal or higher index, these replace it and all
    /// that follow it.
    pub entries: Vec<Entry>,
    /// The whole hard state, when a part of it changed.
    pub hard_state: Option<HardState>,
    /// Whether the write must be synced before `persisted` is called. False when there is only a commit index, which
    /// may be written together with a later batch.
    pub must_sync: bool,
}

impl Persist {
    pub fn is_empty(&self) -> bool {
        self.snapshot.is_none() && self.entries.is_empty() && self.hard_state.is_none()
    }
}

/// The read with this `context` is linearizable once `index` is applied on this member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReadState {
    pub context: Bytes,
    pub index: u64,
}

/// The leader, and the role of this member. Only in memory, never written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SoftState {
    /// 0 when no leader is known.
    pub leader: u64,
    pub role: Role,
}
