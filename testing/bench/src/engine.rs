//! Runs clients against servers, and measures a window of time.
//!
//! Each thread has its own single-threaded runtime, and a share of the connections and clients, because tokio's
//! multi-threaded scheduler needs 50 % more CPU time per request. A client is a task that makes one request at a time.
//!
//! - **Closed loop**: a client sends the next request after the last response. The rate adapts to the server, so
//!   latencies do not show how long users would wait for a server that stalls.
//! - **Open loop** (`--rate`): requests are due at fixed times, and latencies are counted from these. So they include
//!   the wait for a free client (no coordinated omission).
//!
//! The phases are set up, warm up, measure and done. Requests count if they complete in the phase `measure`. The CPU
//! time of the servers is read at its start and end. A workload that must account for every request of an open loop sets
//! [`Workload::BACKLOG_LIMIT`], and counts by the numbers of the requests that were due in the window.

use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use hdrhistogram::Histogram;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

use crate::client::{CallError, Channel};
use crate::endpoint::Endpoint;
use crate::keys::{KeySpace, KeyStream};
use crate::process;

/// The requests of one client.
pub(crate) trait Operation: Send + 'static {
    /// Prepares the client before the first request.
    fn prepare(
        &mut self,
        channel: &mut Channel,
    ) -> impl Future<Output = Result<(), CallError>> + Send {
        let _ = channel;
        async { Ok(()) }
    }

    /// Receives the number and the time of the request that `once` makes next.
    fn begin(&mut self, due: Due) {
        let _ = due;
    }

    /// Makes one request and checks the response. Returns the number of units (keys, leases, ...) that it counts as.
    fn once(
        &mut self,
        channel: &mut Channel,
    ) -> impl Future<Output = Result<u64, CallError>> + Send;
}

/// A kind of load.
pub(crate) trait Workload: Sync + 'static {
    const NAME: &'static str;
    /// The name of one unit, in the singular.
    const UNIT: &'static str;
    /// Whether operations are measured. The workload `watch` measures events instead.
    const MEASURES_OPERATIONS: bool = true;
    /// How long requests of an open loop that were due in the window may still begin after its end. Without it, a request
    /// that was due just before the end is never made.
    const BACKLOG_LIMIT: Duration = Duration::ZERO;
    type Operation: Operation;

    /// Checks the arguments before the run.
    fn check(&self, load: &Load) -> Result<()> {
        let _ = load;
        Ok(())
    }

    /// Prepares what the clients of a thread share.
    fn set_up(
        &self,
        worker: &mut Worker,
        load: &Load,
    ) -> impl Future<Output = Result<(), CallError>> {
        let _ = (worker, load);
        async { Ok(()) }
    }

    fn operation(&self, client: usize, load: &Load) -> Self::Operation;

    /// Waits for what may still arrive after the last response of a thread's clients.
    fn finish(&self, worker: &Worker) -> impl Future<Output = ()> {
        let _ = worker;
        async {}
    }
}

/// The servers, the number and rate of clients, and the keys.
#[derive(Debug, Clone)]
pub(crate) struct Load {
    pub(crate) endpoints: Vec<Endpoint>,
    pub(crate) pids: Vec<u32>,
    pub(crate) connections: usize,
    pub(crate) clients: usize,
    pub(crate) threads: usize,
    /// Requests per second of all clients; `None` for a closed loop.
    pub(crate) rate: Option<f64>,
    pub(crate) warm_up: Duration,
    pub(crate) keys: KeySpace,
    /// The number of the next key, shared by all clients. `None` for random keys.
    pub(crate) cursor: Option<Arc<AtomicU64>>,
    pub(crate) value_size: usize,
}

impl Load {
    pub(crate) fn key_stream(&self, client: usize) -> KeyStream {
        KeyStream::new(self.keys, self.cursor.clone(), client)
    }
}

/// The length of the measured window.
pub(crate) enum Extent<'a> {
    /// A window in which the servers have answered nothing lasts until they do, at most [`SILENCE_MAX`] longer.
    For(Duration),
    /// The window lasts for this number of requests. There is no warm-up.
    Total(u64),
    /// The window lasts until the function returns, but at least for this time.
    While(Duration, &'a mut dyn FnMut() -> Result<()>),
}

/// The counts and latencies of the window.
#[derive(Debug)]
pub(crate) struct Tally {
    /// In nanoseconds.
    pub(crate) latencies: Histogram<u64>,
    pub(crate) requests: u64,
    pub(crate) units: u64,
    pub(crate) errors: u64,
    pub(crate) first_error: Option<String>,
}

