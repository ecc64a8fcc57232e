//! Connections to the endpoints of a service, and which one gets the next call.
//!
//! ```text
//!   endpoints ──▶ Pool ──▶ Ready connections ──▶ ServiceChannel::call picks one
//! ```
//!
//! Connections are made in the background, and calls go only to ready ones. So a server that drains
//! fails no call, and one that crashes fails only the calls that it had got.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, sleep_until};
use tonic::transport::Endpoint as Destination;

use super::Policy;
use super::connection::Connection;
use crate::backoff::exponential;
use crate::connection::dial::Dialer;
use crate::locking::lock;
use crate::task::Task;

/// The longest pause before an endpoint is dialed again.
const REDIAL_MAX: Duration = Duration::from_secs(5);
/// A connection that lasts this long resets the backoff.
const STABLE_AFTER: Duration = Duration::from_secs(1);
/// With pick-first, how long a dial runs before the next endpoint is dialed too; as in gRPC.
const DIAL_STAGGER: Duration = Duration::from_millis(250);

/// How to connect to an endpoint.
#[derive(Debug, Clone)]
pub(super) struct Target {
    pub(super) dialer: Dialer,
    pub(super) destination: Destination,
    /// A new lease usually means a restarted server, so it ends the backoff.
    pub(super) lease: i64,
}

/// The connections that calls can use now.
#[derive(Debug, Clone, Default)]
struct Ready {
    /// Each with the key and the target that it was made for.
    connections: Vec<(String, Target, Connection)>,
    /// Why there are none, when all endpoints have been tried.
    failure: Option<String>,
}

/// Connects to endpoints, and again when a connection is lost. Ends when it is dropped.
#[derive(Debug)]
pub(super) struct Pool {
    targets: watch::Sender<BTreeMap<String, Target>>,
    ready: watch::Receiver<Ready>,
    _task: Task<()>,
}

impl Pool {
    pub(super) fn start(policy: Policy) -> Self {
        let (targets, wanted) = watch::channel(BTreeMap::new());
        let (publisher, ready) = watch::channel(Ready::default());
        let task = match policy {
            Policy::RoundRobin => Task::spawn(keep_all(wanted, publisher)),
            Policy::PickFirst => Task::spawn(keep_one(wanted, publisher)),
        };
        Pool { targets, ready, _task: task }
    }

    /// Replaces all endpoints at once. With only some of them, calls could find none reachable.
    pub(super) fn set_targets(&self, targets: BTreeMap<String, Target>) {
        self.targets.send_replace(targets);
    }

    pub(super) fn picker(&self) -> Picker {
        Picker {
            targets: self.targets.subscribe(),
            ready: self.ready.clone(),
            next: Arc::default(),
        }
    }
}

/// Chooses among the connections, round robin.
#[derive(Debug, Clone)]
pub(super) struct Picker {
    targets: watch::Receiver<BTreeMap<String, Target>>,
    ready: watch::Receiver<Ready>,
    next: Arc<AtomicUsize>,
}

impl Picker {
    /// The connection for the next call. Waits for one while endpoints are still being dialled.
    ///
    /// # Errors
    /// Why no endpoint can be reached.
    pub(super) async fn pick(&mut self) -> Result<Connection, String> {
        loop {
            {
                let ready = self.ready.borrow_and_update();
                let targets = self.targets.borrow_and_update();
                // The list may not show yet that a connection has closed or an endpoint has changed.
                let is_usable = |(key, target, connection): &&(String, Target, Connection)| {
                    connection.is_ready() && targets.get(key).is_some_and(|it| it.is_same(target))
                };
                let (first, len) =
                    (self.next.fetch_add(1, Ordering::Relaxed), ready.connections.len());
                let mut all =
                    (0..len).map(|step| &ready.connections[first.wrapping_add(step) % len]);
                if let Some((_, _, connection)) = all.find(is_usable) {
                    return Ok(connection.clone());
                }
                if let Some(failure) = &ready.failure {
                    return Err(failure.clone());
                }
            }
            let changed = tokio::select! {
                changed = self.ready.changed() => changed,
                changed = self.targets.changed() => changed,
            };
            if changed.is_err() {
                return Err("the service is not followed any more".to_owned());
            }
        }
    }
}

