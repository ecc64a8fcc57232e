//! What the apiservers of a Kubernetes cluster send to their store, without apiservers.
//!
//! ```text
//!  schedule ──► step ──► request of an apiserver ──► store ──► watches of all apiservers ──► caches
//!  (N nodes)                      │ answer: revision                  │ event: revision
//!                                 └─────────► deliveries ◄────────────┘
//! ```
//!
//! Before the run the objects that are missing are written. Then each apiserver lists and watches every kind of object, over
//! connections of its own. During the run requests are due at a constant rate, whether earlier ones were answered or not, and
//! latencies count from then.
//!
//! | request | what the store receives |
//! |---|---|
//! | change of an object | a transaction: if the revision is the known one, put; otherwise read |
//! | new object | the same with revision 0, and without a read |
//! | event | a new object with a lease, which it shares with others |
//! | read of an object | a linearizable range of one key |
//! | consistent list | a linearizable range of a key that does not exist; then requests for the progress of a watch |
//! | compaction | see [`compactor`] |
//!
//! The figures follow from the defaults of kubelets, and from the sources of Kubernetes 1.37; see [`schedule`].

mod cache;
mod compactor;
mod deliveries;
mod event_lease;
pub(crate) mod object;
mod population;
mod schedule;
mod tally;

use std::num::NonZeroUsize;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use bytes::Bytes;
use retcd_api::etcdserverpb::{
    DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest, TxnResponse, request_op,
    response_op,
};

use self::cache::{Cache, Delivery};
use self::compactor::Compactor;
use self::deliveries::Deliveries;
pub(crate) use self::deliveries::Faults;
use self::event_lease::{EventLease, LEASE_TTL_SECONDS};
use self::object::{LEASES, NODES, Name, PODS, QUIET};
use self::population::{Object, Population};
use self::schedule::{EVENTS_PER_POD, PODS_MIN, Schedule, Step, read_pod, updated_pod};
use self::tally::Tallies;
pub(crate) use self::tally::{Kind, KindTally};
use super::idle_watches::raise_file_limit;
use super::lease::grant;
use super::txn::{put_op, unchanged_since};
use super::unexpected;
use crate::cli::duration;
use crate::client::{CallError, Channel, Method, Stream};
use crate::engine::{
    Due, Extent, Load, Measurement, Operation, Run, Tally, Worker, Workload, drive,
};

#[derive(Debug, Clone, clap::Args)]
pub(crate) struct Kubernetes {
    /// Nodes of the cluster; the rates of all requests follow from it
    #[arg(long, default_value_t = 1_000, value_parser = clap::value_parser!(u64).range(1..=999_999))]
    nodes: u64,
    /// Apiservers, each with its own watches, and with up to 600 requests at the same time
    #[arg(long, default_value = "3")]
    apiservers: NonZeroUsize,
    /// Pods on each node at the start. More make the first lists longer, but do not change the rates
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(0..=500))]
    pods_per_node: u64,
    /// Send only this part of the nodes' requests, such as 0.1, if the load generator needs too much CPU for all
    #[arg(long, default_value_t = 1.0)]
    rate_factor: f64,
    /// Time between two compactions
    #[arg(long, value_parser = duration, default_value = "5m")]
    compaction_interval: Duration,
    /// Have apiservers list in pages of 500 objects when they start, even if the server can stream lists
    #[arg(long)]
    paged: bool,
}

/// What was measured.
pub(crate) struct Measured {
    /// All requests in the window; its units are writes.
    pub(crate) all: Measurement,
    pub(crate) kinds: Vec<KindTally>,
    /// From the answers to writes until the events.
    pub(crate) delays: Tally,
    pub(crate) faults: Faults,
    /// During the whole run.
    pub(crate) progress_requests: u64,
    /// How often the servers have ended watches, and refused new ones.
    pub(crate) watches_ended: u64,
}

impl Kubernetes {
    pub(crate) fn title(&self) -> String {
        let Kubernetes { nodes, apiservers, rate_factor, .. } = self;
        format!("kubernetes ({nodes} nodes, {apiservers} apiservers, rate factor {rate_factor})")
    }

