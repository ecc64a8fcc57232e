//! Stamps last as long as their versions, and no longer.

use std::ops::ControlFlow;

use proptest::prelude::*;
use retcd_api::etcdserverpb as pb;
use retcd_api::retcdpb::HistoryRequest;
use retcd_state_machine::Config;
use retcd_state_machine::auth::Identity;
use retcd_state_machine::backend::Backend;
use retcd_state_machine::schema::{Bucket, meta};

use super::member::{Member, request};

const KEYS: u8 = 6;

fn write(member: &mut Member, key: u8, deletes: bool) {
    let revision = member.reader().revision() + 1;
    member.caller = Some(Identity { user: format!("user {}", revision % 7), revision: 0 });
    let (range_end, key) = (vec![key + 3].into(), vec![key].into());
    let write = request(|request| {
        if deletes {
            request.delete_range = Some(pb::DeleteRangeRequest { key, range_end, prev_kv: false });
        } else {
            request.put = Some(pb::PutRequest { key, ..Default::default() });
        }
    });
    member.propose(write).unwrap();
}

fn compact(member: &mut Member, behind: i64) {
    let _ = member.propose_compaction(member.reader().revision() - behind);
    member.flush_all();
}

fn blocks(member: &Member) -> usize {
    let mut count = 0;
    let mut visit = |key: &[u8], _: &[u8]| {
        count += usize::from(key.starts_with(meta::STAMPS));
        ControlFlow::Continue(())
    };
    member.backend.scan(Bucket::Meta, &[], &mut visit).unwrap();
    count
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(30))]
    #[test]
    fn every_version_has_its_author(steps in prop::collection::vec((0..60_u8, 1..=KEYS), 0..500)) {
        let mut member = Member::new(Config::default());
        for (step, key) in steps {
            match step {
                0 => member.restart(),
                1 => compact(&mut member, key.into()),
                2..5 => member.compact(3, key.into()),
                5..8 => member.flush(40, key.into()),
                _ => write(&mut member, key, step < 16),
            }
        }
        for key in 1..=KEYS {
            let all = HistoryRequest { key: vec![key].into(), limit: 1000, ..Default::default() };
            let history = member.reader().history(&all).unwrap();
            let revisions = history.versions.into_iter().map(|event| event.kv.unwrap().mod_revision);
            let expected: Vec<_> = revisions.map(|revision| (revision, format!("user {}", revision % 7))).collect();
            let found: Vec<_> = history.stamps.into_iter().map(|stamp| (stamp.revision, stamp.name)).collect();
            prop_assert_eq!(found, expected);
        }
    }
}

#[test]
fn compaction_drops_stamps_with_the_last_record_of_their_revision() {
    let mut member = Member::new(Config::default());
    write(&mut member, 9, false);
    for _ in 0..1000 {
        write(&mut member, 2, false);
        write(&mut member, 3, false);
        write(&mut member, 1, true);
    }
    write(&mut member, 1, false);
    member.flush_all();
    assert_eq!(blocks(&member), 24);
    compact(&mut member, 0);
    member.compact(100, usize::MAX);
    assert_eq!(blocks(&member), 2, "those of the two keys that are left");
}