/// The range of latencies, which are stored with three digits. Longer ones count as the maximum.
const LATENCY_MIN_NANOS: u64 = 1_000;
const LATENCY_MAX_NANOS: u64 = 120_000_000_000;

impl Tally {
    pub(crate) fn new() -> Self {
        let latencies = Histogram::new_with_bounds(LATENCY_MIN_NANOS, LATENCY_MAX_NANOS, 3);
        let latencies = latencies.expect("the bounds are valid constants");
        Tally { latencies, requests: 0, units: 0, errors: 0, first_error: None }
    }

    pub(crate) fn record(&mut self, latency: Duration, units: u64) {
        self.latencies.saturating_record(u64::try_from(latency.as_nanos()).unwrap_or(u64::MAX));
        self.requests += 1;
        self.units += units;
    }

    pub(crate) fn record_error(&mut self, error: &CallError) {
        self.errors += 1;
        self.first_error.get_or_insert_with(|| error.to_string());
    }

    pub(crate) fn add(&mut self, other: &Tally) {
        self.latencies.add(&other.latencies).expect("all histograms have the same bounds");
        self.requests += other.requests;
        self.units += other.units;
        self.errors += other.errors;
        if self.first_error.is_none() {
            self.first_error.clone_from(&other.first_error);
        }
    }
}

/// The result of a run.
#[derive(Debug)]
pub(crate) struct Measurement {
    pub(crate) window: Duration,
    pub(crate) tally: Tally,
    /// The CPU time of all `pids`; `None` without any.
    pub(crate) server_cpu: Option<Duration>,
    pub(crate) client_cpu: Duration,
}

impl Measurement {
    /// Units per second.
    pub(crate) fn rate(&self) -> f64 {
        self.tally.units as f64 / self.window.as_secs_f64()
    }
}

const WARM_UP: u8 = 0;
const MEASURE: u8 = 1;
/// After the window, while requests that were due in it may begin.
const BACKLOG: u8 = 2;
const DONE: u8 = 3;

/// A request that is due.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Due {
    /// From 0 for the first request of the run, in the order of their times.
    pub(crate) number: u64,
    pub(crate) at: Instant,
}

/// The state that all clients of a run share.
#[derive(Debug)]
pub(crate) struct Run {
    phase: AtomicU8,
    /// Something has counted in the window.
    has_result: AtomicBool,
    issued: AtomicU64,
    total: u64,
    schedule: Option<Schedule>,
    /// The number of the first request that is due in the window, and of the first one after it; [`u64::MAX`] until then.
    window: [AtomicU64; 2],
    backlog_limit: Duration,
    /// The error of a background task, which ends the run.
    failure: OnceLock<String>,
}

/// When requests of an open loop are due.
#[derive(Debug)]
struct Schedule {
    interval: Duration,
    begun: OnceLock<Instant>,
    /// One permit for each request that is due.
    due: Semaphore,
}

impl Schedule {
    /// The number of requests that were due until now.
    fn due_until_now(&self) -> u64 {
        let Some(begun) = self.begun.get() else { return 0 };
        (begun.elapsed().as_secs_f64() / self.interval.as_secs_f64()) as u64 + 1
    }
}

impl Run {
    fn new(total: u64, rate: Option<f64>, backlog_limit: Duration) -> Self {
        let schedule = rate.map(|rate| Schedule {
            interval: Duration::from_secs_f64(1.0 / rate),
            begun: OnceLock::new(),
            due: Semaphore::new(0),
        });
        let phase = AtomicU8::new(WARM_UP);
        Run {
            phase,
            has_result: AtomicBool::new(false),
            issued: AtomicU64::new(0),
            total,
            schedule,
            window: [u64::MAX, u64::MAX].map(AtomicU64::new),
            backlog_limit,
            failure: OnceLock::new(),
        }
    }

    /// Whether a result that has just arrived counts.
    pub(crate) fn takes_result(&self) -> bool {
        let is_measuring = self.phase.load(Ordering::Relaxed) == MEASURE;
        if is_measuring && !self.has_result.load(Ordering::Relaxed) {
            self.has_result.store(true, Ordering::Relaxed);
        }
        is_measuring
    }

    fn is_done(&self) -> bool {
        self.phase.load(Ordering::Relaxed) == DONE
    }

