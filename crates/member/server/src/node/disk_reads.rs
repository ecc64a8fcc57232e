//! [`DiskReads`]: runs the database reads of calls, so that a slow disk blocks no other call.

use std::sync::Arc;
use std::time::{Duration, Instant};

use retcd_api::error::RpcError;
use retcd_state_machine::{ReadError, Reader};
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;

use super::disk_jobs;
use super::failure::Failures;
use super::slow_reads::SlowReads;

/// The most threads that read for the client threads while the disk is slow. Further reads wait.
const THREADS_MAX: usize = 64;

pub(crate) struct DiskReads {
    reader: Reader,
    in_memory: Reader,
    failures: Arc<Failures>,
    permits: Arc<Semaphore>,
    slow_reads: Arc<SlowReads>,
    timeout: Duration,
}

impl DiskReads {
    pub(super) fn new(reader: Reader, failures: Arc<Failures>, timeout: Duration) -> Self {
        let permits = Arc::new(Semaphore::new(THREADS_MAX));
        let slow_reads = Arc::new(SlowReads::new());
        DiskReads { in_memory: reader.in_memory(), reader, failures, permits, slow_reads, timeout }
    }

    /// A reader that fails instead of waiting for the disk.
    pub(crate) fn in_memory(&self) -> &Reader {
        &self.in_memory
    }

    pub(crate) fn timeout(&self) -> Duration {
        self.timeout
    }

    /// Runs a short read at once if its values are in memory, and otherwise again as a disk job.
    ///
    /// # Errors
    /// Those of the read; [`RpcError::Timeout`] if the disk takes longer than a request may.
    pub(crate) async fn read<T: Send + 'static>(
        &self,
        read: impl Fn(&Reader) -> Result<T, ReadError> + Send + 'static,
    ) -> Result<T, RpcError> {
        match read(&self.in_memory) {
            Err(ReadError::NeedsDisk) => {}
            result => return result.map_err(|error| self.failures.read_error(error)),
        }
        let reader = self.reader.clone();
        Box::pin(self.run_in_time(move || read(&reader))).await
    }

    /// Runs a read as a disk job.
    ///
    /// # Errors
    /// As [`read`](Self::read).
    pub(crate) async fn run_in_time<T: Send + 'static>(
        &self,
        read: impl FnOnce() -> Result<T, ReadError> + Send + 'static,
    ) -> Result<T, RpcError> {
        self.run(self.timeout, read).await?.map_err(|error| self.failures.read_error(error))
    }

    /// Runs `work` as a disk job, or on a blocking thread if the disk is slow or this thread hangs.
    /// Each has its own `limit`, because a slow client's response may not be polled in between.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        limit: Duration,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, RpcError> {
        let slow_reads = self.slow_reads.clone();
        let work = move || {
            let began = Instant::now();
            let result = work();
            slow_reads.record(began);
            result
        };
        let slow_reads = self.slow_reads.clone();
        let job = disk_jobs::run_if(move || !slow_reads.are_expected(Instant::now()), work);
        let work = match timeout(limit, job).await.map_err(|_| RpcError::Timeout)? {
            Ok(result) => return Ok(result),
            Err(work) => work,
        };
        // A task, since a future that is not polled would keep its permit from other calls.
        let permit = self.permits.clone().acquire_owned();
        let task = AbortOnDropHandle::new(tokio::spawn(async move {
            let permit = permit.await;
            let read = move || {
                let _permit = permit;
                work()
            };
            tokio::task::spawn_blocking(read).await
        }));
        let result = timeout(limit, task).await.map_err(|_| RpcError::Timeout)?;
        result.flatten().map_err(|_| RpcError::Stopped)
    }
}
