//! Entries that visit thousands of keys: they form slices of their own, and readers run beside them.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use prost::Message;
use retcd_api::etcdserverpb as pb;
use retcd_api::etcdserverpb::request_op::Request;
use retcd_api::raftpb::Entry;
use retcd_state_machine::backend::MemoryBackend;
use retcd_state_machine::watch::History;
use retcd_state_machine::{Config, LongEntry, StateMachine};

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
    // The lease has a key only while this transaction runs.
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
            let running = || (reader.lessor().key_count(LEASE) == 1).then(|| reader.revision());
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
