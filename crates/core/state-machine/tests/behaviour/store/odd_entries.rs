//! Entries that clients can cause although no client library makes them.

use retcd_api::etcdserverpb as pb;
use retcd_api::etcdserverpb::request_op::Request;
use retcd_api::raftpb::ConfChange;
use retcd_state_machine::{Config, Rejection};

use super::member::Member;

#[test]
fn a_transaction_is_applied_however_deeply_it_is_nested() {
    let operation = |request| pb::RequestOp { request: Some(request) };
    let put = pb::PutRequest { key: "k".into(), value: "v".into(), ..Default::default() };
    let mut txn =
        pb::TxnRequest { success: vec![operation(Request::RequestPut(put))], ..Default::default() };
    for _ in 1..128 {
        let inner = vec![operation(Request::RequestTxn(txn))];
        txn = pb::TxnRequest { success: inner, ..Default::default() };
    }
    let mut member = Member::new(Config::default());
    let before = member.reader().revision();
    let request = pb::InternalRaftRequest { txn: Some(txn), ..Default::default() };
    assert_eq!(member.propose(request).unwrap().revision, before + 1);
}

#[test]
fn a_change_without_a_readable_member_is_refused() {
    let mut member = Member::new(Config::default());
    let change = ConfChange { node_id: 1, context: "no JSON".into(), ..ConfChange::default() };
    assert_eq!(member.change_members(&change).outcome.unwrap_err(), Rejection::MemberUnreadable);
}
