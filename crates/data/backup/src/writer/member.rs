//! What the writer needs from its member, and what it reports.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64};
use std::time::Duration;

use parking_lot::Mutex;
use retcd_state_machine::backend::Size;
use retcd_storage::wal::Excerpt;
use tokio::time::Instant;
use tokio_stream::Stream;

use crate::copy::Snapshot;
use crate::upkeep::Retention;
use crate::{Error, Identity, Keys, Manifest, Position, Proof};

#[derive(Debug, Clone)]
pub struct Settings {
    pub identity: Identity,
    pub member_id: u64,
    pub keys: Option<Arc<Keys>>,
    /// Between two copies of the database.
    pub copy_interval: Duration,
    pub retention: Retention,
}

/// What a cluster remembers of its backup at this location.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[expect(clippy::struct_excessive_bools, reason = "any of them may be true")]
pub struct Memory {
    /// A member has a key for it.
    pub is_encrypted: bool,
    /// It had a complete copy of the database.
    pub has_copy: bool,
    /// For this member it was a file system of its own.
    pub was_mounted: bool,
    /// Members have not said yet whether they have a key.
    pub is_partial: bool,
}

/// What the clocks show at one moment, in milliseconds since 1970.
#[derive(Debug, Clone)]
pub struct Clocks {
    pub own_ms: i64,
    /// One for each voter, including this member if it is one. `None` if it is unknown.
    pub voters_ms: Vec<Option<i64>>,
}

/// What the writer needs of its member.
pub trait Member: Send + Sync + 'static {
    fn is_leader(&self) -> bool;

    /// Waits until this member has applied all that its cluster had committed before. Returns false if it can't now.
    fn catch_up(&self) -> impl Future<Output = bool> + Send;

    /// Reads the entries from `after` to `until`, in excerpts of about `bytes`. They begin later if
    /// the WAL was purged, and end early if it cannot be read.
    fn read_wal(
        &self,
        after: u64,
        until: Position,
        bytes: usize,
    ) -> impl Stream<Item = Excerpt> + Send;

    /// Begins to read the database.
    fn snapshot(&self) -> impl Future<Output = Result<Snapshot, Error>> + Send;

    /// Hashes the database.
    fn hash(&self) -> impl Future<Output = Result<Proof, Error>> + Send;

    fn clocks(&self) -> Clocks;

    fn manifest(&self) -> Manifest;

    fn key_count(&self) -> u64;

    fn database_size(&self) -> Size;

    /// As of what this member has applied.
    fn memory(&self) -> Memory;

    /// Lets the cluster remember that this member has seen a complete copy, by a publication.
    fn remember_copy(&self, is_mounted: bool) -> impl Future<Output = ()> + Send;
}

/// What operators see.
#[derive(Debug, Default)]
pub struct Status {
    /// Whether this member writes the backup.
    pub is_writing: AtomicBool,
    pub failures: AtomicU64,
    /// Compressed.
    pub written_bytes: AtomicU64,
    /// The last copy that this member knows of, in milliseconds since 1970; 0 for none.
    pub copied_ms: AtomicI64,
    /// What an operator has to solve.
    pub problem: Mutex<Option<String>>,
    /// When this member has last written the backup, or read it while another member writes.
    pub last_success: Mutex<Option<Instant>>,
    /// The last error since then.
    pub last_error: Mutex<Option<String>>,
}
