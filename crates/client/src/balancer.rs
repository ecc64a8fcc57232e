//! Which endpoint gets the next request.
//!
//! Requests go round robin over the endpoints that have not just failed; when all have, the one that failed longest ago
//! is tried.
//!
//! An endpoint fails by refusing the connection, by losing a request, by answering `Unavailable` (no leader, stopping),
//! or by not answering in time. It is avoided for [`AVOIDED_MIN`], and for twice as long after each further failure, so
//! a dead member costs one failed attempt now and then, not one per request.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError, RwLock};
use std::time::{Duration, Instant};

use crate::channel::Channel;
use crate::dial::{Address, Dialer, OwnDial};
use crate::http2::Pings;
use crate::tls::Tls;
use crate::{Config, Error};

/// How long an endpoint is avoided after it has failed once; the first back-off step of gRPC.
const AVOIDED_MIN: Duration = Duration::from_secs(1);
/// How long it is avoided at most.
const AVOIDED_MAX: Duration = Duration::from_secs(32);

/// gRPC servers end connections that ping more often ("too many pings"), so clients never go below this.
const KEEPALIVE_TIME_MIN: Duration = Duration::from_secs(10);

/// The connections of one client.
#[derive(Debug)]
pub(crate) struct Balancer {
    /// For connections to further endpoints.
    config: Config,
    tls: Option<Arc<Tls>>,
    pings_without_calls: bool,
    dial: Option<OwnDial>,
    /// See [`Builder::fail_fast`](crate::Builder::fail_fast).
    pub(crate) fails_fast: bool,
    /// At least one. Replaced as a whole, and never locked across a call.
    connections: RwLock<Arc<[Arc<Connection>]>>,
    /// Counts requests.
    next: AtomicUsize,
    /// Whether there has been a connection to any endpoint.
    has_connected: AtomicBool,
}

/// One endpoint and its channel.
#[derive(Debug)]
pub(crate) struct Connection {
    /// As it was given.
    endpoint: String,
    channel: Channel,
    /// Whether `failures` has any. Calls that succeed on endpoints that have not failed take no lock.
    has_failed: AtomicBool,
    /// Never locked across a call.
    failures: Mutex<Failures>,
}

/// How an endpoint has failed since its last success.
#[derive(Debug, Default)]
struct Failures {
    count: u32,
    last: Option<Instant>,
}

impl Balancer {
    /// Prepares the channels. Nothing is dialled yet.
    pub(crate) fn new(
        config: &Config,
        tls: Option<&Arc<Tls>>,
        pings_without_calls: bool,
        dial: Option<OwnDial>,
        fails_fast: bool,
    ) -> Result<Self, Error> {
        let balancer = Balancer {
            config: config.clone(),
            tls: tls.cloned(),
            pings_without_calls,
            dial,
            fails_fast,
            connections: RwLock::new(Arc::new([])),
            next: AtomicUsize::new(0),
            has_connected: AtomicBool::new(false),
        };
        balancer.set_endpoints(&config.endpoints)?;
        Ok(balancer)
    }

    /// Replaces the endpoints. Those that stay keep their connection, and requests under way go on.
    pub(crate) fn set_endpoints(&self, endpoints: &[String]) -> Result<(), Error> {
        if endpoints.is_empty() {
            return Err(Error::NoEndpoints);
        }
        let old = self.connections();
        let connection = |text: &String| match old.iter().find(|old| old.endpoint == *text) {
            Some(old) => Ok(old.clone()),
            None => self.connection(text).map(Arc::new),
        };
        let new = endpoints.iter().map(connection).collect::<Result<_, _>>()?;
        *self.connections.write().unwrap_or_else(PoisonError::into_inner) = new;
        Ok(())
    }

    fn connection(&self, endpoint: &str) -> Result<Connection, Error> {
        let config = &self.config;
        let dialer =
            Dialer::new(Address::parse(endpoint)?, self.tls.as_ref(), config.dial_timeout)?;
        let mut dialer = dialer.with_own(self.dial.as_ref(), endpoint);
        dialer.fails_fast = self.fails_fast;
        let pings = Pings {
            interval: config.keepalive_time.max(KEEPALIVE_TIME_MIN),
            timeout: config.keepalive_timeout,
            without_calls: self.pings_without_calls,
        };
        Ok(Connection {
            endpoint: endpoint.to_owned(),
            channel: Channel::new(dialer, pings),
            has_failed: AtomicBool::new(false),
            failures: Mutex::default(),
        })
    }

    pub(crate) fn endpoints(&self) -> Vec<String> {
        self.connections().iter().map(|connection| connection.endpoint.clone()).collect()
    }

    pub(crate) fn has_connected(&self) -> bool {
        self.has_connected.load(Ordering::Relaxed)
    }

