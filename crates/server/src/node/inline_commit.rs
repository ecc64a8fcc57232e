//! Inline commit: a task on each client thread runs the commit loop for that thread's calls. It runs after the tasks that were
//! ready before it, so their proposals form one batch.

use std::cell::OnceCell;
use std::sync::Arc;

use retcd_commit_scheduler::Client;
use tokio::sync::Notify;

use super::committer::Committer;
use super::handle::NodeHandle;
use super::mailbox;
use super::short_timer::ShortTimer;

thread_local! {
    /// Wakes [`run`]. Set only on client threads.
    static REQUESTED: OnceCell<Arc<Notify>> = const { OnceCell::new() };
}

/// Describes this thread to the scheduler, if it is a client thread.
pub(super) fn client(node: &NodeHandle) -> Option<Client> {
    REQUESTED.with(|requested| requested.get().map(drop))?;
    Some(Client { waiting_calls: mailbox::waiting(), has_leases: node.replica().has_leases() })
}

pub(super) fn request() {
    REQUESTED.with(|requested| requested.get().map(|requested| requested.notify_one()));
}

/// Takes the turns that are [requested](request) on this thread. Never ends.
pub(crate) async fn run(committer: Arc<Committer>) {
    let requested = REQUESTED.with(|requested| requested.get_or_init(Arc::default).clone());
    let (node, timer) = (&committer.node, ShortTimer::new());
    let expiries = timer.expiries();
    let mut due = None;
    loop {
        tokio::select! {
            biased;
            () = requested.notified() => {}
            () = expiries.next(), if due.is_some() => {}
        }
        due = client(node).and_then(|client| node.scheduler().drive_inline(&*committer, client));
        if let Some(due) = due {
            timer.set(node.instant(due));
        }
    }
}
