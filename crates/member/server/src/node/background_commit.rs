//! Runs the commit loop on the background thread. Turns run outside the thread's runtime, so that the commit thread can take over the
//! runtime, and with it the heartbeats, if a write hangs.

use std::future::poll_fn;
use std::sync::Arc;

use retcd_state_machine::NoStoreLock;
use tokio::runtime::Runtime;
use tokio::task::JoinHandle;

use super::channels::enter_runtime;
use super::committer::Committer;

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
