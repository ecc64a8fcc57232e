//! A few seeds of each kind of run. The system tier runs a hundred, and checks their coverage.

use crate::{Plan, check, simulate};

const SEEDS: u64 = 10;

fn check_seeds(plan: fn(u64) -> Plan) {
    let writes: usize = (0..SEEDS).map(|seed| check(plan(seed)).acknowledged_writes).sum();
    assert!(writes > 0, "no write was acknowledged");
}

#[test]
fn seeds_of_plain_clusters_pass() {
    check_seeds(Plan::of);
}

#[test]
fn seeds_with_replacements_pass() {
    check_seeds(Plan::with_replacements);
}

#[test]
fn seeds_with_joining_members_pass() {
    check_seeds(Plan::with_newcomers);
}

#[test]
fn seeds_with_lost_disks_pass() {
    check_seeds(Plan::with_lost_disks);
}

#[test]
fn seeds_with_splits_pass() {
    check_seeds(Plan::with_splits);
}

#[test]
fn seeds_with_distance_pass() {
    check_seeds(Plan::with_distance);
}

#[test]
fn seeds_with_protection_pass() {
    check_seeds(Plan::with_protection);
}

#[test]
fn seeds_with_shadows_pass() {
    check_seeds(|seed| Plan { has_shadows: true, ..Plan::with_newcomers(seed) });
}

/// A proposal of a wiped host arrives late (4084). A leader's own disk lags (6885). A new leader's commit index is old (8870, 9445).
#[test]
fn seeds_with_rare_faults_of_membership_pass() {
    for seed in [4084, 6885, 8870, 9445] {
        check(Plan::with_lost_disks(seed));
    }
}

#[test]
fn a_seed_always_gives_the_same_history() {
    for seed in [3, 10, 15] {
        let first = simulate(Plan::of(seed), true);
        let second = simulate(Plan::of(seed), true);
        assert!(first == second, "seed {seed} gave two histories");
        assert!(first.trace.lines().count() > 1000);
    }
    assert_ne!(simulate(Plan::of(4), true).trace, simulate(Plan::of(6), true).trace);
}
