//! Background commit: while there is little to do, the background thread takes the turns of the commit loop.
//!
//! In a cluster, most inputs and outputs of a turn are peer messages, which the background thread handles. A turn on the commit
//! thread would cost two thread switches, which take longer than the turn.
//!
//! ```text
//!   message, proposal ─► background thread leaves its runtime ─► a turn, with its messages and its sync ─► back
//!                                │ stuck in a write
//!                                └─► the commit thread runs the runtime meanwhile
//! ```
//!
//! Heartbeats must not wait for a disk that hangs. So the turns are taken outside the runtime, and the commit thread acts as a
//! watchdog: once per [`watch_interval`] it checks whether the background thread is stuck, and if so runs its runtime. The
//! runtime's [`WaitingCalls`] move to the thread that runs it.
//!
//! After several turns in a row, a slow sync, or at a long entry, the commit thread takes over, and the two work side by side. The
//! tasks of the runtime never lock the store, which [`NoStoreLock`] checks.

use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use retcd_state_machine::NoStoreLock;
use tokio::runtime::Runtime;
use tokio::sync::Notify;
use tokio::task::JoinHandle;

use super::commit_thread::{self, Committer};
use super::handle::{NodeHandle, enter_runtime, millis};
use super::mailbox::WaitingCalls;
use super::short_timer::ShortTimer;

/// After a sync that took longer, the commit thread takes the turns.
const SYNC_MAX: Duration = Duration::from_millis(2);

/// How often the commit thread checks whether the background thread is stuck: twice between two heartbeats.
pub(super) fn watch_interval(node: &NodeHandle) -> Duration {
    node.shared.limits.heartbeat_interval / 2
}

/// The background thread runs its runtime.
const IN_RUNTIME: u8 = 0;
/// A turn was requested.
const REQUESTED: u8 = 1;
/// The background thread has left its runtime to take turns.
const AWAY: u8 = 2;

/// The state that the background thread shares with the threads that request turns.
#[derive(Default)]
pub(crate) struct BackgroundCommit {
    /// The number of the thread's mailbox, and its runtime.
    place: OnceLock<(u16, Weak<Runtime>)>,
    is_running: AtomicBool,
    /// The disk is fast, and other members take part in commits.
    is_fit: AtomicBool,
    state: AtomicU8,
    /// The waker of the future that the runtime blocks on.
    waker: Mutex<Option<Waker>>,
    /// When the current turn began, in milliseconds of the node's clock plus one; 0 outside a turn.
    away_since: AtomicU64,
    /// The background thread has taken turns since the watchdog's last check.
    is_active: AtomicBool,
    /// The commit thread's watchdog is armed.
    is_watched: AtomicBool,
    /// The runtime's waiting calls, parked here during a turn.
    calls: Mutex<Option<WaitingCalls>>,
    calls_are_back: Condvar,
    has_returned: Notify,
}

impl BackgroundCommit {
    /// Whether the background thread takes turns, instead of the commit thread.
    pub(super) fn takes_turns(&self) -> bool {
        self.is_fit.load(Ordering::Relaxed) && self.is_running.load(Ordering::Acquire)
    }

    /// Decides from the duration of the last sync whether the background thread takes turns.
    pub(super) fn note_sync(&self, took: Duration, is_sole_voter: bool) {
        self.is_fit.store(took <= SYNC_MAX && !is_sole_voter, Ordering::Relaxed);
    }

    /// Asks the background thread to take turns.
    pub(super) fn request(&self) {
        if self.state.swap(REQUESTED, Ordering::AcqRel) == IN_RUNTIME
            && let Some(waker) = &*self.waker.lock()
        {
            waker.wake_by_ref();
        }
    }

    fn poll_requested(&self, context: &Context<'_>) -> Poll<()> {
        if self.state.load(Ordering::Acquire) == REQUESTED {
            return Poll::Ready(());
        }
        let mut waker = self.waker.lock();
        match &mut *waker {
            Some(waker) => waker.clone_from(context.waker()),
            None => *waker = Some(context.waker().clone()),
        }
        drop(waker);
        if self.state.load(Ordering::Acquire) == REQUESTED {
            Poll::Ready(())
        } else {
            Poll::Pending
        }
    }

    /// Called by the commit thread. Returns true if the background thread has taken turns since the last call, and needs the
    /// watchdog.
    pub(super) fn needs_watch(&self) -> bool {
        let is_active = self.is_active.swap(false, Ordering::SeqCst);
        self.is_watched.store(is_active, Ordering::SeqCst);
        // Check again: the thread may have begun a turn while `is_watched` was still set.
        is_active || self.is_active.load(Ordering::SeqCst)
    }

    /// Called by the commit thread. Runs the background runtime for as long as its thread is stuck in a turn.
    pub(super) fn stand_in(&self, now: Duration, watch_interval: Duration) {
        let since = self.away_since.load(Ordering::Acquire);
        if since == 0 || millis(now).saturating_sub(since) < millis(watch_interval) / 2 {
            return;
        }
        let Some((number, runtime)) = self.place.get() else { return };
        let Some(runtime) = runtime.upgrade() else { return };
        let Some(calls) = self.calls.lock().take() else { return };
        tracing::debug!("a write to the log hangs, the commit thread goes on with messages");
        calls.enter();
        enter_runtime(*number);
        let _no_store = NoStoreLock::enter();
        runtime.block_on(async {
            while self.away_since.load(Ordering::Acquire) == since {
                self.has_returned.notified().await;
            }
        });
        *self.calls.lock() = Some(WaitingCalls::leave());
        self.calls_are_back.notify_one();
    }

