//! [`Channels`]: the queues between the node's threads, and the ids of the requests in them.

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use retcd_commit_scheduler::{Policy, Scheduler};
use retcd_peer::Network;
use retcd_replica::Command;
use retcd_state_machine::watch::Router;
use retcd_telemetry::metrics::timeline;

use super::local_member::LocalMember;
use super::mailbox::{Mailboxes, ReplyTo};
use super::proposals::Proposals;
use super::short_timer::ShortTimer;

thread_local! {
    pub(super) static RUNTIME: Cell<u16> = const { Cell::new(0) };
}

/// Sets the number of the current thread's runtime, which selects its mailbox. Call this before the thread makes any request.
pub(crate) fn enter_runtime(number: u16) {
    RUNTIME.set(number);
}

pub(crate) struct Channels {
    pub(super) local: Arc<LocalMember>,
    pub(super) network: Network,
    pub(super) scheduler: Scheduler<Proposals>,
    /// Expires when the next read round is due.
    pub(super) read_timer: ShortTimer,
    pub(super) mailboxes: Mailboxes,
    /// Knows which client threads watch a key.
    pub(crate) router: Arc<Router>,
    pub(super) request_ids: AtomicU64,
}

impl Channels {
    pub(crate) fn scheduler(&self) -> &Scheduler<Proposals> {
        &self.scheduler
    }

    pub(crate) fn mailboxes(&self) -> &Mailboxes {
        &self.mailboxes
    }

    pub(crate) fn command(&self, command: Command<ReplyTo>) {
        self.scheduler().request_turn(|queue| queue.waiting.commands.push(command));
    }

    /// The number of proposals queued for the commit loop.
    pub(crate) fn proposals_waiting(&self) -> usize {
        self.scheduler().inspect(|queue| queue.waiting.proposals.len())
    }

    /// Refuses new requests. Those accepted before are still applied, then the commit thread ends.
    pub(crate) fn close(&self) {
        self.scheduler().request_turn(|queue| queue.waiting.is_closed = true);
    }

    pub(crate) fn new_request_id(&self) -> u64 {
        let id = self.request_ids.fetch_add(1, Ordering::Relaxed);
        timeline::proposed(id);
        id
    }
}

/// The scheduler's policy. In test builds, `RETCD_COMMIT_THREAD` forces a mode.
pub(super) fn commit_policy() -> Policy {
    let is_test_build = cfg!(debug_assertions) || retcd_failpoints::IS_ACTIVE;
    let thread = std::env::var("RETCD_COMMIT_THREAD").ok().filter(|_| is_test_build);
    thread.as_deref().and_then(Policy::forcing).unwrap_or(Policy::DEFAULT)
}

/// Request ids start at a random 62-bit offset, so that ids of different processes do not collide. Bit 62 is set so that lease ids,
/// which derive from them, have 16 hexadecimal digits like etcd's.
pub(super) fn first_request_id() -> u64 {
    getrandom::u64().expect("the system has random numbers") >> 2 | 1 << 62
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_ids_of_two_processes_differ() {
        let (one, other) = (first_request_id(), first_request_id());
        assert!(one.abs_diff(other) > 1 << 32, "{one:x} {other:x}");
        assert!(one < 1 << 63 && format!("{other:x}").len() == 16);
    }
}