    pub(crate) fn run(&self, load: &Load, window: Duration) -> Result<Measured> {
        ensure!(
            load.rate.is_none(),
            "the rate follows from --nodes and --rate-factor, not from --rate"
        );
        ensure!(
            self.rate_factor > 0.0 && self.rate_factor.is_finite(),
            "--rate-factor must be positive"
        );
        ensure!(!self.compaction_interval.is_zero(), "--compaction-interval must be positive");
        let apiservers = self.apiservers.get();
        raise_file_limit((apiservers * (WATCHED + QUIET.len() + 1) + load.connections) as u64)?;
        let pods = (self.nodes * self.pods_per_node).max(PODS_MIN);
        let population = Population::prepare(load, self.nodes, pods)?;
        let cluster = Arc::new(Cluster::new(self, population));
        let rate = cluster.schedule.rate(self.nodes) * self.rate_factor;
        let clients = load.clients.max(apiservers * REQUESTS_IN_FLIGHT);
        let load = Load { rate: Some(rate), clients, ..load.clone() };
        let all = drive(&Apiservers(Arc::clone(&cluster)), &load, Extent::For(window))?;
        Ok(cluster.measured(all))
    }
}

/// The kinds of objects that change: leases, nodes and pods.
const WATCHED: usize = 3;

/// The requests that an apiserver handles at the same time, reads and writes together, with its default flags. Fewer would
/// keep a server whose disk is slow from writing many at once.
const REQUESTS_IN_FLIGHT: usize = 600;
/// How many of the kinds are listed during the run: the first ones.
const LISTED: u64 = 8;
/// The time before an apiserver replaces a watch that has ended.
const WATCH_BACKOFF: Duration = Duration::from_millis(800);
/// The time limit for all events after the last answer; later they count as missing.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(20);
const DELIVERY_POLL_INTERVAL: Duration = Duration::from_millis(2);

/// The state that all requests share.
struct Cluster {
    population: Population,
    schedule: Schedule,
    /// For each apiserver, those of the changing kinds first.
    caches: Vec<Vec<Cache>>,
    /// For each apiserver.
    event_leases: Vec<SharedLease>,
    deliveries: [Mutex<Deliveries>; WATCHED],
    tallies: Arc<Tallies>,
    progress_requests: AtomicU64,
    watches_ended: AtomicU64,
    compaction_interval: Duration,
    is_paged: bool,
    /// Threads whose clients have made their last request.
    finished_threads: AtomicUsize,
    /// Known when the first thread is ready.
    run: OnceLock<Arc<Run>>,
}

/// The order of the changing kinds in `caches` and `deliveries`.
const OF_LEASES: usize = 0;
const OF_NODES: usize = 1;
const OF_PODS: usize = 2;

impl Cluster {
    fn new(arguments: &Kubernetes, population: Population) -> Cluster {
        let apiservers = arguments.apiservers.get();
        let paths = [LEASES.path, NODES.path, PODS.path].into_iter().chain(QUIET);
        let caches = (0..apiservers).map(|_| paths.clone().map(Cache::new).collect()).collect();
        Cluster {
            population,
            schedule: Schedule::new(),
            caches,
            event_leases: (0..apiservers).map(|_| SharedLease::default()).collect(),
            deliveries: std::array::from_fn(|_| Mutex::new(Deliveries::new(apiservers))),
            tallies: Arc::new(Tallies::new()),
            progress_requests: AtomicU64::new(0),
            watches_ended: AtomicU64::new(0),
            compaction_interval: arguments.compaction_interval,
            is_paged: arguments.paged,
            finished_threads: AtomicUsize::new(0),
            run: OnceLock::new(),
        }
    }

    fn run(&self) -> &Run {
        self.run.get().expect("requests come after the start")
    }

