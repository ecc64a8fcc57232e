//! Disk jobs: work of a client thread that may wait for the disk.
//!
//! Such work usually takes less time than a switch to another thread. So the client thread runs it
//! itself, but outside its runtime. If a job hangs, a standby thread takes over the runtime with
//! all its connections (`server/client_thread.rs`), and further jobs go to blocking threads.

use std::cell::OnceCell;
use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};

/// After this long the runtime gets its turn.
const SLICE: Duration = Duration::from_millis(1);

thread_local! {
    /// Set only on client threads.
    static JOBS: OnceCell<Arc<DiskJobs>> = const { OnceCell::new() };
}

/// Takes whether to run the work or to give it back.
type Job = Box<dyn FnOnce(bool) -> Completion + Send>;
/// Wakes the caller of a job. Inside the runtime that needs no system call.
type Completion = Box<dyn FnOnce() + Send>;

/// The jobs of one client thread. A call has at most one; that of a cancelled call is skipped.
#[derive(Default)]
pub(crate) struct DiskJobs {
    queued: Mutex<VecDeque<Job>>,
    completed: Mutex<Vec<Completion>>,
    has_queued: Notify,
}

/// Runs `work` on this client thread, outside its runtime.
///
/// # Errors
/// Returns `work` if the thread hangs in an earlier job, or is no client thread.
pub(crate) async fn run<T, F>(work: F) -> Result<T, F>
where
    T: Send + 'static,
    F: FnOnce() -> T + Send + 'static,
{
    run_if(|| true, work).await
}

/// Like [`run`], but also returns `work` if `is_allowed` is false when the job is due.
pub(crate) async fn run_if<T, F>(
    is_allowed: impl FnOnce() -> bool + Send + 'static,
    work: F,
) -> Result<T, F>
where
    T: Send + 'static,
    F: FnOnce() -> T + Send + 'static,
{
    let Some(jobs) = JOBS.with(|jobs| jobs.get().cloned()) else { return Err(work) };
    let (sender, result) = oneshot::channel();
    jobs.queued.lock().push_back(Box::new(move |may_run| {
        let result = if may_run && !sender.is_closed() && is_allowed() {
            Ok(catch_unwind(AssertUnwindSafe(work)))
        } else {
            Err(work)
        };
        Box::new(move || drop(sender.send(result)))
    }));
    jobs.has_queued.notify_one();
    let result = result.await.expect("a job is run or given back");
    result.map(|result| result.unwrap_or_else(|panic| resume_unwind(panic)))
}

impl DiskJobs {
    /// Makes these the jobs of the current thread.
    pub(crate) fn register(self: &Arc<Self>) {
        JOBS.with(|jobs| assert!(jobs.set(self.clone()).is_ok(), "a thread has one queue"));
    }

    /// Wakes the callers of the completed jobs, and waits for a new job. If jobs are left over from
    /// the last slice, the runtime first runs its tasks and polls its sockets and timers.
    pub(crate) async fn next(&self) {
        self.complete();
        if !self.queued.lock().is_empty() {
            tokio::task::yield_now().await;
        }
        self.has_queued.notified().await;
    }

    pub(crate) fn run_slice(&self) {
        let began = Instant::now();
        while let Some(job) = self.pop() {
            let completion = job(true);
            self.completed.lock().push(completion);
            if began.elapsed() >= SLICE {
                return self.has_queued.notify_one();
            }
        }
    }

    /// Wakes the callers of all jobs but the running one. Queued jobs are given back to them.
    pub(crate) fn give_back(&self) {
        while let Some(job) = self.pop() {
            job(false)();
        }
        self.complete();
    }

    fn pop(&self) -> Option<Job> {
        self.queued.lock().pop_front()
    }

    fn complete(&self) {
        self.completed.lock().drain(..).for_each(|completion| completion());
    }
}
