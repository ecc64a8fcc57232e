//! LMDB backend: the state machine's data on disk, one LMDB database per bucket.
//!
//! ```text
//! member/snap/db          the file; only defragment makes it smaller. Some space behind its end is allocated, too
//! member/snap/db-lock     needed to open the file; the list of readers is kept in memory
//! member/snap/db.tmp.*    an incomplete copy; removed at the next start
//! ```
//!
//! LMDB is a copy-on-write B+tree: a commit writes changed pages to free pages, syncs, then writes and syncs one of two
//! meta pages. So a crash at any time leaves the last commit or the one before it, and readers never block the writer.
//! Pages that an old reader may still read cannot be reused, so every transaction ends with its call, except that of a
//! [`Pinned`] state.
//!
//! Each entry has a checksum, which every read verifies. The file's structure is checked before LMDB opens it (`check.rs`).
//!
//! In a large database the values of keys are compressed (`compressed.rs`, `dictionaries.rs`). Callers never see that,
//! nor that entries are encrypted (`rekey.rs`).
//!
//! A database is copied as a record stream: `read.rs` makes it, [`stream`] encodes it, and a [`Loader`] writes the copy.
//!
//! An additional LMDB database (`retcd`) has the version of the file format (`format.rs`), so that newer and foreign files are
//! refused. etcd's own database is a bbolt file, which is recognised and not changed (the crate `conversion` converts
//! it); etcd does not start on an LMDB file.
//!
//! The map is far larger than the file, since address space is free. Under `ulimit -v`, a full map is treated like a full disk.
//!
//! The types of `heed` are used only in this module.

mod check;
mod compressed;
mod copy_compression;
mod crc;
mod defragment;
mod dictionaries;
mod env;
mod file_lock;
mod files;
mod format;
mod key;
mod lmdb;
mod loader;
mod lock_table;
mod pages;
mod pinned;
mod pinned_file;
mod read;
mod read_ahead;
mod record_tree;
mod rekey;
mod reserve;
mod size_estimator;
pub mod stream;
mod sums;
mod training;
mod write;

#[cfg(test)]
mod compression_tests;
#[cfg(test)]
mod copy_tests;
#[cfg(test)]
mod crc_tests;
#[cfg(test)]
mod encryption_tests;
#[cfg(test)]
mod loader_tests;
#[cfg(test)]
mod tests;

pub use format::Format;
pub use lmdb::{Defragmented, LmdbBackend, Options};
pub use loader::Loader;
pub use pinned::Pinned;
pub use pinned_file::PinnedFile;
pub use rekey::Rekeyed;
pub use size_estimator::{SizeEstimate, SizeEstimator};

use std::io;
use std::path::{Path, PathBuf};

use retcd_state_machine::backend::Failure;

use crate::encryption::MissingKey;
use crate::fs::is_shortage;

/// Why the database file cannot be used. Every error except a [shortage](Error::is_shortage) stops the member.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(
        "backend: {} is etcd's own bbolt file, which has to be converted first",
        path.display()
    )]
    IsBbolt { path: PathBuf },

    #[error("backend: {} was not written by this program: it names no format", path.display())]
    Foreign { path: PathBuf },

    #[error(
        "backend: {} has format {found}, this program knows formats up to {known} only",
        path.display()
    )]
    UnknownFormat { path: PathBuf, found: String, known: &'static str },

    #[error("backend: {} {missing}", path.display())]
    MissingKey { path: PathBuf, missing: MissingKey },

    #[error("backend: {} is in use by a running member or another command", path.display())]
    InUse { path: PathBuf },

    #[error("backend: {} is damaged: {reason}", path.display())]
    Damaged { path: PathBuf, reason: String },

    #[error("backend: cannot {operation} {}: {source}", path.display())]
    Io { operation: &'static str, path: PathBuf, source: io::Error },

    #[error("backend: cannot {operation} {}: {source}", path.display())]
    Database { operation: &'static str, path: PathBuf, source: heed::Error },

    #[error("backend: there is no room to {operation} {}: it needs {needed} bytes, {free} are free", path.display())]
    DiskFull { operation: &'static str, path: PathBuf, needed: u64, free: u64 },

    #[error("backend: {} is closed by an earlier failure", path.display())]
    Closed { path: PathBuf },

    #[error("backend: a key of {len} bytes is not a revision, as bucket key requires")]
    RecordKey { len: usize },

    #[error("backend: {} holds a long key that cannot be read", path.display())]
    LongKey { path: PathBuf },

    #[error("backend: the copy of a database cannot be read: {0}")]
    Stream(&'static str),
}

impl Error {
    fn unknown_format(path: &Path, found: &[u8]) -> Self {
        let found = String::from_utf8_lossy(found).into_owned();
        Error::UnknownFormat { path: path.to_path_buf(), found, known: Format::Protected.name() }
    }

    fn not_decompressed(path: &Path, key: &[u8]) -> Self {
        let reason = format!("record {} cannot be decompressed", key.escape_ascii());
        Error::Damaged { path: path.to_path_buf(), reason }
    }

    /// Whether the error means that the file is damaged.
    pub fn is_damage(&self) -> bool {
        use heed::MdbError::{DbsFull, Other, TlsFull, VersionMismatch};
        match self {
            Error::Damaged { .. } | Error::LongKey { .. } | Error::Stream(_) => true,
            // A sector that cannot be read any more.
            Error::Io { operation: "read", source, .. } => source.raw_os_error() == Some(libc::EIO),
            // LMDB trusts its pages, so it reports most damage as a misuse of its API.
            Error::Database { source: heed::Error::Mdb(error), .. } => {
                !self.is_shortage()
                    && !matches!(error, DbsFull | TlsFull | VersionMismatch | Other(_))
            }
            _ => false,
        }
    }

    /// Whether a resource ran out: disk space, address space, file descriptors or reader slots. Nothing has changed, and a
    /// retry may succeed.
    pub fn is_shortage(&self) -> bool {
        use heed::MdbError::{MapFull, ReadersFull, TxnFull};
        match self {
            Error::DiskFull { .. } => true,
            Error::Io { operation, source, .. } => *operation != "sync" && is_shortage(source),
            Error::Database { operation, source: heed::Error::Io(source), .. } => {
                *operation != "sync" && is_shortage(source)
            }
            Error::Database { source: heed::Error::Mdb(error), .. } => {
                matches!(error, MapFull | ReadersFull | TxnFull)
            }
            Error::Database { .. }
            | Error::IsBbolt { .. }
            | Error::InUse { .. }
            | Error::Foreign { .. }
            | Error::UnknownFormat { .. }
            | Error::MissingKey { .. }
            | Error::Damaged { .. }
            | Error::Closed { .. }
            | Error::RecordKey { .. }
            | Error::LongKey { .. }
            | Error::Stream(_) => false,
        }
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        // The failure adds this prefix again.
        let text = error.to_string();
        Failure::new(text.trim_start_matches("backend: ")).with_damage(error.is_damage())
    }
}
