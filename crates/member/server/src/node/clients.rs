//! [`Clients`]: the waiting calls and the watch counters of the client threads.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use retcd_api::error::RpcError;
use retcd_replica::Replica;
use retcd_state_machine::watch;

use super::channels::{Channels, RUNTIME};
use super::local_member::{LocalMember, millis};
use super::mailbox::{self, ReplyTo, WaitsFor};
use super::status::Status;

pub(crate) struct Clients {
    pub(super) local: Arc<LocalMember>,
    pub(super) channels: Arc<Channels>,
    pub(super) status: Arc<Status>,
    pub(super) replica: Arc<Replica<ReplyTo>>,
    /// The counters of each client thread's watch hub.
    pub(super) watch_counters: Box<[Mutex<watch::Counters>]>,
}

impl Clients {
    /// Fails this thread's calls that are past their deadline. Reads fail sooner if this member is
    /// unlikely to serve them, since clients repeat them at another member.
    pub(crate) fn expire_waiting(&self, is_blocked: bool) {
        let (now, timeout) = (self.local.now(), self.local.settings.request_timeout);
        let is_silent = self.is_new_leader_silent(now);
        let read_timeout =
            if is_silent || is_blocked { self.local.blocked_timeout() } else { timeout };
        let limit = |waits_for| match waits_for {
            WaitsFor::Read => millis(now + timeout.saturating_sub(read_timeout)),
            WaitsFor::Apply => millis(now),
        };
        mailbox::expire(limit, |waits_for| match waits_for {
            WaitsFor::Read if is_silent => RpcError::LeaderChanged,
            WaitsFor::Read => RpcError::Timeout,
            WaitsFor::Apply => self.status.timeout_error(timeout),
        });
        self.forget_cancelled();
    }

    /// Whether another member was elected while reads waited, and has not answered them either.
    fn is_new_leader_silent(&self, now: Duration) -> bool {
        let awaited_since =
            self.replica.read_index_awaited_since().filter(|_| !self.status.is_leader());
        awaited_since.zip(self.replica.leader_changes().elected_at).is_some_and(
            |(since, elected)| since < elected && now >= elected + self.local.blocked_timeout(),
        )
    }

    /// Drops the requests of calls of this thread that have timed out, or whose clients have cancelled them.
    pub(crate) fn forget_cancelled(&self) {
        let mut cancelled = mailbox::take_cancelled(RUNTIME.get());
        if !cancelled.is_empty() {
            cancelled.sort_unstable();
            self.replica.forget_reads(&cancelled);
            self.channels
                .scheduler()
                .request_turn(|queue| queue.forget(cancelled, self.local.memory()));
        }
    }

    /// Stores the counters of a client thread's watch hub.
    pub(crate) fn set_watch_counters(&self, runtime: u16, counters: watch::Counters) {
        *self.watch_counters[usize::from(runtime)].lock() = counters;
    }

    /// The sums over all watch hubs.
    pub(crate) fn watch_counters(&self) -> watch::Counters {
        let mut sum = watch::Counters::default();
        for (thread, counters) in self.watch_counters.iter().enumerate() {
            let mut counters = *counters.lock();
            // A hub sleeps through the revisions that it does not watch.
            if let Some(next) = &mut counters.next_revision
                && counters.slow_watchers == 0
            {
                *next = self.channels.router.position(thread).max(*next);
            }
            sum.streams += counters.streams;
            sum.watchers += counters.watchers;
            sum.slow_watchers += counters.slow_watchers;
            sum.events_sent += counters.events_sent;
            sum.pending_events += counters.pending_events;
            sum.pending_bytes += counters.pending_bytes;
            let slowest = [sum.next_revision, counters.next_revision].into_iter().flatten().min();
            sum.next_revision = slowest;
        }
        sum
    }
}
