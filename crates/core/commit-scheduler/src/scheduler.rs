//! [`Scheduler`]: the wake-ups, and the loop of each thread that takes turns.
//!
//! No wake-up is lost, because a driver checks for work under the same lock under which it resigns. So a thread that cannot become
//! the driver may leave its work in the queue.

use std::future::poll_fn;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

#[cfg(not(test))]
use parking_lot::{Condvar, Mutex, MutexGuard};

use crate::policy::Situation;
#[cfg(test)]
use crate::tests::sync::{Condvar, Mutex, MutexGuard};
use crate::{Client, Member, Mode, Policy, Progress};

/// How long a commit index may wait for entries to be written with, before it is written by itself.
const IDLE_WRITE: Duration = Duration::from_millis(100);
/// The pause before a stalled loop is retried.
const STALL_PAUSE: Duration = Duration::from_millis(100);

/// The scheduler of one member. `Q` is the queue of requests, which shares the scheduler's lock.
pub struct Scheduler<Q> {
    policy: Policy,
    stuck_after: Duration,
    state: Mutex<State<Q>>,
    commit_thread: Condvar,
    slow_disk_thread: Condvar,
}

type Locked<'a, Q> = MutexGuard<'a, State<Q>>;

#[derive(Default)]
#[allow(clippy::struct_excessive_bools, reason = "each is an independent request")]
struct State<Q> {
    queue: Q,
    situation: Situation,
    driver: Option<Mode>,
    /// The proposals since the last turn, and how many may wait for the last driver's timer.
    proposals: usize,
    batch_slots: usize,
    /// There is work other than proposals.
    needs_turn: bool,
    /// The commit thread is the next driver.
    needs_commit_thread: bool,
    needs_background: bool,
    needs_slow_disk: bool,
    /// An offloaded write has ended since the commit thread last stalled.
    has_written: bool,
    /// The commit thread pauses before it retries a stalled loop.
    is_stalled: bool,
    is_stopped: bool,
    /// Wakes the background runtime, on whichever thread runs it.
    runtime: Option<Waker>,
    /// When the commit thread checks whether the background thread is stuck. `None` while that thread is inactive.
    watchdog: Option<Duration>,
}

impl<Q> State<Q> {
    fn has_work(&self) -> bool {
        self.needs_turn || self.proposals > self.batch_slots
    }
}

/// Requests, from any thread.
impl<Q: Default> Scheduler<Q> {
    /// `stuck_after`: the longest time for which turns may keep the background runtime from running.
    pub fn new(policy: Policy, stuck_after: Duration) -> Self {
        let (state, commit_thread, slow_disk_thread) = Default::default();
        Scheduler { policy, stuck_after, state, commit_thread, slow_disk_thread }
    }

    /// Queues a proposal with `push`. Returns true if `client` must call [`drive_inline`](Self::drive_inline).
    pub fn propose<E>(
        &self,
        client: Option<Client>,
        push: impl FnOnce(&mut Q) -> Result<(), E>,
    ) -> Result<bool, E> {
        let mut state = self.state.lock();
        push(&mut state.queue)?;
        state.proposals += 1;
        Ok(state.proposals > state.batch_slots && self.dispatch(state, client))
    }

    /// Queues other work with `push`, and requests a turn.
    pub fn request_turn(&self, push: impl FnOnce(&mut Q)) {
        let mut state = self.state.lock();
        push(&mut state.queue);
        state.needs_turn = true;
        self.dispatch(state, None);
    }

    /// Empties the queue with `take`. The calling turn serves all requests made so far.
    pub fn take(&self, take: impl FnOnce(&mut Q)) {
        let mut state = self.state.lock();
        take(&mut state.queue);
        (state.proposals, state.batch_slots, state.needs_turn) = (0, 0, false);
    }

    pub fn policy(&self) -> Policy {
        self.policy
    }

    pub fn inspect<T>(&self, read: impl FnOnce(&Q) -> T) -> T {
        read(&self.state.lock().queue)
    }

    pub fn set_last_sync(&self, took: Duration, offloads: bool) {
        let situation = &mut self.state.lock().situation;
        (situation.last_sync, situation.offloads) = (Some(took), offloads);
    }

    pub fn set_sole_voter(&self, is_sole_voter: bool) {
        self.state.lock().situation.is_sole_voter = is_sole_voter;
    }

    /// Reports the start of a write that will probably take this long.
    pub fn write_begins(&self, expected: Duration) {
        let mut state = self.state.lock();
        state.situation.is_late = self.policy.is_late(state.situation, expected);
        self.wake_slow_disk(&mut state);
    }

    /// Reports how long the running write or apply has taken so far.
    pub fn tick(&self, elapsed: Duration) {
        let mut state = self.state.lock();
        state.situation.is_late |= self.policy.is_late(state.situation, elapsed);
        self.wake_slow_disk(&mut state);
    }

