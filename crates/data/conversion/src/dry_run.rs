//! [`DryRun`]: a conversion or a restore that reads and checks every entry, but writes no file.

use std::sync::Arc;

use retcd_state_machine::backend::{Backend, Batch, Change, Item, MemoryBackend};
use retcd_state_machine::mvcc::KeyValue;
use retcd_state_machine::schema::Bucket;
use retcd_storage::backend::{Options, SizeEstimate, SizeEstimator};

use crate::buckets::{Destination, load_some};
use crate::{Error, Found, SnapshotAndLog, convert, restore};

/// The database that a conversion or a restore would write.
#[derive(Debug)]
pub struct DryRun {
    pub found: Found,
    pub size: SizeEstimate,
    pub records: RecordTotals,
    /// All buckets except `key`.
    pub metadata: Arc<MemoryBackend>,
}

/// Sums over the records of bucket `key`.
#[derive(Debug, Clone, Copy, Default)]
pub struct RecordTotals {
    pub count: u64,
    pub bytes: u64,
    /// The part of `bytes` that is the users' keys.
    pub key_bytes: u64,
}

impl DryRun {
    /// # Errors
    /// Those of [`convert`].
    pub fn of_conversion(
        database: &dyn Backend,
        history: &SnapshotAndLog<'_>,
        options: &Options,
    ) -> Result<Self, Error> {
        Self::of(options, |counter| convert(database, history, counter))
    }

    /// # Errors
    /// Damage; I/O.
    pub fn of_restore(snapshot: &dyn Backend, options: &Options) -> Result<Self, Error> {
        Self::of(options, |counter| load_some(snapshot, counter, &restore::is_kept))
    }

    fn of(
        options: &Options,
        copy: impl FnOnce(&mut Counter) -> Result<Found, Error>,
    ) -> Result<Self, Error> {
        let mut counter = Counter {
            estimator: SizeEstimator::new(options),
            records: RecordTotals::default(),
            metadata: Batch::default(),
        };
        let found = copy(&mut counter)?;
        let metadata = Arc::new(MemoryBackend::new());
        metadata.commit(&counter.metadata)?;
        Ok(DryRun { found, size: counter.estimator.finish(), records: counter.records, metadata })
    }
}

struct Counter {
    estimator: SizeEstimator,
    records: RecordTotals,
    metadata: Batch,
}

impl Destination for Counter {
    fn add(&mut self, item: Item<'_>) -> Result<(), Error> {
        let (bucket, key, head, value) = match item {
            Item::Dictionary(_) => return Ok(()),
            Item::Entry { bucket, key, value } => (bucket, key, value, value),
            Item::Compressed { key, head, stored } => (Bucket::Key, key, head, stored),
        };
        self.estimator.put(bucket, key, value);
        if bucket == Bucket::Key {
            self.records.count += 1;
            self.records.bytes += value.len() as u64;
            self.records.key_bytes += KeyValue::decode(head).map_or(0, |kv| kv.key.len() as u64);
        } else {
            let (key, value) = (key.to_vec(), Some(value.to_vec()));
            self.metadata.changes.push(Change { bucket, key, value });
        }
        Ok(())
    }
}
