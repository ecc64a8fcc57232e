//! Hashes and cache warming read no more values from the backend than they need.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use retcd_state_machine::backend::{Backend, Batch, Failure, Size, Visit, VisitCrc, VisitHead};
use retcd_state_machine::mvcc::{HashKv, KeyValue, RecordKey, Revision};
use retcd_state_machine::schema::Bucket;
use retcd_state_machine::{Config, StateMachine};

use super::member::Member;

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

    fn scan_crcs(&self, from: &[u8], visit: VisitCrc<'_>) -> Result<(), Failure> {
        self.scan(Bucket::Key, from, &mut |key, record| {
            let head =
                KeyValue::decode(record).unwrap().without_value().to_encoded(&mut Vec::new());
            visit(key, &head, Some((record.len(), crc32c::crc32c(record))))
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
    (0..1000).for_each(|key| put(&mut member, key));
    member.flush_all();
    let backend = Arc::new(Compressing { inner: member.backend.clone(), lookups: 0.into() });
    let config = Config { cache_bytes: 1200, ..Config::default() };
    (member, backend.clone(), StateMachine::open(backend, config).unwrap())
}

#[test]
fn a_hash_reads_no_values_and_still_notices_a_missing_record() {
    let (member, backend, machine) = open();
    let hash = |revision| {
        let hash = machine.reader().hash_kv(revision).unwrap();
        assert_eq!(hash, member.reader().hash_kv(revision).unwrap());
        hash.hash
    };
    let [before, ..] = [0, 600, 300].map(hash);
    assert_eq!(backend.lookups.load(Ordering::Relaxed), 0);
    let dropped = vec![RecordKey::new(Revision::new(500, 0), false)];
    backend.commit(&Batch { dropped, ..Batch::default() }).unwrap();
    assert_ne!(hash(0), before);
}

#[test]
fn warming_reads_only_the_values_that_fit_into_the_cache() {
    let (_, backend, machine) = open();
    while machine.reader().warm(100).unwrap() {}
    assert_eq!(backend.lookups.load(Ordering::Relaxed), 10);
}

/// Hashes 1,000 flushed and 500 unflushed records, and calls `meanwhile` between the slices.
fn hash_while(mut meanwhile: impl FnMut(&mut Member, usize)) -> (Member, HashKv, HashKv) {
    let (mut member, ..) = open();
    (0..500).for_each(|key| put(&mut member, key));
    let (reader, mut slices) = (member.reader(), 0);
    let before = reader.hash_kv(0).unwrap();
    let hash = reader.hash_kv_in_slices(0, &mut |_| {
        slices += 1;
        meanwhile(&mut member, slices);
        ControlFlow::Continue(())
    });
    (member, before, hash.unwrap().unwrap())
}

fn put(member: &mut Member, key: usize) {
    member.put(format!("k{key:03}"), format!("{key:100}"));
}

fn compact(member: &mut Member) {
    member.propose_compaction(member.reader().revision()).unwrap();
    member.flush_all();
    member.compact(100, usize::MAX);
}

#[test]
fn writes_flushes_and_compactions_do_not_change_a_running_hash() {
    for compacts_at in 1..8 {
        let (mut member, before, hash) = hash_while(|member, slice| {
            put(member, slice);
            member.flush(5000, 1);
            if slice == compacts_at {
                compact(member);
            }
        });
        assert_eq!(hash, before);
        assert_eq!(member.reader().finished_compaction_revision(), -1);
        member.compact(100, usize::MAX);
        assert!(member.reader().finished_compaction_revision() > 0);
    }
}

#[test]
fn a_hash_starts_again_if_its_records_are_dropped_or_replaced() {
    let overtaken = |member: &mut Member| {
        compact(member);
        member.reader().break_holds();
        member.compact(100, usize::MAX);
    };
    let replaced = |member: &mut Member| member.install_from(&open().0);
    for event in [overtaken, replaced] {
        let (member, before, hash) = hash_while(|member, slice| {
            if slice == 2 {
                event(member);
            }
        });
        assert_ne!(hash, before);
        assert_eq!(hash, member.reader().hash_kv(0).unwrap());
    }
}

#[test]
fn a_cancelled_hash_delays_no_compaction() {
    let (mut member, ..) = open();
    assert_eq!(
        member.reader().hash_kv_in_slices(0, &mut |_| ControlFlow::Break(())).unwrap(),
        None
    );
    compact(&mut member);
    assert_eq!(member.reader().finished_compaction_revision(), 1001);
}
