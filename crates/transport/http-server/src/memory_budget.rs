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
//!
//! A read from the disk and a large request [wait](MemoryBudget::wait_for) for their memory, in a
//! queue each. The thread that frees memory makes the reservations of the waiters, in order. Reads
//! together get a quarter of the budget, so a disk that hangs leaves memory for answers from the
//! cache. A request counts twice from the start, so that its proposal cannot lack memory.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use parking_lot::Mutex;
use retcd_api::error::{Code, RpcError};
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

/// Requests and answers up to this size are served until the budget is used up completely.
pub const SMALL_BYTES: usize = 16 << 10;

/// What memory is held for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Use {
    /// Answers that clients have not taken yet.
    Answers,
    /// Answers that are being read from the disk.
    Reads,
    /// Large responses to writes, from the proposal until they are sent.
    WriteResponses,
    /// Messages of clients that are being received, or served.
    Requests,
    /// The first bytes of large messages that wait for their memory.
    Waiting,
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
    pub const ALL: [Use; 9] = [
        Use::Answers,
        Use::Reads,
        Use::WriteResponses,
        Use::Requests,
        Use::Waiting,
        Use::Proposals,
        Use::Unwritten,
        Use::Watches,
        Use::Snapshots,
    ];

    /// Whether the memory holds data for a client, as opposed to data from a client.
    fn is_output(self) -> bool {
        match self {
            Use::Answers | Use::Reads | Use::WriteResponses | Use::Watches | Use::Snapshots => true,
            Use::Requests | Use::Waiting | Use::Proposals | Use::Unwritten => false,
        }
    }

    /// The value of the metric's label.
    pub fn name(self) -> &'static str {
        match self {
            Use::Answers => "answers",
            Use::Reads => "reads",
            Use::WriteResponses => "write_responses",
            Use::Requests => "requests",
            Use::Waiting => "waiting",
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
    limit: AtomicUsize,
    is_exhausted: AtomicBool,
    held: [AtomicUsize; Use::ALL.len()],
    queue: Mutex<Queue>,
    /// This flag and `held` are sequentially consistent: either the thread that frees memory sees
    /// the waiter, or the waiter sees the free memory.
    has_waiters: AtomicBool,
}

/// The work that waits for memory.
#[derive(Debug, Default)]
struct Queue {
    next_ticket: u64,
    /// By use and ticket. The memory belongs to the waiter as soon as its entry is removed.
    waiters: BTreeMap<(Use, u64), (usize, oneshot::Sender<()>)>,
}

impl MemoryBudget {
    pub fn new(limit: usize) -> Self {
        let (is_exhausted, held, queue, has_waiters) = Default::default();
        MemoryBudget { limit: limit.into(), is_exhausted, held, queue, has_waiters }
    }

    pub fn limit(&self) -> usize {
        self.limit.load(Ordering::SeqCst)
    }

    /// Changes the limit. Existing reservations stay valid.
    pub fn resize(&self, limit: usize, is_exhausted: bool) {
        if self.is_exhausted() != is_exhausted {
            self.is_exhausted.store(is_exhausted, Ordering::Relaxed);
        }
        if self.limit() != limit {
            self.limit.store(limit, Ordering::SeqCst);
            self.grant_waiting();
        }
    }

    /// Whether the process is about to reach its own limit. Connections and watchers take memory
    /// outside this budget, so new ones must wait.
    pub fn is_exhausted(&self) -> bool {
        self.is_exhausted.load(Ordering::Relaxed)
    }

    /// The sum of all uses.
    pub fn total(&self) -> usize {
        Use::ALL.into_iter().map(|by| self.held(by)).fold(0, usize::saturating_add)
    }

    /// The unwritten changes at which a follower stops asking for entries.
    pub fn unwritten_bytes_max(&self) -> usize {
        self.limit() / 2
    }

    pub fn held(&self, by: Use) -> usize {
        self.held[by as usize].load(Ordering::SeqCst)
    }

    /// Publishes a sum that its owner keeps. A use is either published or reserved, never both.
    pub fn set(&self, by: Use, bytes: usize) {
        if self.held[by as usize].swap(bytes, Ordering::SeqCst) > bytes {
            self.grant_waiting();
        }
    }

    /// What a single request may hold at most.
    pub fn largest_request(&self) -> usize {
        self.limit() / 4
    }

    /// Publishes one of several sums under the same use: it was `old` before.
    pub fn change(&self, by: Use, old: usize, new: usize) {
        self.held[by as usize].fetch_add(new.wrapping_sub(old), Ordering::SeqCst);
        if new < old {
            self.grant_waiting();
        }
    }

    /// Whether one use alone takes all of it.
    pub fn is_used_up_by(&self, by: Use) -> bool {
        self.held(by) >= self.limit()
    }

