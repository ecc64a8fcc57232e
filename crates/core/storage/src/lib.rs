//! Storage: data dir, write-ahead log, snapshot files and database. All calls are blocking.
//!
//! ```text
//! <data-dir>/member/wal/    segments of the log           wal/         makes writes durable
//! <data-dir>/member/snap/   *.snap: Raft snapshots        snapshot.rs  allow to delete old segments
//!                           db: the state machine's data  backend/     lags behind the log
//! ```
//!
//! The three parts are independent. The log and the snapshot files use a small file system interface ([`fs`]), with a real
//! implementation and a simulated one that loses unsynced writes in a crash. A failed sync is never retried: the content of the
//! disk is unknown after it, so the caller must end the process and read everything again. An operation that failed on a full
//! disk has changed nothing, and may be retried. With keys, all three use [`encryption`].

pub mod backend;
pub mod data_dir;
pub mod directories;
pub mod encryption;
pub mod fs;
pub mod new_data_dir;
pub mod progress_log;
pub mod snapshot;
mod sys;
pub mod wal;
