//! Inline commit: a task on each client thread runs the commit loop for that thread's calls. It runs after the tasks that were
//! ready before it, so their proposals form one batch.

use std::cell::OnceCell;
use std::sync::Arc;

use retcd_commit_scheduler::Client;
use retcd_replica::Replica;
use tokio::sync::Notify;

use super::mailbox::{self, ReplyTo};

thread_local! {
    /// Wakes [`run_inline`](super::committer::run_inline). Set only on client threads.
    static REQUESTED: OnceCell<Arc<Notify>> = const { OnceCell::new() };
}

/// Describes this thread to the scheduler, if it is a client thread.
pub(super) fn client(replica: &Replica<ReplyTo>) -> Option<Client> {
    REQUESTED.with(|requested| requested.get().map(drop))?;
    Some(describe(replica))
}

pub(super) fn describe(replica: &Replica<ReplyTo>) -> Client {
    Client { waiting_calls: mailbox::waiting(), has_leases: replica.has_leases() }
}

pub(super) fn request() {
    REQUESTED.with(|requested| requested.get().map(|requested| requested.notify_one()));
}

/// Marks this thread as a client thread. The result is notified at each [`request`].
pub(super) fn register() -> Arc<Notify> {
    REQUESTED.with(|requested| requested.get_or_init(Arc::default).clone())
}