    /// Whether a use may take `bytes` more.
    ///
    /// # Errors
    /// A refusal for the client.
    pub fn check(&self, by: Use, bytes: usize) -> Result<(), RpcError> {
        if self.has_space(by, bytes) { Ok(()) } else { Err(refusal()) }
    }

    fn has_space(&self, by: Use, bytes: usize) -> bool {
        let after = |it| self.held(it).saturating_add(if it == by { bytes } else { 0 });
        let (requests, proposals) = (after(Use::Requests), after(Use::Proposals));
        let output = Use::ALL.into_iter().filter(|it| it.is_output());
        let output = output.map(after).fold(0, usize::saturating_add);
        let output = if by.is_output() { output } else { output.min(self.limit() / 4) };
        // Large requests that wait must not keep small ones out.
        let waiting = if bytes > SMALL_BYTES { self.held(Use::Waiting) } else { 0 };
        let input = [requests, requests.max(proposals), waiting, after(Use::Unwritten)];
        input.into_iter().fold(output, usize::saturating_add) <= self.limit_for(bytes)
    }

    fn limit_for(&self, bytes: usize) -> usize {
        if bytes <= SMALL_BYTES { self.limit() } else { self.limit() / 4 * 3 }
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
        self.change(by, 0, bytes);
        Reservation { budget: Arc::clone(self), by, bytes }
    }

    /// Reserves memory after the waiters of the same use that came earlier.
    ///
    /// # Errors
    /// A refusal for the client: at the deadline, or at once if the bytes can never fit.
    pub async fn wait_for(
        self: &Arc<Self>,
        by: Use,
        bytes: usize,
        deadline: Instant,
    ) -> Result<Reservation, RpcError> {
        let copies = if by == Use::Requests { 2 } else { 1 };
        if bytes.saturating_mul(copies) > self.limit_for(bytes) {
            return Err(refusal());
        }
        let (sender, granted) = oneshot::channel();
        let mut waiter = {
            let mut queue = self.queue.lock();
            let ticket = queue.next_ticket;
            queue.next_ticket += 1;
            queue.waiters.insert((by, ticket), (bytes, sender));
            self.has_waiters.store(true, Ordering::SeqCst);
            Waiter { budget: self, by, ticket, bytes }
        };
        self.grant_waiting();
        timeout_at(deadline, granted).await.map_err(|_| refusal())?.map_err(|_| refusal())?;
        let bytes = std::mem::take(&mut waiter.bytes);
        Ok(Reservation { budget: Arc::clone(self), by, bytes })
    }

    /// Whether work waits for the memory of responses that clients have not read.
    pub fn needs_unread_memory(&self) -> bool {
        let is_waiting =
            |by| self.queue.lock().waiters.range((by, 0)..=(by, u64::MAX)).next().is_some();
        let unread = self.held(Use::Answers) + self.held(Use::WriteResponses);
        is_waiting(Use::WriteResponses)
            || unread >= self.largest_request() && is_waiting(Use::Reads)
    }

    pub fn has_waiters(&self) -> bool {
        self.has_waiters.load(Ordering::SeqCst)
    }

    /// Passes free memory to the waiters.
    fn grant_waiting(&self) {
        if !self.has_waiters() {
            return;
        }
        let waiters = &mut self.queue.lock().waiters;
        for by in Use::ALL {
            while let Some((&key, &(bytes, _))) = waiters.range((by, 0)..=(by, u64::MAX)).next()
                && self.may_grant(by, bytes)
                && let Some((_, sender)) = waiters.remove(&key)
            {
                self.change(by, 0, bytes);
                // If the call has just ended, its `Waiter` returns the memory.
                let _ = sender.send(());
            }
        }
        self.has_waiters.store(!waiters.is_empty(), Ordering::SeqCst);
    }

    fn may_grant(&self, by: Use, bytes: usize) -> bool {
        if by == Use::WriteResponses {
            // A waiting write still holds its request's memory. Counting that could deadlock.
            let held = self.held(by);
            return held == 0 || held + bytes <= self.limit() / 2;
        }
        let reading = if by == Use::Reads { self.held(Use::Reads) } else { 0 };
        (reading == 0 || reading + bytes <= self.largest_request()) && self.has_space(by, bytes)
    }
}

/// The error for a request that lacks memory.
pub fn refusal() -> RpcError {
    let text = "etcdserver: requests in progress take too much memory, try again later";
    RpcError::other(Code::ResourceExhausted, text)
}

/// Leaves the queue when it is dropped, or returns the memory that was granted and not taken.
struct Waiter<'a> {
    budget: &'a MemoryBudget,
    by: Use,
    ticket: u64,
    bytes: usize,
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        let was_granted =
            self.budget.queue.lock().waiters.remove(&(self.by, self.ticket)).is_none();
        if was_granted {
            self.budget.change(self.by, self.bytes, 0);
        } else {
            // A smaller waiter may now be the first.
            self.budget.grant_waiting();
        }
    }
}

