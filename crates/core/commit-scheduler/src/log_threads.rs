//! [`LogThreads`]: the queue of offloaded writes, and the loop of the threads that run them.

use std::collections::VecDeque;

#[cfg(not(test))]
use parking_lot::{Condvar, Mutex};

#[cfg(test)]
use crate::tests::sync::{Condvar, Mutex};

/// A pool that starts with one thread, and grows so that one thread is idle. The commit loop bounds the number of writes.
pub struct LogThreads<W> {
    state: Mutex<State<W>>,
    queued: Condvar,
}

struct State<W> {
    writes: VecDeque<W>,
    /// The threads that run no write, including those that are starting.
    idle: usize,
    /// The number of threads that may still be started.
    unstarted: usize,
    is_stopped: bool,
}

impl<W> Default for State<W> {
    fn default() -> Self {
        State { writes: VecDeque::new(), idle: 1, unstarted: 0, is_stopped: false }
    }
}

impl<W> LogThreads<W> {
    pub fn new(threads_max: usize) -> Self {
        let threads = LogThreads { state: Mutex::default(), queued: Condvar::default() };
        threads.state.lock().unstarted = threads_max - 1;
        threads
    }

    pub fn submit(&self, write: W) {
        self.state.lock().writes.push_back(write);
        self.queued.notify_one();
    }

    /// Ends the threads, and drops the writes that have not begun.
    pub fn stop(&self) {
        let mut state = self.state.lock();
        state.is_stopped = true;
        state.writes.clear();
        self.queued.notify_all();
    }

    /// Runs writes until [`stop`](Self::stop). `spawn` starts another thread that calls this, and returns false if it cannot.
    pub fn run(&self, run: impl Fn(W), spawn: impl Fn() -> bool) {
        let mut state = self.state.lock();
        while !state.is_stopped {
            let Some(write) = state.writes.pop_front() else {
                self.queued.wait(&mut state);
                continue;
            };
            let grows = state.idle == 1 && state.unstarted > 0;
            if grows {
                state.unstarted -= 1;
            } else {
                state.idle -= 1;
            }
            drop(state);
            let has_failed = grows && !spawn();
            run(write);
            state = self.state.lock();
            if has_failed {
                state.unstarted += 1;
            } else {
                state.idle += 1;
            }
        }
    }
}
