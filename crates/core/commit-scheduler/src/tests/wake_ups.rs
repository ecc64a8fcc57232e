//! What the scheduler guarantees, in every mode and under any order of its threads.

use std::sync::Arc;
use std::time::Duration;

use super::model::{Model, Setup, check};
use crate::{Member, Mode, Policy};

fn clusters(has_clock: bool) -> [Setup; 4] {
    ["client", "background", "commit", "slow_disk"].map(|thread| Setup {
        policy: Policy::forcing(thread).unwrap(),
        is_sole_voter: false,
        has_clock,
    })
}

fn check_clusters(has_clock: bool, test: fn(&Arc<Model>)) {
    for setup in clusters(has_clock) {
        check(setup, test);
    }
}

fn offloading(has_clock: bool) -> Setup {
    Setup { policy: Policy::forcing("log").unwrap(), is_sole_voter: false, has_clock }
}

fn check_all(has_clock: bool, test: fn(&Arc<Model>)) {
    check(offloading(has_clock), test);
    check(Setup { is_sole_voter: true, ..offloading(has_clock) }, test);
    check_clusters(has_clock, test);
    let mut policy = Policy::DEFAULT;
    check(Setup { policy, is_sole_voter: true, has_clock }, test);
    policy.turns_max = 2;
    check(Setup { policy, is_sole_voter: false, has_clock }, test);
}

fn propose_from_two_threads(model: &Arc<Model>) {
    // The commit thread takes the first turn. Other threads get theirs once it sleeps.
    for round in 1..=2 {
        let other = model.spawn(Model::propose);
        model.propose();
        model.wait_until(|state| state.answered == 2 * round);
        other.join().unwrap();
    }
}

#[test]
fn every_request_is_answered_without_a_timeout() {
    check_all(false, propose_from_two_threads);
}

#[test]
fn long_entries_reach_a_thread_that_may_apply_them() {
    check_all(false, |model| {
        model.change(|state| state.has_long_entries = true);
        propose_from_two_threads(model);
    });
}

#[test]
fn a_client_thread_that_becomes_busy_passes_its_request_on() {
    check_all(false, |model| {
        model.propose_among(100);
        model.wait_until(|state| state.answered == 1);
    });
}

#[test]
fn requests_that_wait_for_a_group_are_answered() {
    check_all(true, |model| {
        model.change(|state| state.group_until = model.now() + Duration::from_secs(1));
        propose_from_two_threads(model);
    });
}

#[test]
fn a_stuck_write_stops_neither_the_background_runtime_nor_turns() {
    check_clusters(true, |model| {
        model.change(|state| state.write_hangs = true);
        model.propose();
        model.wait_until(|state| {
            state
                .writer
                .is_some_and(|mode| mode != Mode::Background || state.runs_background_elsewhere)
        });
        model.scheduler.tick(Duration::MAX);
        for count in 2..=3 {
            model.propose();
            model.wait_until(|state| state.proposed == count);
        }
        model.change(|state| state.write_hangs = false);
        model.wait_until(|state| state.answered == 3 && !state.runs_background_elsewhere);
    });
}

#[test]
fn offloaded_writes_overlap() {
    check(offloading(false), |model| {
        model.change(|state| state.write_hangs = true);
        for count in 1..=3 {
            model.propose();
            model.wait_until(|state| state.offloaded.contains(&count));
        }
        model.change(|state| state.write_hangs = false);
        model.wait_until(|state| state.answered == 3);
    });
}

#[test]
fn the_end_of_an_offloaded_write_ends_a_stall() {
    check(offloading(false), |model| {
        model.change(|state| state.is_congested = true);
        propose_from_two_threads(model);
    });
}

#[test]
fn the_end_of_a_late_step_does_not_hide_the_next_one() {
    check_clusters(false, |model| {
        model.scheduler.tick(Duration::MAX);
        model.change(|state| state.write_hangs = true);
        model.propose();
        model.wait_until(|state| state.writer.is_some());
        model.scheduler.tick(Duration::MAX);
        for count in 2..=3 {
            model.propose();
            model.wait_until(|state| state.proposed == count);
        }
        model.change(|state| state.write_hangs = false);
    });
}

#[test]
fn a_stuck_apply_does_not_stop_writes() {
    let test = |model: &Arc<Model>| {
        model.change(|state| (state.apply_hangs, state.has_long_entries) = (true, true));
        model.propose();
        model.wait_until(|state| state.applier.is_some());
        model.scheduler.tick(Duration::MAX);
        model.propose();
        model.wait_until(|state| state.written == 2);
        model.propose();
        model.change(|state| state.apply_hangs = false);
        model.wait_until(|state| state.answered == 3);
    };
    check_clusters(false, test);
    check(offloading(false), test);
}

#[test]
fn an_idle_cluster_writes_its_commit_index() {
    check_clusters(true, |model| {
        model.propose();
        model.wait_until(|state| state.answered == 1 && !state.has_unwritten_index);
    });
}

#[test]
fn the_end_of_the_background_thread_loses_no_request() {
    check_clusters(false, |model| {
        let ending = model.spawn(Model::end_background);
        propose_from_two_threads(model);
        ending.join().unwrap();
    });
}

#[test]
fn closing_finishes_the_accepted_requests() {
    check_all(false, |model| (0..2).for_each(|_| model.propose()));
}

#[test]
fn all_threads_end_after_a_failure() {
    check_all(false, |model| {
        model.propose();
        model.change(|state| state.has_failed = true);
        model.propose();
    });
}
