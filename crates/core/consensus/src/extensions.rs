//! retcd's extensions of Raft's messages. No other file reads or writes their fields.
//!
//! etcd leaves these fields empty and ignores them. They are part of the protocol between releases, so a meaning never changes;
//! `tests/scripts/message_extensions` pins their encoding.
//!
//! | message | field | meaning |
//! |---|---|---|
//! | `MsgProp`, `MsgReadIndex` | `logTerm` | the sender's term |
//! | `MsgApp` | `context` is "terms" | the leader drops proposals of other terms |
//! | `MsgAppResp` | `context` is "watchers" | the follower wants commit notices at once |
//! | `MsgAppResp` that accepts | `rejectHint` | [`INSTALLING`] or 0 |
//! | `MsgHeartbeat` | `logTerm` | the leader's commit index; `commit` is limited to what the follower has |
//! | `MsgHeartbeat` | `rejectHint` is 1 | the leader reads [`INSTALLING`] |
//! | `MsgHeartbeat` to an observer | `index` | the same; it also shows that the leader supports relays |
//! | `MsgHeartbeatResp` | `index` | the position of an observer's source among the voters, from 1 |
//! | | `rejectHint` | the leadership priority, or the bits [`DISK_PROBLEM`] and [`INSTALLING`] |
//! | | `commit` | the follower's commit index, as far as its log is durable |
//! | | `logTerm` | the first entry in an arbiter's log |
//! | | `reject` | the follower's files are damaged |
//! | `MsgAppResp`, `MsgHeartbeat`, `MsgHeartbeatResp` | `vote` | the sender's [`MemoryState`] |
//! | 7001, from an observer to its source | `index`, `commit`, `reject`, `vote` | the fields of [`Subscribe`] |
//! | 7002, from a source to its observer | those of `MsgApp` | committed entries; with `reject`, the source cannot serve |

use bytes::Bytes;
use raft::eraftpb::Message;
use retcd_api::raftpb;

use crate::Report;

const CHECKS_TERMS: &[u8] = b"terms";
const HAS_WATCHERS: &[u8] = b"watchers";
const SUBSCRIBE: i32 = 7001;
pub(crate) const RELAYED: i32 = 7002;

pub(crate) fn set_senders_term(forwarded: &mut Message, term: u64) {
    forwarded.log_term = term;
}

/// 0 if the sender is an etcd member.
pub(crate) fn senders_term(forwarded: &Message) -> u64 {
    forwarded.log_term
}

pub(crate) fn set_checks_terms(append: &mut Message) {
    append.context = Bytes::from_static(CHECKS_TERMS);
}

pub(crate) fn checks_terms(append: &Message) -> bool {
    append.context == CHECKS_TERMS
}

pub(crate) fn set_has_watchers(response: &mut Message) {
    response.context = Bytes::from_static(HAS_WATCHERS);
}

pub(crate) fn has_watchers(response: &Message) -> bool {
    response.context == HAS_WATCHERS
}

pub(crate) fn set_leaders_commit(heartbeat: &mut Message, commit: u64, is_for_observer: bool) {
    (heartbeat.log_term, heartbeat.index) = (commit, if is_for_observer { commit } else { 0 });
}

pub(crate) fn leaders_commit(heartbeat: &Message) -> u64 {
    heartbeat.log_term
}

pub(crate) fn commit_for_observer(heartbeat: &Message) -> Option<u64> {
    Some(heartbeat.index).filter(|commit| *commit != 0)
}

/// What a follower adds to a heartbeat response.
pub(crate) struct FollowerState {
    /// An observer's source, as a position among the voters. A member ID could exceed the range allowed for `index`.
    pub(crate) source: Option<usize>,
    pub(crate) priority: u32,
    pub(crate) report: Report,
}

/// Replaces the priority of a follower whose disk hangs or is full. Older releases read it as 0.
const DISK_PROBLEM: u64 = 1 << 32;
/// Likewise for a follower that installs a snapshot.
const INSTALLING: u64 = 2 << 32;

