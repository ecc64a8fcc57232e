//! Inline commit: a thread with few calls takes the turns of the commit loop for them, without the commit thread.
//!
//! When the commit thread sleeps, waking it and being woken by it are two thread switches: they take as long as the
//! sync of a fast disk, and more CPU than the request itself. So if few other calls wait on the calling thread, that
//! thread takes the turns itself, as soon as all tasks that were ready before have been polled:
//!
//! ```text
//!   call ─► proposals (commit thread sleeps on) ─► run: a turn of the commit loop ─► mailbox of the same thread
//! ```
//!
//! The commit loop has a lock, so only one thread takes a turn at a time. A thread that cannot get the lock leaves its requests
//! to the holder, which checks the queue after unlocking. So batches form without the commit thread, too. With many calls on a
//! thread, after many turns in a row, or at a long entry, the commit thread takes over.
//!
//! While a turn syncs, the thread's other connections wait. That is bounded: a thread waits only for a disk whose last
//! sync was fast ([`SYNC_MAX`]), and only on a sole voter without leases. In a cluster it proposes and sends, and leaves the write to the
//! background thread ([`background_commit`](super::background_commit)): reads go on there while a disk hangs.

use std::cell::{Cell, RefCell};
use std::sync::Arc;
use std::task::{Poll, Waker};
use std::time::Duration;

use parking_lot::Mutex;

use super::commit_thread::{self, Committer};
use super::handle::NodeHandle;
use super::mailbox;
use super::short_timer::ShortTimer;

/// After a sync that took longer, the commit thread takes the turns: a slow disk must not stop a client thread.
const SYNC_MAX: Duration = Duration::from_millis(1);
/// With more calls on this thread, the commit thread takes the turns.
const CALLS_MAX: usize = 4;

#[derive(Default)]
struct Local {
    /// [`run`] is a task of this thread.
    is_running: Cell<bool>,
    is_requested: Cell<bool>,
    waker: RefCell<Option<Waker>>,
}

thread_local! {
    static LOCAL: Local = Local::default();
}

/// Whether this thread may take the turns for the call that is about to wait.
pub(crate) fn may_commit(node: &NodeHandle) -> bool {
    LOCAL.with(|local| local.is_running.get())
        && mailbox::waiting() <= CALLS_MAX
        && node.syncs_within(SYNC_MAX)
        && (may_write(node) || !node.is_sole_voter())
}

/// Lease renewals on this thread must not wait for a disk that hangs: their leases would expire meanwhile.
fn may_write(node: &NodeHandle) -> bool {
    node.is_sole_voter() && !node.shared.replica.has_leases()
}

/// Wakes [`run`] to commit the waiting proposals.
pub(crate) fn request() {
    LOCAL.with(|local| {
        local.is_requested.set(true);
        if let Some(waker) = local.waker.borrow().as_ref() {
            waker.wake_by_ref();
        }
    });
}

/// Takes the turns that were requested on this thread. Never ends.
pub(crate) async fn run(node: NodeHandle, committer: Arc<Mutex<Committer>>) {
    LOCAL.with(|local| local.is_running.set(true));
    let timer = ShortTimer::new();
    let mut due = None;
    loop {
        match due {
            None => requested().await,
            Some(due) => tokio::select! {
                biased;
                () = requested() => {}
                () = timer.sleep(node.until(due)) => {}
            },
        }
        due = if mailbox::waiting() > CALLS_MAX {
            node.shared.proposals.wake_commit_thread();
            None
        } else {
            commit_thread::take_turns(&node, &committer, may_write(&node), Committer::short_turn)
        };
    }
}

/// Waits for a request on this thread.
async fn requested() {
    std::future::poll_fn(|context| {
        LOCAL.with(|local| {
            if local.is_requested.take() {
                return Poll::Ready(());
            }
            let mut waker = local.waker.borrow_mut();
            match waker.as_mut() {
                Some(waker) => waker.clone_from(context.waker()),
                None => *waker = Some(context.waker().clone()),
            }
            Poll::Pending
        })
    })
    .await;
}