    fn deliveries(&self, of: usize) -> MutexGuard<'_, Deliveries> {
        self.deliveries[of].lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Lists and watches all kinds of objects as an apiserver that starts, and begins its compactions.
    async fn start(self: &Arc<Self>, apiserver: usize, load: &Load) -> Result<(), CallError> {
        let endpoint = |index: usize| &load.endpoints[(apiserver + index) % load.endpoints.len()];
        for (index, cache) in self.caches[apiserver].iter().enumerate() {
            let mut channel = Channel::connect(endpoint(index)).await?;
            cache.fill(&mut channel, self.is_paged, &self.tallies).await?;
            let stream = cache.watch(&mut channel).await?;
            let cluster = Arc::clone(self);
            tokio::spawn(async move {
                let error = cluster.follow(apiserver, index, stream, channel).await;
                cluster.run().fail(&error);
            });
        }
        let channel = Channel::connect(endpoint(self.caches[apiserver].len())).await?;
        // Apiservers start at different times.
        let interval = self.compaction_interval;
        let first = interval + interval.mul_f64(apiserver as f64 / self.caches.len() as f64);
        let cluster = Arc::clone(self);
        tokio::spawn(async move {
            let compactor = Compactor::default();
            let error = compactor.run(channel, first, interval, &cluster.tallies).await;
            cluster.run().fail(&error);
        });
        Ok(())
    }

    /// Keeps a watch. If the server ends it, for example because there is no leader, it goes on with a new one. Returns only
    /// if the connection fails.
    async fn follow(
        &self,
        apiserver: usize,
        index: usize,
        mut stream: Stream,
        mut channel: Channel,
    ) -> CallError {
        let cache = &self.caches[apiserver][index];
        loop {
            let deliver = |events: &[Delivery]| self.deliver(index, apiserver, events);
            let mut error = cache.follow(stream, &self.progress_requests, deliver).await;
            stream = loop {
                if !error.is_response() {
                    return error;
                }
                self.watches_ended.fetch_add(1, Ordering::Relaxed);
                tokio::time::sleep(WATCH_BACKOFF).await;
                match cache.watch(&mut channel).await {
                    Ok(stream) => break stream,
                    Err(next) => error = next,
                }
            };
        }
    }

    fn deliver(&self, of: usize, apiserver: usize, events: &[Delivery]) {
        if of < WATCHED {
            let (now, mut deliveries) = (Instant::now(), self.deliveries(of));
            for event in events {
                deliveries.deliver(apiserver, *event, now);
            }
        }
    }

    /// Makes one request of the schedule. Returns the number of writes.
    async fn request(&self, step: Step, due: Due, channel: &mut Channel) -> Result<u64, CallError> {
        let Step { kind, index } = step;
        let Population { leases, nodes, pods_at_start, .. } = &self.population;
        let apiserver = index as usize % self.caches.len();
        match kind {
            Kind::LeaseRenewal => {
                let lease = &leases[index as usize % leases.len()];
                self.change(OF_LEASES, lease, Change::Put, channel).await?;
            }
            Kind::NodeStatus => {
                let node = &nodes[index as usize % nodes.len()];
                self.change(OF_NODES, node, Change::Put, channel).await?;
            }
            Kind::PodCreate => {
                let pod = self.population.pod(pods_at_start + index);
                let mut revision = pod.revision.lock().await;
                *revision = self.create(&pod.name, 0, channel).await?;
                self.expect_event(OF_PODS, *revision);
            }
            Kind::PodUpdate => {
                let pod = self.population.pod(updated_pod(index, *pods_at_start));
                self.change(OF_PODS, &pod, Change::Put, channel).await?;
            }
            Kind::PodDelete => {
                let pod = self.population.pod(index);
                self.change(OF_PODS, &pod, Change::Delete, channel).await?;
            }
            Kind::PodRead => {
                let key = self.population.pod(read_pod(index, *pods_at_start)).key.clone();
                let request = RangeRequest { key, limit: 1, ..RangeRequest::default() };
                channel.call(Method::Range, &request).await?;
                return Ok(0);
            }
            Kind::EventCreate => {
                let pod = self.population.pod(pods_at_start + index / EVENTS_PER_POD);
                // Unique among the events of earlier runs, too.
                let id = ((self.population.revision as u64) << 32) + index;
                let lease = self.event_lease(apiserver, channel).await?;
                self.create(&pod.name.event(id), lease, channel).await?;
            }
            Kind::ConsistentList => {
                let of = index / self.caches.len() as u64 % LISTED;
                let cache = &self.caches[apiserver][of as usize];
                let result = cache.current_revision(channel).await;
                self.record(Kind::RevisionRead, due, &result);
                cache.wait_for(result?).await?;
                return Ok(0);
            }
            Kind::LeaseGrant | Kind::RevisionRead | Kind::FirstList | Kind::Compaction => {
                unreachable!("{kind:?} is not in the schedule")
            }
        }
        Ok(1)
    }

