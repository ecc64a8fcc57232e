//! Large reads: runs them off the client thread, and streams their answers.
//!
//! A read that visits many keys runs on a blocking thread, a few at a time, so that it does not stall the client thread. An answer
//! above [`WHOLE_BYTES`] is not built in memory: its length is sent first, and its pieces are read from the store when the
//! connection can send more ([`retcd_state_machine::operations::Pieces`]).
//!
//! A read reserves its memory before it takes records from the disk. If the budget is used up, the
//! call waits and holds nothing, and then reads again.

use std::sync::Arc;

use bytes::Bytes;
use retcd_api::error::RpcError;
use retcd_http_server::memory_budget::{Reservation, SMALL_BYTES, Use};
use retcd_state_machine::operations::{self, LONG_KEYS, Limits};
use retcd_state_machine::{ReadError, Reader};
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout};

use super::Answer;
use super::answer::Rest;
use crate::node::{DiskReads, Failures, LocalMember};

/// Answers up to this size are built in one piece, which is cheaper than streaming.
const WHOLE_BYTES: usize = 4 << 20;
const PIECE_BYTES: usize = 64 << 10;
/// The memory of a streamed answer besides its largest record: a few pieces in a buffer.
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
}

impl LargeAnswers {
    pub(crate) fn new(
        local: Arc<LocalMember>,
        failures: Arc<Failures>,
        disk_reads: Arc<DiskReads>,
    ) -> Self {
        let processors = std::thread::available_parallelism().map_or(1, usize::from);
        LargeAnswers {
            permits: Arc::new(Semaphore::new(processors.max(2))),
            disk_permits: Arc::new(Semaphore::new(processors.max(4))),
            local,
            failures,
            disk_reads,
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
        F: Fn(&Reader, Limits) -> Result<operations::Answer, ReadError> + Send + Sync + 'static,
    {
        let mut needed = 0;
        if keys <= LONG_KEYS {
            match self.conclude(read(self.disk_reads.in_memory(), self.limits(0)), None)? {
                Attempt::Answered(answer) => return Ok(answer),
                Attempt::Needs(bytes) => needed = bytes,
            }
        }
        Box::pin(self.reserve_and_read(reader, keys, needed, Arc::new(read))).await
    }

    /// Repeats the read until its reservation suffices. Writes may enlarge the answer meanwhile.
    async fn reserve_and_read<F>(
        &self,
        reader: &Reader,
        keys: u64,
        mut needed: usize,
        read: Arc<F>,
    ) -> Result<Answer, RpcError>
    where
        F: Fn(&Reader, Limits) -> Result<operations::Answer, ReadError> + Send + Sync + 'static,
    {
        let (memory, time_limit) = (self.local.memory(), self.disk_reads.timeout());
        let mut deadline = None;
        loop {
            let mut held = None;
            if needed > SMALL_BYTES {
                let deadline = *deadline.get_or_insert_with(|| Instant::now() + time_limit);
                held = Some(memory.wait_for(Use::Reads, needed, deadline).await?);
            }
            let (read, reader, limits) = (read.clone(), reader.clone(), self.limits(needed));
            // The work owns the reservation, because it continues if the call is cancelled.
            let work = move || (read(&reader, limits), held);
            let (result, held) = if keys <= LONG_STORED_KEYS {
                self.disk_reads.run(time_limit, work).await?
            } else if keys <= LONG_KEYS {
                let work = timeout(time_limit, spawn(&self.disk_permits, work));
                work.await.map_err(|_| RpcError::Timeout)??
            } else {
                spawn(&self.permits, work).await?
            };
            match self.conclude(result, held)? {
                Attempt::Answered(answer) => return Ok(answer),
                // A transaction reports only its ranges so far. Doubling bounds the attempts.
                Attempt::Needs(bytes) => needed = bytes.max(WHOLE_BYTES.min(2 * needed)),
            }
        }
    }

    /// The limits of a read that has reserved these bytes.
    fn limits(&self, reserved: usize) -> Limits {
        let memory = self.local.memory();
        let has_space = memory.held(Use::Answers) < BUILT_BYTES_MAX.min(memory.largest_request());
        let built_bytes = if has_space { WHOLE_BYTES } else { IN_FLIGHT_BYTES };
        Limits {
            whole_bytes: reserved.clamp(built_bytes, WHOLE_BYTES),
            piece_bytes: PIECE_BYTES,
            held_bytes: reserved.max(SMALL_BYTES),
        }
    }

    /// Builds an answer that needs about `bytes` on the way, once the memory is available.
    pub(crate) async fn build(
        &self,
        bytes: u64,
        build: impl Future<Output = Result<Answer, RpcError>>,
    ) -> Result<Answer, RpcError> {
        let memory = self.local.memory();
        let bytes = as_size(bytes).min(memory.largest_request());
        if bytes <= SMALL_BYTES {
            return build.await;
        }
        let deadline = Instant::now() + self.disk_reads.timeout();
        let _building = memory.wait_for(Use::Reads, bytes, deadline).await?;
        let answer = build.await?;
        let held = memory.take(Use::Answers, answer.body.len());
        Ok(Answer { body: counted(answer.body, held), ..answer })
    }

    /// Like [`read`](Self::read), for a small result.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        reader: &Reader,
        is_long: bool,
        read: impl FnOnce(&Reader) -> T + Send + 'static,
    ) -> Result<T, RpcError> {
        if !is_long {
            return Ok(read(reader));
        }
        let reader = reader.clone();
        Box::pin(spawn(&self.permits, move || read(&reader))).await
    }

    /// Charges the answer to the memory budget until it is sent. An answer that does not fit is
    /// dropped. `held` is the reservation of the read.
    fn conclude(
        &self,
        result: Result<operations::Answer, ReadError>,
        held: Option<Reservation>,
    ) -> Result<Attempt, RpcError> {
        let memory = self.local.memory();
        let operations::Answer { revision, body, rest } = match result {
            Ok(answer) => answer,
            Err(ReadError::NeedsDisk) => return Ok(Attempt::Needs(0)),
            Err(ReadError::TooLarge(bytes)) if as_size(bytes) <= memory.limit() / 2 => {
                return Ok(Attempt::Needs(as_size(bytes)));
            }
            Err(error) => return Err(self.failures.read_error(error)),
        };
        if rest.is_none() && body.len() <= SMALL_BYTES {
            return Ok(Attempt::Answered(Answer::at(revision, body)));
        }
        let streamed = rest.as_ref().map_or(0, |pieces| {
            as_size(pieces.remaining()).min(IN_FLIGHT_BYTES + as_size(pieces.record_bytes_max()))
        });
        let bytes = body.len() + streamed;
        let held = match held {
            Some(held) => held.exchange(Use::Answers, bytes),
            None => memory.reserve(Use::Answers, bytes).ok(),
        };
        let Some(held) = held else { return Ok(Attempt::Needs(bytes)) };
        Ok(Attempt::Answered(match rest {
            Some(pieces) => {
                let rest = Rest::new(pieces, self.disk_reads.clone(), held);
                Answer { rest: Some(Box::new(rest)), ..Answer::at(revision, body) }
            }
            None => Answer::at(revision, counted(body, held)),
        }))
    }
}

/// The result of one read.
enum Attempt {
    Answered(Answer),
    /// The read must be repeated with access to the disk, and with a reservation of these bytes.
    Needs(usize),
}

/// Runs `work` on a blocking thread.
async fn spawn<T: Send + 'static>(
    permits: &Arc<Semaphore>,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, RpcError> {
    // Acquire the permit before spawning, so that a cancelled call leaves the queue.
    let permit = permits.clone().acquire_owned().await.map_err(|_| RpcError::Stopped)?;
    let work = tokio::task::spawn_blocking(move || {
        let _permit = permit;
        work()
    });
    work.await.map_err(|_| RpcError::Stopped)
}

fn as_size(bytes: u64) -> usize {
    usize::try_from(bytes).unwrap_or(usize::MAX)
}

/// The body of an answer, counted in the budget until the last reference to it is gone.
pub(crate) fn counted(body: impl Into<Bytes>, held: Reservation) -> Bytes {
    Bytes::from_owner(Held { body: body.into(), _held: held })
}

struct Held {
    body: Bytes,
    _held: Reservation,
}

impl AsRef<[u8]> for Held {
    fn as_ref(&self) -> &[u8] {
        &self.body
    }
}
