//! Commit path of a member: all ordering and durability decisions, without threads, sockets or timers.
//!
//! ```text
//!            any thread                    one thread at a time                     another one
//!  Replica: messages, ticks, reads     CommitLoop: a turn                      DatabaseWriter
//!       │                              log ◄── write, sync                           │
//!       │   Raft, locked for           requests ─► Raft ─► committed entries         │
//!       └──────────────────────────────────────►   │                                 │
//!                                      answers ◄── apply ──► state in memory ──► batches ─► database
//!                                                                                └──► Raft snapshots ─► log
//! ```
//!
//! The server drives this with threads, the simulation with a seed: both implement [`Environment`], [`CommitEnvironment`]
//! and [`DatabaseEnvironment`]. So what is simulated is what ships.
//!
//! Invariants
//! - **Votes and acknowledgements are sent after their sync.** An output is reported to Raft as persisted only when it is
//!   durable.
//! - **A write is answered after its entry was applied**, and watchers are woken with it.
//! - **The log confirms a received database before it is installed**, and a start completes what a crash has interrupted
//!   ([`start`]).
//! - **The database is never ahead of the log.** The state in memory may be, by entries that a quorum of other members has
//!   synced.
//! - **A failure ends the process.** A full disk does not: the write changes nothing and is retried.

pub mod commit_loop;
mod database;
mod disk_problems;
mod environment;
mod failover;
mod leadership;
pub mod leases;
mod log_writer;
mod memory_log;
mod pacing;
mod presence;
mod reads;
pub mod redundancy;
mod renewals;
pub mod replacement;
mod replica;
mod requests;
mod snapshot_message;
pub mod start;

pub use commit_loop::{Apply, CommitLoop, Progress};
pub use database::{Compaction, DatabaseWriter, FLUSH_BYTES_MAX, SnapshotSaved};
pub use disk_problems::DiskProblem;
pub use environment::{
    CommitEnvironment, DatabaseEnvironment, Environment, Install, LogWrite, Outcome,
};
pub use failover::EarlyElection;
pub use leadership::LeaderChanges;
pub use log_writer::{SyncSettings, Write};
pub use presence::{Removal, VacancyRequest};
pub use renewals::{Confirmation, LeaseState};
pub use replica::Replica;
pub use requests::{Backlog, Command, Proposal, Requests, Waiter, data_bytes};
pub use snapshot_message::{Mismatch, with_snapshot};
