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
//! `slot.rs` has these states, and `slots.rs` the list. `link.rs` is a slot's task: it connects by
//! `source.rs`, probes by `monitor.rs`, and looks behind the same address by `replacement.rs`.

mod link;
mod monitor;
mod probe;
mod replacement;
mod slot;
mod slots;
mod source;
#[cfg(test)]
mod tests;

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use tokio::time::Instant;

use self::probe::Health;
use self::slot::{Link, Slot};
use self::slots::Slots;
use self::source::Source;
use super::dial::Settings;
use super::end::End;
use super::http2::Connection;
use super::tls::Tls;
use crate::error::{Error, Failure};
use crate::locking::lock;

/// How long a dial runs before the next endpoint is dialed too. So a program that makes one call
/// usually opens one connection.
const DIAL_STAGGER: Duration = Duration::from_millis(100);
/// How long writes wait while the probes of all endpoints are late. That usually means an election,
/// and a write that is sent to the old leader cannot be retried.
const ELECTION_WAIT: Duration = Duration::from_secs(2);

/// The connections of a client and its clones.
#[derive(Debug)]
pub(crate) struct Balancer {
    pub(crate) settings: Settings,
    /// Locked while the endpoints are replaced.
    tls: Mutex<Option<Arc<Tls>>>,
    /// How often `tls` was replaced.
    pub(crate) tls_replacements: AtomicU64,
    pub(crate) slots: Arc<Slots>,
    /// Where the next call starts to look for an endpoint.
    next: AtomicUsize,
    /// Set once a call has reached a server.
    pub(crate) has_connected: OnceLock<()>,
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
    /// Pick again after the next [change](Slots::changes), or at this time.
    Wait(Option<Instant>),
}

/// Why no endpoint is connected.
pub(crate) struct Outage {
    pub(crate) failure: Failure,
    /// Whether the failure is recent, and every endpoint has failed or has an overdue handshake.
    pub(crate) is_confirmed: bool,
    /// Whether an endpoint's first handshake is still running.
    pub(crate) is_pending: bool,
    /// Whether every endpoint has failed for a reason that waiting does not change.
    pub(crate) is_permanent: bool,
}

impl Balancer {
    /// Checks the settings. Nothing is dialed yet.
    pub(crate) fn new(
        endpoints: &[String],
        settings: Settings,
        tls: Option<Arc<Tls>>,
    ) -> Result<Self, Error> {
        let (tls_replacements, slots, next, has_connected) = Default::default();
        let tls = Mutex::new(tls);
        let balancer = Balancer { settings, tls, tls_replacements, slots, next, has_connected };
        balancer.set_endpoints(endpoints)?;
        Ok(balancer)
    }

    /// Replaces the endpoints. Those that stay keep their connection, and open calls continue.
    pub(crate) fn set_endpoints(&self, names: &[String]) -> Result<(), Error> {
        if names.is_empty() {
            return Err(Error::NoEndpoints);
        }
        let (tls, old) = (lock(&self.tls), self.sources());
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
        let mut tls = lock(&self.tls);
        let sources = self.endpoints().into_iter().map(|name| self.source(&name, Some(&new)));
        self.set_sources(&sources.collect::<Result<Vec<_>, _>>()?);
        *tls = Some(new);
        self.tls_replacements.fetch_add(1, Ordering::Release);
        Ok(())
    }

