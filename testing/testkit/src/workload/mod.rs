//! Runs clients on a cluster, and checks the history of their operations.
//!
//! ```text
//!   Workload::start ─► writers, readers ─► records ───────────────┐
//!                  └─► watchers ─────────► traces ────────┐       │
//!   Workload::finish: stop writing ─► timeline of each member ─► checkers ─► Report
//! ```
//!
//! Each client uses one member, and changes to the next one when a call fails. All share a few keys, so that operations
//! collide. The cluster must be new and have no other clients, because the history is checked from the first revision
//! on.
//!
//! The workload runs in the tokio runtime that starts it. A pause after each operation limits the load, so that the
//! servers get enough time on a small machine.
//!
//! [`Holders`] is a workload of its own, with locks and elections.

mod ballast;
mod clients;
mod holders;
mod targets;
mod watchers;

use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use retcd_api::etcdserverpb::RangeRequest;
use retcd_api::etcdserverpb::kv_client::KvClient;
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::wait::Deadline;
use crate::{CLUSTER_TIMEOUT, Cluster};
pub use holders::{HolderReport, Holders};
use retcd_checkers::history::{Answer, Outcome, Record};
use retcd_checkers::{Event, Timeline, Trace, Violation, check_operations, check_watch};
use targets::Targets;
use watchers::Goal;

/// The time limit of one read after the faults have ended; then the next member is tried.
const READ_TIMEOUT: Duration = Duration::from_secs(5);

/// The number of clients, and how fast they work.
#[derive(Debug, Clone)]
pub struct Load {
    /// Clients that read and write.
    pub writers: usize,
    /// Clients that only read.
    pub readers: usize,
    pub watchers: usize,
    /// The pause of a client after each operation.
    pub pause: Duration,
    /// The time limit of an operation; after it, the outcome is unknown.
    pub timeout: Duration,
    /// Whether watchers request progress notifications. Before 3.5.8, etcd may send them ahead of earlier events.
    pub requests_progress: bool,
}

impl Default for Load {
    fn default() -> Self {
        Load {
            writers: 16,
            readers: 2,
            watchers: 6,
            pause: Duration::from_millis(10),
            timeout: Duration::from_secs(2),
            requests_progress: true,
        }
    }
}

/// A running workload.
#[derive(Debug)]
pub struct Workload {
    shared: Arc<Shared>,
    clients: JoinSet<Vec<Record>>,
    watchers: JoinSet<Trace>,
    goal: watch::Sender<Goal>,
}

/// Enough for the writes that are under way.
const PAUSE_OF_WRITES: Duration = Duration::from_millis(500);

/// What all clients share.
#[derive(Debug)]
struct Shared {
    load: Load,
    targets: Targets,
    begun: Instant,
    is_over: AtomicBool,
    has_pause: AtomicBool,
    /// The number of acknowledged writes that changed a key.
    acknowledged: AtomicUsize,
    /// The last value written: values are numbers, each used once.
    last_value: AtomicU64,
    /// Times of which writes may be lost, although they were acknowledged.
    losses: Mutex<Vec<Range<u64>>>,
}

impl Shared {
    /// Nanoseconds since the start.
    fn now(&self) -> u64 {
        u64::try_from(self.begun.elapsed().as_nanos()).expect("tests end within 500 years")
    }

    fn is_over(&self) -> bool {
        self.is_over.load(Ordering::Relaxed)
    }

    /// Waits while writers [pause](Workload::pause_writes).
    async fn pause(&self) {
        while self.has_pause.load(Ordering::Relaxed) && !self.is_over() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }
}

/// The results of a workload.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Report {
    pub operations: usize,
    pub acknowledged_writes: usize,
    /// Writes with an unknown outcome.
    pub unknown_writes: usize,
    /// Reads, and writes that changed nothing.
    pub reads: usize,
    pub revisions: i64,
    pub watched_events: usize,
    /// The number of streams that all watchers have opened.
    pub watch_sessions: usize,
    pub violations: Vec<Violation>,
}

impl Workload {
    /// Starts the clients on all members of a new cluster.
    pub fn start(cluster: &Cluster, load: Load) -> Self {
        Self::with_targets(Targets::new(cluster), load)
    }

