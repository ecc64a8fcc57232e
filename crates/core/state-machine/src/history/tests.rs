//! Members of one log never conflict, and members of different logs do.

use proptest::prelude::*;
use proptest::test_runner::{Config, RngSeed};

use super::*;

/// The entries that add the first members.
const FIRST_ENTRIES: u64 = 3;

/// A publication by a member with this record, or by another program.
fn publication(index: u64, request_id: u64, by: Option<&HistoryRecord>) -> Entry {
    let (mut request, mut data) = (Vec::new(), Vec::new());
    if let Some(record) = by {
        record.declare(1, &mut request);
    }
    prost::encoding::uint64::encode(1, &request_id, &mut data);
    prost::encoding::bytes::encode(1301, &request, &mut data);
    Entry { term: 2, index, data: data.into(), ..Entry::default() }
}

/// Restarts the member, and applies `writes` other entries.
fn run(record: &HistoryRecord, request_id: u64, writes: u64) -> HistoryRecord {
    let (mut next, index) = (record.clone(), record.applied + 2);
    next.add_publication(&publication(index, request_id, Some(record)));
    next.at(index + writes)
}

fn bootstrapped() -> HistoryRecord {
    HistoryRecord::empty(true).at(FIRST_ENTRIES)
}

fn restored(state_hash: u64, fork: Fork) -> HistoryRecord {
    HistoryRecord::restored(0xabc, state_hash, 50, FIRST_ENTRIES, fork)
}

fn restored_by_etcd() -> HistoryRecord {
    HistoryRecord { id: None, fork: None, ..restored(1, Fork::default()) }
}

fn conflict(one: &HistoryRecord, other: &HistoryRecord) -> Option<Conflict> {
    assert_eq!(one.conflict(other), other.conflict(one));
    one.conflict(other)
}

proptest! {
    #![proptest_config(Config { rng_seed: RngSeed::Fixed(1), ..Config::default() })]

    /// Every state of every member is compared, so any member may lag by any amount.
    #[test]
    fn members_of_one_log_never_conflict(
        origin in 0..3_usize,
        steps in prop::collection::vec((0..3_usize, 0..8_u8), 0..80),
    ) {
        let first = [bootstrapped(), restored(1, Fork::default()), restored_by_etcd()][origin].clone();
        let mut members = [first.clone(), first, HistoryRecord::empty(false).at(FIRST_ENTRIES)];
        let mut states = vec![HistoryRecord::empty(true)];
        for ((member, kind), index) in [(0, 1)].into_iter().chain(steps).zip(FIRST_ENTRIES + 1..) {
            states.extend(members.clone());
            let runs_other_program = kind == 0;
            let entry = publication(index, index, (!runs_other_program).then(|| &members[member]));
            for record in &mut members {
                if kind < 6 {
                    record.add_publication(&entry);
                }
                record.applied = index;
            }
            if runs_other_program {
                members[member] = members[member].resumed(index);
            }
            for (member, state) in members.iter().flat_map(|it| states.iter().map(move |s| (it, s))) {
                prop_assert_eq!(conflict(member, state), None, "{:?} {:?}", member, state);
            }
        }
    }

    #[test]
    fn two_runs_from_the_same_files_conflict(restarts in 0..50_u64, writes: [u8; 2], has_id: bool) {
        let first = if has_id { bootstrapped() } else { HistoryRecord::default().resumed(100) };
        let common = (0..restarts).fold(first, |record, id| run(&record, id, 5));
        let [one, other] = [0, 1].map(|n| run(&common, 1000 + n as u64, writes[n].into()));
        prop_assert!(conflict(&one, &other).is_some());
        // The original need not restart.
        let original = common.clone().at(common.applied + 2);
        prop_assert!(conflict(&one, &original).is_some());
    }
}

#[test]
fn a_restored_member_accepts_only_the_same_state() {
    let own = restored(1, Fork::default());
    let from_other_source = restored(1, Fork { index: 9, ..Fork::default() });
    assert_eq!(conflict(&own, &run(&from_other_source, 1, 10)), None);
    let migrated = run(&HistoryRecord::default().resumed(1000), 1, 10);
    assert_eq!(conflict(&own, &restored_by_etcd()), None);
    assert_eq!(conflict(&restored_by_etcd(), &migrated), Some(Conflict::Origin));
    let mut old_arbiter = HistoryRecord::empty(false);
    old_arbiter.add_publication(&publication(5, 1, Some(&bootstrapped())));
    for other in [restored(2, Fork::default()), bootstrapped(), migrated, old_arbiter.at(9)] {
        assert_eq!(conflict(&own, &other), Some(Conflict::Origin), "{other:?}");
    }
}

#[test]
fn only_the_replaced_history_is_fenced_and_only_on_request() {
    let old = run(&bootstrapped(), 1, 10);
    let fork = Fork { parent: old.id(), ..Fork::default() };
    assert!(!restored(1, fork).fences(7, Some(&old)));
    let new = restored(1, Fork { fenced_cluster: Some(7), ..fork });
    assert!(new.fences(7, Some(&old)) && new.fences(7, None));
    assert!(!new.fences(8, Some(&old)));
    for other in [bootstrapped(), run(&bootstrapped(), 2, 10), restored(2, fork)] {
        assert!(!new.fences(7, Some(&other)), "{other:?}");
    }
}
