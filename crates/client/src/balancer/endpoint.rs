//! One endpoint: the state of its connection, and the task that dials and monitors it.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use retcd_api::error::{Code, RpcError};
use tokio::sync::Notify;
use tokio::time::Instant;

use super::monitor::Monitor;
use super::{Balancer, handshake};
use crate::backoff::exponential;
use crate::dial::Dialer;
use crate::error::Failure;
use crate::http2::{Connection, Pings};

/// The longest pause between dials while other endpoints serve the calls.
const REDIAL_MAX: Duration = Duration::from_secs(5);
/// The same while calls wait for a connection.
const AWAITED_REDIAL_MAX: Duration = Duration::from_millis(400);

#[derive(Debug)]
pub(super) struct Endpoint {
    /// As it was given.
    pub(super) name: String,
    dialer: Dialer,
    pings: Pings,
    state: Mutex<State>,
    /// Makes the monitor probe now.
    pub(super) probe_request: Notify,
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
    /// `is_first`: the endpoint has not been dialed before.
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
            error if error.code() == Code::Unavailable => Health::Unavailable,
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

impl Endpoint {
    pub(super) fn new(name: &str, dialer: Dialer, pings: Pings) -> Self {
        let (state, probe_request) = Default::default();
        Endpoint { name: name.to_owned(), dialer, pings, state, probe_request }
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

    /// Whether the endpoint is healthy, and has passed a probe that was sent after `time`.
    pub(super) fn is_confirmed_since(&self, time: Instant) -> bool {
        self.healthy_connection().is_some() && self.lock().confirmed >= Some(time)
    }

    pub(super) fn confirm(&self, probe_sent: Instant) {
        self.lock().confirmed = Some(probe_sent);
    }

    /// Records what a failed call has shown. Only a probe makes the endpoint healthy again.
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

    /// Starts to dial an idle endpoint, or returns the end of its backoff.
    pub(super) fn dial(
        self: &Arc<Self>,
        balancer: &Arc<Balancer>,
        redial: Redial,
    ) -> Option<Instant> {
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
        let owner = LinkOwner { endpoint: self.clone(), balancer: Arc::downgrade(balancer) };
        let mut changes = balancer.changes();
        tokio::spawn(async move {
            tokio::select! {
                () = owner.run(is_first) => {}
                () = async { while changes.changed().await.is_ok() {} } => {}
            }
        });
        None
    }
}

/// The task of one dial and its connection. The endpoint becomes idle when this is dropped, also by
/// a runtime that shuts down.
struct LinkOwner {
    endpoint: Arc<Endpoint>,
    balancer: Weak<Balancer>,
}

impl LinkOwner {
    async fn run(&self, is_first: bool) {
        let LinkOwner { endpoint, balancer } = self;
        let connection = match handshake::connect(&endpoint.dialer, endpoint.pings).await {
            Ok(connection) => connection,
            Err(error) => {
                let earlier = endpoint.lock().dial_failure.replace((Instant::now(), error.clone()));
                if earlier.is_none() {
                    tracing::warn!(endpoint = endpoint.name, %error, "failed to connect");
                } else {
                    tracing::debug!(endpoint = endpoint.name, %error, "failed to connect");
                }
                return;
            }
        };
        tracing::debug!(endpoint = endpoint.name, "connected");
        let monitor = Monitor::new(endpoint, &connection, balancer);
        // A restarted member may still be catching up.
        let is_trusted = is_first || monitor.others().is_empty();
        let health = if is_trusted { Health::Healthy } else { Health::Late(Instant::now()) };
        {
            let mut state = endpoint.lock();
            (state.link, state.dial_failure) = (Link::Ready(connection.clone(), health), None);
        }
        self.notify();
        monitor.run().await;
    }

    fn notify(&self) {
        if let Some(balancer) = self.balancer.upgrade() {
            balancer.changes.send_replace(());
        }
    }
}

impl Drop for LinkOwner {
    fn drop(&mut self) {
        let mut state = self.endpoint.lock();
        let link = std::mem::take(&mut state.link);
        let has_served = matches!(&link, Link::Ready(connection, _) if connection.has_responded());
        state.failures = if has_served { 0 } else { state.failures.saturating_add(1) };
        state.ended = Some((Instant::now(), exponential(state.failures, REDIAL_MAX)));
        drop(state);
        self.notify();
    }
}
