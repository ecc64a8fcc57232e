//! [`SnapshotHash`]: the [state hash](state_hash) of a snapshot, computed while it is copied.
//!
//! [`state_hash`] remembers every key below the last compaction, to leave out superseded versions.
//! But a finished compaction has left at most one record per key below its revision. So only the
//! keys from that revision to a scheduled compaction are remembered here: usually those of one
//! revision.

use std::collections::BTreeMap;
use std::num::Wrapping;
use std::ops::ControlFlow;

use retcd_state_machine::backend::{Backend, Failure, Item};
use retcd_state_machine::mvcc::{KeyValue, RecordKey, Revision};
use retcd_state_machine::schema::{Bucket, meta};
use retcd_state_machine::state_hash::{StateHash, state_hash};
use twox_hash::XxHash64;

#[derive(Debug)]
pub(crate) struct SnapshotHash {
    /// The hash of the other buckets, and of the records so far.
    sum: Wrapping<u64>,
    revision: i64,
    bucket_hash: u64,
    /// The revision of the last finished compaction, and of the last one, finished or not.
    finished: i64,
    compacted: i64,
    /// For each key that changed from `finished` to `compacted`, the hash of its last version
    /// there.
    kept: BTreeMap<u64, u64>,
    /// The key of the first compressed record, whose item lacks the value. The records from there
    /// on are read again.
    resume_at: Option<Vec<u8>>,
}

impl SnapshotHash {
    /// Hashes the other buckets, and the records of an unfinished compaction.
    pub(crate) fn begin(snapshot: &dyn Backend) -> Result<Self, Failure> {
        let StateHash { revision, hash } = state_hash(&|bucket, visit| match bucket {
            Bucket::Key => Ok(()),
            _ => snapshot.scan(bucket, &[], visit),
        })?;
        let revision_of = |key| -> Result<i64, Failure> {
            let value = snapshot.get(Bucket::Meta, key)?.unwrap_or_default();
            Ok(RecordKey::decode(&value).map_or(0, |(revision, _)| revision.main.max(0)))
        };
        let finished = revision_of(meta::FINISHED_COMPACT_REVISION)?;
        let compacted = revision_of(meta::SCHEDULED_COMPACT_REVISION)?.max(finished);
        let bucket_hash = XxHash64::oneshot(0, Bucket::Key.name().as_bytes());
        let mut kept = BTreeMap::new();
        let from = RecordKey::new(Revision::new(finished, 0), false);
        snapshot.scan(Bucket::Key, from.as_bytes(), &mut |key, record| {
            let (at, is_tombstone) = RecordKey::decode(key).unwrap_or_default();
            if at.main > compacted {
                return ControlFlow::Break(());
            }
            let hash = if is_tombstone { 0 } else { record_hash(bucket_hash, key, record) };
            kept.insert(name_hash(record), hash);
            ControlFlow::Continue(())
        })?;
        let sum = kept.values().fold(Wrapping(hash), |sum, hash| sum + Wrapping(*hash));
        Ok(SnapshotHash { sum, revision, bucket_hash, finished, compacted, kept, resume_at: None })
    }

    /// Takes the next item of the snapshot's record stream.
    #[inline]
    pub(crate) fn add(&mut self, item: Item<'_>) {
        match item {
            _ if self.resume_at.is_some() => {}
            Item::Entry { bucket: Bucket::Key, key, value } => self.add_record(key, value),
            Item::Compressed { key, .. } => self.resume_at = Some(key.to_vec()),
            Item::Entry { .. } | Item::Dictionary(_) => {}
        }
    }

    pub(crate) fn finish(mut self, snapshot: &dyn Backend) -> Result<StateHash, Failure> {
        if let Some(from) = self.resume_at.take() {
            snapshot.scan(Bucket::Key, &from, &mut |key, record| {
                self.add_record(key, record);
                ControlFlow::Continue(())
            })?;
        }
        Ok(StateHash { revision: self.revision, hash: self.sum.0 })
    }

