//! The monitor of a connection: detects a member that hangs or is cut off, and moves calls away.
//!
//! HTTP/2 pings cannot do this: a member without a quorum answers them, and etcd closes connections
//! that ping often. So the monitor sends a *probe*, a linearizable call that needs no permission.
//! It probes when a call is slow or was abandoned, and periodically while a watch is open. Calls
//! need no timer of their own.
//!
//! After a late or refused probe, new calls avoid the connection. Its open reads and watches fail
//! over only after another connection has passed a later probe quickly, so a slow network or a lost
//! quorum moves nothing. Writes stay, because they may still be applied.

use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use super::probe::{Health, Probe, identify};
use super::slot::{Link, Slot};
use super::slots::Slots;
use crate::backoff::jittered;
use crate::connection::addresses::Claim;
use crate::connection::http2::{Connection, Failover};

/// A call is slow when it stays unanswered for one whole tick.
const TICK: Duration = Duration::from_millis(250);
/// The usual interval of probes for watches and long calls.
const INTERVAL: Duration = Duration::from_secs(2);
const INTERVAL_MAX: Duration = Duration::from_secs(16);
/// A crowd must not keep a member busy with probes. So the interval tends to this multiple of the
/// member's queueing delay: the time that a probe has taken more than the quickest recent one.
const DELAY_FACTOR: u32 = 50;
/// A probe is late after this time plus twice the duration of the last timely one.
const PATIENCE: Duration = Duration::from_millis(500);
/// The interval at which an unhealthy endpoint looks for a healthy one.
const FAILOVER_TICK: Duration = Duration::from_millis(100);
/// A connection that receives this much within [`PATIENCE`] may only be congested. Responses that
/// have started then stay on it.
const BUSY_BYTES: u64 = 16 << 10;
/// So does a connection that pauses for less than this inside a message. On a slow link the probe
/// waits behind the message, which would otherwise start again on one connection after another.
const MESSAGE_PAUSE_MAX: Duration = Duration::from_millis(2500);
/// An address that has left its name keeps an unhealthy connection for two elections.
const OUTDATED_AFTER: Duration = Duration::from_secs(4);

pub(super) struct Monitor<'a> {
    pub(super) slot: &'a Arc<Slot>,
    pub(super) connection: &'a Arc<Connection>,
    pub(super) claim: &'a Claim,
    pub(super) slots: &'a Weak<Slots>,
    /// Starts to dial a slot if it is idle.
    pub(super) dial: fn(&Arc<Slots>, &Arc<Slot>) -> Option<Instant>,
}

