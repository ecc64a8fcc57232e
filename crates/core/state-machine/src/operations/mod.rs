//! Operations on the keys of the store: reads, writes, compaction and hashes.
//!
//! | file | content |
//! |---|---|
//! | `load` | how a start builds the index |
//! | `scan`, `pinned` | walks over the index, and their view of one revision |
//! | `range`, `range_stream`, `txn` | range requests and transactions |
//! | `rest`, `pieces` | large answers, encoded while the client takes them |
//! | `write`, `capacity` | puts and deletes, and whether they fit the limits of their prefixes |
//! | `cost` | how many keys a request visits |
//! | `compaction`, `hash` | deletion of old versions, and the checksum that members compare |

pub(crate) mod capacity;
mod compaction;
pub(crate) mod cost;
mod hash;
pub(crate) mod load;
pub(crate) mod pieces;
pub(crate) mod pinned;
pub(crate) mod range;
mod range_stream;
#[cfg(test)]
mod range_tests;
pub(crate) mod rest;
pub(crate) mod scan;
pub(crate) mod txn;
pub(crate) mod write;

pub use compaction::CompactionStep;
pub use cost::LONG_KEYS;
pub use hash::{OnSlice, hash_all_buckets};
pub use pieces::{Answer, Pieces};
pub use range_stream::{Chunk, RangeStream};
pub use rest::Limits;
