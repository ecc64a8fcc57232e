//! The proposal queue: requests that wait for the commit thread.
//!
//! Handlers push; the commit thread takes everything at once, so a batch forms while the disk syncs. A push wakes the commit
//! thread only if it sleeps, and not if another thread takes the turn: the pushing thread
//! ([`inline_commit`](super::inline_commit)) or the background thread ([`background_commit`](super::background_commit)).
//!
//! A full queue refuses requests at once. It is full when
//! - **too many** requests wait, so that callers would time out and their work be wasted. The limit is the number that can be
//!   answered in half a second at the recent latency (`count_max` of the [`Backlog`]);
//! - **too much memory** is in use ([`MemoryBudget`]). What counts is all that the node still has to commit: this queue,
//!   requests that wait for a leader, and entries that have no quorum yet ([`Backlog`]).
//!
//! Requests whose callers have given up are removed, even while the commit thread hangs in a write.

use std::sync::{Arc, OnceLock};
use std::thread::Thread;
use std::time::Duration;

use parking_lot::Mutex;
use retcd_api::error::RpcError;
use retcd_http_server::memory_budget::{MemoryBudget, Use};
use retcd_replica::{Backlog, Command, Proposal, Requests, data_bytes};

use super::background_commit::BackgroundCommit;
use super::mailbox::ReplyTo;
use super::slow_disk::SlowDisk;

/// The limit for requests that are accepted during an overload.
const URGENT_COUNT_MAX: usize = 2 * Backlog::COUNT_MAX;
/// While the budget has this many bytes free, it is checked only once per this many bytes. That keeps small requests cheap.
const CHECK_BYTES: usize = 1 << 20;

/// Which thread commits what was pushed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Pushed {
    /// Another thread, which is awake or will be in time.
    Awake,
    /// The pushing thread: the commit thread still sleeps.
    Deferred,
}

struct State {
    waiting: Requests<ReplyTo>,
    /// The size of the waiting proposals.
    bytes: usize,
    /// The memory budget is checked again when `bytes` reaches this value.
    check_at: usize,
    backlog: Backlog,
    /// The commit thread sleeps, or is about to: the next push wakes it.
    is_parked: bool,
    /// Raft has output that did not come from this queue's proposals.
    has_raft_output: bool,
    /// The number of proposals that may be queued without a wake-up. The thread that took the last turn has a timer for the
    /// next.
    room: usize,
    /// The commit thread must arm its watchdog for the background thread.
    is_watch_requested: bool,
}

impl State {
    fn has_work(&self) -> bool {
        let Requests { proposals, commands, given_up, is_closed } = &self.waiting;
        !(proposals.is_empty() || self.room > 0)
            || !(commands.is_empty() && given_up.is_empty())
            || *is_closed
            || self.has_raft_output
    }
}

/// The queue.
pub(crate) struct Proposals {
    state: Mutex<State>,
    memory: Arc<MemoryBudget>,
    commit_thread: OnceLock<Thread>,
    background: BackgroundCommit,
    slow_disk: SlowDisk,
}

impl Proposals {
    pub(crate) fn new(memory: Arc<MemoryBudget>) -> Self {
        let state = State {
            waiting: Requests::default(),
            bytes: 0,
            check_at: CHECK_BYTES,
            backlog: Backlog::default(),
            is_parked: false,
            has_raft_output: false,
            room: 0,
            is_watch_requested: false,
        };
        Proposals {
            state: Mutex::new(state),
            memory,
            commit_thread: OnceLock::new(),
            background: BackgroundCommit::default(),
            slow_disk: SlowDisk::default(),
        }
    }

    pub(super) fn background(&self) -> &BackgroundCommit {
        &self.background
    }

    pub(super) fn slow_disk(&self) -> &SlowDisk {
        &self.slow_disk
    }

