//! [`ParkedRuntime`]: lends a thread's runtime to another thread while the owner waits for a disk.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::runtime::Runtime;

use super::channels::enter_runtime;
use super::mailbox::WaitingCalls;

/// Thread-local state that the tasks of a runtime use, besides their waiting calls.
pub(crate) trait ThreadState {
    /// Takes the state from this thread.
    fn leave() -> Self;
    /// Gives the state to this thread, which runs the runtime from now on.
    fn enter(self);
}

impl ThreadState for () {
    fn leave() {}
    fn enter(self) {}
}

/// A runtime while its thread does other work. Locked while another thread runs it.
#[derive(Default)]
pub(crate) struct ParkedRuntime<S = ()>(Mutex<Option<Parked<S>>>);

struct Parked<S> {
    runtime: Arc<Runtime>,
    /// The number of the runtime's mailbox.
    number: u16,
    calls: WaitingCalls,
    state: S,
}

impl<S: ThreadState> Parked<S> {
    fn leave(runtime: Arc<Runtime>, number: u16) -> Self {
        Parked { runtime, number, calls: WaitingCalls::leave(), state: S::leave() }
    }

    fn enter(self) -> (Arc<Runtime>, u16) {
        self.calls.enter();
        self.state.enter();
        (self.runtime, self.number)
    }
}

impl<S: ThreadState> ParkedRuntime<S> {
    /// Parks this thread's runtime while `work` runs.
    pub(crate) fn during<T>(
        &self,
        runtime: &Arc<Runtime>,
        number: u16,
        work: impl FnOnce() -> T,
    ) -> T {
        *self.0.lock() = Some(Parked::leave(runtime.clone(), number));
        let result = work();
        self.0.lock().take().expect("the runtime is returned under the lock").enter();
        result
    }

    /// Runs the runtime on this thread, if it is parked.
    pub(crate) fn run_until(&self, until: impl Future<Output = ()>) {
        let mut parked = self.0.lock();
        let Some((runtime, number)) = parked.take().map(Parked::enter) else { return };
        tracing::debug!(number, "a thread waits for the disk, another one runs its tasks");
        enter_runtime(number);
        runtime.block_on(until);
        *parked = Some(Parked::leave(runtime, number));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::mailbox::{self, Pending, WaitsFor};

    const NUMBER: u16 = 3;

    #[test]
    fn waiting_calls_move_with_the_runtime() {
        let runtime = Arc::new(retcd_ports::runtime::new().unwrap());
        let parked = <ParkedRuntime>::default();
        let (pending, _) = Pending::new(NUMBER, u64::MAX, WaitsFor::Apply);
        let task = runtime.spawn(async move {
            assert_eq!(mailbox::waiting(), 1);
            drop(pending);
        });
        parked.during(&runtime, NUMBER, || {
            let run = || parked.run_until(async { task.await.unwrap() });
            std::thread::scope(|scope| scope.spawn(run).join().unwrap());
        });
        assert_eq!(mailbox::take_cancelled(NUMBER).len(), 1, "the call's end is known here");
        parked.run_until(async { panic!("the runtime is not parked any more") });
    }
}
