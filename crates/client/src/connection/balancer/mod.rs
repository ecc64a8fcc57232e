//! The balancer: chooses the connection for each attempt of a call.
//!
//! An endpoint is a *source* of connections, not a member. It has a *slot* for each of its
//! addresses, and a slot has at most one connection. Calls go round robin to the healthy
//! connections, and never wait for a dial while there is one. Without a healthy connection they use
//! any ready one: a cluster that has no quorum still serves some calls.
//!
//! ```text
//!   Idle ──a pick, after the backoff──► Dialing ──SETTINGS──► Ready: healthy ◄──► unhealthy
//!    ▲                                     │                    │            probes
//!    └───────────────failure───────────────┴──GOAWAY or close───┘
//! ```
//!
//! `slot.rs` has these states, `source.rs` and `handshake.rs` connect, `monitor.rs` probes, and
//! `replacement.rs` looks for a healthy member behind the same address.

mod monitor;
mod probe;
mod replacement;
mod slot;
mod source;
#[cfg(test)]
mod tests;

use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError, RwLock};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

use self::slot::{Health, Link, Redial, Slot};
use self::source::Source;
use crate::connection::dial::{Address, Dialer, OwnDial};
use crate::connection::http2::{Connection, Pings};
use crate::connection::tls::Tls;
use crate::error::Failure;
use crate::{Config, ConnectFailureKind, Error};

/// gRPC servers close connections that ping more often ("too many pings").
const KEEPALIVE_TIME_MIN: Duration = Duration::from_secs(10);
/// How long a dial runs before the next endpoint is dialed too. So a program that makes one call
/// usually opens one connection.
const DIAL_STAGGER: Duration = Duration::from_millis(100);
/// How long writes wait while the probes of all endpoints are late. That usually means an election,
/// and a write that is sent to the old leader cannot be retried.
const ELECTION_WAIT: Duration = Duration::from_secs(2);

/// The connections of a client and its clones.
#[derive(Debug)]
pub(crate) struct Balancer {
    /// For connections to further endpoints.
    config: Config,
    /// Locked while the endpoints are replaced.
    tls: Mutex<Option<Arc<Tls>>>,
    /// How often `tls` was replaced.
    pub(crate) tls_replacements: AtomicU64,
    pings_without_calls: bool,
    dial: Option<OwnDial>,
    /// See [`Builder::fail_fast`](crate::Builder::fail_fast).
    pub(crate) fails_fast: bool,
    /// At least one. The slots of an endpoint are adjacent. Replaced as a whole.
    slots: RwLock<Arc<[Arc<Slot>]>>,
    /// Where the next call starts to look for an endpoint.
    next: AtomicUsize,
    /// The Raft term of the first response to a proposal, against which monitors detect elections.
    pub(crate) first_term: OnceLock<u64>,
    /// Whether a call has ever reached a server.
    has_connected: AtomicBool,
    /// Signals every change of the endpoints or their states. Dropping it ends their tasks.
    changes: watch::Sender<()>,
}

/// The connection for one attempt.
#[derive(Debug)]
pub(crate) struct Route {
    slot: Arc<Slot>,
    pub(crate) connection: Arc<Connection>,
    /// The slot's index in the list.
    pub(crate) position: usize,
    /// Whether the connection counts as healthy, and there is another slot to fail over to.
    pub(crate) has_fallback: bool,
    is_healthy: bool,
}

/// The result of [`Balancer::pick`].
pub(crate) enum Pick {
    Route(Route),
    /// Pick again after the next [change](Balancer::changes), or at this time.
    Wait(Option<Instant>),
}

/// Why no endpoint is connected.
pub(crate) struct Outage {
    pub(crate) failure: Failure,
    /// Whether the failure is recent, and no endpoint is still at its first dial.
    pub(crate) is_confirmed: bool,
    /// Whether every endpoint has recently failed for a reason that waiting does not change.
    pub(crate) is_permanent: bool,
}

impl Balancer {
    /// Checks the settings. Nothing is dialed yet.
    pub(crate) fn new(
        config: &Config,
        tls: Option<Arc<Tls>>,
        pings_without_calls: bool,
        dial: Option<OwnDial>,
        fails_fast: bool,
    ) -> Result<Self, Error> {
        let balancer = Balancer {
            config: config.clone(),
            tls: Mutex::new(tls),
            tls_replacements: AtomicU64::new(0),
            pings_without_calls,
            dial,
            fails_fast,
            slots: RwLock::new(Arc::new([])),
            next: AtomicUsize::new(0),
            first_term: OnceLock::new(),
            has_connected: AtomicBool::new(false),
            changes: watch::Sender::new(()),
        };
        balancer.set_endpoints(&config.endpoints)?;
        Ok(balancer)
    }