    /// The numbers of the requests of an open loop that are due in the window. It is empty before the window, and has no
    /// end until the window's.
    pub(crate) fn window(&self) -> Range<u64> {
        let [first, end] = &self.window;
        first.load(Ordering::Relaxed)..end.load(Ordering::Relaxed)
    }

    fn enter(&self, phase: u8) {
        let bound = match phase {
            MEASURE => Some(&self.window[0]),
            BACKLOG => Some(&self.window[1]),
            _ => None,
        };
        if let Some((bound, schedule)) = bound.zip(self.schedule.as_ref()) {
            bound.store(schedule.due_until_now(), Ordering::Relaxed);
        }
        self.phase.store(phase, Ordering::Relaxed);
        if phase == DONE
            && let Some(schedule) = &self.schedule
        {
            schedule.due.close();
        }
    }

    /// Ends the run because a background task of the workload has failed. Keeps the first error.
    pub(crate) fn fail(&self, error: &CallError) {
        self.failure.get_or_init(|| with_sources(error));
        self.enter(DONE);
    }

    /// Waits until all requests that were due in the window have begun, at most for the limit of the workload.
    fn wait_for_backlog(&self) {
        let deadline = Instant::now() + self.backlog_limit;
        let is_behind =
            || self.schedule.is_some() && self.issued.load(Ordering::Relaxed) < self.window().end;
        while is_behind() && Instant::now() < deadline && self.failure.get().is_none() {
            thread::sleep(SCHEDULE_PRECISION);
        }
    }

    /// Waits until the calling client must send its next request. Returns `None` at the end.
    async fn next_request(&self) -> Option<Due> {
        if self.is_done() {
            return None;
        }
        let Some(schedule) = &self.schedule else {
            let number = self.issued.fetch_add(1, Ordering::Relaxed);
            return (number < self.total).then(|| Due { number, at: Instant::now() });
        };
        schedule.due.acquire().await.ok()?.forget();
        let number = self.issued.fetch_add(1, Ordering::Relaxed);
        let begun = schedule.begun.get().expect("requests are due only after the start");
        let offset = Duration::from_secs_f64(number as f64 * schedule.interval.as_secs_f64());
        (number < self.total).then(|| Due { number, at: *begun + offset })
    }
}

/// The precision of the schedule: requests start at most this much late.
const SCHEDULE_PRECISION: Duration = Duration::from_micros(200);

/// Releases requests when they are due. Runs on its own thread, because tokio's timers have a precision of a
/// millisecond.
fn run_schedule(run: &Run, schedule: &Schedule) {
    let begun = *schedule.begun.get_or_init(Instant::now);
    let mut released = 0;
    while !run.is_done() {
        let due = (begun.elapsed().as_secs_f64() / schedule.interval.as_secs_f64()) as usize + 1;
        schedule.due.add_permits(due - released);
        released = due;
        let next = begun + Duration::from_secs_f64(due as f64 * schedule.interval.as_secs_f64());
        // Even with a slow schedule, check the phase regularly.
        let pause = next.saturating_duration_since(Instant::now());
        thread::sleep(pause.clamp(SCHEDULE_PRECISION, Duration::from_millis(50)));
    }
}

/// One thread of a run, with its connections.
pub(crate) struct Worker {
    pub(crate) thread: usize,
    pub(crate) threads: usize,
    pub(crate) channels: Vec<Channel>,
    pub(crate) run: Arc<Run>,
    pub(crate) tally: Arc<Mutex<Tally>>,
}

/// Locks a tally. A panic cannot leave it in an inconsistent state.
pub(crate) fn locked(tally: &Mutex<Tally>) -> std::sync::MutexGuard<'_, Tally> {
    tally.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The time limit for the last requests, after the end of the window.
const FINISH_TIMEOUT: Duration = Duration::from_secs(60);

/// See [`Extent::For`]. Without a result there would be no latency to report.
const SILENCE_MAX: Duration = Duration::from_secs(10);

/// The time between two checks for a failure of a background task.
const FAILURE_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A message of a worker thread to the main thread.
enum Message {
    Ready,
    Finished(Result<Tally>),
}

