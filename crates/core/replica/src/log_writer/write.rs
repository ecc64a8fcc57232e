//! The writes of a [`LogWriter`]: when one begins, and in which order they count as durable.

use std::time::Duration;

use retcd_api::walpb;
use retcd_mutants::{Mutant, checks_invariants, is_on};
use retcd_state_machine::backend::Failure;
use retcd_storage::wal::{self, BlockWrite, Flushed, WRITES_MAX, Wal};

use super::{Batch, Buffer, LogWriter, Unwritten};
use crate::environment::{CommitEnvironment, LogWrite};

/// A larger write is slow on any disk, so its duration is no evidence of a high latency.
const SMALL_WRITE_BYTES: u64 = 32 << 10;

/// One write of the log, with its sync.
pub struct Write {
    operation: Operation,
    began: Duration,
}

enum Operation {
    /// Owns the log, so no other write runs meanwhile.
    Flush {
        wal: Box<Wal>,
        syncs: bool,
        result: Option<Result<Flushed, wal::Error>>,
    },
    Blocks {
        write: BlockWrite,
        id: u64,
        has_overlapped: bool,
    },
}

impl Write {
    /// Blocks until the disk is done.
    pub fn run(&mut self) {
        match &mut self.operation {
            Operation::Flush { wal, syncs, result } => *result = Some(wal.flush(*syncs)),
            Operation::Blocks { write, .. } => write.run(),
        }
    }
}

/// A block write that is running, or that waits for an earlier one.
pub(super) struct InFlight {
    id: u64,
    batch: Option<Batch>,
    release_to: Option<u64>,
    state: State,
}

#[derive(Clone, Copy)]
enum State {
    Running,
    Refused,
    Done(Report),
}

#[derive(Clone, Copy)]
struct Report {
    flushed: Flushed,
    took: Duration,
    is_synced: bool,
    has_overlapped: bool,
}

/// How a write has ended.
pub(crate) enum Ended {
    /// Nothing new is durable: the disk is full, or an earlier write is still running.
    Pending,
    /// The write succeeded. If it included a received snapshot, that snapshot's database is to be installed.
    Written(Option<walpb::Snapshot>),
}

impl LogWriter {
    pub(crate) fn is_writing(&self) -> bool {
        self.wal.is_none() || !self.in_flight.is_empty()
    }

    /// Whether the running write occupies the thread that began it.
    pub(crate) fn is_writing_inline(&self) -> bool {
        self.wal.is_none() && !self.is_flush_offloaded
    }

    /// Whether syncs are slow enough to be offloaded to other threads.
    pub(crate) fn has_slow_syncs(&self) -> bool {
        self.slow_syncs.is_slow()
    }

    /// Whether the next write is offloaded. The driver itself retries on a full disk, and writes a received snapshot.
    pub(crate) fn offloads(&self) -> bool {
        let has_snapshot = self.queued.first().is_some_and(|it| it.persist.snapshot.is_some());
        self.has_slow_syncs() && !self.is_full && !has_snapshot
    }

    /// Whether a write should begin now. The previous write must be reported to Raft first, or its messages would be delayed.
    pub(crate) fn has_to_write(&self) -> bool {
        let is_due = if self.has_to_sync() {
            self.paced_until.is_none() || !self.offloads()
        } else {
            self.buffer == Buffer::Due
        };
        let may_overlap =
            || self.in_flight.len() < WRITES_MAX && !self.needs_flush && self.offloads();
        let is_free = self.wal.is_some() && (self.in_flight.is_empty() || may_overlap());
        is_due && is_free && self.written.is_none()
    }

    /// Updates the rate limit of syncs. Returns the time until which it delays a write.
    pub(crate) fn pace(&mut self, now: Duration) -> Option<Duration> {
        self.paced_until = self.sync_limit.blocked_until(now);
        self.paced_until.filter(|_| self.has_to_sync())
    }

    fn has_to_sync(&self) -> bool {
        self.needs_flush
            || !self.saved.is_empty()
            || self.batch.is_some()
            || self.queued.iter().any(Unwritten::must_sync)
    }

    /// Buffers all queued records, and returns their write. `None` if they must wait for the writes in flight, or if the disk is too
    /// full for the file of a received snapshot.
    pub(crate) fn begin(
        &mut self,
        environment: &mut impl CommitEnvironment,
    ) -> Result<Option<Write>, Failure> {
        let is_offloaded = self.offloads();
        let syncs =
            self.has_to_sync() && !self.is_unsynced && !is_on(Mutant::AcknowledgeBeforeSync);
        if !self.buffer_all(environment)? {
            return Ok(None);
        }
        let began = environment.now();
        let may_overlap = is_offloaded && syncs && self.may_pad && self.overlap.is_wanted(began);
        let operation = if may_overlap && let Some(write) = self.wal().begin_block_write() {
            let has_overlapped = !self.in_flight.is_empty();
            let id = self.in_flight.back().map_or(0, |last| last.id + 1);
            let (batch, release_to) = (self.batch.take(), self.release_to.take());
            self.in_flight.push_back(InFlight { id, batch, release_to, state: State::Running });
            assert!(self.in_flight.len() <= WRITES_MAX, "a start would take a crash for damage");
            self.buffer = Buffer::Empty;
            Operation::Blocks { write, id, has_overlapped }
        } else if self.in_flight.is_empty() {
            self.is_flush_offloaded = is_offloaded;
            let wal = self.wal.take().expect("one flush at a time");
            Operation::Flush { wal, syncs, result: None }
        } else {
            self.needs_flush = true;
            return Ok(None);
        };
        self.needs_flush = false;
        if is_offloaded && syncs {
            self.sync_limit.record(began);
            self.pace(began);
        }
        Ok(Some(Write { operation, began }))
    }