    pub(crate) fn record_connection(&self) {
        if !self.has_connected() {
            self.has_connected.store(true, Ordering::Relaxed);
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.connections().len()
    }

    fn connections(&self) -> Arc<[Arc<Connection>]> {
        self.connections.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Gives the next request to the endpoint of the last one.
    pub(crate) fn repeat_pick(&self) {
        self.next.fetch_sub(1, Ordering::Relaxed);
    }

    /// The endpoint for the next request.
    pub(crate) fn pick(&self) -> Arc<Connection> {
        let connections = self.connections();
        let len = connections.len();
        let first = self.next.fetch_add(1, Ordering::Relaxed);
        let connection = &connections[first % len];
        if !connection.has_failed.load(Ordering::Relaxed) {
            return connection.clone();
        }
        let mut candidates = (0..len).map(|step| &connections[first.wrapping_add(step) % len]);
        let now = Instant::now();
        candidates
            .clone()
            .find(|connection| connection.avoided_since(now).is_none())
            .unwrap_or_else(|| {
                let oldest =
                    candidates.by_ref().min_by_key(|connection| connection.avoided_since(now));
                oldest.expect("there is at least one endpoint")
            })
            .clone()
    }
}

impl Connection {
    pub(crate) fn channel(&self) -> Channel {
        self.channel.clone()
    }

    /// Records whether the endpoint has worked or failed.
    pub(crate) fn record(&self, has_worked: bool) {
        if has_worked && !self.has_failed.load(Ordering::Relaxed) {
            return;
        }
        let mut failures = self.failures.lock().unwrap_or_else(PoisonError::into_inner);
        if has_worked {
            *failures = Failures::default();
        } else {
            failures.count += 1;
            failures.last = Some(Instant::now());
        }
        self.has_failed.store(!has_worked, Ordering::Relaxed);
    }

    /// When the endpoint failed, if that is a reason to avoid it now.
    fn avoided_since(&self, now: Instant) -> Option<Instant> {
        let failures = self.failures.lock().unwrap_or_else(PoisonError::into_inner);
        let doublings = failures.count.saturating_sub(1).min(5);
        let avoided = (AVOIDED_MIN * (1 << doublings)).min(AVOIDED_MAX);
        failures.last.filter(|at| now.duration_since(*at) < avoided)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn balancer(endpoints: &[&str]) -> Balancer {
        let endpoints = endpoints.iter().map(ToString::to_string).collect();
        Balancer::new(&Config { endpoints, ..Config::default() }, None, false, None, false).unwrap()
    }

    fn position(balancer: &Balancer, connection: &Connection) -> usize {
        let connections = balancer.connections();
        connections.iter().position(|other| std::ptr::eq(Arc::as_ptr(other), connection)).unwrap()
    }

    #[test]
    fn requests_go_round_robin() {
        let balancer = balancer(&["127.0.0.1:1", "http://127.0.0.1:2", "localhost:3"]);
        let picked: Vec<usize> = (0..4).map(|_| position(&balancer, &balancer.pick())).collect();
        assert_eq!(picked, [0, 1, 2, 0]);
    }

    #[test]
    fn failed_endpoints_are_avoided_until_all_have_failed() {
        let balancer = balancer(&["127.0.0.1:1", "127.0.0.1:2"]);
        // Six failures in a row, so that the time of avoidance is long even for a slow machine.
        let fail =
            |position: usize| (0..6).for_each(|_| balancer.connections()[position].record(false));
        fail(0);
        for _ in 0..4 {
            assert_eq!(position(&balancer, &balancer.pick()), 1);
        }
        fail(1);
        for _ in 0..4 {
            let picked = position(&balancer, &balancer.pick());
            assert_eq!(picked, 0, "the one that failed first is tried first");
        }
        balancer.connections()[1].record(true);
        assert_eq!(position(&balancer, &balancer.pick()), 1);
    }

    #[test]
    fn endpoints_that_stay_keep_their_connection() {
        let balancer = balancer(&["127.0.0.1:1", "127.0.0.1:2"]);
        let kept = balancer.connections()[1].clone();
        balancer.set_endpoints(&["127.0.0.1:2".to_owned(), "127.0.0.1:3".to_owned()]).unwrap();
        assert_eq!(position(&balancer, &kept), 0);
        for wrong in [&[][..], &["ftp://127.0.0.1:1".to_owned()]] {
            balancer.set_endpoints(wrong).unwrap_err();
        }
        assert_eq!(balancer.endpoints(), ["127.0.0.1:2", "127.0.0.1:3"]);
    }

    #[test]
    fn avoidance_grows_with_each_failure_up_to_a_limit() {
        let balancer = balancer(&["127.0.0.1:1"]);
        let connection = &balancer.connections()[0];
        connection.record(false);
        let after = |seconds| Instant::now() + Duration::from_secs(seconds);
        assert_eq!(connection.avoided_since(after(2)), None);
        connection.record(false);
        connection.record(false);
        assert!(connection.avoided_since(after(2)).is_some());
        (0..100).for_each(|_| connection.record(false));
        assert_eq!(connection.avoided_since(after(33)), None);
    }
}