/// A part of the budget, given back when it is dropped.
#[derive(Debug)]
pub struct Reservation {
    budget: Arc<MemoryBudget>,
    by: Use,
    bytes: usize,
}

impl Reservation {
    /// Exchanges this reservation for another. Only the bytes beyond its size need free space.
    pub fn exchange(self, by: Use, bytes: usize) -> Option<Reservation> {
        let fits = bytes <= self.bytes || self.budget.has_space(by, bytes - self.bytes);
        fits.then(|| self.budget.take(by, bytes))
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.budget.change(self.by, self.bytes, 0);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use std::pin::pin;

    use futures_util::FutureExt;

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
        budget.check(Use::Requests, LIMIT / 4).unwrap();
    }

    #[test]
    fn small_requests_have_the_last_quarter() {
        let budget = Arc::new(MemoryBudget::new(LIMIT));
        budget.set(Use::Unwritten, LIMIT / 4 * 3);
        budget.check(Use::Requests, SMALL_BYTES + 1).unwrap_err();
        budget.check(Use::Proposals, SMALL_BYTES).unwrap();
        budget.set(Use::Unwritten, LIMIT);
        budget.check(Use::Proposals, 1).unwrap_err();
    }

    #[test]
    fn a_request_has_the_memory_for_its_proposal() {
        let budget = Arc::new(MemoryBudget::new(LIMIT));
        let _request = budget.reserve(Use::Requests, LIMIT / 4).unwrap();
        budget.check(Use::Requests, LIMIT / 4).unwrap_err();
        budget.set(Use::Proposals, LIMIT / 4);
        budget.check(Use::Requests, LIMIT / 8).unwrap();
    }

    fn later() -> Instant {
        Instant::now() + Duration::from_secs(60)
    }

    #[tokio::test]
    async fn reads_get_memory_in_order() {
        let budget = Arc::new(MemoryBudget::new(LIMIT));
        budget.set(Use::Unwritten, LIMIT / 100 * 60);
        let mut large = Box::pin(budget.wait_for(Use::Reads, LIMIT / 5, later()));
        let mut small = pin!(budget.wait_for(Use::Reads, LIMIT / 20, later()));
        assert!((&mut large).now_or_never().is_none());
        assert!((&mut small).now_or_never().is_none(), "it would fit, but came later");

        budget.set(Use::Unwritten, 0);
        let small = small.await.unwrap();
        assert_eq!(budget.held(Use::Reads), LIMIT / 4);
        drop((large, small));
        assert_eq!(budget.held(Use::Reads), 0, "a cancelled read returns what it was granted");
    }

    #[tokio::test]
    async fn reads_that_hang_leave_memory_for_other_answers() {
        let budget = Arc::new(MemoryBudget::new(LIMIT));
        let hung = budget.wait_for(Use::Reads, LIMIT / 4, later()).await.unwrap();
        let mut next = pin!(budget.wait_for(Use::Reads, LIMIT / 20, later()));
        assert!((&mut next).now_or_never().is_none());
        budget.reserve(Use::Answers, LIMIT / 2).unwrap();

        let _answer = hung.exchange(Use::Answers, LIMIT / 5).unwrap();
        assert_eq!(budget.held(Use::Answers), LIMIT / 5);
        next.await.unwrap();
    }

    #[tokio::test]
    async fn a_read_leaves_the_queue_at_its_deadline() {
        let budget = Arc::new(MemoryBudget::new(LIMIT));
        budget.set(Use::Watches, LIMIT / 2);
        let soon = Instant::now() + Duration::from_millis(1);
        let (large, small) = tokio::join!(
            biased;
            budget.wait_for(Use::Reads, LIMIT / 2, soon),
            budget.wait_for(Use::Reads, LIMIT / 10, later())
        );
        assert_eq!(large.unwrap_err().code(), Code::ResourceExhausted);
        drop(small.unwrap());
        assert_eq!(budget.held(Use::Reads), 0);
    }

    #[tokio::test]
    async fn a_waiting_read_proceeds_when_the_limit_grows() {
        let budget = Arc::new(MemoryBudget::new(LIMIT));
        budget.set(Use::Watches, LIMIT);
        let mut read = pin!(budget.wait_for(Use::Reads, LIMIT / 5, later()));
        assert!((&mut read).now_or_never().is_none());
        budget.resize(2 * LIMIT, false);
        read.await.unwrap();
    }

    #[test]
    fn a_read_that_can_never_fit_is_refused_at_once() {
        let budget = Arc::new(MemoryBudget::new(LIMIT));
        budget.wait_for(Use::Reads, LIMIT, later()).now_or_never().unwrap().unwrap_err();
    }
}
