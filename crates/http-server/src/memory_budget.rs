//! Memory budget: bounds what requests can make this member hold.
//!
//! Everything that grows with what clients do is counted under a [`Use`]: answers on their way, proposals in the queue,
//! applied changes that the database does not have yet, watch events, databases for others. Hot paths publish a sum that
//! they keep anyway ([`MemoryBudget::set`]); rare large things take a [`Reservation`] for as long as they live.
//!
//! Large requests are refused when three quarters of the budget are in use. The last quarter is for small ones and for
//! leases, so that one client's large requests do not starve the others. Raft's own messages are never refused.
//! Requests and proposals always have half of the budget, however much slow readers hold. So the
//! total can reach one and a half times the budget.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use retcd_api::error::{Code, RpcError};

/// Requests and answers up to this size are served until the budget is used up completely.
pub const SMALL_BYTES: usize = 16 << 10;

/// What memory is held for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Use {
    /// Answers that clients have not taken yet.
    Answers,
    /// Messages of clients that are being received, or served.
    Requests,
    /// Requests on their way into the log, until they are applied.
    Proposals,
    /// Applied changes that are not in the database yet.
    Unwritten,
    /// Events that watchers have not taken yet.
    Watches,
    /// Databases on their way to members and clients.
    Snapshots,
}

impl Use {
    pub const ALL: [Use; 6] =
        [Use::Answers, Use::Requests, Use::Proposals, Use::Unwritten, Use::Watches, Use::Snapshots];

    /// Whether the memory is held until a client reads.
    fn is_output(self) -> bool {
        match self {
            Use::Answers | Use::Watches | Use::Snapshots => true,
            Use::Requests | Use::Proposals | Use::Unwritten => false,
        }
    }

    /// The value of the metric's label.
    pub fn name(self) -> &'static str {
        match self {
            Use::Answers => "answers",
            Use::Requests => "requests",
            Use::Proposals => "proposals",
            Use::Unwritten => "unwritten",
            Use::Watches => "watches",
            Use::Snapshots => "snapshots",
        }
    }
}

/// The sums of what is held, and their common limit.
#[derive(Debug)]
pub struct MemoryBudget {
    limit: usize,
    held: [AtomicUsize; Use::ALL.len()],
}

impl MemoryBudget {
    pub fn new(limit: usize) -> Self {
        MemoryBudget { limit, held: Default::default() }
    }

    pub fn limit(&self) -> usize {
        self.limit
    }

    pub fn held(&self, by: Use) -> usize {
        self.held[by as usize].load(Ordering::Relaxed)
    }

    /// Publishes a sum that its owner keeps. A use is either published or reserved, never both.
    pub fn set(&self, by: Use, bytes: usize) {
        self.held[by as usize].store(bytes, Ordering::Relaxed);
    }

    /// What a single request may hold at most.
    pub fn largest_request(&self) -> usize {
        self.limit / 4
    }

    /// Publishes one of several sums under the same use: it was `old` before.
    pub fn change(&self, by: Use, old: usize, new: usize) {
        self.held[by as usize].fetch_add(new.wrapping_sub(old), Ordering::Relaxed);
    }

    /// Whether one use alone takes all of it.
    pub fn is_used_up_by(&self, by: Use) -> bool {
        self.held(by) >= self.limit
    }

    /// Whether a use may take `bytes` more.
    ///
    /// # Errors
    /// A refusal for the client.
    pub fn check(&self, by: Use, bytes: usize) -> Result<(), RpcError> {
        let limit = if bytes <= SMALL_BYTES { self.limit } else { self.limit / 4 * 3 };
        let [input, output] = [false, true].map(|is_output| {
            let uses = Use::ALL.into_iter().filter(|it| it.is_output() == is_output);
            uses.map(|it| self.held(it)).fold(0, usize::saturating_add)
        });
        let output = if by.is_output() { output } else { output.min(self.limit / 4) };
        if input.saturating_add(output).saturating_add(bytes) <= limit {
            return Ok(());
        }
        Err(RpcError::other(
            Code::ResourceExhausted,
            "etcdserver: requests in progress take too much memory, try again later",
        ))
    }

    /// Takes `bytes` until the reservation is dropped.
    ///
    /// # Errors
    /// As [`check`](Self::check).
    pub fn reserve(self: &Arc<Self>, by: Use, bytes: usize) -> Result<Reservation, RpcError> {
        self.check(by, bytes)?;
        Ok(self.take(by, bytes))
    }

    /// The same for the member's own work, which is never refused.
    pub fn take(self: &Arc<Self>, by: Use, bytes: usize) -> Reservation {
        self.held[by as usize].fetch_add(bytes, Ordering::Relaxed);
        Reservation { budget: Arc::clone(self), by, bytes }
    }
}

/// A part of the budget, given back when it is dropped.
#[derive(Debug)]
pub struct Reservation {
    budget: Arc<MemoryBudget>,
    by: Use,
    bytes: usize,
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.budget.held[self.by as usize].fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: usize = 100 * SMALL_BYTES;

    #[test]
    fn a_reservation_is_given_back() {
        let budget = Arc::new(MemoryBudget::new(LIMIT));
        let first = budget.reserve(Use::Answers, LIMIT / 2).unwrap();
        assert_eq!(budget.held(Use::Answers), LIMIT / 2);
        let error = budget.reserve(Use::Snapshots, LIMIT / 2).unwrap_err();
        assert_eq!(error.code(), Code::ResourceExhausted);
        drop(first);
        assert_eq!(budget.held(Use::Answers), 0);
        budget.reserve(Use::Snapshots, LIMIT / 2).unwrap();
    }

    #[test]
    fn readers_do_not_use_up_the_memory_of_writers() {
        let budget = MemoryBudget::new(LIMIT);
        budget.set(Use::Watches, 2 * LIMIT);
        budget.check(Use::Answers, SMALL_BYTES + 1).unwrap_err();
        budget.check(Use::Requests, LIMIT / 2).unwrap();
    }

    #[test]
    fn small_requests_have_the_last_quarter() {
        let budget = Arc::new(MemoryBudget::new(LIMIT));
        budget.set(Use::Unwritten, LIMIT / 4 * 3);
        budget.check(Use::Proposals, SMALL_BYTES + 1).unwrap_err();
        budget.check(Use::Proposals, SMALL_BYTES).unwrap();
        budget.set(Use::Unwritten, LIMIT);
        budget.check(Use::Proposals, 1).unwrap_err();
    }
}