/// When an endpoint may be dialed again.
#[derive(Clone, Copy, Default)]
struct Backoff {
    failures: u32,
    until: Option<Instant>,
}

impl Backoff {
    /// Records the end of a connection that has lasted this long; zero for a failed dial.
    fn record(&mut self, lifetime: Duration) {
        self.failures = if lifetime < STABLE_AFTER { self.failures.saturating_add(1) } else { 0 };
        self.until = Some(Instant::now() + exponential(self.failures, REDIAL_MAX));
    }
}

impl Target {
    async fn connect(&self, backoff: Backoff) -> Result<Connection, String> {
        if let Some(until) = backoff.until {
            sleep_until(until).await;
        }
        let outcome = Connection::open(&self.dialer, &self.destination).await;
        let endpoint = self.dialer.authority();
        match &outcome {
            Ok(_) => tracing::debug!(endpoint, "connected"),
            Err(error) if backoff.failures == 0 => {
                tracing::warn!(endpoint, error, "failed to connect");
            }
            Err(error) => tracing::debug!(endpoint, error, "failed to connect"),
        }
        outcome
    }
}

// ---- round robin: every endpoint is connected to ----

/// The endpoints by key, each with the task that connects to it.
type Links = Arc<Mutex<BTreeMap<String, Link>>>;

struct Link {
    task: AbortOnDrop,
    target: Target,
    state: LinkState,
}

struct AbortOnDrop(AbortHandle);

impl Drop for AbortOnDrop {
    fn drop(&mut self) {
        self.0.abort();
    }
}

#[derive(Clone)]
enum LinkState {
    Connecting,
    Ready(Connection),
    Failed(String),
}

async fn keep_all(
    mut wanted: watch::Receiver<BTreeMap<String, Target>>,
    publisher: watch::Sender<Ready>,
) {
    let links = Links::default();
    let publisher = Arc::new(publisher);
    let mut known: BTreeMap<String, Target> = BTreeMap::new();
    loop {
        let targets = wanted.borrow_and_update().clone();
        {
            // Locked until all links exist: their tasks update and publish them.
            let mut all = lock(&links);
            for (key, target) in &targets {
                let is_ready = || matches!(all[key].state, LinkState::Ready(_));
                let is_new = known.get(key).is_none_or(|other| {
                    !other.is_same(target) || other.lease != target.lease && !is_ready()
                });
                if is_new {
                    all.insert(key.clone(), begin_link(&links, &publisher, key, target.clone()));
                }
            }
            all.retain(|key, _| targets.contains_key(key));
        }
        publish(&links, &publisher);
        known = targets;
        if wanted.changed().await.is_err() {
            return;
        }
    }
}

impl Target {
    /// Whether a connection to one can serve for the other.
    fn is_same(&self, other: &Target) -> bool {
        self.dialer.is_same(&other.dialer) && self.destination.uri() == other.destination.uri()
    }
}

fn begin_link(
    links: &Links,
    publisher: &Arc<watch::Sender<Ready>>,
    key: &str,
    target: Target,
) -> Link {
    let own = (Arc::downgrade(links), publisher.clone(), key.to_owned());
    let task = tokio::spawn(keep_link(own.0, own.1, own.2, target.clone()));
    let task = AbortOnDrop(task.abort_handle());
    Link { task, target, state: LinkState::Connecting }
}

/// Connects, again and again, until the link is removed, which ends this task.
async fn keep_link(
    links: std::sync::Weak<Mutex<BTreeMap<String, Link>>>,
    publisher: Arc<watch::Sender<Ready>>,
    key: String,
    target: Target,
) {
    let own_id = tokio::task::try_id();
    let set = |state: LinkState| {
        let Some(links) = links.upgrade() else { return };
        let is_own = |link: &&mut Link| own_id.is_none_or(|id| id == link.task.0.id());
        if let Some(link) = lock(&links).get_mut(&key).filter(is_own) {
            link.state = state;
        }
        publish(&links, &publisher);
    };
    let mut backoff = Backoff::default();
    loop {
        match target.connect(backoff).await {
            Ok(mut connection) => {
                let since = Instant::now();
                set(LinkState::Ready(connection.clone()));
                connection.closed().await;
                set(LinkState::Connecting);
                backoff.record(since.elapsed());
            }
            Err(failure) => {
                set(LinkState::Failed(failure));
                backoff.record(Duration::ZERO);
            }
        }
    }
}