    fn add_record(&mut self, key: &[u8], record: &[u8]) {
        let (at, is_tombstone) = RecordKey::decode(key).unwrap_or_default();
        self.revision = self.revision.max(at.main);
        let is_superseded =
            || self.finished < self.compacted && self.kept.contains_key(&name_hash(record));
        if at.main > self.compacted || at.main < self.finished && !is_tombstone && !is_superseded()
        {
            self.sum += record_hash(self.bucket_hash, key, record);
        }
    }
}

fn record_hash(bucket_hash: u64, key: &[u8], record: &[u8]) -> u64 {
    XxHash64::oneshot(XxHash64::oneshot(bucket_hash, key), record)
}

fn name_hash(record: &[u8]) -> u64 {
    KeyValue::decode(record).map_or(0, |kv| XxHash64::oneshot(0, kv.key))
}

#[cfg(test)]
mod tests {
    use retcd_state_machine::backend::{Batch, Change, MemoryBackend};

    use super::*;

    const KEYS: i64 = 7;
    const REVISIONS: i64 = 24;

    /// Two changes per revision, without the records that a compaction at `finished` drops.
    fn database(finished: i64, scheduled: i64) -> MemoryBackend {
        let changes = (2..REVISIONS).flat_map(|main| [(main, 0), (main, 1)]);
        let changes: Vec<_> = changes
            .map(|(main, sub)| {
                (main, sub, (main * main + sub * main) % KEYS, (main + sub) % 5 == 0)
            })
            .collect();
        let mut batch = Batch::default();
        for (position, &(main, sub, name, is_tombstone)) in changes.iter().enumerate() {
            let is_superseded =
                changes[position + 1..].iter().any(|later| later.0 <= finished && later.2 == name);
            if main >= finished || !is_superseded && !is_tombstone {
                let kv = KeyValue {
                    key: &name.to_be_bytes(),
                    mod_revision: main,
                    ..KeyValue::default()
                };
                let key = RecordKey::new(Revision::new(main, sub), is_tombstone);
                batch.records.push((key, kv.to_encoded(&mut Vec::new())));
            }
        }
        for (key, main) in [
            (meta::FINISHED_COMPACT_REVISION, finished),
            (meta::SCHEDULED_COMPACT_REVISION, scheduled),
        ] {
            let value = RecordKey::new(Revision::new(main, 0), false).as_bytes().to_vec();
            let value = (main > 0).then_some(value);
            batch.changes.push(Change { bucket: Bucket::Meta, key: key.to_vec(), value });
        }
        batch.changes.push(Change { bucket: Bucket::Lease, key: vec![1], value: Some(vec![]) });
        let backend = MemoryBackend::new();
        backend.commit(&batch).unwrap();
        backend
    }

    /// Every `step`-th record is passed as a compressed one.
    fn hash(backend: &MemoryBackend, step: usize) -> StateHash {
        let (mut hash, mut count) = (SnapshotHash::begin(backend).unwrap(), 0_usize);
        let streamed = backend.stream(&mut |item| {
            count += 1;
            hash.add(match item {
                Item::Entry { bucket: Bucket::Key, key, .. } if count.is_multiple_of(step) => {
                    Item::Compressed { key, head: &[], stored: &[] }
                }
                item => item,
            });
            ControlFlow::Continue(())
        });
        streamed.unwrap();
        hash.finish(backend).unwrap()
    }

    #[test]
    fn the_hash_is_the_state_hash_however_far_a_compaction_has_come() {
        for finished in 0..REVISIONS {
            for scheduled in 0..REVISIONS + 2 {
                let backend = database(finished, scheduled);
                let expected = state_hash(&|bucket, visit| backend.scan(bucket, &[], visit));
                for step in [usize::MAX, 5] {
                    assert_eq!(Some(&hash(&backend, step)), expected.as_ref().ok());
                }
            }
        }
    }

    #[test]
    fn after_a_finished_compaction_only_the_keys_of_its_revision_are_remembered() {
        assert_eq!(SnapshotHash::begin(&database(20, 20)).unwrap().kept.len(), 2);
    }
}
