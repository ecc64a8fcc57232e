//! State machine: computes keys, leases, users, members and alarms from the log. Pure: the same entries give the same
//! state and the same responses on every member, without IO.
//!
//! ```text
//!  commit thread          client threads, watch hub        storage thread
//!  StateMachine::apply    Reader::range, records, …        Reader::take_flush, compaction_step, evict
//!        │ write lock,          │ read lock,                     │ either lock,
//!        ▼ a batch of entries   ▼ a few hundred keys             ▼ a slice
//!  ┌───────────────────────────────────────────────────────────────────────┐
//!  │ Store    index: key → newest version, value, older versions           │
//!  │          tail: the newest records, not on disk yet or lately flushed  │
//!  │          pending: changes of the small buckets, marks to cut a flush  │
//!  │          members, alarms, users, compactions                          │
//!  └───────────────────────────────────────────────────────────────────────┘
//!                          ▲ values not in memory          │ one batch up to one applied entry
//!                          └────────── Backend ◄───────────┘
//! ```
//!
//! A write is durable once it is in the log. The backend lags behind the log and always holds the state after some
//! entry, together with that entry's index, so replay begins there and applies nothing twice.
//!
//! | module | content |
//! |---|---|
//! | `machine`, `apply`, `open` | the writer: opens the state and applies entries |
//! | `reader`, `cache`, `state_hash` | reads from any thread, and the work of the storage thread |
//! | `operations` | ranges, transactions, writes, compaction, hashes |
//! | `shared`, `store_lock`, `store` | the state in memory, and its locks |
//! | `config`, `outcome` | settings, and the results of entries and reads |
//! | `auth`, `inventory` | users, roles, permissions, tokens; what an entry has changed of them |
//! | `lease`, `watch` | leases and their expiry; watchers and the delivery of events |
//! | `check`, `rejection` | validation of requests, and every reason for a refusal |
//! | `cluster`, `rules`, `alarm` | members and the cluster version; by which rules they compute; alarms |
//! | `etcd_release` | how etcd 3.5 and 3.6 apply entries |
//! | `entry`, `member_history`, `v2` | decoding of entries; the members according to a log of etcd; the v2 API |
//! | `stamps`, `limits` | when and by whom revisions were written; how much users and prefixes may use |
//! | `history`, `bump` | which history the state belongs to; how far a restore raises the revision |
//! | `backup` | what the cluster remembers of its continuous backup |
//! | `flush` | changes that are not on disk yet |
//! | `mvcc`, `revision` | keys with their versions |
//! | `backend`, `schema` | the interface to the database, and its buckets |
//!
//! Invariants
//! - **Nothing local decides a response.** Ids, times and tokens are chosen before the proposal and are part of it.
//!   The exception is an entry of an [older etcd](EtcdRelease), which does not name its release.
//! - **A read sees one revision**, however many slices it takes; if that revision is compacted meanwhile, the read
//!   fails.
//! - **Data that is not on disk is never dropped from memory.**
//! - **A rejection has changed nothing**, with the one exception that etcd makes: a write over the quota is done.

mod alarm;
mod apply;
pub mod auth;
pub mod backend;
pub mod backup;
pub mod bump;
mod cache;
mod cache_cursors;
pub mod check;
pub mod cluster;
mod config;
mod durable;
mod edit;
pub mod entry;
mod etcd_release;
mod failure;
mod flush;
pub mod history;
pub mod inventory;
pub mod lease;
pub mod limits;
pub mod machine;
pub mod member_history;
mod memory;
pub mod mvcc;
mod open;
pub mod operations;
mod outcome;
pub mod reader;
mod recent_reads;
pub mod rejection;
mod response_size;
mod revision;
pub mod rules;
pub mod schema;
mod shared;
pub mod stamps;
pub mod state_hash;
mod store;
mod store_lock;
pub mod v2;
pub mod watch;

pub use apply::LongEntry;
pub use config::Config;
pub use durable::DurableState;
pub use etcd_release::EtcdRelease;
pub use flush::Flush;
pub use machine::StateMachine;
pub use outcome::{Applied, ReadError, Response};
pub use reader::Reader;
pub use reader::growth::Growth;
pub use rejection::Rejection;
pub use store::{Census, Tally};
pub use store_lock::NoStoreLock;
