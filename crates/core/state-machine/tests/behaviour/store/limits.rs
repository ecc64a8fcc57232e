//! Keys and bytes below a prefix: what is counted, what is refused, and when members agree on that.

use proptest::prelude::*;
use prost::Message;
use retcd_api::etcdserverpb::{self as pb, request_op::Request as Op};
use retcd_api::membershippb::ClusterMemberAttrSetRequest;
use retcd_api::raftpb::ConfChange;
use retcd_api::retcdpb::{Amounts, Limit, StoredLimits, UsageRequest};
use retcd_state_machine::rules::NEWEST_LEVEL;
use retcd_state_machine::{Config, Rejection, cluster};

use super::member::{Member, request};

fn publish(member: &mut Member, rules_level: u32) {
    let attributes =
        ClusterMemberAttrSetRequest { member_id: 1, rules_level, ..Default::default() };
    member.propose(request(|request| request.cluster_member_attr_set = Some(attributes))).unwrap();
}

fn set(member: &mut Member, based_on: u64, keys: i64, bytes: i64) -> Result<(), Rejection> {
    let allowed = Some(Amounts { keys, bytes, ..Amounts::default() });
    let limits = vec![Limit { user: String::new(), prefix: "a".into(), allowed }];
    let limits = StoredLimits { version: 0, limits }.encode_to_vec().into();
    member
        .propose(request(|request| {
            request.limits_set = Some(pb::LimitsSetRequest { based_on, limits });
        }))
        .map(drop)
}

fn limited(keys: i64, bytes: i64) -> Member {
    let mut member = Member::new(Config::default());
    let context = cluster::Member { id: 1, ..Default::default() }.to_json().into();
    member.change_members(&ConfChange { node_id: 1, context, ..Default::default() });
    publish(&mut member, NEWEST_LEVEL);
    set(&mut member, 0, keys, bytes).unwrap();
    member
}

fn put(key: &str, bytes: usize) -> Op {
    Op::RequestPut(pb::PutRequest {
        key: key.to_owned().into(),
        value: vec![0; bytes].into(),
        ..Default::default()
    })
}

fn delete(key: &str, end: &str) -> Op {
    Op::RequestDeleteRange(pb::DeleteRangeRequest {
        key: key.to_owned().into(),
        range_end: end.to_owned().into(),
        prev_kv: false,
    })
}

/// Returns whether it was done.
fn write(member: &mut Member, ops: &[Op]) -> bool {
    let success = ops.iter().map(|op| pb::RequestOp { request: Some(op.clone()) }).collect();
    let write = request(|request| match ops {
        [Op::RequestPut(put)] => request.put = Some(put.clone()),
        _ => request.txn = Some(pb::TxnRequest { success, ..Default::default() }),
    });
    let before = member.reader().revision();
    let outcome = member.propose(write);
    assert!(
        outcome.is_ok()
            || matches!(outcome, Err(Rejection::OverLimit(_)))
                && member.reader().revision() == before
    );
    outcome.is_ok()
}

#[test]
fn a_transaction_counts_as_a_whole() {
    let member = &mut limited(2, 0);
    assert!(!write(member, &[put("a1", 1), put("a2", 1), put("a3", 1)]));
    assert!(write(member, &[put("a1", 1), put("a2", 1), put("b", 1)]));
    assert!(write(member, &[put("a3", 1), delete("a1", "")]));
    assert!(!write(
        member,
        &[put("a4", 1), put("a5", 1), delete("a2", ""), delete("a", "a3"), delete("b", "")]
    ));
}

#[test]
fn what_adds_nothing_fits_above_the_limit() {
    let member = &mut limited(0, 1000);
    assert!(write(member, &[put("a", 900)]));
    let version = member.reader().limits().version();
    set(member, version, 0, 10).unwrap();
    // Its numbers get longer on the way.
    assert!((0..200).all(|_| write(member, &[put("a", 900)])));
    assert!(!write(member, &[put("a", 901)]));
    assert!(write(member, &[put("a", 500)]));
}

#[test]
fn nothing_is_refused_until_the_members_have_agreed_again() {
    let member = &mut limited(1, 0);
    assert_eq!(set(member, 0, 5, 0), Err(Rejection::LimitsChanged));
    publish(member, NEWEST_LEVEL);
    assert!(write(member, &[put("a1", 1)]) && !write(member, &[put("a2", 1)]));
    publish(member, NEWEST_LEVEL - 1);
    set(member, 0, 1, 0).unwrap();
    assert!(write(member, &[put("a2", 1)]));
    publish(member, NEWEST_LEVEL);
    assert!(write(member, &[put("a3", 1)]));
    set(member, 0, 1, 0).unwrap();
    member.flush_all();
    member.restart();
    assert!(!write(member, &[put("a4", 1)]));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(50))]
    #[test]
    fn the_use_is_that_of_the_keys_and_stays_within_the_limit(steps in prop::collection::vec((0..12, "[ab][0-5]", 0..60_usize), 0..100)) {
        let mut member = limited(4, 200);
        for (step, key, bytes) in steps {
            match step {
                0 => member.restart(),
                1 => member.flush_all(),
                2 => assert!(write(&mut member, &[delete(&key, "b2")])),
                _ => drop(write(&mut member, &[put(&key, bytes)])),
            }
            let used = member.reader().limits().all()[0].report(member.now).used.unwrap();
            let real = member.reader().usage(&UsageRequest { prefix: "a".into(), ..Default::default() }).total.unwrap();
            prop_assert_eq!((used.keys, used.bytes), (real.keys, real.bytes));
            prop_assert!(used.keys <= 4 && used.bytes <= 200);
        }
    }
}
