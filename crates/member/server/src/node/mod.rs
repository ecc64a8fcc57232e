//! The node: Raft, the write path from a proposal to its answer, and linearizable reads.
//!
//! ```text
//!  client threads (one runtime each)            commit thread                      storage thread
//!  ─────────────────────────────────            ─────────────                      ──────────────
//!  propose ─► proposals ──── all that waits ──► one Raft proposal
//!                                               one write, one fdatasync (WAL)
//!                                               committed entries ─► apply ──────► dirty records, every second
//!  answers ◄─ mailbox ◄──── one wake a batch ── outcomes                           or 16 MiB, in transactions
//!  watchers ◄─ mailbox ◄─── "there is more" ──┘                                    compaction, hashes, snapshots
//! ```
//!
//! - What happens in which order is decided by the crate [`retcd_replica`], which knows no threads; [`environment`]
//!   connects it with the rest.
//! - The **commit loop** ([`committer`]) is the only writer of the log and of the state machine. Under load the commit thread runs
//!   it; otherwise the [scheduler](retcd_commit_scheduler) chooses a client thread or the background thread.
//! - The **Raft node** has a lock that is never held during disk I/O, so ticks and messages of peers ([`peers`]) do not
//!   wait for the disk.
//! - The **storage thread** ([`retcd_storage_thread`]) writes the applied state to the database later.
//!   Clients wait for it only in requests about storage itself.
//! - **Reads** run on the client's thread against the shared state; with other voters, they first obtain a read index that
//!   must be applied ([`reads`]).
//!
//! The rest of the server uses the node through small handles, which [`Node`] lists.
//!
//! Order: an answer leaves after its entry was applied, that is after a quorum synced it. Watchers are woken with the answers
//! of the same batch, not later. A local failure ([`fail`](Failures::fail)) halts the member: acknowledged writes are in the
//! log, and the next start replays them.

pub(crate) mod arbiter;
pub(crate) mod background_commit;
pub(crate) mod catch_up;
mod channels;
mod clients;
mod coarse_clock;
mod commit_environment;
pub(crate) mod committer;
mod database;
pub(crate) mod disk_jobs;
mod disk_reads;
mod environment;
mod failure;
mod handle;
pub(crate) mod history_mark;
mod inline_commit;
pub(crate) mod leader_requests;
mod leadership;
mod local_member;
pub(crate) mod mailbox;
mod membership;
pub(crate) mod memory_account;
mod nospace_alarm;
mod other_history;
mod parked_runtime;
pub(crate) mod peers;
pub(crate) mod proposals;
mod proposer;
mod reads;
mod renewals;
mod request;
pub(crate) mod response_memory;
mod short_timer;
mod slow_reads;
mod status;
pub(crate) mod ticks;

pub(crate) use channels::enter_runtime;
pub(crate) use database::Database;
pub(crate) use disk_reads::DiskReads;
pub(crate) use failure::Failures;
pub(crate) use handle::Node;
pub(crate) use local_member::{LocalMember, NodeSettings};
pub(crate) use membership::Membership;
pub(crate) use parked_runtime::{ParkedRuntime, ThreadState};
pub(crate) use proposer::Proposer;
pub(crate) use reads::Reads;
pub(crate) use request::{Extended, Request};
pub(crate) use status::Status;
