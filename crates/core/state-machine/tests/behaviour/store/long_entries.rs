//! Entries that take long, because they visit thousands of keys or wait for the disk. Readers run
//! beside them, and see none of their changes.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Barrier};
use std::time::Duration;

use prost::Message;
use retcd_api::etcdserverpb as pb;
use retcd_api::etcdserverpb::request_op::Request;
use retcd_api::raftpb::Entry;
use retcd_state_machine::backend::{Backend, Batch, Failure, MemoryBackend, Size, Visit};
use retcd_state_machine::schema::Bucket;
use retcd_state_machine::watch::{History, HistoryError};
use retcd_state_machine::{Config, LongEntry, ReadError, StateMachine};

const KEYS: usize = 5000;
const LEASE: i64 = 7;

fn put(key: &str, lease: i64) -> Request {
    Request::RequestPut(pb::PutRequest { key: key.to_owned().into(), lease, ..Default::default() })
}

fn all_jobs() -> pb::RangeRequest {
    pb::RangeRequest { key: "job/".into(), range_end: "job0".into(), ..Default::default() }
}

fn txn(ops: impl IntoIterator<Item = Request>) -> pb::InternalRaftRequest {
    let success = ops.into_iter().map(|op| pb::RequestOp { request: Some(op) }).collect();
    let txn = Some(pb::TxnRequest { success, ..Default::default() });
    pb::InternalRaftRequest { id: 1, txn, ..Default::default() }
}

fn add_jobs() -> pb::InternalRaftRequest {
    txn((0..KEYS).map(|number| put(&format!("job/{number}"), 0)))
}

/// The next entries of the log.
fn entries(machine: &StateMachine, requests: &[pb::InternalRaftRequest]) -> Vec<Entry> {
    let entry = |(index, request): (u64, &pb::InternalRaftRequest)| Entry {
        index,
        term: 1,
        data: request.encode_to_vec().into(),
        ..Entry::default()
    };
    (machine.applied_index() + 1..).zip(requests).map(entry).collect()
}

fn apply(machine: &mut StateMachine, requests: &[pb::InternalRaftRequest]) {
    let entries = entries(machine, requests);
    machine.apply(&entries, |_| true, Duration::ZERO, &mut Vec::new()).unwrap();
}

fn machine() -> StateMachine {
    StateMachine::open(Arc::new(MemoryBackend::new()), Config::default()).unwrap()
}

#[test]
fn a_long_entry_is_a_slice_of_its_own() {
    let mut machine = machine();
    apply(&mut machine, &[add_jobs()]);
    let (short, long) = (txn([put("key", 0)]), txn([Request::RequestRange(all_jobs())]));
    let entries = entries(&machine, &[short.clone(), short.clone(), long, short]);
    let mut slice = |from: usize, long_entry| {
        machine.apply_slice(&entries[from..], long_entry, |_| true, Duration::ZERO, &mut Vec::new())
    };
    assert_eq!(slice(0, LongEntry::Apply).unwrap(), 2);
    assert_eq!(slice(2, LongEntry::Leave).unwrap(), 0);
    assert_eq!(slice(2, LongEntry::Apply).unwrap(), 1);
    assert_eq!(slice(3, LongEntry::Leave).unwrap(), 1);
}

#[test]
fn readers_run_beside_a_long_entry_and_see_none_of_its_changes() {
    let mut machine = machine();
    let lease_grant = Some(pb::LeaseGrantRequest { id: LEASE, ttl: 60 });
    apply(&mut machine, &[pb::InternalRaftRequest { lease_grant, ..Default::default() }]);
    let pb::RangeRequest { key, range_end, .. } = all_jobs();
    let delete = pb::DeleteRangeRequest { key, range_end, ..Default::default() };
    let mut ops = vec![put("marker", LEASE)];
    ops.resize(20, Request::RequestRange(all_jobs()));
    ops.extend([Request::RequestDeleteRange(delete), put("marker", 0)]);
    let (reader, has_read_beside) = (machine.reader(), AtomicBool::new(false));
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            for round in 0.. {
                if round >= 3 && has_read_beside.load(Ordering::Relaxed) {
                    return;
                }
                assert!(round < 200, "no read has finished during a long entry");
                apply(&mut machine, &[add_jobs(), txn(ops.clone())]);
            }
        });
        while !writer.is_finished() {
            // The counter for metrics shows when the first marker is written, and not the second.
            let running = || Some(reader.tally().puts).filter(|puts| puts % 2 == 1);
            assert_eq!(reader.lessor().key_count(LEASE), 0);
            let before = running();
            let response =
                reader.range(&pb::RangeRequest { count_only: true, ..all_jobs() }).unwrap();
            let count = pb::RangeResponse::decode(&*response.body).unwrap().count;
            assert_eq!(count, if response.revision % 2 == 0 { KEYS as i64 } else { 0 });
            let mut records = Vec::new();
            let next = reader.records(response.revision + 1, usize::MAX, &mut records).unwrap();
            assert!(records.iter().all(|record| record.revision.main < next));
            let has_run_beside = before.is_some() && before == running();
            has_read_beside.fetch_or(has_run_beside, Ordering::Relaxed);
        }
    });
}

