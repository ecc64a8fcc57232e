//! `shuttle`'s locks with the interface of `parking_lot`, and a clock.
//!
//! The clock stands still unless a test starts it, so no timeout can hide a lost wake-up.

use std::cell::Cell;
use std::ops::{Deref, DerefMut};
use std::time::Duration;

thread_local! {
    /// `None` while the clock stands still. All threads of a model run on one real thread, and share this.
    pub(super) static CLOCK: Cell<Option<Duration>> = const { Cell::new(None) };
}

#[derive(Default)]
pub(crate) struct Mutex<T>(shuttle::sync::Mutex<T>);

pub(crate) struct MutexGuard<'a, T> {
    mutex: &'a Mutex<T>,
    guard: Option<shuttle::sync::MutexGuard<'a, T>>,
}

impl<T> Mutex<T> {
    pub(crate) fn lock(&self) -> MutexGuard<'_, T> {
        MutexGuard { mutex: self, guard: Some(self.0.lock().unwrap()) }
    }
}

impl<T> Deref for MutexGuard<'_, T> {
    type Target = T;

    fn deref(&self) -> &T {
        self.guard.as_ref().unwrap()
    }
}

impl<T> DerefMut for MutexGuard<'_, T> {
    fn deref_mut(&mut self) -> &mut T {
        self.guard.as_mut().unwrap()
    }
}

#[derive(Default)]
pub(crate) struct Condvar(shuttle::sync::Condvar);

impl Condvar {
    pub(crate) fn notify_one(&self) {
        self.0.notify_one();
    }

    pub(crate) fn notify_all(&self) {
        self.0.notify_all();
    }

    pub(crate) fn wait<T>(&self, locked: &mut MutexGuard<'_, T>) {
        locked.guard = Some(self.0.wait(locked.guard.take().unwrap()).unwrap());
    }

    /// Returns true after a timeout.
    pub(crate) fn wait_for<T>(&self, locked: &mut MutexGuard<'_, T>, timeout: Duration) -> bool {
        let Some(now) = CLOCK.get() else {
            self.wait(locked);
            return false;
        };
        locked.guard = None;
        sleep_until(now + timeout);
        *locked = locked.mutex.lock();
        true
    }
}

/// Lets other threads run, and advances the clock.
pub(super) fn sleep_until(time: Duration) {
    shuttle::thread::yield_now();
    CLOCK.set(Some(time.max(CLOCK.get().expect("the test has started the clock"))));
}