    /// Replaces the endpoints. Those that stay keep their connection, and open calls continue.
    pub(crate) fn set_endpoints(&self, names: &[String]) -> Result<(), Error> {
        if names.is_empty() {
            return Err(Error::NoEndpoints);
        }
        let (tls, old) = (self.tls.lock().unwrap_or_else(PoisonError::into_inner), self.sources());
        let mut sources = Vec::new();
        for name in names {
            // An endpoint that is given twice has two connections.
            let is_free = |old: &&Arc<Source>| !sources.iter().any(|it| Arc::ptr_eq(it, old));
            sources.push(match old.iter().filter(is_free).find(|old| old.name == *name) {
                Some(old) => old.clone(),
                None => self.source(name, tls.as_ref())?,
            });
        }
        self.set_sources(&sources);
        Ok(())
    }

    /// Replaces all connections by new ones with these settings. Open calls continue.
    #[cfg(feature = "tls")]
    pub(crate) fn set_tls(&self, new: Arc<Tls>) -> Result<(), Error> {
        let mut tls = self.tls.lock().unwrap_or_else(PoisonError::into_inner);
        let sources = self.endpoints().into_iter().map(|name| self.source(&name, Some(&new)));
        self.set_sources(&sources.collect::<Result<Vec<_>, _>>()?);
        *tls = Some(new);
        self.tls_replacements.fetch_add(1, Ordering::Release);
        Ok(())
    }

    fn set_sources(&self, sources: &[Arc<Source>]) {
        self.edit(|list| {
            let old = std::mem::take(list);
            for source in sources {
                let len = list.len();
                list.extend(old.iter().filter(|it| Arc::ptr_eq(&it.source, source)).cloned());
                if list.len() == len {
                    list.push(Slot::new(source));
                }
            }
        });
    }

    /// Gives a source one slot for each of its addresses. A slot with a connection stays.
    fn resize(&self, source: &Arc<Source>) {
        let is_own = |slot: &Arc<Slot>| Arc::ptr_eq(&slot.source, source);
        let wanted = (*source.addresses.wanted().borrow()).max(1);
        if self.list().iter().filter(|slot| is_own(slot)).count() == wanted {
            return;
        }
        self.edit(|list| {
            let Some(first) = list.iter().position(is_own) else { return };
            let end = first + list.iter().filter(|slot| is_own(slot)).count();
            list.splice(end..end, (end - first..wanted).map(|_| Slot::new(source)));
            let unused =
                (first..end).rev().filter(|at| !matches!(list[*at].link(), Link::Ready(..)));
            for at in unused.take((end - first).saturating_sub(wanted)).collect::<Vec<_>>() {
                list.remove(at);
            }
        });
    }

    fn edit(&self, change: impl FnOnce(&mut Vec<Arc<Slot>>)) {
        let mut slots = self.slots.write().unwrap_or_else(PoisonError::into_inner);
        let mut list = slots.to_vec();
        change(&mut list);
        *slots = list.into();
        drop(slots);
        self.changes.send_replace(());
    }

    fn source(&self, name: &str, tls: Option<&Arc<Tls>>) -> Result<Arc<Source>, Error> {
        let config = &self.config;
        let dialer = Dialer::new(Address::parse(name)?, tls, config.dial_timeout)?;
        dialer.check_tls()?;
        let mut dialer = dialer.with_own(self.dial.as_ref(), name);
        dialer.fails_fast = self.fails_fast;
        let pings = Pings {
            interval: config.keepalive_time.max(KEEPALIVE_TIME_MIN),
            timeout: config.keepalive_timeout,
            without_calls: self.pings_without_calls,
        };
        Ok(Arc::new(Source::new(name, dialer, pings)))
    }

    fn sources(&self) -> Vec<Arc<Source>> {
        let mut sources: Vec<_> = self.list().iter().map(|slot| slot.source.clone()).collect();
        sources.dedup_by(|one, other| Arc::ptr_eq(one, other));
        sources
    }

    pub(crate) fn endpoints(&self) -> Vec<String> {
        self.sources().iter().map(|source| source.name.clone()).collect()
    }

    pub(crate) fn has_connected(&self) -> bool {
        self.has_connected.load(Ordering::Relaxed)
    }

    pub(crate) fn record_connection(&self) {
        if !self.has_connected() {
            self.has_connected.store(true, Ordering::Relaxed);
        }
    }

