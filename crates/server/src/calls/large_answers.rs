//! Large reads: runs them off the client thread, and streams their answers.
//!
//! A read that visits many keys runs on a blocking thread, a few at a time, so that it does not stall the client thread. An answer
//! above [`WHOLE_BYTES`] is not built in memory: its length is sent first, and its pieces are read from the store when the
//! connection can send more ([`retcd_state_machine::mvcc::Pieces`]).

use std::sync::Arc;

use bytes::Bytes;
use retcd_api::error::RpcError;
use retcd_http_server::memory_budget::{Reservation, SMALL_BYTES, Use};
use retcd_state_machine::mvcc::{self, LONG_KEYS, Limits};
use retcd_state_machine::{ReadError, Reader};
use tokio::sync::Semaphore;

use super::Answer;
use super::answer::Rest;
use crate::node::{DiskReads, Failures, LocalMember};

/// Answers up to this size are built in one piece, which is cheaper than streaming.
const WHOLE_BYTES: usize = 4 << 20;
const PIECE_BYTES: usize = 64 << 10;
/// The memory of a streamed answer: a few pieces in the connection's buffer.
const IN_FLIGHT_BYTES: usize = 512 << 10;

/// While the answers in progress take more than this, further large ones are streamed.
const BUILT_BYTES_MAX: usize = 32 << 20;
/// Reading and decompressing more values than this takes about a millisecond.
const LONG_STORED_KEYS: u64 = 64;

/// Threads for long reads, and the limits of all reads.
pub(crate) struct LargeAnswers {
    permits: Arc<Semaphore>,
    /// For reads that are long only because they need the disk, which may hang.
    disk_permits: Arc<Semaphore>,
    local: Arc<LocalMember>,
    failures: Arc<Failures>,
    disk_reads: Arc<DiskReads>,
    limits: Limits,
}

impl LargeAnswers {
    pub(crate) fn new(
        local: Arc<LocalMember>,
        failures: Arc<Failures>,
        disk_reads: Arc<DiskReads>,
    ) -> Self {
        let processors = std::thread::available_parallelism().map_or(1, usize::from);
        let limits = Limits {
            whole_bytes: WHOLE_BYTES,
            piece_bytes: PIECE_BYTES,
            held_bytes: local.memory().largest_request(),
        };
        LargeAnswers {
            permits: Arc::new(Semaphore::new(processors.max(2))),
            disk_permits: Arc::new(Semaphore::new(processors.max(4))),
            local,
            failures,
            disk_reads,
            limits,
        }
    }

    /// Runs `read` on this thread, or on a blocking thread if it visits many `keys`.
    pub(crate) async fn read<F>(
        &self,
        reader: &Reader,
        keys: u64,
        read: F,
    ) -> Result<Answer, RpcError>
    where
        F: Fn(&Reader, Limits) -> Result<mvcc::Answer, ReadError> + Send + 'static,
    {
        let limits = self.limits();
        if keys <= LONG_STORED_KEYS {
            return self.account(self.disk_reads.read(move |reader| read(reader, limits)).await?);
        }
        let answer = match (keys <= LONG_KEYS).then(|| read(self.disk_reads.in_memory(), limits)) {
            None => Box::pin(self.spawn_read(&self.permits, reader.clone(), read)).await?,
            Some(Err(ReadError::NeedsDisk)) => {
                let read = self.spawn_read(&self.disk_permits, reader.clone(), read);
                let read = Box::pin(tokio::time::timeout(self.disk_reads.timeout(), read));
                read.await.map_err(|_| RpcError::Timeout)??
            }
            Some(answer) => answer,
        };
        self.account(answer.map_err(|error| self.failures.read_error(error))?)
    }

    fn limits(&self) -> Limits {
        let memory = self.local.memory();
        if memory.held(Use::Answers) < BUILT_BYTES_MAX.min(memory.largest_request()) {
            return self.limits;
        }
        Limits { whole_bytes: IN_FLIGHT_BYTES, ..self.limits }
    }

    /// Like [`read`](Self::read), for a small result.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        reader: &Reader,
        is_long: bool,
        read: impl FnOnce(&Reader) -> T + Send + 'static,
    ) -> Result<T, RpcError> {
        if is_long {
            Box::pin(self.spawn_read(&self.permits, reader.clone(), |reader, _| read(reader))).await
        } else {
            Ok(read(reader))
        }
    }

    async fn spawn_read<F, T>(
        &self,
        permits: &Arc<Semaphore>,
        reader: Reader,
        read: F,
    ) -> Result<T, RpcError>
    where
        F: FnOnce(&Reader, Limits) -> T + Send + 'static,
        T: Send + 'static,
    {
        // Acquire the permit before spawning, so that a cancelled call leaves the queue.
        let permit = permits.clone().acquire_owned().await.map_err(|_| RpcError::Stopped)?;
        let limits = self.limits();
        let work = tokio::task::spawn_blocking(move || {
            let answer = read(&reader, limits);
            drop(permit);
            answer
        });
        work.await.map_err(|_| RpcError::Stopped)
    }

    /// Charges the answer to the memory budget until it is sent.
    fn account(&self, answer: mvcc::Answer) -> Result<Answer, RpcError> {
        let mvcc::Answer { revision, body, rest } = answer;
        if let Some(pieces) = rest {
            let held = self.local.memory().reserve(Use::Answers, IN_FLIGHT_BYTES)?;
            let rest = Rest::new(pieces, self.disk_reads.clone(), held);
            return Ok(Answer { rest: Some(Box::new(rest)), ..Answer::at(revision, body) });
        }
        if body.len() <= SMALL_BYTES {
            return Ok(Answer::at(revision, body));
        }
        let held = self.local.memory().reserve(Use::Answers, body.len())?;
        Ok(Answer::at(revision, Bytes::from_owner(Held { body, _held: held })))
    }
}

/// The body of an answer, counted in the budget until the last reference to it is gone.
struct Held {
    body: Vec<u8>,
    _held: Reservation,
}

impl AsRef<[u8]> for Held {
    fn as_ref(&self) -> &[u8] {
        &self.body
    }
}
