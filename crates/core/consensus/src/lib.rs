//! Consensus: Raft as a pure state machine.
//!
//! A [`Node`] is the Raft node of one member. It does no IO, reads no clock and starts no thread: ticks and messages go
//! in, and an [`Output`] comes out with the messages to send, the entries to write and those that are committed. The
//! same calls in the same order give the same outputs, so a whole cluster can be simulated in one thread from one seed.
//!
//! ```text
//!   tick, step, propose, read_index ─▶ ┌──────┐ ─▶ take_messages   to be sent at once, by any thread
//!                                      │ Node │
//!   persisted(number), applied(index)─▶└──────┘ ─▶ take_output     by the one thread that writes the log
//! ```
//!
//! The caller keeps the node behind a lock, which it releases during disk syncs:
//!
//! ```text
//!   lock    output = node.take_output()
//!   unlock  send output.messages; write output.persist; sync if persist.must_sync
//!   lock    node.persisted(output.number)          only now may the rest be sent:
//!   unlock  send output.messages_after_persist
//!           apply output.committed                 (a quorum has them)
//!   lock    node.applied(index)
//! ```
//!
//! Meanwhile other threads may step messages and ticks, and send the messages of [`Node::take_messages`]: heartbeats,
//! appends of a leader and responses to pre-votes never wait for a disk.
//!
//! The algorithm comes from the `raft` crate, called "the library" here. Its types stay private: the interface uses
//! [`raftpb`](retcd_api::raftpb), and `convert.rs` converts between the two. `library.rs` owns the library's `RawNode`.
//!
//! Invariants
//! - an entry is output as committed only when it is durable on a quorum; and on this member, too, unless outputs are taken
//!   while others are being written (`early_apply.rs`);
//! - a message that must survive a crash of its sender (a vote, an accepted append, the first messages of a term) is
//!   sent only after its state was written;
//! - outputs that are being written at the same time belong to one term;
//! - everything random (the election timeouts) comes from [`Config::seed`].

mod arbiter;
mod catch_up;
mod check;
mod commit_notices;
mod config;
mod convert;
mod early_apply;
mod error;
mod eviction;
mod extensions;
mod flow_control;
mod forwarding;
mod initial;
mod invariants;
pub mod journal;
mod library;
mod log;
mod logger;
mod membership;
mod memory_limits;
mod node;
mod output;
mod priority;
mod random;
mod read_index;
mod relay;
mod reports;
mod status;

pub use arbiter::MissingEntries;
pub use catch_up::CatchUp;
pub use commit_notices::Audience;
pub use config::Config;
pub use error::{Error, Refusal};
pub use eviction::EvictedEntries;
pub use extensions::is_relayed;
pub use flow_control::Memory;
pub use initial::{FirstMember, InitialState};
pub use node::Node;
pub use output::{Output, Persist, ReadState, SoftState};
pub use reports::{Pace, Report};
pub use status::{PeerProgress, ProgressState, Role, Status};
