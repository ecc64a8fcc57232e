use super::*;
use crate::backend::{Backend, Batch, Change, MemoryBackend};

const KEYS: i64 = 7;
const REVISIONS: i64 = 24;

/// Two changes per revision, without the records that a compaction at `finished` drops, nor those
/// before `reached` that the one at `scheduled` drops.
fn database(finished: i64, scheduled: i64, reached: i64) -> MemoryBackend {
    let changes = (2..REVISIONS).flat_map(|main| [(main, 0), (main, 1)]);
    let changes: Vec<_> = changes
        .map(|(main, sub)| (main, sub, (main * main + sub * main) % KEYS, (main + sub) % 5 == 0))
        .collect();
    let mut batch = Batch::default();
    for (position, &(main, sub, name, is_tombstone)) in changes.iter().enumerate() {
        let is_dropped = |at| {
            let mut later = changes[position + 1..].iter();
            main < at && (is_tombstone || later.any(|later| later.0 <= at && later.2 == name))
        };
        if !(is_dropped(finished) || main < reached && is_dropped(scheduled)) {
            let kv =
                KeyValue { key: &name.to_be_bytes(), mod_revision: main, ..KeyValue::default() };
            let key = RecordKey::new(Revision::new(main, sub), is_tombstone);
            batch.records.push((key, kv.to_encoded(&mut Vec::new())));
        }
    }
    for (key, main) in
        [(meta::FINISHED_COMPACT_REVISION, finished), (meta::SCHEDULED_COMPACT_REVISION, scheduled)]
    {
        let value = RecordKey::new(Revision::new(main, 0), false).as_bytes().to_vec();
        let value = (main > 0).then_some(value);
        batch.changes.push(Change { bucket: Bucket::Meta, key: key.to_vec(), value });
    }
    batch.changes.push(Change { bucket: Bucket::Lease, key: vec![1], value: Some(vec![]) });
    let backend = MemoryBackend::new();
    backend.commit(&batch).unwrap();
    backend
}

/// The definition, which remembers every key up to the compaction.
fn oracle(backend: &MemoryBackend, compacted: i64) -> StateHash {
    let mut sum = Wrapping(hash(Bucket::Lease, &[1], &[]));
    sum += hash(Bucket::Meta, meta::SCHEDULED_COMPACT_REVISION, &compacted.to_be_bytes());
    let (mut revision, mut kept) = (compacted.max(1), BTreeMap::new());
    let add = |key: &[u8], record: &[u8]| {
        let (at, is_tombstone) = RecordKey::decode(key).unwrap();
        revision = revision.max(at.main);
        let mut hash = hash(Bucket::Key, key, record);
        if at.main <= compacted {
            hash = if is_tombstone { 0 } else { hash };
            sum -= kept.insert(name_hash(record), hash).unwrap_or(0);
        }
        sum += hash;
    };
    for_each(&|bucket, from, visit| backend.scan(bucket, from, visit), Bucket::Key, &[], add)
        .unwrap();
    StateHash { revision, hash: sum.0 }
}

/// Every fifth record is passed as a compressed one.
fn hash_of_stream(backend: &MemoryBackend, scan: ScanBucket<'_>) -> StateHash {
    let (mut hasher, mut count) = (StateHasher::begin(scan).unwrap(), 0_usize);
    let streamed = backend.stream(&mut |item| {
        count += 1;
        hasher.add(match item {
            Item::Entry { bucket: Bucket::Key, key, .. } if count.is_multiple_of(5) => {
                Item::Compressed { key, head: &[], stored: &[] }
            }
            item => item,
        });
        ControlFlow::Continue(())
    });
    streamed.unwrap();
    hasher.finish(scan).unwrap()
}

#[test]
fn the_hash_meets_its_definition_however_far_a_compaction_has_come() {
    for finished in 0..REVISIONS {
        for scheduled in 0..REVISIONS + 2 {
            for reached in [0, scheduled / 2, scheduled] {
                let backend = database(finished, scheduled, reached);
                let scan: ScanBucket<'_> = &|bucket, from, visit| backend.scan(bucket, from, visit);
                let expected = oracle(&database(finished, scheduled, 0), finished.max(scheduled));
                assert_eq!(state_hash(scan).unwrap().hash, expected.hash);
                assert_eq!(hash_of_stream(&backend, scan), state_hash(scan).unwrap());
                assert_eq!(state_hash(scan).unwrap(), oracle(&backend, finished.max(scheduled)));
            }
        }
    }
}

#[test]
fn after_a_finished_compaction_only_the_puts_of_its_revision_are_remembered() {
    let backend = database(20, 20, 0);
    let hasher = StateHasher::begin(&|bucket, from, visit| backend.scan(bucket, from, visit));
    assert_eq!(hasher.unwrap().kept.len(), 1);
}
