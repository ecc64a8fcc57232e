//! A model of a member: its commit loop reduced to counters, and its threads around the real scheduler.
//!
//! A lost wake-up leaves all threads blocked, which `shuttle` reports as a deadlock.

use std::future::poll_fn;
use std::mem;
use std::sync::Arc;
use std::task::{Poll, Waker};
use std::time::Duration;

use shuttle::future::block_on;
use shuttle::scheduler::{PctScheduler, RandomScheduler};
use shuttle::{Config, FailurePersistence, Runner, thread};

use super::sync::{CLOCK, Condvar, Mutex, sleep_until};
use crate::{Client, LogThreads, Member, Mode, Policy, Progress, Scheduler};

/// The schedules that each of two seeded strategies explores.
const SCHEDULES: usize = 500;
const SYNC: Duration = Duration::from_micros(100);

#[derive(Debug, Clone, Copy)]
pub(super) struct Setup {
    pub(super) policy: Policy,
    pub(super) is_sole_voter: bool,
    pub(super) has_clock: bool,
}

#[derive(Default)]
pub(super) struct Queue {
    proposals: usize,
    is_closed: bool,
}

/// The commit loop, and the faults that a test injects.
#[derive(Default)]
#[allow(clippy::struct_excessive_bools, reason = "each is an independent fault or state")]
pub(super) struct Loop {
    /// The proposals that turns have taken. The other members could commit these.
    pub(super) proposed: usize,
    pub(super) written: usize,
    pub(super) answered: usize,
    pub(super) writer: Option<Mode>,
    pub(super) applier: Option<Mode>,
    pub(super) has_unwritten_index: bool,
    pub(super) runs_background_elsewhere: bool,
    pub(super) write_hangs: bool,
    pub(super) apply_hangs: bool,
    pub(super) has_long_entries: bool,
    pub(super) has_failed: bool,
    /// Proposals wait for a group until this time.
    pub(super) group_until: Duration,
    /// The proposals that were handed to log threads, and the last proposal of each write that has begun.
    submitted: usize,
    pub(super) offloaded: Vec<usize>,
    /// Turns stall while an offloaded write is running.
    pub(super) is_congested: bool,
    timer: Option<Duration>,
    drivers: usize,
    is_background_ended: bool,
    background: Option<Waker>,
}

pub(super) struct Model {
    pub(super) scheduler: Scheduler<Queue>,
    offloads: bool,
    log_threads: LogThreads<usize>,
    state: Mutex<Loop>,
    changed: Condvar,
    /// True while the background thread has left its runtime. Locked while another thread runs the runtime.
    runtime: Mutex<bool>,
}

/// Runs `test` beside the member's threads under many schedules. Afterwards all threads must end, with all accepted work done.
pub(super) fn check(setup: Setup, test: fn(&Arc<Model>)) {
    let run = move || {
        CLOCK.set(setup.has_clock.then_some(Duration::ZERO));
        let scheduler = Scheduler::new(setup.policy, Duration::from_millis(50));
        scheduler.set_sole_voter(setup.is_sole_voter);
        let (offloads, log_threads) = (setup.policy.offload_from <= SYNC, LogThreads::new(3));
        scheduler.set_last_sync(SYNC, offloads);
        let (state, changed, runtime) = Default::default();
        let model = Arc::new(Model { scheduler, offloads, log_threads, state, changed, runtime });
        let commit = model.spawn(|model| model.scheduler.run_commit_thread(model));
        let slow_disk = model.spawn(|model| model.scheduler.run_slow_disk_thread(model));
        let background = model.spawn(Model::run_background_thread);
        let log = model.spawn_log_thread();
        test(&model);
        model.end_background();
        model.scheduler.request_turn(|queue| queue.is_closed = true);
        background.join().unwrap();
        commit.join().unwrap();
        model.scheduler.stop();
        slow_disk.join().unwrap();
        model.log_threads.stop();
        log.join().unwrap();
        let state = model.state.lock();
        let queued = model.scheduler.inspect(|queue| queue.proposals);
        assert!(state.has_failed || state.answered == state.proposed + queued);
    };
    println!("{setup:?}");
    let mut config = Config::new();
    config.failure_persistence = FailurePersistence::None;
    let count = if std::env::var_os("LONG_TESTS").is_some() { 50 * SCHEDULES } else { SCHEDULES };
    Runner::new(RandomScheduler::new_from_seed(1, count), config.clone()).run(run);
    Runner::new(PctScheduler::new_from_seed(1, 4, count), config).run(run);
}

impl Model {
    pub(super) fn spawn(self: &Arc<Self>, run: fn(&Model)) -> thread::JoinHandle<()> {
        let model = self.clone();
        thread::spawn(move || run(&model))
    }

    fn spawn_log_thread(self: &Arc<Self>) -> thread::JoinHandle<()> {
        let model = self.clone();
        thread::spawn(move || {
            let write = |last| {
                model.change(|state| state.offloaded.push(last));
                model.wait_until(|state| !state.write_hangs);
                model.change(|state| state.written = state.written.max(last));
                model.scheduler.drive_after_write(&*model);
            };
            model.log_threads.run(write, || {
                model.spawn_log_thread();
                true
            });
        })
    }

