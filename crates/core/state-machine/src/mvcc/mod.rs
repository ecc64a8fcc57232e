//! MVCC: the data structures that hold keys with all their versions. [`crate::operations`] reads
//! and changes them.
//!
//! | file | content |
//! |---|---|
//! | `record`, `kv`, `key_range` | basic types: one change, its encoding, a range of keys |
//! | `index` | the versions of each key |
//! | `tail` | the newest changes, for watches and flushes |
//! | `compaction_queue`, `holds` | unfinished compactions, and the reads that delay them |
//! | `recent_hashes` | the checksums that members compare |
//! | `stored_record`, `block_sums`, `runs`, `crc` | how a checksum avoids reading all values again |

pub(crate) mod block_sums;
pub(crate) mod compaction_queue;
pub(crate) mod crc;
pub(crate) mod holds;
pub(crate) mod index;
mod key_range;
pub(crate) mod kv;
pub(crate) mod recent_hashes;
mod record;
pub(crate) mod runs;
pub(crate) mod stored_record;
pub(crate) mod tail;

pub(crate) use compaction_queue::Compactions;
pub use key_range::{End, KeyRange};
pub use kv::KeyValue;
pub use recent_hashes::HashKv;
pub(crate) use recent_hashes::Hashes;
pub use record::{Record, encoded_key};
pub(crate) use stored_record::verify_slice;

pub use crate::revision::{RecordKey, Revision};