    /// Starts the clients on proxies in front of a new cluster, given as `host:port`.
    pub fn start_at(proxies: &[String], load: Load) -> Self {
        Self::with_targets(Targets::of(proxies), load)
    }

    fn with_targets(targets: Targets, load: Load) -> Self {
        let shared = Arc::new(Shared {
            targets,
            begun: Instant::now(),
            is_over: AtomicBool::new(false),
            has_pause: AtomicBool::new(false),
            acknowledged: AtomicUsize::new(0),
            last_value: AtomicU64::new(0),
            losses: Mutex::default(),
            load,
        });
        let mut clients = JoinSet::new();
        for number in 0..shared.load.writers {
            clients.spawn(clients::write(number, shared.clone()));
        }
        for number in shared.load.writers..shared.load.writers + shared.load.readers {
            clients.spawn(clients::read(number, shared.clone()));
        }
        let goal = watch::Sender::new(Goal::None);
        let mut watchers = JoinSet::new();
        for number in 0..shared.load.watchers {
            watchers.spawn(watchers::watch(number, shared.clone(), goal.subscribe()));
        }
        Workload { shared, clients, watchers, goal }
    }

    /// Writes about so many bytes into keys of their own, which are checked like all others.
    ///
    /// # Panics
    /// A write fails.
    pub async fn add_ballast(&mut self, bytes: usize) {
        let records = ballast::write(&self.shared, bytes).await;
        self.clients.spawn(std::future::ready(records));
    }

    /// Makes the clients use the current members of the cluster.
    pub fn update_members(&self, cluster: &Cluster) {
        self.shared.targets.update(cluster);
    }

    /// All members are down, and an older state takes their place: what was done since `lag`
    /// before their `failure` may be lost, however long the recovery has taken.
    pub fn may_have_lost(&self, failure: Instant, lag: Duration) {
        let now = self.shared.now();
        let time = u64::try_from((failure.elapsed() + lag).as_nanos()).expect("a short time");
        let mut losses = self.shared.losses.lock().unwrap_or_else(PoisonError::into_inner);
        losses.push(now.saturating_sub(time)..now);
    }

    /// The number of acknowledged writes so far.
    pub fn acknowledged(&self) -> usize {
        self.shared.acknowledged.load(Ordering::Relaxed)
    }

    /// Lets all members apply what was written, and calls `next` before more is written.
    pub async fn pause_writes<T>(&self, next: impl FnOnce() -> T) -> T {
        self.shared.has_pause.store(true, Ordering::Relaxed);
        tokio::time::sleep(PAUSE_OF_WRITES).await;
        let result = next();
        self.shared.has_pause.store(false, Ordering::Relaxed);
        result
    }

    /// Waits until this many more writes are acknowledged.
    ///
    /// # Panics
    /// They are not in time.
    pub async fn wait_for_writes(&self, writes: usize) {
        let (before, deadline) = (self.acknowledged(), Deadline::after(CLUSTER_TIMEOUT));
        while self.acknowledged() < before + writes {
            let count = self.acknowledged() - before;
            deadline.retry(&format!("only {count} of {writes} writes were acknowledged")).await;
        }
    }

    /// Stops the clients and checks their history. All faults must have ended, and all members must run.
    ///
    /// # Panics
    /// A member does not return its history in time, or a watcher does not receive all of it.
    pub async fn finish(mut self, cluster: &mut Cluster) -> Report {
        self.shared.is_over.store(true, Ordering::Relaxed);
        let mut records = Vec::new();
        while let Some(result) = self.clients.join_next().await {
            records.extend(result.expect("a client does not panic"));
        }
        let losses = self.shared.losses.lock().unwrap_or_else(PoisonError::into_inner).clone();
        records.retain_mut(|record| losses.iter().all(|loss| forgive(record, loss)));
        cluster.leader().await;
        let last = current_revision(cluster).await;
        let mut violations = Vec::new();
        let mut timelines = Vec::new();
        for slot in cluster.slots_with_keys() {
            match Timeline::new(history(cluster, slot, last).await) {
                Ok(timeline) => timelines.push((slot, timeline)),
                Err(violation) => violations.push(violation),
            }
        }
        let Some((first, timeline)) = timelines.first() else {
            panic!("no member has a consistent history: {violations:?}");
        };
        violations.extend(timelines[1..].iter().filter_map(|(slot, other)| {
            let revision = timeline.difference(other)?;
            Some(Violation::HistoriesDiffer { member: *slot, other: *first, revision })
        }));
        let traces = self.finish_watchers(timeline).await;
        violations.extend(check_operations(&records, timeline));
        violations.extend(traces.iter().flat_map(|trace| check_watch(trace, timeline)));
        report(&records, &traces, timeline, violations)
    }

