//! The proposal queue: requests that wait for a turn. A turn takes all of them, so a batch forms while the disk syncs.
//!
//! A full queue refuses requests at once. It is full when
//! - **too many** requests wait, so that callers would time out and their work be wasted. The limit is the number that can be
//!   answered in half a second at the recent latency (`count_max` of the [`Backlog`]);
//! - **too much memory** is in use ([`MemoryBudget`]). What counts is all that the node still has to commit: this queue,
//!   requests that wait for a leader, and entries that have no quorum yet ([`Backlog`]).
//!
//! Requests of cancelled or timed-out calls are removed, even while the commit thread hangs in a write.

use retcd_api::error::RpcError;
use retcd_http_server::memory_budget::{MemoryBudget, SMALL_BYTES, Use};
use retcd_replica::{Backlog, Proposal, Requests, data_bytes};

use super::mailbox::ReplyTo;

/// The queue limit for urgent requests, which are still accepted under overload.
const URGENT_COUNT_MAX: usize = 2 * Backlog::COUNT_MAX;
/// While the budget has this many bytes free, it is checked only once per this many bytes. That keeps small requests cheap.
const CHECK_BYTES: usize = 1 << 20;

#[derive(Default)]
pub(crate) struct Proposals {
    pub(super) waiting: Requests<ReplyTo>,
    /// The size of the waiting proposals.
    bytes: usize,
    /// The memory budget is checked again when `bytes` reaches this value.
    check_at: usize,
    backlog: Backlog,
}

impl Proposals {
    /// Queues a proposal. With `is_urgent`, the higher limit [`URGENT_COUNT_MAX`] applies.
    ///
    /// # Errors
    /// The queue is closed or full. The member's own requests are small and few, and are exempt from the memory budget.
    pub(super) fn push(
        &mut self,
        proposal: Proposal<ReplyTo>,
        is_urgent: bool,
        memory: &MemoryBudget,
    ) -> Result<(), RpcError> {
        if self.waiting.is_closed {
            return Err(RpcError::Stopped);
        }
        let count_max = if is_urgent { URGENT_COUNT_MAX } else { self.backlog.count_max };
        if self.waiting.proposals.len() + self.backlog.count >= count_max {
            return Err(RpcError::RequestTooManyRequests);
        }
        let bytes = proposal.data.len();
        if self.bytes + bytes >= self.check_at && proposal.waiter.is_some() {
            self.publish(memory);
            // A large request has reserved the memory of its proposal when it arrived.
            if bytes <= SMALL_BYTES {
                memory.check(Use::Proposals, bytes)?;
            }
            self.check_at = self.bytes + bytes + CHECK_BYTES;
        }
        self.bytes += bytes;
        self.waiting.proposals.push(proposal);
        Ok(())
    }

    /// Drops the requests of cancelled or timed-out calls. `cancelled` must be sorted.
    pub(super) fn forget(&mut self, cancelled: Vec<ReplyTo>, memory: &MemoryBudget) {
        let waiting = &mut self.waiting;
        if waiting.cancelled.is_empty() {
            waiting.cancelled = cancelled;
        } else {
            // The commit loop has not taken the previous list and may be stuck in a write, so drop the requests here.
            waiting.cancelled.extend(cancelled);
            waiting.cancelled.sort_unstable();
            waiting.proposals.retain(|proposal| proposal.is_wanted(&waiting.cancelled));
            self.bytes = data_bytes(&waiting.proposals);
            self.publish(memory);
        }
    }

    /// Moves all waiting requests into `work`, which is empty. `held` describes the requests that the commit loop already has.
    pub(super) fn take(
        &mut self,
        work: &mut Requests<ReplyTo>,
        held: Backlog,
        memory: &MemoryBudget,
    ) {
        work.is_closed = self.waiting.is_closed;
        std::mem::swap(work, &mut self.waiting);
        let (count, bytes) = (held.count + work.proposals.len(), held.bytes + self.bytes);
        (self.backlog, self.bytes) = (Backlog { count, bytes, ..held }, 0);
        self.publish(memory);
        self.check_at =
            if memory.check(Use::Proposals, CHECK_BYTES).is_ok() { CHECK_BYTES } else { 0 };
    }

    fn publish(&self, memory: &MemoryBudget) {
        memory.set(Use::Proposals, self.backlog.bytes + self.bytes);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use retcd_replica::Waiter;

    use super::*;
    use crate::node::mailbox::{Pending, WaitsFor};

    const BUDGET: usize = 8 << 20;

    fn proposal(bytes: usize) -> (Proposal<ReplyTo>, ReplyTo) {
        let (_, reply_to) = Pending::new(0, u64::MAX, WaitsFor::Apply);
        let waiter = Some(Waiter { reply_to, deadline: Duration::MAX });
        (Proposal { id: 1, data: vec![0; bytes].into(), waiter, leaders_term: None }, reply_to)
    }

    #[test]
    fn what_is_not_committed_counts_until_it_is() {
        let (mut queue, memory) = (Proposals::default(), MemoryBudget::new(BUDGET));
        let mut work = Requests::default();
        for _ in 0..8 {
            queue.push(proposal(1 << 20).0, false, &memory).unwrap();
        }
        queue.check_at = 0;
        let refusal = queue.push(proposal(1).0, false, &memory).unwrap_err();
        assert_eq!(refusal.code(), retcd_api::error::Code::ResourceExhausted);

        // Taken by the commit loop, but there is no quorum.
        queue.take(&mut work, Backlog::default(), &memory);
        assert_eq!(memory.held(Use::Proposals), 8 << 20);
        let backlog = Backlog { bytes: data_bytes(&work.proposals), ..Backlog::default() };
        work.proposals.clear();
        queue.take(&mut work, backlog, &memory);
        queue.push(proposal(1).0, false, &memory).unwrap_err();
        queue.take(&mut work, Backlog::default(), &memory);
        assert_eq!(memory.held(Use::Proposals), 0);
        queue.push(proposal(1).0, false, &memory).unwrap();
    }

    #[test]
    fn requests_that_are_not_answered_count_as_waiting() {
        let (mut queue, memory) = (Proposals::default(), MemoryBudget::new(BUDGET));
        queue.take(
            &mut Requests::default(),
            Backlog { count: Backlog::COUNT_MAX, ..Backlog::default() },
            &memory,
        );
        assert_eq!(
            queue.push(proposal(1).0, false, &memory),
            Err(RpcError::RequestTooManyRequests)
        );
        queue.push(proposal(1).0, true, &memory).unwrap();
    }

    #[test]
    fn given_up_requests_leave_the_queue_while_the_commit_thread_hangs() {
        let (mut queue, memory) = (Proposals::default(), MemoryBudget::new(BUDGET));
        let (cancelled, reply_to) = proposal(5 << 20);
        queue.push(cancelled, false, &memory).unwrap();
        queue.push(proposal(1).0, false, &memory).unwrap();
        queue.forget(vec![reply_to], &memory);
        assert_eq!(queue.waiting.proposals.len(), 2, "the commit thread drops it when it comes by");
        queue.forget(Vec::new(), &memory);
        assert_eq!((queue.waiting.proposals.len(), memory.held(Use::Proposals)), (1, 1));
    }
}
