//! Transfers of keys into a cluster: the planner and the writer of the `kv` commands.
//!
//! ```text
//!   a cluster ─┐ source.rs            plan.rs             writer.rs
//!              ├─► sorted keys ─► compare with the ─► transactions that compare
//!   a file ────┘                  destination         mod revisions
//!                                      └──── report.rs ────┘
//!
//!   deletion.rs  the revision for --before-delete     spool.rs  temporary files, and their sorting
//!   calls.rs     retries
//! ```
//!
//! Invariants
//! - Nothing is written before the whole source is read and the whole plan is made.
//! - A write happens only if its key is unchanged since the command first read the destination.
//!   So every transaction can be repeated.
//! - A plan changes no key that has a lease, and creates no key of a lock or an election.
//! - Memory does not grow with the number of keys, except by one ID per lease with `--leases`.

pub(crate) mod calls;
pub(crate) mod deletion;
pub(crate) mod plan;
pub(crate) mod report;
pub(crate) mod source;
mod spool;
pub(crate) mod writer;

use bytes::Bytes;

/// A key of the source, and later a step of the plan.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct Entry {
    #[prost(bytes = "bytes", tag = "1")]
    pub(crate) key: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    pub(crate) value: Bytes,
    /// In a step, the lease that the key has afterwards.
    #[prost(int64, tag = "3")]
    pub(crate) lease: i64,
    /// In a step, a positive TTL means that a new lease takes the place of `lease`.
    #[prost(int64, tag = "4")]
    pub(crate) ttl: i64,
    /// In the imported file.
    #[prost(uint64, tag = "5")]
    pub(crate) line: u64,
    #[prost(enumeration = "Action", tag = "6")]
    pub(crate) action: i32,
    /// The mod revision that the key must still have; 0 if it must be absent.
    #[prost(int64, tag = "7")]
    pub(crate) mod_revision: i64,
    /// The lines of a difference, or the reason why the key is not written.
    #[prost(string, repeated, tag = "8")]
    pub(crate) notes: Vec<String>,
}

/// What a step does with its key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, prost::Enumeration)]
#[repr(i32)]
pub(crate) enum Action {
    Create = 0,
    Overwrite = 1,
    Delete = 2,
    /// The value differs, but `--overwrite` is not given.
    Keep = 3,
    /// A lease or a lock is involved.
    Skip = 4,
}

/// A number of keys for each [`Action`].
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Counts([u64; 5]);

impl Counts {
    pub(crate) fn of(&self, action: Action) -> u64 {
        self.0[action as usize]
    }

    fn add(&mut self, action: Action) {
        self.0[action as usize] += 1;
    }

    pub(crate) fn writes(&self) -> u64 {
        self.of(Action::Create) + self.of(Action::Overwrite) + self.of(Action::Delete)
    }
}