    /// Proposes a request as a client thread does.
    pub(super) fn propose(&self) {
        self.propose_among(1);
    }

    /// Like [`propose`](Self::propose), on a thread that has `waiting_calls` by the time it could take turns.
    pub(super) fn propose_among(&self, waiting_calls: usize) {
        let client = Client { waiting_calls: 1, has_leases: false };
        let is_inline = self.scheduler.propose(Some(client), |queue| {
            queue.proposals += 1;
            Ok::<(), ()>(())
        });
        if is_inline.unwrap() {
            while let Some(due) =
                self.scheduler.drive_inline(self, Client { waiting_calls, ..client })
            {
                sleep_until(due);
            }
        }
    }

    pub(super) fn change(&self, change: impl FnOnce(&mut Loop)) {
        change(&mut self.state.lock());
        self.changed.notify_all();
    }

    pub(super) fn wait_until(&self, holds: impl Fn(&Loop) -> bool) {
        let mut state = self.state.lock();
        while !holds(&state) {
            self.changed.wait(&mut state);
        }
    }

    pub(super) fn end_background(&self) {
        self.change(|state| {
            state.is_background_ended = true;
            state.background.take().into_iter().for_each(Waker::wake);
        });
    }

    fn run_background_thread(&self) {
        while block_on(poll_fn(|context| {
            let mut state = self.state.lock();
            if state.is_background_ended {
                return Poll::Ready(false);
            }
            if let Some(due) = state.timer.take() {
                drop(state);
                sleep_until(due);
                return Poll::Ready(true);
            }
            state.background = Some(context.waker().clone());
            drop(state);
            self.scheduler.poll_background(context).map(|()| true)
        })) {
            *self.runtime.lock() = true;
            self.scheduler.drive_background(self);
            *self.runtime.lock() = false;
        }
        self.scheduler.end_background();
    }

    /// Like the server's loop, this is unlocked during a write and an apply.
    fn write_turn_and_apply(&self, mode: Mode) -> Progress {
        let has_to_write = |state: &Loop| {
            state.written < state.proposed
                && !self.offloads
                && state.writer.is_none()
                && self.now() >= state.group_until
        };
        let is_blocked = |state: &Loop| state.writer.is_some() || state.applier.is_some();
        let mut state = self.state.lock();
        if !mode.may_advance(has_to_write(&state), is_blocked(&state)) {
            return Progress::Declined;
        }
        if state.has_failed {
            return Progress::Ended;
        }
        if mode != Mode::InlineProposal && has_to_write(&state) {
            let last = state.proposed;
            state.writer = Some(mode);
            self.scheduler.write_begins(if state.applier.is_some() { Duration::MAX } else { SYNC });
            drop(state);
            self.changed.notify_all();
            self.wait_until(|state| !state.write_hangs);
            state = self.state.lock();
            (state.written, state.writer) = (last, None);
        }
        if state.is_congested && state.written < state.submitted {
            return Progress::Stalled;
        }
        let mut is_closed = false;
        self.scheduler.take(|queue| {
            state.proposed += mem::take(&mut queue.proposals);
            is_closed = queue.is_closed;
        });
        let is_grouping = state.written < state.proposed && self.now() < state.group_until;
        if self.offloads && state.submitted < state.proposed && !is_grouping {
            state.submitted = state.proposed;
            self.log_threads.submit(state.proposed);
            return Progress::Busy;
        }
        if state.answered < state.written && state.applier.is_none() {
            if state.has_long_entries && !mode.applies_long_entries() {
                return Progress::Stalled;
            }
            let last = state.written;
            state.applier = Some(mode);
            drop(state);
            self.changed.notify_all();
            self.wait_until(|state| !state.apply_hangs);
            state = self.state.lock();
            (state.answered, state.applier, state.has_unwritten_index) = (last, None, true);
            return Progress::Busy;
        }
        if has_to_write(&state) {
            Progress::Busy
        } else if is_closed && !is_blocked(&state) && state.written == state.proposed {
            Progress::Ended
        } else {
            let (due, batch_slots) = (is_grouping.then_some(state.group_until), is_grouping.into());
            Progress::Idle { due, batch_slots, has_unwritten: state.has_unwritten_index }
        }
    }
}

impl Member for Model {
    fn now(&self) -> Duration {
        CLOCK.get().unwrap_or_default()
    }

    fn advance(&self, mode: Mode) -> Progress {
        let drivers = usize::from(mode != Mode::SlowDisk);
        self.change(|state| {
            state.drivers += drivers;
            assert!(state.drivers <= 1, "two threads drive the loop");
        });
        let progress = self.write_turn_and_apply(mode);
        self.change(|state| state.drivers -= drivers);
        progress
    }

    fn set_timer(&self, due: Duration) {
        self.change(|state| {
            state.timer = Some(due);
            state.background.take().into_iter().for_each(Waker::wake);
        });
    }

    fn write_commit_index(&self) {
        self.change(|state| state.has_unwritten_index = false);
    }

    fn run_background(&self, until: impl Future<Output = ()>) {
        let is_free = self.runtime.lock();
        if *is_free {
            self.change(|state| state.runs_background_elsewhere = true);
            block_on(until);
            self.change(|state| state.runs_background_elsewhere = false);
        }
    }
}