impl Monitor<'_> {
    /// Runs until the connection accepts no more calls, or is no longer needed. While it is
    /// unhealthy, a future of `find_replacement` runs too.
    pub(super) async fn run<F: Future>(&self, find_replacement: impl Fn() -> F) {
        tokio::select! {
            reason = self.connection.closed() => {
                tracing::info!(endpoint = self.slot.source.name, reason, "connection closed");
                // A draining connection is not monitored, so its watches must leave.
                self.connection.fail_over(|failover, _, _| failover == Failover::Watch);
            }
            _ = self.until_removed() => {}
            () = self.probe_until_outdated(find_replacement) => {}
        }
    }

    /// Waits until the slot has left the list, and its last call has ended.
    async fn until_removed(&self) -> Option<()> {
        let mut changes = self.slots.upgrade()?.changes.subscribe();
        while self.slots.upgrade()?.contains(self.slot) {
            let _ = changes.changed().await;
        }
        while self.connection.has_calls() {
            sleep(INTERVAL).await;
        }
        Some(())
    }

    async fn probe_until_outdated<F: Future>(&self, find_replacement: impl Fn() -> F) {
        let mut probe = Probe::new(self.connection);
        let (mut patience, mut interval, mut quickest) = (PATIENCE, INTERVAL, TICK);
        // `recovered_at`: the first stream ID after a recovery or election, until a probe passes.
        let (mut recovered_at, mut term, mut newest_slow) = (None, None, 0);
        loop {
            // A recovered member has a backlog, so the next probe waits unless something needs it.
            let is_resting = !self.slot.source.rest().is_zero();
            let is_urgent = recovered_at
                .is_some_and(|end| is_resting || self.connection.take_activity(end).has_proposals);
            // Only a quick probe restores the usual patience.
            let was_slow = recovered_at.is_some() || patience >= 2 * PATIENCE;
            if !is_urgent && self.slot.healthy_connection().is_some() {
                tokio::select! {
                    () = self.until_due(interval, &mut newest_slow, was_slow) => {}
                    () = self.slot.probe_request.notified() => {}
                }
            }
            let (started, received) = (Instant::now(), self.connection.received_bytes());
            let mut recovery = Box::pin(async {
                self.slot.confirm(probe.until_healthy(|health| self.set_health(health)).await);
            });
            if timeout(patience, &mut recovery).await.is_ok() {
                patience = (PATIENCE + 2 * started.elapsed()).min(INTERVAL);
                quickest = (quickest * 9 / 8).min(started.elapsed()).min(TICK);
                let wanted = DELAY_FACTOR * started.elapsed().saturating_sub(quickest);
                interval = wanted.clamp(interval / 2, 2 * interval).clamp(INTERVAL, INTERVAL_MAX);
                if started.elapsed() < TICK {
                    self.slot.source.set_slow(false);
                }
                // etcd drops proposals during an election, and reports that only after 7 s.
                let next_id = self.connection.next_id();
                if timeout(patience, self.has_new_term(&mut term)).await == Ok(Some(true)) {
                    recovered_at = Some(next_id);
                }
                if let Some(end) = recovered_at.take() {
                    sleep(TICK).await;
                    self.connection
                        .fail_over(|failover, id, _| failover == Failover::Proposal && id < end);
                }
                continue;
            }
            let reason = match self.slot.link() {
                Link::Ready(_, Health::Unavailable) => "the member is unavailable or has no leader",
                Link::Ready(_, Health::Learner) => "the member is a learner or an arbiter",
                Link::Idle | Link::Dialing { .. } | Link::Ready(..) => {
                    self.set_health(Health::Late(Instant::now()));
                    "the member does not answer linearizable calls"
                }
            };
            tracing::warn!(endpoint = self.slot.source.name, reason, "endpoint is unhealthy");
            tokio::select! {
                () = recovery => {}
                _ = async { tokio::join!(self.fail_over_forever(received), find_replacement()) } => {}
                () = self.until_outdated() => return self.connection.fail_over(|_, _, _| true),
            }
            tracing::info!(endpoint = self.slot.source.name, "endpoint is healthy again");
            recovered_at = recovered_at.is_none().then(|| self.connection.next_id());
            // A member that is merely distant or busy gets more time.
            if recovered_at.is_none() {
                patience = (2 * patience).min(INTERVAL);
                interval = (2 * interval).min(INTERVAL_MAX);
            }
        }
    }

    /// Whether the member has left the `known` term, which this updates. An election may be too
    /// short to make a probe late. `None` if no proposal waits, or there is no term to compare.
    async fn has_new_term(&self, known: &mut Option<u64>) -> Option<bool> {
        self.connection.take_activity(u32::MAX).has_proposals.then_some(())?;
        let term = identify(self.connection).await.ok()??.raft_term;
        let first = self.slots.upgrade()?.first_term.get().copied();
        Some(known.replace(term).or(first)? != term)
    }

    /// Waits until the calls on the connection, or a slow last probe, give a reason to probe.
    async fn until_due(&self, interval: Duration, newest_slow: &mut u32, was_slow: bool) {
        let due = Instant::now() + jittered(interval);
        sleep(TICK).await;
        loop {
            let next_id = self.connection.next_id();
            sleep(TICK).await;
            let activity = self.connection.take_activity(next_id);
            let is_waiting = activity.has_watches || activity.newest_unanswered > 0;
            let is_slow = activity.newest_unanswered > *newest_slow || activity.has_abandoned;
            *newest_slow = activity.newest_unanswered.max(*newest_slow);
            tokio::select! {
                biased;
                () = async {}, if is_slow => return,
                () = tokio::time::sleep_until(due), if is_waiting || was_slow => return,
                () = self.connection.opened(next_id) => {}
            }
        }
    }

    /// Ends the calls that can be retried elsewhere, whenever another endpoint is known to work.
    async fn fail_over_forever(&self, received: u64) {
        let mut is_busy = self.connection.received_bytes() - received >= BUSY_BYTES;
        let mut window = (Instant::now(), self.connection.received_bytes());
        let (mut since, mut last_data) = (Instant::now(), Instant::now());
        loop {
            let next_id = self.connection.next_id();
            let activity = self.connection.take_activity(next_id);
            if !activity.can_fail_over {
                self.connection.opened(next_id).await;
                since = Instant::now();
                continue;
            }
            let others = self.slots.upgrade().map_or_default(|slots| slots.without(self.slot));
            if others.iter().any(|other| other.is_confirmed_since(since)) {
                let is_slow = activity.is_inside_message && last_data.elapsed() < MESSAGE_PAUSE_MAX;
                self.connection
                    .fail_over(|_, _, has_started| !(has_started && (is_busy || is_slow)));
            } else if let Some(slots) = self.slots.upgrade() {
                for other in others {
                    (self.dial)(&slots, &other);
                    // A monitor that is already probing gets no second request.
                    other.probe_request.notify_waiters();
                }
            }
            sleep(FAILOVER_TICK).await;
            if window.0.elapsed() >= PATIENCE {
                let received = self.connection.received_bytes();
                is_busy = received - window.1 >= BUSY_BYTES;
                if received > window.1 {
                    last_data = Instant::now();
                }
                window = (Instant::now(), received);
            }
        }
    }

    /// Waits until the address has left the endpoint's name. A member that has survived the loss of
    /// its quorum would otherwise keep the client from the restored cluster.
    async fn until_outdated(&self) {
        sleep(OUTDATED_AFTER).await;
        while !self.claim.is_outdated() {
            sleep(PATIENCE).await;
        }
    }

    fn set_health(&self, health: Health) {
        if let (true, Some(slots)) = (self.slot.set_health(health), self.slots.upgrade()) {
            slots.changes.send_replace(());
        }
    }
}
