//! Hashes and cache warming read no more values from the backend than they need.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use retcd_api::etcdserverpb as pb;
use retcd_state_machine::backend::{Backend, Batch, Failure, Size, Visit, VisitHead};
use retcd_state_machine::mvcc::{KeyValue, RecordKey, Revision};
use retcd_state_machine::schema::Bucket;
use retcd_state_machine::{Config, StateMachine};

use super::member::{Member, request};

/// Treats the records of even revisions as compressed, and counts the lookups of records.
struct Compressing {
    inner: Arc<dyn Backend>,
    lookups: AtomicUsize,
}

impl Backend for Compressing {
    fn get(&self, bucket: Bucket, key: &[u8]) -> Result<Option<Vec<u8>>, Failure> {
        self.lookups.fetch_add((bucket == Bucket::Key).into(), Ordering::Relaxed);
        self.inner.get(bucket, key)
    }

    fn scan(&self, bucket: Bucket, from: &[u8], visit: Visit<'_>) -> Result<(), Failure> {
        self.inner.scan(bucket, from, visit)
    }

    fn scan_heads(&self, from: &[u8], visit: VisitHead<'_>) -> Result<(), Failure> {
        self.scan(Bucket::Key, from, &mut |key, record| {
            let kv = KeyValue::decode(record).unwrap();
            let head = if kv.mod_revision % 2 == 0 { kv.without_value() } else { kv };
            visit(key, &head.to_encoded(&mut Vec::new()), record.len())
        })
    }

    fn count(&self, bucket: Bucket) -> Result<usize, Failure> {
        self.inner.count(bucket)
    }

    fn commit(&self, batch: &Batch) -> Result<(), Failure> {
        self.inner.commit(batch)
    }

    fn size(&self) -> Result<Size, Failure> {
        self.inner.size()
    }
}

/// A member with 1,000 keys, and a second state machine on the same data.
fn open() -> (Member, Arc<Compressing>, StateMachine) {
    let mut member = Member::new(Config::default());
    for key in 0..1000 {
        let (key, value) = (format!("k{key:03}").into(), format!("{key:100}").into());
        let put = pb::PutRequest { key, value, ..Default::default() };
        member.propose(request(|request| request.put = Some(put))).unwrap();
    }
    member.flush_all();
    let backend = Arc::new(Compressing { inner: member.backend.clone(), lookups: 0.into() });
    let config = Config { cache_bytes: 1200, ..Config::default() };
    (member, backend.clone(), StateMachine::open(backend, config).unwrap())
}

#[test]
fn a_repeated_hash_decompresses_only_new_records_and_still_notices_a_missing_one() {
    let (member, backend, machine) = open();
    let hash = |revision| {
        let hash = machine.reader().hash_kv(revision).unwrap();
        assert_eq!(hash, member.reader().hash_kv(revision).unwrap());
        (hash.hash, backend.lookups.swap(0, Ordering::Relaxed))
    };
    assert_eq!([600, 0, 300, 0].map(|revision| hash(revision).1), [300, 200, 0, 0]);
    let (before, dropped) = (hash(0), vec![RecordKey::new(Revision::new(500, 0), false)]);
    backend.commit(&Batch { dropped, ..Batch::default() }).unwrap();
    assert_ne!(hash(0).0, before.0);
}

#[test]
fn warming_reads_only_the_values_that_fit_into_the_cache() {
    let (_, backend, machine) = open();
    while machine.reader().warm(100).unwrap() {}
    assert_eq!(backend.lookups.load(Ordering::Relaxed), 10);
}