    /// `is_urgent`: accepted while other requests are refused because too many wait. `may_defer`: the caller can do the
    /// commit by itself if the commit thread sleeps.
    ///
    /// # Errors
    /// [`RpcError::Stopped`] after [`close`](Self::close), [`RpcError::RequestTooManyRequests`] when too many proposals
    /// wait, and the refusal of the memory budget. The member's own requests are small and few, and need no memory.
    pub(crate) fn push(
        &self,
        proposal: Proposal<ReplyTo>,
        is_urgent: bool,
        may_defer: bool,
    ) -> Result<Pushed, RpcError> {
        let mut state = self.state.lock();
        if state.waiting.is_closed {
            return Err(RpcError::Stopped);
        }
        let count_max = if is_urgent { URGENT_COUNT_MAX } else { state.backlog.count_max };
        if state.waiting.proposals.len() + state.backlog.count >= count_max {
            return Err(RpcError::RequestTooManyRequests);
        }
        let bytes = proposal.data.len();
        if state.bytes + bytes >= state.check_at && proposal.waiter.is_some() {
            self.publish(&state);
            self.memory.check(bytes)?;
            state.check_at = state.bytes + bytes + CHECK_BYTES;
        }
        state.bytes += bytes;
        state.waiting.proposals.push(proposal);
        if state.room > 0 {
            state.room -= 1;
            return Ok(Pushed::Awake);
        }
        if may_defer && state.is_parked && !self.slow_disk.is_late() {
            return Ok(Pushed::Deferred);
        }
        self.wake(state);
        Ok(Pushed::Awake)
    }

    /// Whether the commit loop has work. A thread must call this after unlocking the committer, because threads that could not
    /// get the lock rely on it.
    pub(super) fn has_work(&self) -> bool {
        self.state.lock().has_work()
    }

    fn publish(&self, state: &State) {
        self.memory.set(Use::Proposals, state.backlog.bytes + state.bytes);
    }

    /// Drops the requests of calls that have given up. `given_up` must be sorted.
    pub(crate) fn forget(&self, given_up: Vec<ReplyTo>) {
        let mut state = self.state.lock();
        if state.waiting.given_up.is_empty() {
            state.waiting.given_up = given_up;
        } else {
            // The commit loop has not taken the previous list, so its disk may hang.
            let State { waiting, bytes, .. } = &mut *state;
            waiting.given_up.extend(given_up);
            waiting.given_up.sort_unstable();
            waiting.proposals.retain(|proposal| proposal.is_wanted(&waiting.given_up));
            *bytes = data_bytes(&waiting.proposals);
            self.publish(&state);
        }
        self.wake(state);
    }

    /// Wakes the commit thread for a turn, bypassing the background thread.
    pub(crate) fn wake_commit_thread(&self) {
        let mut state = self.state.lock();
        state.has_raft_output = true;
        self.slow_disk.request();
        self.unpark(state);
    }

    /// Arms the commit thread's watchdog, because the background thread is about to take turns.
    pub(super) fn watch_background(&self) {
        let mut state = self.state.lock();
        state.is_watch_requested = true;
        self.unpark(state);
    }

    pub(crate) fn command(&self, command: Command<ReplyTo>) {
        let mut state = self.state.lock();
        state.waiting.commands.push(command);
        self.wake(state);
    }

    /// A proposal of another member waits for a turn.
    pub(crate) fn forwarded(&self) {
        let mut state = self.state.lock();
        if state.room > 0 {
            state.room -= 1;
        } else {
            state.has_raft_output = true;
            self.wake(state);
        }
    }

    /// Lets this many proposals queue without a wake-up. The caller must take a turn when it is due.
    pub(super) fn set_room(&self, room: usize) {
        let mut state = self.state.lock();
        state.room = room.saturating_sub(state.waiting.proposals.len());
    }

    /// Requests a turn, because Raft has output.
    pub(crate) fn notify_raft_output(&self) {
        let mut state = self.state.lock();
        state.has_raft_output = true;
        self.wake(state);
    }

    /// Refuses everything from now on. What was accepted before is still committed.
    pub(crate) fn close(&self) {
        let mut state = self.state.lock();
        state.waiting.is_closed = true;
        self.wake(state);
    }

    /// Requests that wait now.
    pub(crate) fn len(&self) -> usize {
        self.state.lock().waiting.proposals.len()
    }

    /// Requests a turn: from the background thread if it takes turns and the commit thread sleeps, otherwise from the commit
    /// thread.
    fn wake(&self, state: parking_lot::MutexGuard<'_, State>) {
        self.slow_disk.request();
        if state.is_parked && self.background.takes_turns() {
            drop(state);
            self.background.request();
        } else {
            self.unpark(state);
        }
    }

    fn unpark(&self, mut state: parking_lot::MutexGuard<'_, State>) {
        if std::mem::take(&mut state.is_parked) {
            drop(state);
            if let Some(thread) = self.commit_thread.get() {
                thread.unpark();
            }
        }
    }

