//! [`StorageHandle`]: requests of other threads to the storage thread.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, TrySendError, sync_channel};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use retcd_api::error::{Code, RpcError};
use retcd_http_server::memory_budget::{MemoryBudget, Use};
use retcd_replica::DiskProblem;
use retcd_state_machine::Reader;
use retcd_state_machine::backend::Failure;
use retcd_storage::backend::{LmdbBackend, Pinned, PinnedFile};
use tokio::sync::{Semaphore, oneshot, watch};

use crate::disk_space::DiskSpace;
use crate::log_retention::NeededLog;

/// Requests that may wait for the storage thread. A client that finds the queue full is refused.
const REQUESTS_MAX: usize = 64;
/// Exports to members at once; more wait. etcd has as many snapshot messages in flight.
const MEMBER_EXPORTS_MAX: usize = 16;
/// Exports to clients at once; more are refused. Each takes a thread and pins a state, and slow
/// clients must not delay members.
const CLIENT_EXPORTS_MAX: usize = 16;

/// A commit that takes this many election timeouts has stalled, even if memory is left.
const COMMIT_TIMEOUTS_MAX: u32 = 5;

/// Requests fail once a commit before them has waited this long for a disk.
const STALL_MAX: Duration = Duration::from_secs(7);
const STALL_POLL: Duration = Duration::from_secs(1);

/// The state of the last commit to the database.
#[derive(Clone, Copy)]
pub(crate) enum LastCommit {
    /// The log does not have the entries yet.
    AwaitsLog(Instant),
    Began(Instant),
    Ended(Instant),
}

/// Takes the result of a request, or why it was refused.
pub(crate) type Reply<T> = oneshot::Sender<Result<T, RpcError>>;

pub(crate) enum Request {
    Flush,
    /// Flushes, and replies with the state and with false if the disk is full.
    FlushForHash(Reply<(Reader, bool)>),
    Defragment(Reply<()>),
    Pin(Reply<Result<Pinned, Failure>>),
    PinFile(Reply<Result<PinnedFile, Failure>>),
    Measure(Reply<()>),
    Install(Install),
    Stop,
}

/// A request to install a received database, with the channels to the commit loop, which waits for it.
pub(crate) struct Install {
    /// The index of the database's Raft snapshot.
    pub(crate) index: u64,
    pub(crate) taken: SyncSender<Result<Arc<LmdbBackend>, Failure>>,
    /// Gets a message when the state machine uses the new database; closed without one if that failed.
    pub(crate) installed: Receiver<()>,
}

/// The state that the storage thread shares with its handles.
pub(crate) struct Shared {
    pub(crate) is_flush_requested: AtomicBool,
    is_abandoned: AtomicBool,
    /// A Raft snapshot is due when this entry is applied.
    pub(crate) snapshot_due: AtomicU64,
    /// When entries were last applied.
    pub(crate) last_apply: Mutex<Instant>,
    pub(crate) last_commit: Mutex<LastCommit>,
    /// The highest index that is durable in the log. The database must not be flushed beyond it.
    pub(crate) logged_index: AtomicU64,
    pub(crate) needed_log: Mutex<NeededLog>,
    pub(crate) disk_space: DiskSpace,
    pub(crate) memory: Arc<MemoryBudget>,
}

impl Shared {
    pub(crate) fn is_abandoned(&self) -> bool {
        self.is_abandoned.load(Ordering::Acquire)
    }
}

/// The storage thread's interface for other threads.
#[derive(Clone)]
pub struct StorageHandle {
    requests: SyncSender<Request>,
    pub(crate) shared: Arc<Shared>,
    /// The revision of the last compaction whose records are removed.
    compacted: watch::Receiver<i64>,
    pub(crate) running_hashes: Arc<Semaphore>,
    pub(crate) waiting_hashes: Arc<Semaphore>,
    pub(crate) member_exports: Arc<Semaphore>,
    pub(crate) client_exports: Arc<Semaphore>,
}

impl StorageHandle {
    /// Called when the commit loop has applied the entries up to `index`. Requests a flush if a Raft snapshot is due.
    #[inline]
    pub fn applied(&self, index: u64) {
        *self.shared.last_apply.lock() = Instant::now();
        let due = self.shared.snapshot_due.load(Ordering::Relaxed);
        // Request the flush only once: the storage thread then sets the index of the next snapshot.
        let order = Ordering::Relaxed;
        if index >= due
            && self.shared.snapshot_due.compare_exchange(due, u64::MAX, order, order).is_ok()
        {
            self.flush_soon();
        }
    }