/// Runs a workload and measures one window.
///
/// # Errors
/// A connection fails, or requests get no response. Requests that the server refuses are only counted.
pub(crate) fn drive<W: Workload>(
    workload: &W,
    load: &Load,
    extent: Extent<'_>,
) -> Result<Measurement> {
    workload.check(load)?;
    ensure!(
        load.connections > 0 && load.clients > 0,
        "a run needs at least one connection and one client"
    );
    ensure!(
        load.rate.is_none_or(|rate| rate > 0.0 && rate.is_finite()),
        "the rate must be positive"
    );
    let total = if let Extent::Total(total) = extent { total } else { u64::MAX };
    let run = Arc::new(Run::new(total, load.rate, W::BACKLOG_LIMIT));
    let threads = load.threads.clamp(1, load.connections.min(load.clients));
    let (start, _) = tokio::sync::watch::channel(false);
    let (messages, inbox) = channel();
    thread::scope(|scope| {
        for thread in 0..threads {
            let worker = WorkerStart {
                thread,
                threads,
                run: &run,
                load,
                workload,
                start: start.subscribe(),
                messages: messages.clone(),
            };
            scope.spawn(move || worker.run());
        }
        drop(messages);
        let outcome = run_phases(&run, load, extent, threads, &inbox, || {
            start.send_replace(true);
            if let Some(schedule) = &run.schedule {
                let run = &run;
                scope.spawn(move || run_schedule(run, schedule));
            }
        });
        run.enter(DONE);
        // Ends the threads that have not started, and those that still wait for responses.
        drop(start);
        outcome
    })
}

/// Runs the phases, and reads the CPU times at the start and end of the window.
fn run_phases(
    run: &Run,
    load: &Load,
    extent: Extent<'_>,
    threads: usize,
    inbox: &Receiver<Message>,
    start: impl FnOnce(),
) -> Result<Measurement> {
    for _ in 0..threads {
        match inbox.recv().context("a thread ended before it was ready")? {
            Message::Ready => {}
            Message::Finished(result) => {
                result?;
                bail!("a thread finished before the start");
            }
        }
    }
    let mut finished = Vec::with_capacity(threads);
    if let Extent::Total(_) = extent {
        run.enter(MEASURE);
    }
    let mut before = CpuTimes::read(load)?;
    start();
    if !matches!(extent, Extent::Total(_)) {
        wait_for_threads(run, inbox, Some(load.warm_up), threads, &mut finished)?;
        before = CpuTimes::read(load)?;
        run.enter(MEASURE);
    }
    match extent {
        Extent::For(duration) => {
            wait_for_threads(run, inbox, Some(duration), threads, &mut finished)?;
            while !run.has_result.load(Ordering::Relaxed)
                && finished.len() < threads
                && before.at.elapsed() < duration + SILENCE_MAX
            {
                wait_for_threads(run, inbox, Some(FAILURE_POLL_INTERVAL), threads, &mut finished)?;
            }
        }
        Extent::Total(_) => wait_for_threads(run, inbox, None, threads, &mut finished)?,
        Extent::While(at_least, job) => {
            job()?;
            let rest = at_least.saturating_sub(before.at.elapsed());
            wait_for_threads(run, inbox, Some(rest), threads, &mut finished)?;
        }
    }
    let after = CpuTimes::read(load)?;
    run.enter(BACKLOG);
    run.wait_for_backlog();
    run.enter(DONE);
    wait_for_threads(run, inbox, Some(FINISH_TIMEOUT), threads, &mut finished)?;
    ensure!(
        finished.len() == threads,
        "requests were still unanswered {FINISH_TIMEOUT:?} after the end"
    );
    let mut tally = Tally::new();
    for part in &finished {
        tally.add(part);
    }
    Ok(Measurement {
        window: after.at - before.at,
        tally,
        server_cpu: (!load.pids.is_empty()).then(|| after.servers.saturating_sub(before.servers)),
        client_cpu: after.client.saturating_sub(before.client),
    })
}

/// Waits until all threads have finished, at most for `limit`. Returns the first failure at once.
fn wait_for_threads(
    run: &Run,
    inbox: &Receiver<Message>,
    limit: Option<Duration>,
    threads: usize,
    finished: &mut Vec<Tally>,
) -> Result<()> {
    let deadline = limit.map(|limit| Instant::now() + limit);
    while finished.len() < threads {
        if let Some(failure) = run.failure.get() {
            bail!("{failure}");
        }
        let rest = deadline
            .map_or(FAILURE_POLL_INTERVAL, |at| at.saturating_duration_since(Instant::now()));
        match inbox.recv_timeout(rest.min(FAILURE_POLL_INTERVAL)) {
            Ok(Message::Finished(tally)) => finished.push(tally?),
            Err(RecvTimeoutError::Timeout) if deadline.is_some_and(|at| Instant::now() >= at) => {
                break;
            }
            Ok(Message::Ready) | Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => {
                bail!("a thread of the load generator ended without a result")
            }
        }
    }
    match run.failure.get() {
        Some(failure) => bail!("{failure}"),
        None => Ok(()),
    }
}