    /// Ends the slow-disk thread.
    pub fn stop(&self) {
        self.state.lock().is_stopped = true;
        self.slow_disk_thread.notify_one();
    }

    /// Wakes the thread that the policy chooses. Returns true if that is `client`.
    fn dispatch(&self, mut state: Locked<'_, Q>, client: Option<Client>) -> bool {
        self.wake_slow_disk(&mut state);
        if state.needs_commit_thread || state.driver == Some(Mode::CommitThread) {
            return false;
        }
        match self.policy.choose(state.situation, client) {
            Mode::Inline | Mode::InlineProposal => return true,
            Mode::Background if state.driver == Some(Mode::Background) => {}
            Mode::Background => {
                state.needs_background = true;
                let runtime = state.runtime.take();
                drop(state);
                runtime.into_iter().for_each(Waker::wake);
            }
            Mode::CommitThread | Mode::SlowDisk | Mode::LogThread => self.wake_commit_thread(state),
        }
        false
    }

    fn wake_commit_thread(&self, mut state: Locked<'_, Q>) {
        state.needs_commit_thread = true;
        // Otherwise the driver notifies the commit thread when it resigns.
        if state.driver.is_none() {
            drop(state);
            self.commit_thread.notify_one();
        }
    }

    fn wake_slow_disk(&self, state: &mut State<Q>) {
        if state.situation.is_late {
            state.needs_slow_disk = true;
            self.slow_disk_thread.notify_one();
        }
    }
}

/// The threads that take turns.
impl<Q: Default> Scheduler<Q> {
    /// Takes turns on a client thread. Returns when this must be called again, if ever.
    pub fn drive_inline(&self, member: &impl Member, client: Client) -> Option<Duration> {
        let state = self.state.lock();
        let Some(mode) = self.policy.inline_mode(state.situation, client) else {
            self.wake_commit_thread(state);
            return None;
        };
        self.drive(state, member, mode)
    }

    /// Leaves the turns to the commit thread, in place of [`drive_inline`](Self::drive_inline).
    pub fn decline_inline(&self) {
        self.wake_commit_thread(self.state.lock());
    }

    /// Ready when the background thread must leave its runtime and call [`drive_background`](Self::drive_background).
    pub fn poll_background(&self, context: &Context<'_>) -> Poll<()> {
        let mut state = self.state.lock();
        state.situation.has_background = true;
        state.runtime = (!state.needs_background).then(|| context.waker().clone());
        if state.needs_background { Poll::Ready(()) } else { Poll::Pending }
    }

    /// Takes turns on the background thread, on request or when the [timer](Member::set_timer) has expired.
    pub fn drive_background(&self, member: &impl Member) {
        let stuck_at = member.now() + self.stuck_after;
        let mut state = self.state.lock();
        // If another thread is the driver, it takes the turn.
        (state.needs_turn, state.needs_background, state.runtime) = (true, false, None);
        if state.watchdog.replace(stuck_at).is_none() {
            self.commit_thread.notify_one();
        }
        self.drive(state, member, Mode::Background);
    }

    /// Takes turns on a log thread whose write has ended, or leaves them to the driver.
    pub fn drive_after_write(&self, member: &impl Member) {
        let mut state = self.state.lock();
        (state.needs_turn, state.has_written) = (true, true);
        if state.is_stalled {
            self.commit_thread.notify_one();
        }
        self.wake_slow_disk(&mut state);
        self.drive(state, member, Mode::LogThread);
    }

    /// Leaves the background thread's pending and future turns to the commit thread.
    pub fn end_background(&self) {
        let mut state = self.state.lock();
        (state.situation.has_background, state.runtime) = (false, None);
        self.wake_commit_thread(state);
    }