    /// Records that the log is durable up to `index`.
    #[inline]
    pub fn set_logged_index(&self, index: u64) {
        self.shared.logged_index.store(index, Ordering::Release);
    }

    /// Requests a flush now. Never waits.
    #[inline]
    pub fn flush_soon(&self) {
        if !self.shared.is_flush_requested.swap(true, Ordering::AcqRel) {
            // With a full queue the thread is awake anyway, and checks the flag after each request.
            let _ = self.requests.try_send(Request::Flush);
        }
    }

    pub(crate) fn last_apply(&self) -> Instant {
        *self.shared.last_apply.lock()
    }

    /// Sets the members that are catching up, each with the index after which it needs the WAL.
    /// Returns those whose segments were removed for lack of space since the last call.
    pub fn keep_log_for(&self, members: Vec<(u64, u64)>) -> Vec<u64> {
        let mut needed_log = self.shared.needed_log.lock();
        needed_log.needed = members;
        std::mem::take(&mut needed_log.abandoned)
    }

    pub async fn defragment(&self) -> Result<Result<(), Failure>, RpcError> {
        self.request(Request::Defragment).await.map(Ok)
    }

    /// Writes everything that was applied until now to the database, and pins that state.
    pub async fn pin(&self) -> Result<Result<Pinned, Failure>, RpcError> {
        self.request(Request::Pin).await
    }

    /// Like [`pin`](Self::pin), for reading the raw file.
    pub async fn pin_file(&self) -> Result<Result<PinnedFile, Failure>, RpcError> {
        self.request(Request::PinFile).await
    }

    /// Refreshes the known size of the database to include writes older than 100 ms, as in etcd. A busy disk is not waited for.
    pub async fn measure(&self) {
        const TIMEOUT: Duration = Duration::from_millis(100);
        drop(tokio::time::timeout(TIMEOUT, self.request(Request::Measure)).await);
    }

    /// Whether the log and the database file can grow.
    #[inline]
    pub fn disk_space(&self) -> &DiskSpace {
        &self.shared.disk_space
    }

    /// Whether a disk is full or the database is not being written. Applied changes wait in memory
    /// meanwhile, so a stall counts sooner once they take half of their share.
    pub fn disk_problem(&self, election_timeout: Duration) -> Option<DiskProblem> {
        if self.shared.disk_space.shortage().is_some() {
            return Some(DiskProblem::Full);
        }
        let is_memory_short =
            self.shared.memory.held(Use::Unwritten) >= self.shared.memory.unwritten_bytes_max() / 2;
        let stalls = match *self.shared.last_commit.lock() {
            LastCommit::Began(at) | LastCommit::Ended(at) if is_memory_short => {
                at.elapsed() >= election_timeout
            }
            LastCommit::Began(at) => at.elapsed() >= COMMIT_TIMEOUTS_MAX * election_timeout,
            LastCommit::AwaitsLog(_) | LastCommit::Ended(_) => false,
        };
        stalls.then_some(DiskProblem::DatabaseStalls)
    }

    /// Whether a commit of the database has begun or ended within `period`.
    pub fn is_committing(&self, period: Duration) -> bool {
        match *self.shared.last_commit.lock() {
            LastCommit::Began(at) | LastCommit::Ended(at) | LastCommit::AwaitsLog(at) => {
                at.elapsed() < period
            }
        }
    }

    pub(crate) fn memory(&self) -> &Arc<MemoryBudget> {
        &self.shared.memory
    }

    /// Replaces the database by the one that was received for the Raft snapshot at `index`. `install` makes the state
    /// machine use it, while the storage thread waits. Blocks until all of that is done. The commit loop calls this
    /// when the snapshot is durable in the log.
    ///
    /// # Errors
    /// A disk failure, a bad received database, or an error of `install`: the member must exit. The next start recovers from the files.
    pub fn install(
        &self,
        index: u64,
        install: impl FnOnce(Arc<LmdbBackend>) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let gone = || Failure::new("the storage thread has ended");
        let (taken, backend) = sync_channel(1);
        let (done, installed) = sync_channel(1);
        let request = Request::Install(Install { index, taken, installed });
        self.requests.send(request).map_err(|_| gone())?;
        install(backend.recv().map_err(|_| gone())??)?;
        done.send(()).map_err(|_| gone())
    }

