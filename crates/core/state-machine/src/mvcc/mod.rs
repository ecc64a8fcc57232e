//! MVCC: keys with all their versions.
//!
//! | file | content |
//! |---|---|
//! | `revision`, `record`, `kv`, `key_range` | basic types: a revision, one change, its encoding, a range of keys |
//! | `index`, `load` | the versions of each key, and how a start finds them |
//! | `tail` | the newest changes, for watches and flushes |
//! | `scan`, `range`, `range_stream`, `txn` | range requests and transactions |
//! | `pieces` | large answers, encoded while the client takes them |
//! | `write` | puts and deletes |
//! | `compaction`, `hash` | deletion of old versions, and the checksum that members compare |
//! | `stored_record`, `block_sums`, `runs`, `crc` | how that checksum is computed without reading all values again |

mod block_sums;
mod compaction;
pub(crate) mod cost;
mod crc;
mod hash;
pub(crate) mod index;
mod key_range;
pub(crate) mod kv;
pub(crate) mod load;
pub(crate) mod pieces;
pub(crate) mod range;
pub(crate) mod range_stream;
#[cfg(test)]
mod range_tests;
mod record;
mod revision;
pub(crate) mod runs;
pub(crate) mod scan;
mod stored_record;
pub(crate) mod tail;
pub(crate) mod txn;
pub(crate) mod write;

pub use compaction::CompactionStep;
pub(crate) use compaction::Compactions;
pub use cost::LONG_KEYS;
pub(crate) use hash::Hashes;
pub use hash::{HashKv, OnSlice, hash_all_buckets};
pub use key_range::{End, KeyRange};
pub use kv::KeyValue;
pub use pieces::{Answer, Limits, Pieces};
pub use range_stream::{Chunk, RangeStream};
pub use record::{Record, encoded_key};
pub use revision::{RecordKey, Revision};
pub(crate) use stored_record::verify_slice;
