//! A slot for one connection to an endpoint: its state, and the task that dials and monitors it.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use retcd_api::error::RpcError;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::Balancer;
use super::monitor::Monitor;
use super::source::{Connected, Source};
use crate::backoff::exponential;
use crate::connection::http2::Connection;
use crate::error::{Failure, is_unavailable};

/// The longest pause between dials while other endpoints serve the calls.
const REDIAL_MAX: Duration = Duration::from_secs(5);
/// The same while calls wait for a connection.
const AWAITED_REDIAL_MAX: Duration = Duration::from_millis(400);

#[derive(Debug)]
pub(super) struct Slot {
    pub(super) source: Arc<Source>,
    state: Mutex<State>,
    /// Makes the monitor probe now.
    pub(super) probe_request: Notify,
    /// Set when a call has found no healthy connection.
    pub(super) is_awaited: AtomicBool,
}

#[derive(Debug, Default)]
struct State {
    link: Link,
    /// Consecutive dials that failed, or whose connection closed before any response.
    failures: u32,
    /// When the last dial or connection ended, and the backoff from then.
    ended: Option<(Instant, Duration)>,
    dial_failure: Option<(Instant, Failure)>,
    /// When the last successful probe was sent.
    confirmed: Option<Instant>,
}

#[derive(Debug, Clone, Default)]
pub(super) enum Link {
    #[default]
    Idle,
    /// `is_first`: the slot has not been dialed before.
    Dialing {
        since: Instant,
        is_first: bool,
    },
    Ready(Arc<Connection>, Health),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Health {
    Healthy,
    /// The member answers, but has no leader or is stopping.
    Unavailable,
    /// A probe has been unanswered since this time.
    Late(Instant),
    /// The member refuses most calls.
    Learner,
}

/// Which backoff applies to a dial.
#[derive(Clone, Copy)]
pub(super) enum Redial {
    Background,
    Awaited,
}

impl Health {
    /// What an error says about the member that returned it.
    pub(super) fn of_error(error: &RpcError) -> Self {
        match error {
            RpcError::NotSupportedForLearner => Health::Learner,
            error if is_unavailable(error) => Health::Unavailable,
            _ => Health::Healthy,
        }
    }

    /// Calls prefer the lowest rank.
    pub(super) fn rank(self) -> u8 {
        match self {
            Health::Healthy => 0,
            Health::Unavailable => 1,
            Health::Late(_) => 2,
            Health::Learner => 3,
        }
    }
}

impl Slot {
    pub(super) fn new(source: &Arc<Source>) -> Arc<Self> {
        let (state, probe_request, is_awaited) = Default::default();
        Arc::new(Slot { source: source.clone(), state, probe_request, is_awaited })
    }

    /// Gives this slot's place in the list to a connection that has just passed a probe.
    pub(super) fn replace(self: &Arc<Self>, balancer: &Arc<Balancer>, connected: Connected) {
        let new = Slot::new(&self.source);
        new.lock().link = Link::Ready(connected.connection.clone(), Health::Healthy);
        new.confirm(Instant::now());
        balancer.edit(|list| {
            let own = list.iter_mut().filter(|slot| Arc::ptr_eq(slot, self));
            own.for_each(|slot| *slot = new.clone());
        });
        let owner = LinkOwner::new(&new, balancer);
        spawn_until_dropped(balancer, async move { owner.monitor(connected).await });
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn link(&self) -> Link {
        self.lock().link.clone()
    }

    pub(super) fn healthy_connection(&self) -> Option<Arc<Connection>> {
        match &self.lock().link {
            Link::Ready(connection, Health::Healthy) if connection.is_open() => {
                Some(connection.clone())
            }
            Link::Idle | Link::Dialing { .. } | Link::Ready(..) => None,
        }
    }

    pub(super) fn dial_failure(&self) -> Option<(Instant, Failure)> {
        self.lock().dial_failure.clone()
    }

    /// Whether the connection is healthy, and has passed a probe that was sent after `time`.
    pub(super) fn is_confirmed_since(&self, time: Instant) -> bool {
        self.healthy_connection().is_some() && self.lock().confirmed >= Some(time)
    }

    pub(super) fn confirm(&self, probe_sent: Instant) {
        self.lock().confirmed = Some(probe_sent);
    }

    /// Records what a failed call has shown. Only a probe makes the connection healthy again.
    pub(super) fn suspect(&self, health: Health) {
        if health != Health::Healthy && self.set_health(health) {
            self.probe_request.notify_one();
        }
    }

    /// Returns true if the health changed.
    pub(super) fn set_health(&self, health: Health) -> bool {
        let mut state = self.lock();
        let Link::Ready(_, known) = &mut state.link else { return false };
        std::mem::replace(known, health) != health
    }

    /// Starts to dial an idle slot, or returns the end of its backoff.
    pub(super) fn dial(
        self: &Arc<Self>,
        balancer: &Arc<Balancer>,
        redial: Redial,
    ) -> Option<Instant> {
        if let Redial::Awaited = redial {
            self.is_awaited.store(true, Ordering::Relaxed);
        }
        let mut state = self.lock();
        let Link::Idle = state.link else { return None };
        let due = state.ended.map(|(ended, backoff)| match redial {
            Redial::Background => ended + backoff,
            Redial::Awaited => ended + backoff.min(AWAITED_REDIAL_MAX),
        });
        let (now, is_first) = (Instant::now(), state.ended.is_none());
        if due > Some(now) {
            return due;
        }
        state.link = Link::Dialing { since: now, is_first };
        drop(state);
        let owner = LinkOwner::new(self, balancer);
        spawn_until_dropped(balancer, async move { owner.run(is_first).await });
        None
    }
}

/// Runs `work` until the balancer is dropped.
fn spawn_until_dropped(balancer: &Balancer, work: impl Future<Output = ()> + Send + 'static) {
    let mut changes = balancer.changes();
    tokio::spawn(async move {
        tokio::select! {
            () = work => {}
            () = async { while changes.changed().await.is_ok() {} } => {}
        }
    });
}

/// The task of one dial and its connection. The slot becomes idle when this is dropped, also by a
/// runtime that shuts down.
struct LinkOwner {
    slot: Arc<Slot>,
    balancer: Weak<Balancer>,
}

impl LinkOwner {
    fn new(slot: &Arc<Slot>, balancer: &Arc<Balancer>) -> Self {
        LinkOwner { slot: slot.clone(), balancer: Arc::downgrade(balancer) }
    }