    pub(crate) fn has_healthy_endpoint(&self) -> bool {
        self.list().iter().any(|slot| slot.healthy_connection().is_some())
    }

    pub(crate) fn len(&self) -> usize {
        self.list().len()
    }

    fn list(&self) -> Arc<[Arc<Slot>]> {
        self.slots.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(crate) fn changes(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }

    /// The position at which a new call starts.
    pub(crate) fn next_position(&self) -> usize {
        self.next.fetch_add(1, Ordering::Relaxed)
    }

    /// The first healthy slot from position `first` on. Redials those that it skips.
    pub(crate) fn pick_healthy(self: &Arc<Self>, first: usize) -> Option<Route> {
        let list = self.slots.read().unwrap_or_else(PoisonError::into_inner);
        let (skipped, position, connection) = rotation(first, list.len())
            .enumerate()
            .find_map(|(skipped, at)| Some((skipped, at, list[at].healthy_connection()?)))?;
        let (slot, has_fallback) = (list[position].clone(), list.len() > 1);
        if skipped > 0 {
            // Otherwise this slot would also get the shares of the skipped ones.
            self.next.fetch_add(skipped, Ordering::Relaxed);
            for at in rotation(first, list.len()).take(skipped) {
                list[at].dial(self, Redial::Background);
            }
        }
        Some(Route { slot, connection, position, has_fallback, is_healthy: true })
    }

    /// As [`Self::pick_healthy`]. Without a healthy slot it dials, or falls back to another.
    pub(crate) fn pick(self: &Arc<Self>, first: usize, is_write: bool) -> Pick {
        if let Some(route) = self.pick_healthy(first) {
            return Pick::Route(route);
        }
        let (list, now) = (self.list(), Instant::now());
        let (mut ready, mut wake_ups, mut is_dialing) = (Vec::new(), Vec::new(), false);
        for position in rotation(first, list.len()) {
            wake_ups.extend(list[position].dial(self, Redial::Awaited));
            match list[position].link() {
                Link::Dialing { since, is_first: true } if now < since + DIAL_STAGGER => {
                    return Pick::Wait(Some(since + DIAL_STAGGER));
                }
                Link::Dialing { is_first, .. } => is_dialing |= is_first,
                Link::Ready(connection, health) if connection.is_open() => {
                    ready.push((health, position, connection));
                }
                Link::Idle | Link::Ready(..) => {}
            }
        }
        match ready.into_iter().min_by_key(|(health, ..)| health.rank()).filter(|_| !is_dialing) {
            Some((Health::Late(since), ..)) if is_write && now < since + ELECTION_WAIT => {
                wake_ups.push(since + ELECTION_WAIT);
            }
            Some((_, position, connection)) => {
                let slot = list[position].clone();
                let (has_fallback, is_healthy) = (false, false);
                return Pick::Route(Route { slot, connection, position, has_fallback, is_healthy });
            }
            None => {}
        }
        Pick::Wait(wake_ups.into_iter().min())
    }

    /// The newest dial failure, unless an endpoint is connected. Failures after `since` are recent.
    pub(crate) fn outage(&self, since: Instant) -> Option<Outage> {
        let list = self.list();
        let links: Vec<_> = list.iter().map(|slot| slot.link()).collect();
        if links.iter().any(|link| matches!(link, Link::Ready(..))) {
            return None;
        }
        let failures: Vec<_> = list.iter().filter_map(|slot| slot.dial_failure()).collect();
        let has_all = failures.len() == list.len();
        let is_permanent = failures.iter().all(|(at, failure)| {
            *at >= since && ConnectFailureKind::of(&failure.to_string()).is_permanent()
        });
        let (at, failure) = failures.into_iter().max_by_key(|(at, _)| *at)?;
        let (is_confirmed, is_permanent) = (has_all && at >= since, has_all && is_permanent);
        Some(Outage { failure, is_confirmed, is_permanent })
    }
}

impl Route {
    pub(crate) fn endpoint(&self) -> &str {
        &self.slot.source.name
    }

    /// Avoids the connection until a probe succeeds, if the failure is the member's fault.
    pub(crate) fn record(&self, failure: &Failure) {
        if let (true, Failure::Answered(error)) = (self.is_healthy, failure) {
            self.slot.suspect(Health::of_error(error));
        }
    }
}

/// All positions of a list, starting at `first`.
fn rotation(first: usize, len: usize) -> impl Iterator<Item = usize> {
    let first = first % len;
    (first..len).chain(0..first)
}
