//! Write-ahead log, in etcd's file format.
//!
//! ```text
//! 0000000000000000-0000000000000000.wal     sequence 0, first index 0      64,000,000 bytes each,
//! 0000000000000001-0000000000002711.wal     sequence 1, first index 0x2711 zeros after the last record
//!
//! segment   = frame frame frame … zeros
//! frame     = length (8 bytes, little endian), record, zeros up to a multiple of 8
//! record    = walpb.Record { type, crc, data }
//! ```
//!
//! `crc` is the CRC-32C of all `data` since the first segment ever written, so a missing or swapped record is detected
//! at the next one, also across segments. A segment begins with a `crc` record (the running value), the metadata and,
//! except for the first segment, the hard state, so that reading can begin at any segment. The first segment has a
//! snapshot record of index 0.
//!
//! Writing
//! - [`Wal::append`] encodes into one buffer; [`Wal::flush`] writes it with one `pwrite` and, if requested, one
//!   `fdatasync`. Nothing is durable before `flush(true)` has returned.
//! - Small and very large batches use direct I/O if the file system supports it, and need no separate sync (`direct`).
//! - A batch that is padded to whole blocks may be written while other such batches are ([`BlockWrite`]).
//! - A background thread fills the next segment with zeros in advance, so that a sync writes only data, and needs
//!   neither an allocation nor a journal commit.
//! - On a full disk the log goes on in its last segment, as long as anything fits. A write that does not fit leaves no
//!   trace; its records stay in the buffer, and the next flush writes them.
//! - After any other error the log refuses all further calls. A failed sync may have dropped pages; a new process must
//!   read the files to find out what is durable.
//!
//! Reading
//! - A later entry of the same index replaces the earlier one and all after it; a gap is an error.
//! - A tail that was torn by a crash (incomplete, or with a sector that was never written) is copied to `*.wal.broken`
//!   and cut off, with the writes that were in flight after it (`separator`). Any other damage is an error with file and offset.
//! - The crc covers only `data`, so the structure around it must be exactly as the encoder would write it.
//!
//! The format is that of etcd's `server/storage/wal`. With keys, the data of entries is encrypted (`encrypted.rs`).

mod direct;
mod encrypted;
mod end_mark;
mod error;
mod excerpt;
pub mod history_mark;
mod preparation;
mod reader;
mod record;
mod salvage;
mod segment;
mod separator;
pub mod unused_mark;
mod writer;

pub use encrypted::{FormerKeys, check_encrypted_after, check_keys, purge_former_keys};
pub use error::{Error, Operation};
pub use excerpt::{Excerpt, ExcerptReader};
pub use preparation::Shortage;
pub use reader::{
    APPLIED_BYTES_MAX, Item, Reader, Replayed, Tail, read, read_with, valid_snapshots,
};
pub use record::{EntryRef, RecordType};
pub use salvage::{Fragment, Salvaged, salvage};
pub use segment::{
    SEGMENT_BYTES, SegmentName, exists, from_index as segments_from_index, list as list_segments,
    newest_segment, purge,
};
pub use separator::WRITES_MAX;
pub use writer::{BlockWrite, Flushed, Options, Wal};
