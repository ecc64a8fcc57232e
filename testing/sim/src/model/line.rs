//! Lines of a trace, as `model/Trace.tla` reads them.

use retcd_api::raftpb::{self, Entry, EntryType, MessageType};
use retcd_consensus::Role;
use retcd_consensus::journal::Record;
use serde::Serialize;

/// One step of one member.
#[derive(Debug, Clone, Serialize)]
pub struct Line {
    /// 0 for the first and the last line.
    pub member: u64,
    #[serde(flatten)]
    pub event: Event,
    /// After the last step of a call of the node that can change it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub state: Option<State>,
}

/// Role, term, vote, last index, last term and commit index.
pub type State = (&'static str, u64, u64, u64, u64, u64);

/// Term and checksum of an entry.
pub type Digest = (u64, u32);

/// Most are named after the action of `model/Retcd.tla` or of etcd's model that they are.
#[derive(Debug, Clone, Serialize)]
#[serde(tag = "event", rename_all_fields = "camelCase")]
pub enum Event {
    /// Members 1 to `voters` are there from the beginning; `members` are all that the trace names.
    Begin {
        voters: u64,
        members: Vec<u64>,
    },
    /// All invariants must hold.
    End,

    /// A process has read its disk. Its log has `entries` after a snapshot, and its database is at `applied`.
    Start {
        after: u64,
        log_term: u64,
        entries: Vec<Digest>,
        applied: u64,
        voters: Vec<u64>,
        learners: Vec<u64>,
    },
    /// A process cannot read files that nothing has damaged. The model has no such step.
    Unreadable,
    Take,
    /// The oldest output counts as durable.
    Written,

    AdoptTerm {
        term: u64,
    },
    Campaign,
    VoteForSelf,
    BecomeLeader,
    StepDown,

    Propose {
        value: u32,
    },
    AddVoter {
        id: u64,
    },
    AddLearner {
        id: u64,
    },
    Remove {
        id: u64,
    },
    ConfirmOwnLog {
        index: u64,
    },
    Commit,
    /// The state machine gets entries.
    Apply {
        after: u64,
        entries: Vec<Digest>,
    },
    /// Raft has the members of the next change.
    ApplyChange {
        voters: Vec<u64>,
        learners: Vec<u64>,
    },
    /// Raft has the members of a received snapshot.
    Install {
        voters: Vec<u64>,
        learners: Vec<u64>,
    },

    /// The node has made a request, or the answer to a follower's read.
    Create {
        message: Message,
        entries: Vec<Digest>,
        is_read: bool,
    },
    /// A message leaves its member, and is received so many times.
    Transmit {
        message: Message,
        copies: u64,
    },
    /// The member's database, at `index`, takes the place of a leader's snapshot.
    AttachDatabase {
        message: Message,
        index: u64,
        copies: u64,
    },
    /// A snapshot is shortened to what the receiver has not committed.
    SkipStart {
        message: Message,
    },
    Receive {
        message: Message,
        #[serde(skip_serializing_if = "Option::is_none")]
        response: Option<Message>,
    },

    /// The state has changed, and no step explains it. The model refuses that.
    Unexplained,
}

/// A message that asks for a promise or gives one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Message {
    pub kind: Kind,
    pub from: u64,
    pub to: u64,
    pub term: u64,
    /// The index before its entries.
    pub after: u64,
    /// Its last entry, that of a candidate, or the one that it confirms.
    pub last: u64,
    /// The term at `after` for an append, else at `last`.
    pub log_term: u64,
    /// At most `last`: a receiver takes no more.
    pub commit: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "camelCase")]
pub enum Kind {
    Candidacy,
    Vote,
    #[serde(rename = "app")]
    Append,
    Heartbeat,
    Snapshot,
    Confirmation,
}

impl Message {
    /// `None` for refusals, and for the kinds that the model does not have.
    pub(super) fn of(message: &raftpb::Message) -> Option<Self> {
        let raftpb::Message { from, to, term, index, log_term, commit, .. } = *message;
        let new = |kind, after, last, log_term, commit| {
            Some(Message { kind, from, to, term, after, last, log_term, commit })
        };
        match message.r#type() {
            _ if message.reject => None,
            MessageType::MsgVote => new(Kind::Candidacy, 0, index, log_term, 0),
            MessageType::MsgVoteResp => new(Kind::Vote, 0, 0, 0, 0),
            MessageType::MsgApp => {
                let last = index + message.entries.len() as u64;
                new(Kind::Append, index, last, log_term, commit.min(last))
            }
            MessageType::MsgReadIndexResp => new(Kind::Append, index, index, term, index),
            MessageType::MsgHeartbeat => new(Kind::Heartbeat, 0, 0, 0, commit),
            MessageType::MsgSnap => {
                let snapshot = message.snapshot.as_ref()?.metadata.as_ref()?;
                new(Kind::Snapshot, 0, snapshot.index, snapshot.term, snapshot.index)
            }
            // With index 0 it only tells a former leader the term.
            MessageType::MsgAppResp if index > 0 => new(Kind::Confirmation, 0, index, 0, 0),
            _ => None,
        }
    }

    pub(super) fn is_response(self) -> bool {
        matches!(self.kind, Kind::Vote | Kind::Confirmation)
    }

    /// Whether it has only a commit index.
    pub(super) fn is_empty(self) -> bool {
        matches!(self.kind, Kind::Heartbeat | Kind::Append) && self.after == self.last
    }
}

/// The model has no pre-candidates: they are followers that send messages of no consequence.
pub(super) fn role(record: &Record) -> Role {
    match record.status.role {
        Role::PreCandidate => Role::Follower,
        role @ (Role::Follower | Role::Candidate | Role::Leader) => role,
    }
}

pub(super) fn state(record: &Record) -> State {
    let role = match record.status.role {
        Role::Follower | Role::PreCandidate => "follower",
        Role::Candidate => "candidate",
        Role::Leader => "leader",
    };
    let status = &record.status;
    (role, status.term, status.vote, status.last_index, record.last_term, status.commit)
}

/// The checksum of an entry; TLC has no numbers above 31 bits. Changes of members are compared by their effect instead.
pub(super) fn value(entry: &Entry) -> u32 {
    if entry.r#type() == EntryType::EntryNormal { crc32c::crc32c(&entry.data) >> 1 } else { 0 }
}

pub(super) fn digests(entries: &[Entry]) -> Vec<Digest> {
    entries.iter().map(|entry| (entry.term, value(entry))).collect()
}
