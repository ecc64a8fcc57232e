//! Runs the commit loop on the background thread. Turns run outside the thread's runtime, so that the commit thread can take over the
//! runtime, and with it the heartbeats, if a write hangs.

use std::future::poll_fn;
use std::sync::Arc;

use parking_lot::Mutex;
use retcd_state_machine::NoStoreLock;
use tokio::runtime::Runtime;
use tokio::task::JoinHandle;

use super::channels::enter_runtime;
use super::committer::Committer;
use super::mailbox::WaitingCalls;

/// The background runtime, its mailbox number and its waiting calls while its thread takes turns. Locked while another thread runs it.
#[derive(Default)]
pub(super) struct ParkedRuntime(Mutex<Option<(Arc<Runtime>, u16, WaitingCalls)>>);

impl ParkedRuntime {
    /// Parks this thread's runtime while `work` runs.
    fn during<T>(&self, runtime: &Arc<Runtime>, number: u16, work: impl FnOnce() -> T) -> T {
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

/// Alternates between the background runtime and turns of the commit loop until `serving` ends. `number` is that of the thread's
/// mailbox. Returns `None` if `serving` has panicked.
pub(crate) fn run<T>(
    runtime: &Arc<Runtime>,
    number: u16,
    committer: &Committer,
    mut serving: JoinHandle<T>,
) -> Option<T> {
    enter_runtime(number);
    let scheduler = committer.node.channels.scheduler();
    let expiries = runtime.block_on(async { committer.timer.expiries() });
    runtime.spawn(committer.node.reads.clone().begin_due_read_rounds());
    loop {
        let ended = {
            let _no_store = NoStoreLock::enter();
            runtime.block_on(async {
                tokio::select! {
                    biased;
                    ended = &mut serving => Some(ended),
                    () = poll_fn(|context| scheduler.poll_background(context)) => None,
                    () = expiries.next() => None,
                }
            })
        };
        if let Some(ended) = ended {
            scheduler.end_background();
            return ended.ok();
        }
        let take_turns = || scheduler.drive_background(committer);
        committer.background.during(runtime, number, take_turns);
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