    pub(crate) fn end(
        &mut self,
        write: Write,
        environment: &mut impl CommitEnvironment,
    ) -> Result<Ended, Failure> {
        let failed = |error| Failure::because("write the log", error);
        let took = environment.now().saturating_sub(write.began);
        let ended = match write.operation {
            Operation::Flush { wal, syncs, result } => {
                self.wal = Some(wal);
                let result = result.expect("a write is run before it ends");
                let is_full = result.as_ref().is_err_and(wal::Error::is_shortage);
                // Only an unwritten output marks the log as full. Other records can wait for the next entries.
                if self.batch.is_some() {
                    self.is_full = is_full;
                    environment.set_log_full(is_full);
                }
                if is_full {
                    Ended::Pending
                } else {
                    let flushed = result.map_err(failed)?;
                    let report = Report { flushed, took, is_synced: syncs, has_overlapped: false };
                    self.end_flush(report, environment)
                }
            }
            Operation::Blocks { write, id, has_overlapped } => {
                let flushed = self.wal().end_block_write(write).map_err(failed)?;
                let done = |flushed| {
                    State::Done(Report { flushed, took, is_synced: true, has_overlapped })
                };
                let is_own =
                    |it: &&mut InFlight| it.id == id || is_on(Mutant::AcknowledgeOutOfOrder);
                let own = self.in_flight.iter_mut().find(is_own).expect("the write is in flight");
                own.state = flushed.map_or(State::Refused, done);
                self.retire_block_writes(environment)
            }
        };
        self.skip_sync()?;
        Ok(ended)
    }

    fn end_flush(&mut self, report: Report, environment: &mut impl CommitEnvironment) -> Ended {
        self.buffer = Buffer::Empty;
        self.wal().separate();
        let is_durable = report.is_synced || self.is_unsynced;
        let (batch, release_to) = (self.batch.take(), self.release_to.take_if(|_| is_durable));
        if checks_invariants() && batch.is_some() {
            assert!(is_durable, "outputs count as written only after a sync");
        }
        let snapshot = batch.as_ref().and_then(|batch| batch.snapshot.clone());
        self.retire(batch, release_to, report, environment);
        Ended::Written(snapshot)
    }

    /// Retires the completed writes that no incomplete write precedes.
    fn retire_block_writes(&mut self, environment: &mut impl CommitEnvironment) -> Ended {
        let mut ended = Ended::Pending;
        while let Some(&InFlight { state: State::Done(report), .. }) = self.in_flight.front() {
            let first = self.in_flight.pop_front().expect("it was just inspected");
            self.retire(first.batch, first.release_to, report, environment);
            ended = Ended::Written(None);
        }
        if !self.in_flight.iter().any(|it| matches!(it.state, State::Running)) {
            // Only a refused write and its successors are left. They are durable after the flush that repeats it.
            while let Some(last) = self.in_flight.pop_back() {
                self.batch = Batch::concat(last.batch, self.batch.take());
                self.release_to = self.release_to.or(last.release_to);
                self.needs_flush = true;
            }
        }
        ended
    }

    /// Reports a write that is complete, as are all writes before it.
    fn retire(
        &mut self,
        batch: Option<Batch>,
        release_to: Option<u64>,
        report: Report,
        environment: &mut impl CommitEnvironment,
    ) {
        let Report { flushed, took, is_synced, has_overlapped } = report;
        if let Some(index) = release_to {
            self.release(index);
        }
        if is_synced {
            self.slow_syncs.record(took, flushed.bytes > SMALL_WRITE_BYTES);
            self.overlap.record_write(took, has_overlapped, environment.now());
        }
        self.took = batch.as_ref().map(|_| took).or(self.took);
        environment.log_written(LogWrite {
            entries: batch.as_ref().map_or(&[], |batch| &batch.entries),
            snapshot_index: batch.as_ref().and_then(|batch| Some(batch.snapshot.as_ref()?.index)),
            bytes: flushed.bytes,
            took,
            sync_took: is_synced.then_some(flushed.sync_took),
            has_overlapped,
            has_slow_syncs: self.has_slow_syncs(),
        });
        self.written = Batch::concat(self.written.take(), batch);
    }
}