    /// Waits until the records of all compactions up to `revision` are removed from the database.
    pub async fn compacted(&self, revision: i64) -> Result<(), RpcError> {
        self.compacted
            .clone()
            .wait_for(|done| *done >= revision)
            .await
            .map(drop)
            .map_err(|_| RpcError::Stopped)
    }

    pub(crate) async fn request<T>(
        &self,
        with_reply: impl FnOnce(Reply<T>) -> Request,
    ) -> Result<T, RpcError> {
        self.check_stall()?;
        let (reply, answer) = oneshot::channel();
        self.requests.try_send(with_reply(reply)).map_err(|error| match error {
            TrySendError::Full(_) => too_many_requests(),
            TrySendError::Disconnected(_) => RpcError::Stopped,
        })?;
        self.unless_stalled(answer).await?
    }

    /// Waits for a result from another thread, as long as no commit hangs.
    pub(crate) async fn unless_stalled<T, Closed>(
        &self,
        result: impl Future<Output = Result<T, Closed>>,
    ) -> Result<T, RpcError> {
        let mut result = std::pin::pin!(result);
        loop {
            if let Ok(result) = tokio::time::timeout(STALL_POLL, &mut result).await {
                return result.map_err(|_| RpcError::Stopped);
            }
            self.check_stall()?;
        }
    }

    fn check_stall(&self) -> Result<(), RpcError> {
        let problem = match *self.shared.last_commit.lock() {
            LastCommit::AwaitsLog(at) if at.elapsed() > STALL_MAX => DiskProblem::LogStalls,
            LastCommit::Began(at) if at.elapsed() > STALL_MAX => DiskProblem::DatabaseStalls,
            LastCommit::AwaitsLog(_) | LastCommit::Began(_) | LastCommit::Ended(_) => return Ok(()),
        };
        let text = format!("etcdserver: {}, try another endpoint", problem.description());
        Err(RpcError::other(Code::Unavailable, text))
    }

    /// Ends the thread without another write. Never waits.
    pub fn abandon(&self) {
        self.shared.is_abandoned.store(true, Ordering::Release);
        self.flush_soon();
    }

    /// Ends the thread after one last flush.
    pub fn stop(&self) {
        let _ = self.requests.send(Request::Stop);
    }
}

pub(crate) fn too_many_requests() -> RpcError {
    RpcError::other(Code::ResourceExhausted, "too many requests wait for the disk")
}

/// The storage thread's end of the channel.
pub struct StorageRequests {
    pub(crate) requests: Receiver<Request>,
    pub(crate) compacted: watch::Sender<i64>,
    pub(crate) shared: Arc<Shared>,
}

/// The handle and the thread's end of it.
pub fn channel(
    disk_space: DiskSpace,
    memory: Arc<MemoryBudget>,
) -> (StorageHandle, StorageRequests) {
    let (sender, requests) = sync_channel(REQUESTS_MAX);
    let (compacted_sender, compacted) = watch::channel(-1);
    let shared = Arc::new(Shared {
        is_flush_requested: AtomicBool::new(false),
        is_abandoned: AtomicBool::new(false),
        snapshot_due: AtomicU64::new(u64::MAX),
        last_apply: Mutex::new(Instant::now()),
        last_commit: Mutex::new(LastCommit::Ended(Instant::now())),
        // No limit at first: the entries applied at startup come from the log.
        logged_index: AtomicU64::new(u64::MAX),
        needed_log: Mutex::default(),
        disk_space,
        memory,
    });
    let handle = StorageHandle {
        requests: sender,
        shared: shared.clone(),
        compacted,
        running_hashes: Arc::new(Semaphore::new(1)),
        waiting_hashes: Arc::new(Semaphore::new(REQUESTS_MAX)),
        member_exports: Arc::new(Semaphore::new(MEMBER_EXPORTS_MAX)),
        client_exports: Arc::new(Semaphore::new(CLIENT_EXPORTS_MAX)),
    };
    (handle, StorageRequests { requests, compacted: compacted_sender, shared })
}
