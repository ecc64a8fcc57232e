//! [`ParkedRuntime`]: lends the background runtime to the commit thread while a write hangs.

use std::sync::Arc;

use parking_lot::Mutex;
use retcd_state_machine::NoStoreLock;
use tokio::runtime::Runtime;

use super::channels::enter_runtime;
use super::mailbox::WaitingCalls;

/// The background runtime, its mailbox number and its waiting calls while its thread takes turns. Locked while another thread runs it.
#[derive(Default)]
pub(super) struct ParkedRuntime(Mutex<Option<(Arc<Runtime>, u16, WaitingCalls)>>);

impl ParkedRuntime {
    /// Parks this thread's runtime while `work` runs.
    pub(super) fn during<T>(
        &self,
        runtime: &Arc<Runtime>,
        number: u16,
        work: impl FnOnce() -> T,
    ) -> T {
        *self.0.lock() = Some((runtime.clone(), number, WaitingCalls::leave()));
        let result = work();
        let (.., calls) = self.0.lock().take().expect("the runtime is returned under the lock");
        calls.enter();
        result
    }

    /// Runs the runtime on this thread, if it is parked.
    pub(super) fn run_until(&self, until: impl Future<Output = ()>) {
        let mut parked = self.0.lock();
        let Some((runtime, number, calls)) = parked.take() else { return };
        tracing::debug!("a write to the log hangs, the commit thread handles peer messages");
        calls.enter();
        enter_runtime(number);
        let _no_store = NoStoreLock::enter();
        runtime.block_on(until);
        *parked = Some((runtime, number, WaitingCalls::leave()));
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
        let parked = ParkedRuntime::default();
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
