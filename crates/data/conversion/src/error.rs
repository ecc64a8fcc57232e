//! Errors of conversions.

use std::io;
use std::path::{Path, PathBuf};

use retcd_state_machine::backend::Failure;
use retcd_state_machine::v2;

use crate::Version;

/// Why a database or data dir was not converted.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("cannot {operation} {}: {source}", path.display())]
    Io { operation: &'static str, path: PathBuf, source: io::Error },

    #[error(transparent)]
    Backend(#[from] retcd_storage::backend::Error),

    #[error(transparent)]
    Failure(#[from] Failure),

    #[error(transparent)]
    DataDir(#[from] retcd_storage::data_dir::Error),

    #[error(transparent)]
    Wal(#[from] retcd_storage::wal::Error),

    #[error(transparent)]
    Snapshot(#[from] retcd_storage::snapshot::Error),

    #[error("cannot write the database: {0}")]
    Write(#[from] retcd_bbolt::Error),

    #[error("the database is damaged: {0}")]
    Damaged(#[from] retcd_bbolt::Fault),

    #[error("the database is damaged: an entry of bucket {bucket} {reason}")]
    Entry { bucket: &'static str, reason: &'static str },

    #[error("log entry {index} is damaged: {source}")]
    LogEntry { index: u64, source: prost::DecodeError },

    #[error(
        "{} was written by etcd before 3.5 and cannot be joined with a log: start retcd on a copy of the newest data dir with \
         --force-new-cluster",
        path.display()
    )]
    TooOld { path: PathBuf },

    #[error("the data or the log has {}. {}", v2::describe(path), v2::ADVICE)]
    V2Keys { path: String },

    #[error(
        "log entry {index} sets a password in the way of etcd 3.4, and is not in the database yet: start etcd 3.4, put any key, and \
         stop it with SIGTERM"
    )]
    PlainPassword { index: u64 },

    #[error(
        "the directories contradict each other: they are from before and after a restore, or of two clusters with the same names and \
         URLs. Name those of one cluster only"
    )]
    OtherHistory,

    #[error("{} is missing, or its header is damaged", path.display())]
    NoDatabase { path: PathBuf },

    #[error("{} has neither a database nor a log", dir.display())]
    NoDataDir { dir: PathBuf },

    #[error(
        "{} belongs to cluster {other:x}, but an earlier directory to cluster {first:x}: name those of one cluster only",
        dir.display()
    )]
    OtherCluster { dir: PathBuf, first: u64, other: u64 },

    #[error(
        "{} has storage version {version}, this program knows those up to {known}",
        path.display()
    )]
    TooNew { path: PathBuf, version: String, known: Version },

    #[error("revision {revision} cannot be increased beyond {max}: lower --bump-revision")]
    Bump { revision: i64, max: i64 },

    #[error("{} is etcd's own database already", path.display())]
    NothingToExport { path: PathBuf },

    #[error("cannot export for etcd {version}: {obstacle}")]
    RollbackClosed { version: Version, obstacle: crate::Obstacle },

    #[error("`etcdutl export --in-place` was interrupted in {}: repeat it, with the same --wal-dir", dir.display())]
    InterruptedExport { dir: PathBuf },

    #[error("the log in {} is not replaced, because {reason}: check --wal-dir, or use --output-dir", dir.display())]
    ForeignLog { dir: PathBuf, reason: &'static str },

    #[error("the log in {} is not this member's current one, because {reason}: check --wal-dir", dir.display())]
    WrongLog { dir: PathBuf, reason: &'static str },

    #[error("{} changes faster than it can be read: use a copy or a snapshot", path.display())]
    Changing { path: PathBuf },

    #[error("an arbiter holds no keys")]
    Arbiter,

    #[error("{}: no entry was applied yet", path.display())]
    Empty { path: PathBuf },

    #[error(
        "the log in {} begins after entry {applied}, which is the last one in the database: start and stop the member once",
        dir.display()
    )]
    Gap { dir: PathBuf, applied: u64 },

    #[error(
        "the log in {} ends at entry {last}, but the database has entry {applied}, so etcd could vote against acknowledged \
         writes: check --wal-dir, or replace the member. If the cluster is lost, export the result of `etcdutl recover`",
        dir.display()
    )]
    LogBehind { dir: PathBuf, last: u64, applied: u64 },

    #[error(
        "the log in {} is cut off or older than the database, so the member's last writes may be \
         missing: check --wal-dir, replace the member, or continue without them with \
         --accept-data-loss",
        dir.display()
    )]
    LogEndLost { dir: PathBuf },

    #[error(
        "the log in {} has a --force-new-cluster that is not in the database yet: start and stop \
         the member once",
        dir.display()
    )]
    UnappliedBump { dir: PathBuf },

    #[error(
        "the log in {} has entries newer than the database that need etcd {needed}, which is above {target}: start and stop the \
         member once",
        dir.display()
    )]
    NewerEntries { dir: PathBuf, needed: String, target: String },
}

impl Error {
    /// Whether a file was read, and does not have what was written to it.
    pub(crate) fn is_damage(&self) -> bool {
        match self {
            Error::Damaged(_) | Error::Entry { .. } => true,
            Error::Backend(error) => error.is_damage(),
            Error::Failure(failure) => failure.is_damage,
            _ => false,
        }
    }

    pub(crate) fn io(operation: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self {
        let path = path.to_path_buf();
        move |source| Error::Io { operation, path, source }
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        match error {
            Error::Failure(failure) => failure,
            Error::Backend(error) => error.into(),
            error => Failure::new(error.to_string()).with_damage(error.is_damage()),
        }
    }
}