/// CPU times at one moment.
struct CpuTimes {
    at: Instant,
    servers: Duration,
    client: Duration,
}

impl CpuTimes {
    fn read(load: &Load) -> Result<CpuTimes> {
        let servers =
            load.pids.iter().map(|&pid| process::cpu_time(pid)).sum::<Result<Duration>>()?;
        Ok(CpuTimes { at: Instant::now(), servers, client: process::cpu_time(std::process::id())? })
    }
}

/// What a worker thread needs to start.
struct WorkerStart<'a, W> {
    thread: usize,
    threads: usize,
    run: &'a Arc<Run>,
    load: &'a Load,
    workload: &'a W,
    /// Set to `true` when the clients must start. Closed when the run is aborted.
    start: tokio::sync::watch::Receiver<bool>,
    messages: Sender<Message>,
}

impl<W: Workload> WorkerStart<'_, W> {
    fn run(self) {
        let messages = self.messages.clone();
        let result = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .map_err(anyhow::Error::from)
            .and_then(|runtime| {
                let aborted = aborted(self.start.clone());
                runtime.block_on(async {
                    tokio::select! {
                        result = self.run_clients() => result,
                        () = aborted => Err(anyhow!("the run was aborted")),
                    }
                })
            });
        // The main thread has stopped receiving only if the run has failed already.
        drop(messages.send(Message::Finished(result)));
    }

    async fn run_clients(mut self) -> Result<Tally> {
        let mut worker = Worker {
            thread: self.thread,
            threads: self.threads,
            channels: self.connect().await?,
            run: Arc::clone(self.run),
            tally: Arc::new(Mutex::new(Tally::new())),
        };
        self.workload.set_up(&mut worker, self.load).await.context("cannot set up the run")?;
        let mut clients = Vec::new();
        for (index, client) in (self.thread..self.load.clients).step_by(self.threads).enumerate() {
            let mut channel = worker.channels[index % worker.channels.len()].clone();
            let mut operation = self.workload.operation(client, self.load);
            operation.prepare(&mut channel).await.context("cannot prepare a client")?;
            clients.push((operation, channel));
        }
        drop(self.messages.send(Message::Ready));
        self.start
            .wait_for(|start| *start)
            .await
            .context("the run was aborted before its start")?;
        let mut tasks = JoinSet::new();
        for (operation, channel) in clients {
            let (run, tally) = (Arc::clone(&worker.run), Arc::clone(&worker.tally));
            tasks.spawn(client::<W>(operation, channel, run, tally));
        }
        while let Some(ended) = tasks.join_next().await {
            ended.map_err(|panic| anyhow!(panic)).and_then(|result| Ok(result?))?;
        }
        self.workload.finish(&worker).await;
        let mut tally = Tally::new();
        tally.add(&locked(&worker.tally));
        Ok(tally)
    }

    /// Opens this thread's share of the connections, distributed over all endpoints.
    async fn connect(&self) -> Result<Vec<Channel>, CallError> {
        let endpoints = &self.load.endpoints;
        let mut channels = Vec::new();
        for connection in (self.thread..self.load.connections).step_by(self.threads) {
            channels.push(Channel::connect(&endpoints[connection % endpoints.len()]).await?);
        }
        Ok(channels)
    }
}

/// Waits until the main thread aborts the run.
async fn aborted(mut start: tokio::sync::watch::Receiver<bool>) {
    while start.changed().await.is_ok() {}
}

/// Makes requests until the end of the run.
async fn client<W: Workload>(
    mut operation: W::Operation,
    mut channel: Channel,
    run: Arc<Run>,
    tally: Arc<Mutex<Tally>>,
) -> Result<(), CallError> {
    while let Some(due) = run.next_request().await {
        operation.begin(due);
        let result = operation.once(&mut channel).await;
        match result {
            Ok(units) if W::MEASURES_OPERATIONS && run.takes_result() => {
                locked(&tally).record(due.at.elapsed(), units);
            }
            Ok(_) => {}
            // Errors of the warm-up count, too, since the results of such a run are not valid.
            Err(error) if error.is_response() => {
                run.takes_result();
                locked(&tally).record_error(&error);
            }
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// The message of an error and its sources, on one line.
fn with_sources(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(cause) = source {
        text.push_str(": ");
        text.push_str(&cause.to_string());
        source = cause.source();
    }
    text
}
