//! Continuous backup: full copies of the database, and the log's entries between them, in a directory or an object store.
//!
//! ```text
//! <location>/<history>/copies/<state>/000000 …, complete    the record stream, in parts; the last object says that all are there
//! <location>/<history>/log/<first>-<last>-<terms>           committed entries and times
//! <location>/<history>/head/latest                          history, progress and a state hash
//! ```
//!
//! One member writes: the leader, or another one if the backup stays behind ([`writer`]). Two
//! members that write at the same time do no harm, since committed entries are the same everywhere.
//!
//! A cluster that is created again, rolled back or cloned has the same ID, but other entries at the
//! same indexes. It gets a directory of its own ([`HistoryName`], `writer/lineage.rs`).
//!
//! The [planner](plan) decides what can be restored. A [restore] loads a copy and applies the
//! entries after it, with the same state machine as a member.
//!
//! Every object consists of sections, each compressed, with a checksum, and encrypted if there is a
//! key (`section.rs`). With a key, nothing unencrypted is trusted. A member without a key begins no
//! history at a location that has an encrypted one (`encryption.rs`).
//!
//! A store may lose what it had, or not be the right one: a directory that is not mounted (`place.rs`). So once a minute the writer compares
//! what should be there with the names of what is, and fills a gap with a new copy.
//!
//! Each layer imports only those below it:
//!
//! | layer | modules |
//! |---|---|
//! | programs' parts | `writer`, `restore` |
//! | decisions | `upkeep`, `bootstrap`, `plan`, `encryption`, `place` |
//! | objects | `copy`, `head`, `log`, `catalog`, `section` |
//! | access | `store`, `pace`, `keys`, `retry` |
//! | vocabulary | `error`, `cause`, `names`, `times` |

mod bootstrap;
mod catalog;
mod cause;
mod copy;
mod encryption;
mod error;
#[doc(hidden)]
pub mod fuzzing;
mod head;
mod history_dir;
mod keys;
mod log;
mod names;
mod pace;
mod place;
pub mod plan;
pub mod restore;
mod retry;
mod section;
#[cfg(test)]
mod simulation;
mod store;
mod times;
mod upkeep;
pub mod writer;

pub use bootstrap::{Identity, check_bootstrap};
pub use catalog::{Catalog, Copy};
pub use error::{Error, Shortfall};
pub use head::{Manifest, Proof, is_running};
pub use keys::Keys;
pub use log::Batch;
pub use names::{HistoryName, Position};
pub use place::{BackupLocation, invite};
pub use store::Store;
pub use times::{Pair, Point, format_time};
pub use writer::{Clocks, Tail};
