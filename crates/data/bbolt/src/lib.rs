//! Reader and writer of bbolt files, the format of etcd's database and of its snapshots.
//!
//! A bbolt file is a sequence of pages of one size. The first two have the positions of everything else; the rest are
//! B+trees of byte strings: one tree of buckets, and one tree of entries per bucket.
//!
//! ```text
//! page 0   meta ┐ magic, page size, root of the bucket tree, high-water mark (pages in use), transaction id, checksum;
//! page 1   meta ┘ the valid one with the larger transaction id counts
//! page 2   freelist
//! page …   leaf    [ header | element element … | key value key value … ]
//!          branch  [ header | element element … | key key … ]      an element's key is the first key below it
//!          content that is larger than a page continues in the following pages: overflow
//! ```
//!
//! The leaf elements of the bucket tree are buckets: the page id of a bucket's root, or, for a small bucket, a whole
//! inline leaf after a root of zero.
//!
//! etcd changes such a database in place. Here the format is only used for **transport**: a snapshot is written once
//! and read once, both in key order. So there is no memory map, no lock, no cache and no free page, and memory does not
//! grow with the file.
//!
//! **Writing** ([`Writer`]) takes buckets and keys in ascending order. Pages are written as they fill, children
//! before parents, and what stays in memory is per level of the tree: the leaf that is being filled, and two
//! branch pages (why two: `write/tree.rs`). A tree of 4 KiB pages with keys as long as etcd's has a fanout of about
//! 120, so 8 GiB make four levels: under 50 KiB, plus the largest entry, which is copied into its leaf. Keys of the
//! greatest length, 32 KiB, still cost under 200 KiB per level.
//!
//! The meta pages are the first ones, but their content is known last. If the output can seek, they are written last
//! ([`Writer::new`]), and an unfinished file is invalid. Otherwise the same content is passed twice: first to a writer
//! that only measures ([`Writer::measuring`]), whose [`Layout`] also has the size of the file, then to one that streams
//! ([`Writer::streaming`]) and refuses content that differs.
//!
//! ```
//! # use retcd_bbolt::{Error, PageSize, Sink, Writer};
//! fn fill<S: Sink>(writer: &mut Writer<S>) -> Result<(), Error> {
//!     writer.bucket(b"key")?.put(b"a", b"1")?.put(b"b", b"2")?;
//!     writer.bucket(b"meta")?;
//!     Ok(())
//! }
//! let mut counter = Writer::measuring(PageSize::DEFAULT);
//! fill(&mut counter)?;
//! let layout = counter.finish()?;
//! let mut writer = Writer::streaming(Vec::new(), layout)?;
//! fill(&mut writer)?;
//! assert_eq!(writer.finish()?.len() as u64, layout.size_bytes());
//! # Ok::<(), Error>(())
//! ```
//!
//! **Reading** ([`Database`]) iterates over a bucket with one page per level in memory. Data pages have no checksum, so
//! everything in their structure is checked that can be: kinds, ids, counts, bounds, the order of keys within a page
//! and between a page and its parents. A flipped bit in a value is not detected; the SHA-256 at the end of a saved
//! snapshot ([`trailer`]) does that. With any damage an iteration ends, does not panic, and allocates no more than the
//! elements of one page need.
//!
//! Nested buckets are refused: etcd has none.
//!
//! The format is that of `go.etcd.io/bbolt`, files `internal/common/{page,meta,inode,bucket}.go`.

mod format;
mod read;
#[cfg(test)]
mod tests;
pub mod trailer;
mod write;

pub use format::{KEY_LEN_MAX, PageSize, VALUE_LEN_MAX};
pub use read::{
    Bucket, Buckets, Damage, Database, Entries, Entry, Fault, ReadAt, newest_transaction,
};
pub use write::{Error, Layout, Measured, Seekable, Sink, Streamed, Writer};
