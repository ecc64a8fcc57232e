//! Answers in pieces: the same bytes as a whole answer, whatever happens to the store meanwhile.

use std::collections::VecDeque;

use bytes::Bytes;
use prost::Message;
use retcd_api::etcdserverpb as pb;
use retcd_api::etcdserverpb::range_request::{SortOrder, SortTarget};
use retcd_api::etcdserverpb::request_op::Request::{RequestDeleteRange, RequestRange};
use retcd_state_machine::operations::{Answer, CompactionStep, Limits, Pieces};
use retcd_state_machine::{Config, ReadError, Rejection, Response};

use super::member::{Member, request};

/// So small that a handful of keys comes in many pieces.
pub(crate) const SMALL: Limits =
    Limits { whole_bytes: 60, piece_bytes: 40, held_bytes: usize::MAX };

/// The whole answer, with its announced length checked.
pub(crate) fn joined(answer: Answer) -> Response {
    let Answer { revision, mut body, rest } = answer;
    if let Some(mut rest) = rest {
        let announced = body.len() as u64 + rest.remaining();
        body.extend(read(&mut rest).unwrap().concat());
        assert_eq!(body.len() as u64, announced);
    }
    Response { revision, body }
}

fn read(pieces: &mut Pieces) -> Result<Vec<Bytes>, ReadError> {
    let mut all = VecDeque::new();
    while pieces.next(&mut all)? {}
    Ok(all.into())
}

fn member(keys: usize) -> Member {
    let mut member =
        Member::new(Config { cache_bytes: 300, history_bytes: 100, ..Config::default() });
    for key in 0..keys {
        put(&mut member, key, "before");
    }
    member
}

fn put(member: &mut Member, key: usize, value: &str) {
    member.put(format!("k{key:03}"), value.repeat(key % 7));
}

fn everything() -> pb::RangeRequest {
    pb::RangeRequest { key: "k".into(), range_end: "l".into(), ..Default::default() }
}

fn compact(member: &mut Member) {
    let revision = member.reader().revision();
    member.propose_compaction(revision).unwrap();
}

#[test]
fn an_answer_under_way_survives_writes_eviction_and_compaction() {
    let mut member = member(200);
    let sorted = pb::RangeRequest {
        sort_order: SortOrder::Descend.into(),
        sort_target: SortTarget::Mod.into(),
        ..everything()
    };
    let keys_only = pb::RangeRequest { keys_only: true, ..everything() };
    let requests = [everything(), sorted, keys_only];
    let expected = requests.clone().map(|request| member.reader().range(&request).unwrap());
    let answers = requests.map(|request| member.reader().answer_range(&request, SMALL).unwrap());
    for key in 0..200 {
        put(&mut member, key, "after");
    }
    compact(&mut member);
    member.flush_all();
    member.reader().evict(1000);
    assert!(matches!(member.reader().compaction_step(1000), Ok(CompactionStep::Held)));

    assert_eq!(answers.map(joined), expected);
    member.compact(1000, 3);
    assert_eq!(member.reader().finished_compaction_revision(), member.reader().revision());
}

#[test]
fn an_answer_that_delays_a_compaction_can_be_given_up() {
    let mut member = member(100);
    let answer = member.reader().answer_range(&everything(), SMALL).unwrap();
    (0..100).for_each(|key| put(&mut member, key, "after"));
    compact(&mut member);
    member.flush_all();
    assert!(matches!(member.reader().compaction_step(1000), Ok(CompactionStep::Held)));
    member.reader().break_holds();
    member.compact(1000, 3);
    assert_eq!(member.reader().finished_compaction_revision(), member.reader().revision());
    let error = read(&mut answer.rest.unwrap()).unwrap_err();
    assert!(matches!(error, ReadError::Rejection(Rejection::Compacted { .. })), "{error}");
    // Later answers are not concerned.
    let later = member.reader().answer_range(&everything(), SMALL).unwrap();
    assert_eq!(joined(later), member.reader().range(&everything()).unwrap());
}

#[test]
fn large_values_are_shared_with_the_store() {
    let mut member = member(0);
    let value = vec![7; 1 << 20];
    for key in ["ka", "kb"] {
        member.put(key, value.clone());
    }
    let limits = Limits { whole_bytes: 1 << 10, ..SMALL };
    let read_all = || {
        let answer = member.reader().answer_range(&everything(), limits).unwrap();
        assert!(answer.body.is_empty());
        read(&mut answer.rest.unwrap()).unwrap()
    };
    let addresses = |pieces: &[Bytes]| {
        let large = pieces.iter().filter(|piece| piece.len() > value.len());
        large.map(|piece| piece.as_ptr()).collect::<Vec<_>>()
    };
    let (first, second) = (read_all(), read_all());
    assert_eq!(addresses(&first), addresses(&second));
    assert_eq!(addresses(&first).len(), 2);
    let answer = pb::RangeResponse::decode(&first.concat()[..]).unwrap();
    assert!(answer.kvs.len() == 2 && answer.kvs.iter().all(|kv| kv.value == value));
}

#[test]
fn sorting_by_value_may_hold_only_so_much() {
    let mut member = member(100);
    member.flush_all();
    member.reader().evict(1000);
    let by_value = pb::RangeRequest {
        sort_order: SortOrder::Ascend.into(),
        sort_target: SortTarget::Value.into(),
        ..everything()
    };
    let limits = Limits { held_bytes: 100, ..Limits::NONE };
    let error = member.reader().answer_range(&by_value, limits).unwrap_err();
    assert!(matches!(error, ReadError::TooLarge(_)), "{error}");
    let in_pieces = Limits { whole_bytes: 100, ..limits };
    assert!(member.reader().answer_range(&everything(), in_pieces).is_ok());
}

#[test]
fn an_answer_from_the_disk_reports_its_size_before_it_is_read() {
    let mut member = member(100);
    let within = |held_bytes| Limits { held_bytes, ..Limits::NONE };
    let cached = member.reader().answer_range(&everything(), within(0)).unwrap();
    member.flush_all();
    member.reader().evict(1000);
    let refused = member.reader().in_memory().answer_range(&everything(), within(100));
    let Err(ReadError::TooLarge(bytes)) = refused else { panic!("{refused:?}") };
    let read = member.reader().answer_range(&everything(), within(bytes.try_into().unwrap()));
    assert_eq!(read.unwrap().body, cached.body);
}

#[test]
fn a_write_whose_answer_is_too_large_is_done_without_it() {
    let mut member = member(0);
    member = Member::new(Config { answer_bytes_max: 10_000, ..member.config });
    (0..100).for_each(|key| put(&mut member, key, &"v".repeat(100)));
    let range = pb::RequestOp { request: Some(RequestRange(everything())) };
    let delete = pb::DeleteRangeRequest { key: "k001".into(), ..Default::default() };
    let delete = pb::RequestOp { request: Some(RequestDeleteRange(delete)) };
    let txn = pb::TxnRequest { success: vec![range, delete], ..Default::default() };
    let error = member.propose(request(|request| request.txn = Some(txn))).unwrap_err();
    assert_eq!(error, Rejection::AnswerTooLarge { limit: 10_000 });
    let everything =
        pb::DeleteRangeRequest { key: "k".into(), range_end: "l".into(), prev_kv: true };
    let error = member.propose(request(|request| request.delete_range = Some(everything)));
    assert_eq!(error, Err(Rejection::AnswerTooLarge { limit: 10_000 }));
    assert_eq!((member.reader().census().live_versions, member.reader().revision()), (0, 103));
}
