//! Wakers of a connection's streams: they tell the connection's task which of them can go on.
//!
//! All calls of a connection run in its one task. A waker of tokio would only say that *something* has happened, and the
//! task would have to poll thousands of calls to find out what.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Wake, Waker};

use parking_lot::Mutex;

/// The place of a stream in the connection's table, or one of the numbers below.
pub(super) type Slot = u32;
/// The connection's timer.
pub(super) const TIMER: Slot = Slot::MAX;
/// The signal that the member stops.
pub(super) const STOP: Slot = Slot::MAX - 1;

#[derive(Debug, Default)]
pub(super) struct Wakeups {
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    woken: Vec<Slot>,
    /// Wakes the connection's task; taken by the first that does.
    task: Option<Waker>,
}

impl Wakeups {
    /// Moves what was woken since the last call into `woken`, which is empty. `task` is woken by whatever comes next.
    pub(super) fn take(&self, woken: &mut Vec<Slot>, task: &Waker) {
        let mut state = self.state.lock();
        std::mem::swap(&mut state.woken, woken);
        if state.task.is_none() {
            state.task = Some(task.clone());
        }
    }
}

/// The waker of one slot, which all streams use that have it in turn. A late wake-up of an earlier one does no harm.
#[derive(Debug)]
pub(super) struct SlotWaker {
    slot: Slot,
    is_woken: AtomicBool,
    wakeups: Arc<Wakeups>,
}

impl SlotWaker {
    pub(super) fn new(slot: Slot, wakeups: &Arc<Wakeups>) -> Arc<Self> {
        Arc::new(SlotWaker { slot, is_woken: AtomicBool::new(false), wakeups: wakeups.clone() })
    }

    /// To be called before the slot is polled: what happens from then on wakes it again.
    pub(super) fn rearm(&self) {
        self.is_woken.store(false, Ordering::Release);
    }
}

impl Wake for SlotWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if self.is_woken.swap(true, Ordering::AcqRel) {
            return;
        }
        let mut state = self.wakeups.state.lock();
        state.woken.push(self.slot);
        let task = state.task.take();
        drop(state);
        if let Some(task) = task {
            task.wake();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Default)]
    struct Counter(std::sync::atomic::AtomicUsize);

    impl Wake for Counter {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    #[test]
    fn many_wake_ups_wake_the_task_once() {
        let wakeups = Arc::new(Wakeups::default());
        let counter = Arc::new(Counter::default());
        let task = Waker::from(counter.clone());
        let slots = [0, 1].map(|slot| SlotWaker::new(slot, &wakeups));
        let mut woken = Vec::new();
        for round in 1..=2 {
            woken.clear();
            wakeups.take(&mut woken, &task);
            for slot in [1, 0, 1] {
                Waker::from(slots[slot].clone()).wake();
            }
            assert_eq!(counter.0.load(Ordering::Relaxed), round);
            woken.clear();
            wakeups.take(&mut woken, &task);
            assert_eq!(woken, [1, 0]);
            for slot in &slots {
                slot.rearm();
            }
        }
    }
}
