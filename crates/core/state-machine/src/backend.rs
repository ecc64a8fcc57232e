//! Backend: interface to the database, with ordered buckets and atomic batches.
//!
//! The log makes a write durable; the backend lags behind it. A batch contains the Raft index up to which it is
//! complete, so a restart replays the log from exactly there.

mod memory;

pub use crate::failure::Failure;
pub use memory::MemoryBackend;

use std::ops::ControlFlow;
use std::sync::Arc;

use crate::revision::RecordKey;
use crate::schema::Bucket;

/// An encoded `KeyValue`, shared by the value cache, the history tail and the batches for the disk.
pub type Encoded = Arc<[u8]>;

/// One change of a bucket other than `key`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Change {
    pub bucket: Bucket,
    pub key: Vec<u8>,
    /// `None` deletes.
    pub value: Option<Vec<u8>>,
}

/// All that one commit writes, atomically.
#[derive(Debug, Default)]
pub struct Batch {
    /// New records of bucket `key`: ascending, and above every record stored so far.
    pub records: Vec<(RecordKey, Encoded)>,
    /// Records of bucket `key` that compaction drops. An absent one is no error.
    pub dropped: Vec<RecordKey>,
    /// Changes of the other buckets, applied in order.
    pub changes: Vec<Change>,
}

/// Bytes of the database file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Size {
    /// Allocated, free pages included. What the quota is compared with.
    pub total_bytes: u64,
    /// Without free pages.
    pub in_use_bytes: u64,
}

/// Called with key and value of each entry of a scan, until it returns `Break`.
pub type Visit<'a> = &'a mut dyn FnMut(&[u8], &[u8]) -> ControlFlow<()>;

/// Called with the key of each record of a scan, its `KeyValue`, which may lack the value, and the length of the whole one.
pub type VisitHead<'a> = &'a mut dyn FnMut(&[u8], &[u8], usize) -> ControlFlow<()>;

/// Called with the key and the `KeyValue` of each record of a scan. If the latter lacks the value,
/// the third argument has the length and the CRC-32C of the whole `KeyValue`.
pub type VisitCrc<'a> = &'a mut dyn FnMut(&[u8], &[u8], Option<(usize, u32)>) -> ControlFlow<()>;

/// An item of a *record stream*, which has all of a database: its dictionaries, and then each bucket in key order. Items are
/// decrypted, but compressed records stay compressed, so a copy is no larger than its source.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Item<'a> {
    /// The last one compresses new records.
    Dictionary(&'a [u8]),
    Entry {
        bucket: Bucket,
        key: &'a [u8],
        value: &'a [u8],
    },
    /// A record of bucket `key`. `head` is its `KeyValue` without the value, and a part of `stored`.
    Compressed {
        key: &'a [u8],
        head: &'a [u8],
        stored: &'a [u8],
    },
}

/// Called with each item of a record stream, until it returns `Break`.
pub type VisitItem<'a> = &'a mut dyn FnMut(Item<'_>) -> ControlFlow<()>;

/// Ordered buckets. Reads see the last committed batch; each call is one short read transaction.
pub trait Backend: Send + Sync + 'static {
    fn get(&self, bucket: Bucket, key: &[u8]) -> Result<Option<Vec<u8>>, Failure>;

    /// Looks up many records of bucket `key` at once; `visit` gets the position in `keys` and the value, if there is
    /// one, in the order of `keys`.
    fn get_records(
        &self,
        keys: &[RecordKey],
        visit: &mut dyn FnMut(usize, Option<&[u8]>),
    ) -> Result<(), Failure> {
        for (position, key) in keys.iter().enumerate() {
            visit(position, self.get(Bucket::Key, key.as_bytes())?.as_deref());
        }
        Ok(())
    }

    /// Visits entries in key order, from `from` (included) until `visit` breaks or the bucket ends.
    fn scan(&self, bucket: Bucket, from: &[u8], visit: Visit<'_>) -> Result<(), Failure>;

    /// The same for bucket `key` and a visitor that needs no values, which may cost less.
    fn scan_heads(&self, from: &[u8], visit: VisitHead<'_>) -> Result<(), Failure> {
        self.scan(Bucket::Key, from, &mut |key, record| visit(key, record, record.len()))
    }

    /// The same for a visitor that needs only the CRCs of values.
    fn scan_crcs(&self, from: &[u8], visit: VisitCrc<'_>) -> Result<(), Failure> {
        self.scan(Bucket::Key, from, &mut |key, record| visit(key, record, None))
    }

    /// Visits the record stream of a database that is not written meanwhile.
    fn stream(&self, visit: VisitItem<'_>) -> Result<(), Failure> {
        let mut flow = ControlFlow::Continue(());
        for bucket in Bucket::ALL {
            if flow.is_continue() {
                self.scan(bucket, &[], &mut |key, value| {
                    flow = visit(Item::Entry { bucket, key, value });
                    flow
                })?;
            }
        }
        Ok(())
    }

    /// Number of entries in a bucket, without visiting them.
    fn count(&self, bucket: Bucket) -> Result<usize, Failure>;

    /// Writes a batch, durably. Returns when it is on disk.
    fn commit(&self, batch: &Batch) -> Result<(), Failure>;

    fn size(&self) -> Result<Size, Failure>;
}
