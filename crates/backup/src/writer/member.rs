//! What the writer needs from its member, and what it reports.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64};
use std::time::Duration;

use parking_lot::Mutex;
use retcd_state_machine::backend::Size;

use super::tail::Logged;
use crate::copy::Snapshot;
use crate::upkeep::Retention;
use crate::{Error, Keys, Manifest, Proof};

#[derive(Debug, Clone)]
pub struct Settings {
    pub cluster_id: u64,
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

    /// An entry of its log, if it is still in memory.
    fn entry(&self, index: u64) -> Option<Logged>;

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
    /// The last error, until a turn without one.
    pub last_error: Mutex<Option<String>>,
}