#[test]
fn a_lease_and_its_keys_disappear_together() {
    let mut machine = machine();
    let reader = machine.reader();
    let lease_grant = Some(pb::LeaseGrantRequest { id: LEASE, ttl: 60 });
    let lease_revoke = Some(pb::LeaseRevokeRequest { id: LEASE });
    for _ in 0..10 {
        let jobs = txn((0..KEYS).map(|number| put(&format!("job/{number}"), LEASE)));
        apply(&mut machine, &[pb::InternalRaftRequest { lease_grant, ..Default::default() }, jobs]);
        let revoke = [pb::InternalRaftRequest { lease_revoke, ..Default::default() }];
        std::thread::scope(|scope| {
            scope.spawn(|| apply(&mut machine, &revoke));
            while reader.lessor().key_count(LEASE) == KEYS {}
            assert!(!reader.lessor().exists(LEASE));
            assert_eq!(reader.range(&all_jobs()).unwrap().body.len(), 0);
        });
    }
}

/// Each lookup of a record passes the barrier when it begins, and again before it ends.
struct SlowBackend(MemoryBackend, Barrier);

impl Backend for SlowBackend {
    fn get(&self, bucket: Bucket, key: &[u8]) -> Result<Option<Vec<u8>>, Failure> {
        if bucket == Bucket::Key {
            self.1.wait();
            self.1.wait();
        }
        self.0.get(bucket, key)
    }

    fn scan(&self, bucket: Bucket, from: &[u8], visit: Visit<'_>) -> Result<(), Failure> {
        self.0.scan(bucket, from, visit)
    }

    fn count(&self, bucket: Bucket) -> Result<usize, Failure> {
        self.0.count(bucket)
    }

    fn commit(&self, batch: &Batch) -> Result<(), Failure> {
        self.0.commit(batch)
    }

    fn size(&self) -> Result<Size, Failure> {
        self.0.size()
    }
}

#[test]
fn reads_from_memory_continue_while_an_entry_waits_for_the_disk() {
    let backend = Arc::new(SlowBackend(MemoryBackend::new(), Barrier::new(2)));
    let open =
        || StateMachine::open(backend.clone(), Config { cache_bytes: 0, ..Config::default() });
    let mut machine = open().unwrap();
    apply(&mut machine, &[txn([put("job/cold", 0)])]);
    backend.commit(&machine.reader().take_flush(usize::MAX).unwrap().unwrap().batch).unwrap();
    let mut machine = open().unwrap();
    let reader = machine.reader().in_memory();
    let requests = [txn([put("key", 0)]), txn([put("key", 0), Request::RequestRange(all_jobs())])];
    let (cached, cold, history, revision) = std::thread::scope(|scope| {
        scope.spawn(|| apply(&mut machine, &requests));
        backend.1.wait();
        let cached = reader.range(&pb::RangeRequest { key: "key".into(), ..Default::default() });
        let results = (
            cached,
            reader.range(&all_jobs()),
            reader.records(2, 1, &mut Vec::new()),
            reader.revision(),
        );
        backend.1.wait();
        results
    });
    let cached = pb::RangeResponse::decode(&*cached.unwrap().body).unwrap();
    assert_eq!((cached.kvs[0].mod_revision, revision), (3, 3));
    assert!(matches!(cold, Err(ReadError::NeedsDisk)));
    assert!(matches!(history, Err(HistoryError::NeedsDisk)));
}