    /// Parks the commit thread until there is work, its watchdog is requested, or `timeout` has passed. Returns true if there
    /// is work.
    pub(crate) fn wait(&self, timeout: Option<Duration>) -> bool {
        self.commit_thread.get_or_init(std::thread::current);
        let mut may_sleep = timeout != Some(Duration::ZERO);
        loop {
            let mut state = self.state.lock();
            let has_work = state.has_work();
            if has_work || !may_sleep || std::mem::take(&mut state.is_watch_requested) {
                state.is_parked = false;
                return has_work;
            }
            state.is_parked = true;
            drop(state);
            match timeout {
                Some(timeout) => {
                    std::thread::park_timeout(timeout);
                    may_sleep = false;
                }
                None => std::thread::park(),
            }
        }
    }

    /// Moves all waiting requests into the empty vectors of `work`. `backlog` describes the requests that the commit loop
    /// already holds.
    pub(crate) fn take(&self, work: &mut Requests<ReplyTo>, backlog: Backlog) {
        let mut state = self.state.lock();
        std::mem::swap(&mut work.proposals, &mut state.waiting.proposals);
        std::mem::swap(&mut work.commands, &mut state.waiting.commands);
        std::mem::swap(&mut work.given_up, &mut state.waiting.given_up);
        work.is_closed = state.waiting.is_closed;
        state.backlog = Backlog {
            count: backlog.count + work.proposals.len(),
            bytes: backlog.bytes + state.bytes,
            ..backlog
        };
        state.bytes = 0;
        state.room = 0;
        state.has_raft_output = false;
        self.publish(&state);
        state.check_at = if self.memory.check(CHECK_BYTES).is_ok() { CHECK_BYTES } else { 0 };
    }
}

#[cfg(test)]
mod tests {
    use retcd_http_server::memory_budget::SMALL_BYTES;
    use retcd_replica::Waiter;

    use super::*;
    use crate::node::mailbox::{Pending, WaitsFor};

    const BUDGET: usize = 8 << 20;

    fn queue() -> (Proposals, Arc<MemoryBudget>) {
        let memory = Arc::new(MemoryBudget::new(BUDGET));
        (Proposals::new(memory.clone()), memory)
    }

    fn proposal(bytes: usize) -> (Proposal<ReplyTo>, ReplyTo) {
        let (_, reply_to) = Pending::new(0, u64::MAX, WaitsFor::Apply);
        let waiter = Some(Waiter { reply_to, deadline: Duration::MAX });
        (Proposal { id: 1, data: vec![0; bytes].into(), waiter, leaders_term: None }, reply_to)
    }

    fn push(queue: &Proposals, bytes: usize) -> Result<Pushed, RpcError> {
        queue.push(proposal(bytes).0, false, false)
    }

    #[test]
    fn what_is_not_committed_counts_until_it_is() {
        let (queue, memory) = queue();
        let mut work = Requests::default();
        let accepted = (0..20).take_while(|_| push(&queue, 1 << 20).is_ok()).count();
        assert_eq!(accepted, 6, "three quarters of the budget");
        let refusal = push(&queue, 1 << 20).unwrap_err();
        assert_eq!(refusal.code(), retcd_api::error::Code::ResourceExhausted);
        push(&queue, SMALL_BYTES).unwrap();

        // Taken by the commit loop, but there is no quorum.
        queue.take(&mut work, Backlog::default());
        assert!(memory.held(Use::Proposals) > 6 << 20);
        let backlog = Backlog { bytes: data_bytes(&work.proposals), ..Backlog::default() };
        work.proposals.clear();
        queue.take(&mut work, backlog);
        push(&queue, 1 << 20).unwrap_err();
        queue.take(&mut work, Backlog::default());
        assert_eq!(memory.held(Use::Proposals), 0);
        push(&queue, 1 << 20).unwrap();
    }

    #[test]
    fn requests_that_are_not_answered_count_as_waiting() {
        let (queue, _) = queue();
        queue.take(
            &mut Requests::default(),
            Backlog { count: Backlog::COUNT_MAX, ..Backlog::default() },
        );
        assert_eq!(push(&queue, 1), Err(RpcError::RequestTooManyRequests));
        queue.push(proposal(1).0, true, false).unwrap();
    }

    #[test]
    fn given_up_requests_leave_the_queue_while_the_commit_thread_hangs() {
        let (queue, memory) = queue();
        let (given_up, reply_to) = proposal(5 << 20);
        queue.push(given_up, false, false).unwrap();
        push(&queue, 1).unwrap();
        queue.forget(vec![reply_to]);
        assert_eq!(queue.len(), 2, "the commit thread drops it when it comes by");
        queue.forget(Vec::new());
        assert_eq!((queue.len(), memory.held(Use::Proposals)), (1, 1));
    }
}
