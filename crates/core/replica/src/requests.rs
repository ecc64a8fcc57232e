//! Requests on their way into the log, and how many of them may wait.

use std::time::Duration;

use bytes::Bytes;
use retcd_api::{raftpb, walpb};

use crate::presence::Removal;

/// The lowest limit of waiting requests, equal to etcd's limit of unapplied entries. A single slow write thus causes no
/// refusals.
const COUNT_MIN: usize = 5_000;
/// The target for a write's queueing delay. Few clients have a timeout below a second. A longer election timeout raises the target,
/// since the round trips of a distant cluster are no sign of overload.
pub(crate) const LATENCY_MAX: Duration = Duration::from_millis(500);

/// One request on its way into the log.
#[derive(Debug, Clone)]
pub struct Proposal<R> {
    /// `RequestHeader.ID`: finds the waiter again when the entry is applied.
    pub id: u64,
    /// The encoded `InternalRaftRequest`.
    pub data: Bytes,
    /// The call that waits for the answer; `None` for requests of the member itself.
    pub waiter: Option<Waiter<R>>,
    /// Set for a proposal that follows from the leader's clock. The proposal is dropped unless this member still leads in this
    /// term.
    pub leaders_term: Option<u64>,
}

impl<R: Ord> Proposal<R> {
    /// Whether its caller still waits; `cancelled` is sorted.
    pub fn is_wanted(&self, cancelled: &[R]) -> bool {
        self.waiter.as_ref().is_none_or(|waiter| cancelled.binary_search(&waiter.reply_to).is_err())
    }
}

/// The memory that proposals take.
pub fn data_bytes<R>(proposals: &[Proposal<R>]) -> usize {
    proposals.iter().map(|proposal| proposal.data.len()).sum()
}

/// A call that waits for an answer.
#[derive(Debug, Clone, Copy)]
pub struct Waiter<R> {
    pub reply_to: R,
    /// When the call times out, on the member's clock.
    pub deadline: Duration,
}

/// Requests to the commit loop other than client proposals.
#[derive(Debug, Clone)]
pub enum Command<R> {
    /// The database holds everything up to this snapshot, and its `.snap` file is on disk: write its record to the log
    /// and release the segments before it.
    SnapshotSaved(walpb::Snapshot),
    /// Propose a membership change; its id is that of the request.
    ChangeMembers { change: raftpb::ConfChange, waiter: Waiter<R> },
    /// Propose to remove an absent member, unless the term or the membership has changed since the decision.
    RemoveAbsent(Removal),
}

/// All requests that wait for the commit loop.
#[derive(Debug)]
pub struct Requests<R> {
    pub proposals: Vec<Proposal<R>>,
    pub commands: Vec<Command<R>>,
    /// Calls that have timed out or were cancelled, sorted. Their proposals may be in `proposals` or already in the commit
    /// loop.
    pub cancelled: Vec<R>,
    /// The queue is closed.
    pub is_closed: bool,
}

impl<R> Default for Requests<R> {
    fn default() -> Self {
        Requests {
            proposals: Vec::new(),
            commands: Vec::new(),
            cancelled: Vec::new(),
            is_closed: false,
        }
    }
}

impl<R> Requests<R> {
    pub fn is_empty(&self) -> bool {
        self.proposals.is_empty() && self.commands.is_empty() && self.cancelled.is_empty()
    }
}

/// The unanswered requests that the commit loop holds, and the limit of waiting requests.
#[derive(Debug, Clone, Copy)]
pub struct Backlog {
    /// Requests that wait for a leader, or for their entries to be applied.
    pub count: usize,
    /// The size of the requests that wait for a leader, and of the unapplied entries.
    pub bytes: usize,
    /// How many requests may wait altogether.
    pub count_max: usize,
}

impl Backlog {
    /// The highest limit of waiting requests: ten times etcd's limit of unapplied entries.
    pub const COUNT_MAX: usize = 50_000;
}

impl Default for Backlog {
    fn default() -> Self {
        Backlog { count: 0, bytes: 0, count_max: Self::COUNT_MAX }
    }
}

/// How many requests may wait, after `count` waited and the oldest of them took `latency` from the queue to its answer.
/// `count_max` is the limit so far. By Little's law, the latency grows with the count.
pub(crate) fn fitting_count(
    count_max: usize,
    count: usize,
    latency: Duration,
    latency_max: Duration,
) -> usize {
    const COUNT_MAX: usize = Backlog::COUNT_MAX;
    if latency <= latency_max {
        return (count_max + count_max / 8).min(COUNT_MAX);
    }
    let fitting = count as u128 * latency_max.as_micros() / latency.as_micros();
    usize::try_from(fitting).unwrap_or(COUNT_MAX).clamp(COUNT_MIN, COUNT_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const COUNT_MAX: usize = Backlog::COUNT_MAX;

    #[test]
    fn as_many_may_wait_as_are_answered_in_time() {
        let fit = |count, latency_ms| {
            fitting_count(COUNT_MAX, count, Duration::from_millis(latency_ms), LATENCY_MAX)
        };
        assert_eq!(fit(50_000, 100), COUNT_MAX);
        assert_eq!(fit(50_000, 2_500), 10_000);
        assert_eq!(fit(100, 3_000), COUNT_MIN, "one slow write");
        let grown = fitting_count(10_000, 10_000, LATENCY_MAX, LATENCY_MAX);
        assert_eq!(grown, 11_250, "it grows again, in steps");
    }
}
