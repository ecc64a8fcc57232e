//! Transfers of keys into a cluster: the sources, the planner and the writer of the `kv` commands.
//!
//! ```text
//!   a cluster or a file ── source.rs ─┐        plan.rs           checks.rs, writer.rs
//!                                     ├─► compare the sorted ─► transactions that
//!   changes.rs ─┬───────── revert.rs ─┘   keys with the         compare mod revisions
//!   the history └─► log.rs                destination
//!                                                └──── report.rs ────┘
//!
//!   calls.rs  retries     revisions.rs  sets of revisions     spool.rs  temporary files, sorting
//! ```
//!
//! Invariants
//! - Nothing is written before the whole source is read and the whole plan is made.
//! - A write happens only if its key is unchanged since the command first read the destination.
//!   So every transaction can be repeated.
//! - A plan changes no key that has a lease, and creates no key of a lock or an election.
//! - An undo has only revisions that a response has confirmed as the run's own.
//! - Memory does not grow with the number of keys, except by one ID per lease with `--leases`, and
//!   by the largest revision that is read from etcd's history.

pub(crate) mod calls;
pub(crate) mod changes;
pub(crate) mod checks;
pub(crate) mod log;
pub(crate) mod plan;
pub(crate) mod report;
pub(crate) mod revert;
pub(crate) mod revisions;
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
    /// In a revert, another revision that is known to have changed the key since; otherwise 0.
    #[prost(int64, tag = "9")]
    pub(crate) changed_at: i64,
    /// In a revert, whether the key had a lease before and after each reverted change.
    #[prost(bool, tag = "10")]
    pub(crate) is_leased: bool,
    /// In a step that overwrites, the size of the key and its current value.
    #[prost(uint64, tag = "11")]
    pub(crate) replaced_bytes: u64,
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
    /// A change that cannot be reverted, usually because the key has changed since.
    Conflict = 5,
}

/// A number of keys for each [`Action`].
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Counts([u64; 6]);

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

/// Shortens `prefix` to what it shares with `key`.
fn keep_common(prefix: &mut Vec<u8>, key: &[u8]) {
    prefix.truncate(prefix.iter().zip(key).take_while(|(one, other)| one == other).count());
}

/// The part up to and including the last slash.
pub(crate) fn directory(key: &[u8]) -> &[u8] {
    &key[..key.iter().rposition(|byte| *byte == b'/').map_or(0, |at| at + 1)]
}

pub(crate) fn ends_in_separator(prefix: &[u8]) -> bool {
    prefix.last().is_some_and(u8::is_ascii_punctuation)
}