    async fn run(&self, is_first: bool) {
        let (slot, endpoint) = (&self.slot, &self.slot.source.name);
        let is_alone = || self.balancer.upgrade().is_some_and(|balancer| balancer.len() == 1);
        let outcome = tokio::select! {
            biased;
            () = self.follow_lookups() => return,
            outcome = slot.source.connect_racing(is_alone) => outcome,
        };
        self.resize();
        let connected = match outcome {
            Ok(connected) => connected,
            Err(error) => {
                let earlier = slot.lock().dial_failure.replace((Instant::now(), error.clone()));
                if earlier.is_none() {
                    tracing::warn!(endpoint, %error, "failed to connect");
                } else {
                    tracing::debug!(endpoint, %error, "failed to connect");
                }
                return;
            }
        };
        tracing::debug!(endpoint, "connected");
        // A restarted member may still be catching up.
        let is_trusted = is_first || is_alone();
        let health = if is_trusted { Health::Healthy } else { Health::Late(Instant::now()) };
        {
            let (mut state, connection) = (slot.lock(), connected.connection.clone());
            (state.link, state.dial_failure) = (Link::Ready(connection, health), None);
        }
        self.notify();
        self.monitor(connected).await;
    }

    async fn monitor(&self, connected: Connected) {
        let monitor = Monitor::new(&self.slot, &connected, &self.balancer);
        tokio::select! {
            () = monitor.run() => {}
            () = self.follow_lookups() => {}
            () = self.slot.source.addresses.refresh_forever() => {}
        }
    }

    /// Gives the endpoint a slot for each address. Returns if this slot is removed while it dials.
    async fn follow_lookups(&self) {
        let mut wanted = self.slot.source.addresses.wanted();
        while wanted.changed().await.is_ok() {
            if !self.resize() && matches!(self.slot.link(), Link::Dialing { .. }) {
                return;
            }
        }
    }

    /// Returns whether this slot is still listed.
    fn resize(&self) -> bool {
        let Some(balancer) = self.balancer.upgrade() else { return false };
        balancer.resize(&self.slot.source);
        balancer.list().iter().any(|slot| Arc::ptr_eq(slot, &self.slot))
    }

    fn notify(&self) {
        if let Some(balancer) = self.balancer.upgrade() {
            balancer.changes.send_replace(());
        }
    }
}

impl Drop for LinkOwner {
    fn drop(&mut self) {
        let mut state = self.slot.lock();
        let link = std::mem::take(&mut state.link);
        let has_served = matches!(&link, Link::Ready(connection, _) if connection.has_responded());
        state.failures = if has_served { 0 } else { state.failures.saturating_add(1) };
        state.ended = Some((Instant::now(), exponential(state.failures, REDIAL_MAX)));
        drop(state);
        self.notify();
    }
}