    fn leave(&self, now: Duration) {
        *self.calls.lock() = Some(WaitingCalls::leave());
        self.away_since.store(millis(now) + 1, Ordering::Release);
    }

    fn come_back(&self) {
        self.away_since.store(0, Ordering::Release);
        let mut calls = self.calls.lock();
        while calls.is_none() {
            self.has_returned.notify_one();
            self.calls_are_back.wait(&mut calls);
        }
        if let Some(calls) = calls.take() {
            calls.enter();
        }
    }
}

/// Runs the background runtime, and takes turns of the commit loop between, until `serving` ends. `number` is that of the
/// thread's mailbox. `None`: `serving` has panicked.
pub(crate) fn run<T>(
    runtime: &Arc<Runtime>,
    number: u16,
    node: &NodeHandle,
    committer: &Mutex<Committer>,
    mut serving: JoinHandle<T>,
) -> Option<T> {
    enter_runtime(number);
    let background = node.shared.proposals.background();
    // Only set here, and this runs once.
    let _ = background.place.set((number, Arc::downgrade(runtime)));
    background.is_running.store(true, Ordering::Release);
    let timer = {
        let _context = runtime.enter();
        ShortTimer::new()
    };
    let mut due = None;
    let ended = loop {
        let requested = std::future::poll_fn(|context| {
            if let Poll::Ready(ended) = Pin::new(&mut serving).poll(context) {
                return Poll::Ready(Some(ended));
            }
            background.poll_requested(context).map(|()| None)
        });
        let no_store = NoStoreLock::enter();
        let ended = runtime.block_on(async {
            let Some(due) = due else { return requested.await };
            tokio::select! {
                biased;
                ended = requested => ended,
                () = timer.sleep(node.until(due)) => None,
            }
        });
        drop(no_store);
        if let Some(ended) = ended {
            break ended;
        }
        background.state.store(AWAY, Ordering::Release);
        due = take_turns(node, committer);
        // The exchange fails if another turn was requested meanwhile.
        let _ = background.state.compare_exchange(
            AWAY,
            IN_RUNTIME,
            Ordering::AcqRel,
            Ordering::Acquire,
        );
    };
    background.is_running.store(false, Ordering::Release);
    // The commit thread serves any request that is still pending.
    node.shared.proposals.wake_commit_thread();
    ended.ok()
}

/// Takes the pending turns. Returns when the next turn is due, if ever.
fn take_turns(node: &NodeHandle, committer: &Mutex<Committer>) -> Option<Duration> {
    let background = node.shared.proposals.background();
    background.is_active.store(true, Ordering::SeqCst);
    if !background.is_watched.load(Ordering::SeqCst) {
        node.shared.proposals.watch_background();
    }
    commit_thread::take_turns(node, committer, true, |committer| {
        background.leave(node.now());
        let progress = committer.short_turn();
        background.come_back();
        progress
    })
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::channel;

    use super::*;
    use crate::node::mailbox::{self, Pending, WaitsFor};

    const WATCH_INTERVAL: Duration = Duration::from_millis(50);

    #[test]
    fn the_commit_thread_runs_the_runtime_while_its_own_thread_is_stuck() {
        const NUMBER: u16 = 3;
        let runtime = Arc::new(retcd_ports::runtime::new().unwrap());
        let background = Arc::new(BackgroundCommit::default());
        assert!(background.place.set((NUMBER, Arc::downgrade(&runtime))).is_ok());
        let (pending, _) = Pending::new(NUMBER, u64::MAX, WaitsFor::Apply);
        let (sender, cancelled) = channel();
        runtime.spawn(async move {
            tokio::time::sleep(Duration::from_millis(1)).await;
            drop(pending);
            let _ = sender.send((std::thread::current().id(), mailbox::waiting()));
        });

        background.leave(Duration::ZERO);
        let commit_thread = background.clone();
        let commit_thread =
            std::thread::spawn(move || commit_thread.stand_in(WATCH_INTERVAL, WATCH_INTERVAL));
        let (thread, waiting) = cancelled.recv_timeout(Duration::from_secs(60)).unwrap();
        assert_eq!((thread, waiting), (commit_thread.thread().id(), 0));

        background.come_back();
        commit_thread.join().unwrap();
        assert_eq!(mailbox::take_given_up(NUMBER).len(), 1, "the call's end is known here");
        runtime.block_on(std::future::ready(()));
    }

    #[test]
    fn a_short_turn_needs_no_other_thread() {
        let background = BackgroundCommit::default();
        background.leave(Duration::ZERO);
        background.stand_in(Duration::from_millis(1), WATCH_INTERVAL);
        background.come_back();
        assert!(background.calls.lock().is_none());
    }
}
