//! Consistency checkers: linearizability of operations, and the guarantees of watches.
//!
//! Searching for a linearization of a history is hard in general. etcd makes it easy: every response has the revision
//! at which it is true. So only one order is possible, the order of revisions, and it remains to check it:
//!
//! ```text
//!   Timeline     the events of all revisions, from a watch that starts at the first one: is it a possible history?
//!   operations   does each operation match the events of its revision, and does the order respect real time?
//!   watch        did each watcher receive exactly the events that it asked for, in order and once?
//!   holders      did a lock ever have two holders, or an election two leaders?
//! ```
//!
//! The timelines of all members must be equal. Histories come from real processes (`testkit`) and from the simulation
//! (`sim`).
//!
//! The checkers themselves are tested with histories that are wrong in one way, and the result for operations is
//! compared with a search over all orders.

pub mod history;
mod holders;
mod operations;
mod random;
mod timeline;
mod watch;

#[cfg(test)]
mod samples;

pub use holders::{GuardedWrite, Hold, check_guarded_writes, check_holds};
pub use operations::check_operations;
pub use random::Rng;
pub use timeline::{Event, Timeline};
pub use watch::{Filter, Reply, Session, Trace, WatchedEvent, check_watch};

use history::{Record, Version};

/// A violated guarantee.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Violation {
    #[error("revision {expected} is missing, {found} comes next")]
    RevisionMissing { expected: i64, found: i64 },
    #[error("event does not follow from the ones before: {event:?}, before it: {before:?}")]
    ImpossibleEvent { event: Box<Event>, before: Option<Version> },
    #[error("the histories of members {member} and {other} differ at revision {revision}")]
    HistoriesDiffer { member: usize, other: usize, revision: i64 },

    #[error("acknowledged write is not in the history: {0:?}")]
    LostWrite(Box<Record>),
    #[error("two writes were acknowledged at one revision: {0:?} and {1:?}")]
    SharedRevision(Box<Record>, Box<Record>),
    #[error("revision {revision} has no matching write, or a second one: {events:?}")]
    UnexplainedWrite { revision: i64, events: Vec<Event> },
    #[error("wrong result of a read, expected {expected:?}: {record:?}")]
    WrongRead { record: Box<Record>, expected: Option<Version> },
    #[error("the lease was over, but it still has keys: {0:?}")]
    KeptKeys(Box<Record>),
    #[error("wrong result of a compare, the key was at {actual}: {record:?}")]
    WrongSwap { record: Box<Record>, actual: i64 },
    #[error(
        "order of revisions contradicts time: {later:?} had returned before {earlier:?} was called"
    )]
    OutOfOrder { earlier: Box<Record>, later: Box<Record> },

    #[error("watcher {watcher}: revision {revision} after {last}")]
    WatchOutOfOrder { watcher: usize, revision: i64, last: i64 },
    #[error("watcher {watcher}: revision {revision} comes in two answers")]
    WatchSplitRevision { watcher: usize, revision: i64 },
    #[error("watcher {watcher}: event is missing: {event:?}")]
    WatchMissing { watcher: usize, event: Box<Event> },
    #[error(
        "watcher {watcher}: event comes twice, or is not in the history, or not its own: {event:?}"
    )]
    WatchExtra { watcher: usize, event: Box<Event> },
    #[error("watcher {watcher}: event of revision {revision} after progress to {progress}")]
    WatchBehindProgress { watcher: usize, revision: i64, progress: i64 },
    #[error("watcher {watcher}: progress to {revision} after {last}")]
    WatchProgressFell { watcher: usize, revision: i64, last: i64 },
    #[error("watcher {watcher}: progress to {progress}, but not delivered: {event:?}")]
    WatchProgressTooEarly { watcher: usize, progress: i64, event: Box<Event> },
    #[error(
        "watcher {watcher}: previous version of {event:?} was {expected:?}, received was {received:?}"
    )]
    WatchWrongPrevious {
        watcher: usize,
        event: Box<Event>,
        expected: Option<Box<Version>>,
        received: Option<Box<Version>>,
    },
    #[error("watcher {watcher} was cancelled: {reason:?}")]
    WatchCancelled { watcher: usize, reason: String },

    #[error("two holders at one time: {0:?} and {1:?}")]
    TwoHolders(Box<Hold>, Box<Hold>),
    #[error("a later holder has no higher token: {earlier:?}, then {later:?}")]
    TokenFell { earlier: Box<Hold>, later: Box<Hold> },
    #[error("a write of a former holder follows one of its successor: {earlier:?}, then {later:?}")]
    MixedWrites { earlier: GuardedWrite, later: GuardedWrite },
}
