//! A slot for one connection to an endpoint: its state, and when it may be dialed.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::Instant;

use super::probe::Health;
use super::source::Source;
use crate::backoff::Backoff;
use crate::connect_failure::{ConnectFailure, ConnectFailureKind};
use crate::connection::http2::Connection;
use crate::locking::lock;

/// The pauses after dials that cost a member nothing, such as refused ones.
const CHEAP: [Duration; 2] = [Duration::from_millis(50), Duration::from_secs(1)];
/// The pauses after handshakes that have led to no served call.
const COSTLY: [Duration; 2] = [Duration::from_secs(1), Duration::from_secs(30)];

#[derive(Debug)]
pub(super) struct Slot {
    pub(super) source: Arc<Source>,
    state: Mutex<State>,
    /// Makes the monitor probe now.
    pub(super) probe_request: Notify,
    /// Whether the connection has served a call or passed a probe.
    has_served: AtomicBool,
}

#[derive(Debug, Default)]
struct State {
    link: Link,
    backoff: Backoff,
    /// The end of the backoff; `None` until the first dial or connection has ended.
    due: Option<Instant>,
    dial_failure: Option<(Instant, ConnectFailure)>,
    /// When the last successful probe was sent, and how long it took.
    confirmed: Option<(Instant, Duration)>,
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

impl Slot {
    pub(super) fn new(source: &Arc<Source>) -> Arc<Self> {
        let (state, probe_request, has_served) = Default::default();
        Arc::new(Slot { source: source.clone(), state, probe_request, has_served })
    }

    pub(super) fn link(&self) -> Link {
        lock(&self.state).link.clone()
    }

    pub(super) fn healthy_connection(&self) -> Option<Arc<Connection>> {
        match &lock(&self.state).link {
            Link::Ready(connection, Health::Healthy) if connection.is_open() => {
                Some(connection.clone())
            }
            Link::Idle | Link::Dialing { .. } | Link::Ready(..) => None,
        }
    }

    pub(super) fn dial_failure(&self) -> Option<(Instant, ConnectFailure)> {
        lock(&self.state).dial_failure.clone()
    }

    /// Whether the connection is healthy, and has passed a probe that was sent after `time` and
    /// took at most half of the time since. So a pause of all members moves no call.
    pub(super) fn is_confirmed_since(&self, time: Instant) -> bool {
        let is_proof = |(sent, took)| sent >= time && took <= time.elapsed() / 2;
        self.healthy_connection().is_some() && lock(&self.state).confirmed.is_some_and(is_proof)
    }

    pub(super) fn confirm(&self, probe_sent: Instant) {
        lock(&self.state).confirmed = Some((probe_sent, probe_sent.elapsed()));
        self.record_served_call();
    }

    pub(super) fn record_served_call(&self) {
        if !self.has_served.load(Ordering::Relaxed) {
            self.has_served.store(true, Ordering::Relaxed);
        }
    }

    /// Returns true if the health changed.
    pub(super) fn set_health(&self, health: Health) -> bool {
        let mut state = lock(&self.state);
        let Link::Ready(_, known) = &mut state.link else { return false };
        std::mem::replace(known, health) != health
    }

    /// Makes an idle slot a dialing one, and returns whether that is its first dial. The error has
    /// the end of the backoff, if that is the obstacle.
    pub(super) fn begin_dial(&self) -> Result<bool, Option<Instant>> {
        let (mut state, now) = (lock(&self.state), Instant::now());
        let Link::Idle = state.link else { return Err(None) };
        if state.due > Some(now) {
            return Err(state.due);
        }
        state.link = Link::Dialing { since: now, is_first: state.due.is_none() };
        Ok(state.due.is_none())
    }

    /// Returns true if the previous dial has failed too.
    pub(super) fn record_dial_failure(&self, failure: ConnectFailure) -> bool {
        lock(&self.state).dial_failure.replace((Instant::now(), failure)).is_some()
    }

    pub(super) fn set_connection(&self, connection: Arc<Connection>, health: Health) {
        let mut state = lock(&self.state);
        assert!(!matches!(state.link, Link::Ready(..)), "a slot has one connection at a time");
        self.has_served.store(false, Ordering::Relaxed);
        (state.link, state.dial_failure) = (Link::Ready(connection, health), None);
    }

    /// Ends the dial or the connection, and starts the backoff. Only a served call resets that.
    pub(super) fn set_idle(&self) {
        let mut state = lock(&self.state);
        let kind = state.dial_failure.as_ref().map(|(_, failure)| failure.kind);
        let [min, max] = match (std::mem::take(&mut state.link), kind) {
            (Link::Ready(..), _) if self.has_served.load(Ordering::Relaxed) => [Duration::ZERO; 2],
            (Link::Ready(..), _) => COSTLY,
            (_, Some(kind)) if kind.is_permanent() => COSTLY,
            // A load balancer with TLS does this for a member that is down, and may have others.
            (_, Some(ConnectFailureKind::ClosedAfterHandshake)) => [CHEAP[0], COSTLY[1]],
            (Link::Idle | Link::Dialing { .. }, _) => CHEAP,
        };
        state.due = Some(Instant::now() + state.backoff.next(min, max));
    }
}