    /// Counts a request if it was due in the window.
    fn record<T>(&self, kind: Kind, due: Due, result: &Result<T, CallError>) {
        if self.run().window().contains(&due.number) {
            self.tallies.record(kind, due.at.elapsed(), result);
        }
    }

    /// Has the watches account for the event of a write.
    fn expect_event(&self, of: usize, revision: i64) {
        let is_measured = self.run().takes_result();
        self.deliveries(of).answer(revision, Instant::now(), is_measured);
    }

    /// Changes or deletes an object. If another client has changed it, tries again with the revision from the response.
    async fn change(
        &self,
        of: usize,
        object: &Object,
        change: Change,
        channel: &mut Channel,
    ) -> Result<(), CallError> {
        // Waits for the answer to the change before.
        let mut revision = object.revision.lock().await;
        loop {
            match swap(&object.key, *revision, change.of(object, *revision), channel).await? {
                Swapped::At(new) => {
                    *revision = new;
                    self.expect_event(of, new);
                    return Ok(());
                }
                Swapped::Not { current } => *revision = current,
            }
        }
    }

    /// Writes a new object. Returns its revision.
    async fn create(
        &self,
        name: &Name,
        lease: i64,
        channel: &mut Channel,
    ) -> Result<i64, CallError> {
        let key = name.key();
        let put =
            PutRequest { key: key.clone(), value: name.value(0), lease, ..PutRequest::default() };
        let request = TxnRequest {
            compare: vec![unchanged_since(key, 0)],
            success: vec![put_op(put)],
            ..TxnRequest::default()
        };
        let response: TxnResponse = channel.call_decoded(Method::Txn, &request).await?;
        if response.succeeded {
            revision_of(&response)
        } else {
            Err(unexpected(format!("{name:?} exists already")))
        }
    }

    /// The lease of an apiserver for its next event.
    async fn event_lease(&self, apiserver: usize, channel: &mut Channel) -> Result<i64, CallError> {
        let lease = &self.event_leases[apiserver];
        if let Some(id) = lease.current().attach(Instant::now()) {
            return Ok(id);
        }
        let _granting = lease.granting.lock().await;
        let begun = Instant::now();
        // Another event may have got the new lease meanwhile.
        if let Some(id) = lease.current().attach(begun) {
            return Ok(id);
        }
        let result = grant(channel, LEASE_TTL_SECONDS).await;
        self.tallies.record(Kind::LeaseGrant, begun.elapsed(), &result);
        let id = result?;
        lease.current().replace(id, begun);
        Ok(id)
    }

    fn are_events_complete(&self) -> bool {
        (0..WATCHED).all(|of| self.deliveries(of).are_complete())
    }

    fn measured(&self, all: Measurement) -> Measured {
        let window = self.run().window();
        let kinds = self.tallies.take(|kind| {
            // Each such list begins with a read of the revision.
            let kind = if kind == Kind::RevisionRead { Kind::ConsistentList } else { kind };
            self.schedule.count(kind, window.clone())
        });
        let (mut delays, mut faults) = (Tally::new(), Faults::default());
        for of in 0..WATCHED {
            let deliveries = self.deliveries(of);
            delays.add(deliveries.delays());
            faults = faults + deliveries.faults();
        }
        let progress_requests = self.progress_requests.load(Ordering::Relaxed);
        let watches_ended = self.watches_ended.load(Ordering::Relaxed);
        Measured { all, kinds, delays, faults, progress_requests, watches_ended }
    }
}

/// The current lease of an apiserver's events.
#[derive(Default)]
struct SharedLease {
    current: Mutex<EventLease>,
    /// Locked while a new one is granted. Events that find a current lease need not queue here.
    granting: tokio::sync::Mutex<()>,
}