/// Marks an acknowledgement, so that the leader never takes its sender for caught up.
pub(crate) fn set_installing(response: &mut Message) {
    response.reject_hint = INSTALLING;
}

pub(crate) fn set_reads_installing(heartbeat: &mut Message) {
    heartbeat.reject_hint = 1;
}

pub(crate) fn reads_installing(heartbeat: &Message) -> bool {
    heartbeat.reject_hint == 1
}

pub(crate) fn is_installing(response: &Message) -> bool {
    response.reject_hint & INSTALLING != 0
}

impl FollowerState {
    pub(crate) fn write(&self, response: &mut Message) {
        response.index = self.source.map_or(0, |position| position as u64 + 1);
        let bits = (u64::from(self.report.has_disk_problem) * DISK_PROBLEM)
            | (u64::from(self.report.is_installing) * INSTALLING);
        response.reject_hint = if bits == 0 { self.priority.into() } else { bits };
        response.commit = self.report.commit;
        response.log_term = self.report.log_start.unwrap_or(0);
        response.reject = self.report.is_damaged;
    }

    pub(crate) fn read(response: &Message) -> Self {
        let log_start = Some(response.log_term).filter(|index| *index != 0);
        FollowerState {
            source: usize::try_from(response.index).ok().and_then(|number| number.checked_sub(1)),
            priority: u32::try_from(response.reject_hint).unwrap_or(0),
            report: Report {
                commit: response.commit,
                log_start,
                is_damaged: response.reject,
                has_disk_problem: response.reject_hint & DISK_PROBLEM != 0,
                is_installing: is_installing(response),
            },
        }
    }
}

/// The lower half of `vote` has the credit plus 1, and the upper half the limit in MiB. 0 is none.
#[derive(Debug, Clone, Copy)]
pub(crate) struct MemoryState {
    /// The bytes of entries that the receiver may send: see [`flow_control`](crate::flow_control).
    pub(crate) credit: Option<u64>,
    /// In bytes: a follower's memory limit, or in a heartbeat the lowest among the voters.
    pub(crate) limit: Option<u64>,
}

const HALF_MAX: u64 = u32::MAX as u64;

impl MemoryState {
    pub(crate) fn write(self, message: &mut raftpb::Message) {
        let credit = self.credit.map_or(0, |bytes| bytes.saturating_add(1).min(HALF_MAX));
        let limit = self.limit.map_or(0, |bytes| (bytes >> 20).clamp(1, HALF_MAX));
        message.vote = limit << 32 | credit;
    }

    pub(crate) fn read(message: &raftpb::Message) -> Self {
        let limit = Some(message.vote >> 32 << 20).filter(|bytes| *bytes != 0);
        MemoryState { credit: (message.vote & HALF_MAX).checked_sub(1), limit }
    }
}

/// An observer's request for the entries after its commit index.
#[derive(Clone, Copy)]
pub(crate) struct Subscribe {
    pub(crate) after: u64,
    pub(crate) wants_answer: bool,
    /// Entries were lost, so the source must send them again.
    pub(crate) has_gap: bool,
    pub(crate) credit: Option<u64>,
}

impl Subscribe {
    pub(crate) fn message(self, header: raftpb::Message) -> raftpb::Message {
        let (index, commit) = (self.after, self.wants_answer.into());
        let mut message =
            raftpb::Message { r#type: SUBSCRIBE, index, commit, reject: self.has_gap, ..header };
        MemoryState { credit: self.credit, limit: None }.write(&mut message);
        message
    }

    pub(crate) fn read(message: &raftpb::Message) -> Option<Self> {
        let (after, wants_answer, has_gap) = (message.index, message.commit != 0, message.reject);
        let credit = MemoryState::read(message).credit;
        (message.r#type == SUBSCRIBE).then_some(Subscribe { after, wants_answer, has_gap, credit })
    }
}

/// Whether this is a relay message from a source to its observer.
pub fn is_relayed(message: &raftpb::Message) -> bool {
    message.r#type == RELAYED
}