/// Updates the pickers. Built and sent under one lock, so that the newest state is sent last.
fn publish(links: &Links, publisher: &watch::Sender<Ready>) {
    let links = lock(links);
    let mut ready = Ready::default();
    let mut have_all_failed = !links.is_empty();
    for (key, link) in links.iter() {
        match &link.state {
            LinkState::Ready(connection) => {
                ready.connections.push((key.clone(), link.target.clone(), connection.clone()));
            }
            LinkState::Failed(failure) => ready.failure = Some(failure.clone()),
            LinkState::Connecting => have_all_failed = false,
        }
    }
    if !have_all_failed || !ready.connections.is_empty() {
        ready.failure = None;
    }
    publisher.send_replace(ready);
}

// ---- pick first: one endpoint is connected to ----

async fn keep_one(
    mut wanted: watch::Receiver<BTreeMap<String, Target>>,
    publisher: watch::Sender<Ready>,
) {
    let mut backoffs = BTreeMap::new();
    while wanted.has_changed().is_ok() {
        let targets = wanted.borrow_and_update().clone();
        backoffs.retain(|(key, lease), _| targets.get(key).is_some_and(|it| it.lease == *lease));
        publisher.send_replace(Ready::default());
        let connected = connect_first(&targets, &mut wanted, &mut backoffs, &publisher).await;
        let Some((key, mut connection)) = connected else { continue };
        let (target, since) = (&targets[&key], Instant::now());
        let connections = vec![(key.clone(), target.clone(), connection.clone())];
        publisher.send_replace(Ready { connections, failure: None });
        tokio::select! {
            () = connection.closed() => {}
            _ = wanted.wait_for(|now| now.get(&key).is_none_or(|it| !it.is_same(target))) => {}
        }
        backoffs.entry((key, target.lease)).or_default().record(since.elapsed());
    }
}

/// Dials the endpoints in order until one is ready. Publishes the failure once all have failed.
/// From then on, a change of the endpoints returns `None`.
async fn connect_first(
    targets: &BTreeMap<String, Target>,
    wanted: &mut watch::Receiver<BTreeMap<String, Target>>,
    backoffs: &mut BTreeMap<(String, i64), Backoff>,
    publisher: &watch::Sender<Ready>,
) -> Option<(String, Connection)> {
    let dial = |key: String, backoff| {
        let target = targets[&key].clone();
        async move { (key, target.lease, target.connect(backoff).await) }
    };
    let (mut untried, mut dials, mut failed) = (targets.iter(), JoinSet::new(), BTreeSet::new());
    loop {
        if let Some((key, target)) = untried.next() {
            let backoff = backoffs.get(&(key.clone(), target.lease)).copied().unwrap_or_default();
            dials.spawn(dial(key.clone(), backoff));
            if backoff.until > Some(Instant::now()) {
                failed.insert(key.clone());
                continue;
            }
        }
        let (key, lease, outcome) = tokio::select! {
            Some(Ok(ended)) = dials.join_next() => ended,
            () = tokio::time::sleep(DIAL_STAGGER), if untried.len() > 0 => continue,
            _ = wanted.changed(), if failed.len() == targets.len() => return None,
            else => return None,
        };
        let failure = match outcome {
            Ok(connection) => return Some((key, connection)),
            Err(failure) => Some(failure),
        };
        let backoff = backoffs.entry((key.clone(), lease)).or_default();
        backoff.record(Duration::ZERO);
        dials.spawn(dial(key.clone(), *backoff));
        failed.insert(key);
        if failed.len() == targets.len() && !wanted.has_changed().unwrap_or(true) {
            publisher.send_replace(Ready { connections: Vec::new(), failure });
        }
    }
}