    fn drive<'a>(
        &'a self,
        mut state: Locked<'a, Q>,
        member: &impl Member,
        mode: Mode,
    ) -> Option<Duration> {
        if state.driver.is_some() || state.needs_commit_thread {
            return None;
        }
        state.driver = Some(mode);
        let mut progress = Progress::Busy;
        for _ in 0..self.policy.turns_max {
            drop(state);
            progress = member.advance(mode);
            if mode != Mode::Inline
                && let Progress::Idle { due: Some(due), .. } = progress
            {
                member.set_timer(due);
            }
            state = self.state.lock();
            if let Progress::Idle { batch_slots, .. } = progress {
                state.batch_slots = batch_slots;
                progress = if state.has_work() { Progress::Busy } else { progress };
            }
            if progress != Progress::Busy {
                break;
            }
        }
        assert_eq!(state.driver.take(), Some(mode), "there is one driver at a time");
        // The commit thread returns the runtime.
        state.runtime.take_if(|_| mode == Mode::Background).into_iter().for_each(Waker::wake);
        match progress {
            _ if state.needs_commit_thread => self.wake_commit_thread(state),
            Progress::Idle { due, .. } if mode == Mode::Inline => return due,
            Progress::Idle { due, .. } if due.is_none() || state.situation.has_background => {}
            Progress::Declined => {
                state.needs_turn = true;
                self.dispatch(state, None);
            }
            Progress::Idle { .. } | Progress::Busy | Progress::Stalled | Progress::Ended => {
                self.wake_commit_thread(state);
            }
        }
        None
    }

    /// Runs the commit thread until the loop has [ended](Progress::Ended).
    pub fn run_commit_thread(&self, member: &impl Member) {
        self.wait_to_drive(member, Some(Duration::ZERO), false);
        loop {
            match member.advance(Mode::CommitThread) {
                Progress::Busy => {}
                Progress::Idle { due, has_unwritten, .. } => {
                    self.wait_to_drive(member, due, has_unwritten);
                }
                Progress::Stalled | Progress::Declined => {
                    let mut state = self.state.lock();
                    if !state.has_written {
                        state.is_stalled = true;
                        self.commit_thread.wait_for(&mut state, STALL_PAUSE);
                    }
                    (state.is_stalled, state.has_written) = (false, false);
                }
                Progress::Ended => return,
            }
        }
    }

    /// Resigns as the driver, and returns once the commit thread is the driver again. Meanwhile it watches the background thread.
    fn wait_to_drive(&self, member: &impl Member, due: Option<Duration>, has_unwritten: bool) {
        let mut now = member.now();
        let write_at = has_unwritten.then(|| now + IDLE_WRITE);
        let mut state = self.state.lock();
        if state.driver.take_if(|driver| *driver == Mode::CommitThread).is_some() {
            state.watchdog.take_if(|time| *time <= now);
        }
        state.needs_commit_thread |= state.has_work();
        let mut is_idle = false;
        loop {
            let has_passed = |time: Option<Duration>| time.is_some_and(|time| time <= now);
            let is_stuck = state.driver == Some(Mode::Background) && has_passed(state.watchdog);
            if !is_stuck && has_passed(state.watchdog.or(write_at)) {
                (state.watchdog, is_idle) = (None, true);
            }
            state.needs_commit_thread |= is_idle || has_passed(due);
            if state.needs_commit_thread && state.driver.is_none() {
                break;
            }
            let times = [due, state.watchdog.or(write_at)].into_iter().flatten();
            if !is_stuck {
                let timeout =
                    times.filter(|time| *time > now).min().map(|time| time.saturating_sub(now));
                wait(&self.commit_thread, &mut state, timeout);
            }
            drop(state);
            if is_stuck {
                member.run_background(poll_fn(|context| self.poll_unstuck(context)));
            }
            now = member.now();
            state = self.state.lock();
        }
        (state.driver, state.needs_commit_thread) = (Some(Mode::CommitThread), false);
        drop(state);
        if is_idle {
            member.write_commit_index();
        }
    }

    fn poll_unstuck(&self, context: &Context<'_>) -> Poll<()> {
        let mut state = self.state.lock();
        if state.driver != Some(Mode::Background) {
            return Poll::Ready(());
        }
        state.runtime = Some(context.waker().clone());
        Poll::Pending
    }

    /// Runs the slow-disk thread until [`stop`](Self::stop).
    pub fn run_slow_disk_thread(&self, member: &impl Member) {
        let mut due: Option<Duration> = None;
        loop {
            let timeout = due.take().map(|due| due.saturating_sub(member.now()));
            let mut state = self.state.lock();
            if !state.needs_slow_disk && !state.is_stopped {
                wait(&self.slow_disk_thread, &mut state, timeout);
            }
            if state.is_stopped {
                return;
            }
            state.needs_slow_disk = false;
            drop(state);
            let progress = member.advance(Mode::SlowDisk);
            let mut state = self.state.lock();
            match progress {
                Progress::Declined => {
                    // The late step has ended, but a new request may be about the next one.
                    state.situation.is_late &= state.needs_slow_disk;
                    continue;
                }
                Progress::Busy => state.needs_slow_disk = true,
                Progress::Idle { due: next, .. } => due = next,
                Progress::Stalled | Progress::Ended => {}
            }
            // The late step may have ended meanwhile, and its driver does not know of the work that this turn has left.
            self.wake_commit_thread(state);
        }
    }
}

fn wait<Q>(condvar: &Condvar, state: &mut Locked<'_, Q>, timeout: Option<Duration>) {
    match timeout {
        Some(timeout) => _ = condvar.wait_for(state, timeout),
        None => condvar.wait(state),
    }
}
