//! Continuous backup: full copies of the database, and the log's entries between them, in a directory or an object store.
//!
//! ```text
//! <location>/<history>/copies/<state>/000000 …, complete    the record stream, in parts; the last object says that all are there
//! <location>/<history>/log/<first>-<last>-<terms>           committed entries with the times at which they were applied
//! ```
//!
//! One member writes: the leader, or another one if the backup stays behind ([`writer`]). Two that write at the same time do no harm:
//! committed entries are the same everywhere, and [`Catalog`] finds a way through objects that overlap. It follows the terms, as Raft
//! does, so a log that was cut off by `--force-new-cluster` is never mixed with the one that went on.
//!
//! A cluster that is created again may have the id of the one before it, and entries at the same places of its log. It begins another
//! [`History`]: a member goes on with the newest one only if its own log has the last entry of that.
//!
//! A restore loads the last copy before the wanted moment and applies the entries after it, by the same state machine as a member
//! ([`restore`]).
//!
//! Every object consists of sections, each compressed, with a checksum, and encrypted if there is a key (`section.rs`). A history is
//! encrypted as a whole: with a key, nothing else is trusted, and who lacks the key writes nothing (`lineage.rs`).
//!
//! A store may lose what it had, or not be the right one: a directory that is not mounted (`place.rs`). So once a minute the writer compares
//! what should be there with the names of what is, and fills a gap with a new copy.

mod catalog;
mod copy;
mod error;
mod inspection;
mod keys;
mod lineage;
mod names;
mod place;
pub mod restore;
mod retry;
mod section;
#[cfg(test)]
mod simulation;
mod store;
mod tail;
mod upkeep;
pub mod writer;

pub use catalog::{Catalog, Copy, LogReader};
pub use error::Error;
pub use keys::Keys;
pub use names::{History, Position};
pub use place::{BackupLocation, invite};
pub use store::Store;
pub use tail::{Batch, Logged, Tail};