impl SharedLease {
    fn current(&self) -> MutexGuard<'_, EventLease> {
        self.current.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[derive(Debug, Clone, Copy)]
enum Change {
    Put,
    Delete,
}

impl Change {
    /// The value differs from the one that was written before this revision.
    fn of(self, object: &Object, revision: i64) -> RequestOp {
        let key = object.key.clone();
        match self {
            Change::Put => {
                let value = object.name.value(revision as u64);
                put_op(PutRequest { key, value, ..PutRequest::default() })
            }
            Change::Delete => {
                let delete = DeleteRangeRequest { key, ..DeleteRangeRequest::default() };
                RequestOp { request: Some(request_op::Request::RequestDeleteRange(delete)) }
            }
        }
    }
}

/// What came of a change on condition that the object has a known revision.
enum Swapped {
    At(i64),
    /// The object has another revision.
    Not {
        current: i64,
    },
}

async fn swap(
    key: &Bytes,
    revision: i64,
    change: RequestOp,
    channel: &mut Channel,
) -> Result<Swapped, CallError> {
    let get = RangeRequest { key: key.clone(), ..RangeRequest::default() };
    let request = TxnRequest {
        compare: vec![unchanged_since(key.clone(), revision)],
        success: vec![change],
        failure: vec![RequestOp { request: Some(request_op::Request::RequestRange(get)) }],
    };
    let response: TxnResponse = channel.call_decoded(Method::Txn, &request).await?;
    if response.succeeded {
        return revision_of(&response).map(Swapped::At);
    }
    let current = response.responses.first().and_then(|op| match &op.response {
        Some(response_op::Response::ResponseRange(range)) => range.kvs.first(),
        _ => None,
    });
    let missing = || unexpected(format!("{} does not exist", String::from_utf8_lossy(key)));
    Ok(Swapped::Not { current: current.ok_or_else(missing)?.mod_revision })
}

fn revision_of(response: &TxnResponse) -> Result<i64, CallError> {
    let header = response.header.as_ref();
    Ok(header.ok_or_else(|| unexpected("a transaction without a header"))?.revision)
}

struct Apiservers(Arc<Cluster>);

/// A client that makes the requests of any apiserver.
struct Client {
    cluster: Arc<Cluster>,
    due: Due,
}

impl Workload for Apiservers {
    const NAME: &'static str = "kubernetes";
    const UNIT: &'static str = "write";
    /// A server that follows has nothing left after that.
    const BACKLOG_LIMIT: Duration = Duration::from_secs(1);
    type Operation = Client;

    async fn set_up(&self, worker: &mut Worker, load: &Load) -> Result<(), CallError> {
        self.0.run.get_or_init(|| Arc::clone(&worker.run));
        for apiserver in (worker.thread..self.0.caches.len()).step_by(worker.threads) {
            self.0.start(apiserver, load).await?;
        }
        Ok(())
    }

    fn operation(&self, _: usize, _: &Load) -> Client {
        Client { cluster: Arc::clone(&self.0), due: Due { number: 0, at: Instant::now() } }
    }

    /// The watches of this thread may have events of writes that other threads have made.
    async fn finish(&self, worker: &Worker) {
        self.0.finished_threads.fetch_add(1, Ordering::SeqCst);
        let deadline = Instant::now() + DELIVERY_TIMEOUT;
        let is_finished = || {
            self.0.finished_threads.load(Ordering::SeqCst) == worker.threads
                && self.0.are_events_complete()
        };
        while !is_finished() && Instant::now() < deadline {
            tokio::time::sleep(DELIVERY_POLL_INTERVAL).await;
        }
    }
}

impl Operation for Client {
    fn begin(&mut self, due: Due) {
        self.due = due;
    }

    async fn once(&mut self, channel: &mut Channel) -> Result<u64, CallError> {
        let step = self.cluster.schedule.step(self.due.number);
        let result = self.cluster.request(step, self.due, channel).await;
        self.cluster.record(step.kind, self.due, &result);
        result
    }
}
