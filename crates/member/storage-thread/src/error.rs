//! Errors of exports, imports and the recovery of a database.

use std::io;
use std::path::{Path, PathBuf};

use retcd_state_machine::backend::Failure;
use retcd_storage::fs::is_shortage;

/// Why a database was not exported, imported or recovered.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("cannot {operation} {}: {source}", path.display())]
    Io { operation: &'static str, path: PathBuf, source: io::Error },

    #[error(transparent)]
    Backend(#[from] retcd_storage::backend::Error),

    #[error(transparent)]
    Failure(#[from] Failure),

    #[error("cannot export the database: {0}")]
    Write(#[from] retcd_bbolt::Error),

    #[error("cannot convert the database: {0}")]
    Conversion(#[from] retcd_conversion::Error),

    #[error("the received database breaks off: {0}")]
    Interrupted(#[source] io::Error),

    #[error(
        "the received database holds the state at index {found}, the snapshot is of index {announced}"
    )]
    Old { found: u64, announced: u64 },

    #[error("the received database needs {needed} bytes on this member's disk, {free} are free")]
    DiskFull { needed: u64, free: u64 },

    #[error("a snapshot message names no index")]
    NoIndex,

    #[error("there is nothing to export yet: no entry was applied and written")]
    Empty,

    #[error(transparent)]
    Mismatch(#[from] retcd_replica::Mismatch),

    #[error(
        "failed to find database snapshot file (snap: snapshot file doesn't exist): the database is at index {applied}, \
         but the log begins behind the snapshot of index {snapshot}, and no database of that snapshot was received"
    )]
    Missing { applied: u64, snapshot: u64 },
}

impl Error {
    /// Whether the cause was a lack of disk space or file descriptors, so that a retry may succeed.
    pub(crate) fn is_shortage(&self) -> bool {
        match self {
            Error::Io { source, .. }
            | Error::Conversion(retcd_conversion::Error::Io { source, .. }) => is_shortage(source),
            Error::Backend(error) | Error::Conversion(retcd_conversion::Error::Backend(error)) => {
                error.is_shortage()
            }
            Error::DiskFull { .. } => true,
            Error::Failure(_)
            | Error::Write(_)
            | Error::Conversion(_)
            | Error::Interrupted(_)
            | Error::Old { .. }
            | Error::NoIndex
            | Error::Empty
            | Error::Mismatch(_)
            | Error::Missing { .. } => false,
        }
    }

    /// Whether the error means that the member's own files are damaged.
    pub(crate) fn is_damage(&self) -> bool {
        match self {
            Error::Backend(error) | Error::Conversion(retcd_conversion::Error::Backend(error)) => {
                error.is_damage()
            }
            Error::Failure(failure)
            | Error::Conversion(retcd_conversion::Error::Failure(failure)) => failure.is_damage,
            Error::Missing { .. } => true,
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
            error => {
                let is_damage = error.is_damage();
                Failure::new(error.to_string()).with_damage(is_damage)
            }
        }
    }
}

impl From<Error> for io::Error {
    fn from(error: Error) -> Self {
        match error {
            Error::Io { source, .. } | Error::Interrupted(source) => {
                let kind = source.kind();
                io::Error::new(kind, source)
            }
            error @ (Error::Conversion(
                retcd_conversion::Error::Damaged(_)
                | retcd_conversion::Error::Entry { .. }
                | retcd_conversion::Error::Failure(_),
            )
            | Error::Old { .. }
            | Error::NoIndex) => io::Error::new(io::ErrorKind::InvalidData, error),
            Error::Backend(error)
                if !error.is_shortage()
                    && !matches!(error, retcd_storage::backend::Error::Io { .. }) =>
            {
                io::Error::new(io::ErrorKind::InvalidData, error)
            }
            error => io::Error::other(error),
        }
    }
}