    fn set_sources(&self, sources: &[Arc<Source>]) {
        self.slots.edit(|list| {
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

    fn source(&self, name: &str, tls: Option<&Arc<Tls>>) -> Result<Arc<Source>, Error> {
        Ok(Arc::new(Source::new(name, self.settings.dialer(name, tls)?, self.settings.pings)))
    }

    fn sources(&self) -> Vec<Arc<Source>> {
        let mut sources: Vec<_> =
            self.slots.read().iter().map(|slot| slot.source.clone()).collect();
        sources.dedup_by(|one, other| Arc::ptr_eq(one, other));
        sources
    }

    pub(crate) fn endpoints(&self) -> Vec<String> {
        self.sources().iter().map(|source| source.name.clone()).collect()
    }

    pub(crate) fn len(&self) -> usize {
        self.slots.read().len()
    }

    /// The position at which a new call starts.
    pub(crate) fn next_position(&self) -> usize {
        self.next.fetch_add(1, Ordering::Relaxed)
    }

    /// The first healthy slot from position `first` on. Redials those that it skips.
    pub(crate) fn pick_healthy(&self, first: usize) -> Option<Route> {
        let list = self.slots.read();
        let (skipped, position, connection) = rotation(first, list.len())
            .enumerate()
            .find_map(|(skipped, at)| Some((skipped, at, list[at].healthy_connection()?)))?;
        let (slot, has_fallback) = (list[position].clone(), list.len() > 1);
        if skipped > 0 {
            // Otherwise this slot would also get the shares of the skipped ones.
            self.next.fetch_add(skipped, Ordering::Relaxed);
            for at in rotation(first, list.len()).take(skipped) {
                link::dial(&self.slots, &list[at]);
            }
        }
        Some(Route { slot, connection, position, has_fallback, is_healthy: true })
    }

    /// As [`Self::pick_healthy`]. Without a healthy slot it dials, or falls back to another.
    pub(crate) fn pick(&self, first: usize, is_write: bool) -> Pick {
        if let Some(route) = self.pick_healthy(first) {
            return Pick::Route(route);
        }
        self.slots.is_awaited.store(true, Ordering::Relaxed);
        let (list, now) = (self.slots.list(), Instant::now());
        let (mut ready, mut wake_ups, mut is_dialing) = (Vec::new(), Vec::new(), false);
        for position in rotation(first, list.len()) {
            wake_ups.extend(link::dial(&self.slots, &list[position]));
            match list[position].link() {
                Link::Dialing { since, is_first: true } if now < since + DIAL_STAGGER => {
                    return Pick::Wait(Some(since + DIAL_STAGGER));
                }
                Link::Dialing { since, is_first } => {
                    let limit = list[position].source.dialer.timeout();
                    let overdue = since.checked_add(limit).filter(|overdue| now < *overdue);
                    is_dialing |= is_first && overdue.is_some();
                    wake_ups.extend(overdue);
                }
                Link::Ready(connection, health) if connection.is_open() => {
                    ready.push((health, position, connection));
                }
                Link::Idle | Link::Ready(..) => {}
            }
        }
        match ready.into_iter().min_by_key(|(health, ..)| *health).filter(|_| !is_dialing) {
            Some((Health::Late(since), ..)) if is_write && now < since + ELECTION_WAIT => {
                wake_ups.push(since + ELECTION_WAIT);
            }
            Some((_, position, connection)) => {
                let (slot, has_fallback, is_healthy) = (list[position].clone(), false, false);
                return Pick::Route(Route { slot, connection, position, has_fallback, is_healthy });
            }
            None => {}
        }
        Pick::Wait(wake_ups.into_iter().min())
    }

    /// The newest dial failure, unless an endpoint is connected. Failures after `since` are recent.
    /// A handshake that has outlasted the dial timeout is reported as one, although it continues.
    pub(crate) fn outage(&self, since: Instant) -> Option<Outage> {
        let (list, mut failures, mut is_pending) = (self.slots.list(), Vec::new(), false);
        for slot in list.iter() {
            let (dialer, failure) = (&slot.source.dialer, slot.dial_failure());
            is_pending |= failure.is_none();
            failures.extend(match slot.link() {
                Link::Ready(..) => return None,
                Link::Dialing { since, .. } if since.elapsed() >= dialer.timeout() => {
                    Some((Instant::now(), dialer.failure(End::timeout())))
                }
                // The cause may be gone by now.
                Link::Dialing { .. } => failure.filter(|(_, it)| !it.kind.is_permanent()),
                Link::Idle => failure,
            });
        }
        let has_all = failures.len() == list.len();
        let is_permanent = has_all && failures.iter().all(|(_, it)| it.kind.is_permanent());
        let (at, failure) = failures.into_iter().max_by_key(|(at, _)| *at)?;
        let is_confirmed = has_all && (at >= since || is_permanent);
        Some(Outage { failure: failure.into(), is_confirmed, is_pending, is_permanent })
    }
}

impl Route {
    pub(crate) fn endpoint(&self) -> &str {
        &self.slot.source.name
    }

    /// Records the result of an attempt. If a failure is the member's fault, calls avoid the
    /// connection until it has passed a probe.
    pub(crate) fn record(&self, failure: Option<&Failure>) {
        let health = match failure {
            None => Health::Healthy,
            Some(Failure::Answered(error)) => Health::of_error(error),
            Some(Failure::Unconnected(_) | Failure::Unsent(_) | Failure::Lost(_)) => return,
        };
        if health == Health::Healthy {
            self.slot.record_served_call();
        } else if self.is_healthy && self.slot.set_health(health) {
            self.slot.probe_request.notify_one();
        }
    }
}

/// All positions of a list, starting at `first`.
fn rotation(first: usize, len: usize) -> impl Iterator<Item = usize> {
    let first = first % len;
    (first..len).chain(0..first)
}