    /// Waits until all watchers have received the last event, and returns what they have recorded.
    async fn finish_watchers(&mut self, timeline: &Timeline) -> Vec<Trace> {
        self.goal.send_replace(Goal::Reach(Arc::new(timeline.clone())));
        let mut traces = Vec::new();
        let collect = async {
            while let Some(result) = self.watchers.join_next().await {
                traces.push(result.expect("a watcher does not panic"));
            }
        };
        let is_in_time = tokio::time::timeout(CLUSTER_TIMEOUT, collect).await.is_ok();
        assert!(is_in_time, "{} watchers do not receive the last event", self.watchers.len());
        traces
    }
}

/// Takes a write that may be lost for one without an answer. Returns false for a read that may have seen such a write.
fn forgive(record: &mut Record, loss: &Range<u64>) -> bool {
    let is_answered = matches!(record.outcome, Outcome::Ok(_));
    if !is_answered || record.returned < loss.start || record.called > loss.end {
        return true;
    }
    record.returned = u64::MAX;
    record.outcome = Outcome::Unknown("it may be lost with all disks".to_owned());
    record.op.is_write()
}

/// Reads the whole history of a member up to a revision. Reading may be what shows it a damaged file: then it ends, recovers, and
/// is asked again.
///
/// # Panics
/// It does not return its history in time.
async fn history(cluster: &Cluster, slot: usize, last: i64) -> Vec<Event> {
    let deadline = Deadline::after(CLUSTER_TIMEOUT);
    loop {
        match watchers::history(cluster.channel(slot), 2, last, deadline.remaining()).await {
            Ok(events) => return events,
            Err(problem) => deadline.retry(&format!("member {slot}: {problem}")).await,
        }
    }
}

/// The current revision, by a linearizable read: no acknowledged write has a higher one.
///
/// # Panics
/// No member responds in time.
async fn current_revision(cluster: &Cluster) -> i64 {
    let deadline = Deadline::after(CLUSTER_TIMEOUT);
    for slot in cluster.slots_with_keys().into_iter().cycle() {
        let mut kv = KvClient::new(cluster.channel(slot));
        let request = RangeRequest { key: "any".into(), ..Default::default() };
        let outcome = tokio::time::timeout(READ_TIMEOUT, kv.range(request)).await;
        if let Ok(Ok(response)) = &outcome {
            let header = response.get_ref().header.as_ref();
            return header.expect("every response has a header").revision;
        }
        deadline.retry(&format!("no member responds to a read, the last one: {outcome:?}")).await;
    }
    unreachable!("a cluster has members")
}

fn report(
    records: &[Record],
    traces: &[Trace],
    timeline: &Timeline,
    violations: Vec<Violation>,
) -> Report {
    let count = |holds: &dyn Fn(&Record) -> bool| records.iter().filter(|r| holds(r)).count();
    let is_written =
        |record: &Record| matches!(record.outcome, Outcome::Ok(Answer::Written { .. }));
    let is_read = |record: &Record| matches!(record.outcome, Outcome::Ok(Answer::Read { .. }));
    let is_unknown = |record: &Record| matches!(record.outcome, Outcome::Unknown(_));
    let replies = traces.iter().flat_map(|trace| &trace.sessions).flat_map(|s| &s.replies);
    Report {
        operations: records.len(),
        acknowledged_writes: count(&is_written),
        unknown_writes: count(&|record| record.op.is_write() && is_unknown(record)),
        reads: count(&is_read),
        revisions: timeline.last(),
        watched_events: replies.map(watchers::event_count).sum(),
        watch_sessions: traces.iter().map(|trace| trace.sessions.len()).sum(),
        violations,
    }
}
