//! Runs the simulation: 100 seeds of each kind, more with `LONG_TESTS`, one with `SIM_SEED`, or so many with `SIM_SEEDS`.

use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use retcd_sim::{Counts, Plan, Run, check, divergence, simulate};

use crate::fixture::from_environment;

/// How long seeds are run with `LONG_TESTS`: enough for hundreds.
const DURATION: Duration = Duration::from_secs(20);
/// So many are always run.
const SEEDS_MIN: u64 = 100;

/// Runs as many seeds as are wanted; with `LONG_TESTS`, as many as fit into `duration`.
fn run_seeds(plan: fn(u64) -> Plan, duration: Duration) -> Counts {
    if let Some(seed) = from_environment::<u64>("SIM_SEED") {
        let Run { violations, counts, trace, .. } = simulate(plan(seed), true);
        println!("{trace}\n{counts:#?}");
        assert!(violations.is_empty(), "seed {seed}: {violations:#?}");
        return counts;
    }
    let first = from_environment::<u64>("SIM_FIRST").unwrap_or(0);
    let seeds = from_environment::<u64>("SIM_SEEDS");
    let is_long = std::env::var_os("LONG_TESTS").is_some();
    let started = std::time::Instant::now();
    let next = AtomicU64::new(first);
    let sum = Mutex::new(Counts::default());
    let run = || loop {
        let seed = next.fetch_add(1, Ordering::Relaxed);
        let is_over = match seeds {
            Some(seeds) => seed >= first + seeds,
            None => seed >= first + SEEDS_MIN && (!is_long || started.elapsed() > duration),
        };
        if is_over {
            return;
        }
        let counts = check(plan(seed));
        *sum.lock().unwrap() += counts;
    };
    std::thread::scope(|scope| {
        let threads = std::thread::available_parallelism().map_or(1, usize::from);
        let threads: Vec<_> = (0..threads).map(|_| scope.spawn(run)).collect();
        for thread in threads {
            if let Err(panic) = thread.join() {
                std::panic::resume_unwind(panic);
            }
        }
    });
    let sum = sum.into_inner().unwrap();
    println!("{sum:#?}");
    sum
}

/// `SIM_SEED` replays one seed and prints its trace; `SIM_SEEDS` is the number of seeds to run, from `SIM_FIRST` on.
#[test]
fn clusters_survive_everything() {
    let sum = run_seeds(Plan::of, DURATION);
    if sum.runs < 100 {
        return;
    }
    // The workload must have had an effect.
    let seeds = sum.runs;
    assert!(sum.acknowledged_writes > seeds * 50 && sum.reads > seeds * 20, "{sum:?}");
    assert!(sum.watched_events > seeds * 100 && sum.states_compared > seeds * 100, "{sum:?}");
    assert!(sum.leases_expired > seeds && sum.crashes > seeds * 3, "{sum:?}");
    assert!(sum.holds > seeds * 5 && sum.repeated_calls > seeds * 5, "{sum:?}");
    assert!(sum.guarded_writes > seeds * 5, "{sum:?}");
    assert!(sum.databases_sent > seeds && sum.membership_changes > seeds / 2, "{sum:?}");
    assert!(sum.applied_early > seeds * 10 && sum.databases_of_followers > seeds / 4, "{sum:?}");
    assert!(sum.newest_rules > seeds * 50 && sum.overlapping_writes > seeds * 10, "{sum:?}");
    assert!(sum.disk_failures > seeds / 10 && sum.damage_found >= seeds / 50, "{sum:?}");
}

/// The same variables choose the seeds.
#[test]
fn damaged_members_are_replaced_without_harm() {
    let sum = run_seeds(Plan::with_replacements, DURATION / 2);
    let seeds = sum.runs;
    assert!(seeds < 100 || sum.damage_found > seeds && sum.replaced > seeds / 4, "{sum:?}");
}

/// The same variables choose the seeds.
#[test]
fn observers_arbiters_and_newcomers_do_no_harm() {
    let Counts { runs: seeds, newcomers: sum, .. } =
        run_seeds(Plan::with_newcomers, Duration::ZERO);
    if seeds >= 100 {
        assert!(
            sum.disks_lost > seeds && sum.joined > 2 * seeds && sum.places_taken > 0,
            "{sum:?}"
        );
        assert!(sum.entries_relayed > seeds * 100 && sum.entries_of_arbiters > seeds, "{sum:?}");
        assert!(sum.transfers > seeds / 10, "{sum:?}");
    }
}

/// The same variables choose the seeds.
#[test]
fn lost_disks_and_removals_leave_one_cluster_with_all_data() {
    let Counts { runs: seeds, newcomers: sum, .. } =
        run_seeds(Plan::with_lost_disks, Duration::ZERO);
    assert!(seeds < 100 || sum.simultaneous_losses > seeds && sum.removals > seeds / 50, "{sum:?}");
}

/// The same variables choose the seeds.
#[test]
fn leaders_that_are_cut_off_answer_nothing_stale() {
    let sum = run_seeds(Plan::with_splits, Duration::ZERO);
    assert!(sum.runs < 100 || sum.reads > sum.runs * 20, "{sum:?}");
}

/// The same variables choose the seeds.
#[test]
fn distance_and_slow_applies_cost_neither_safety_nor_availability() {
    let sum = run_seeds(Plan::with_distance, Duration::ZERO);
    let seeds = sum.runs;
    assert!(seeds < 100 || sum.reads > seeds * 10 && sum.leases_kept > seeds * 50, "{sum:?}");
    assert!(seeds < 100 || sum.fast_failovers > seeds / 3, "{sum:?}");
}

#[test]
fn encryption_stamps_and_limits_lose_nothing() {
    let sum = run_seeds(Plan::with_protection, Duration::ZERO);
    assert!(sum.acknowledged_writes > sum.runs * 20, "{sum:?}");
    assert_eq!(simulate(Plan::with_protection(2), true), simulate(Plan::with_protection(2), true));
}

/// The same variables choose the seeds.
#[test]
fn promoted_shadows_leave_without_campaigning() {
    let sum =
        run_seeds(|seed| Plan { has_shadows: true, ..Plan::with_newcomers(seed) }, DURATION / 2);
    assert!(sum.runs < 100 || sum.newcomers.shadows_departed > sum.runs, "{sum:?}");
}

/// The same variables choose the seeds.
#[test]
fn diverged_members_are_found_and_intact_ones_are_not_accused() {
    let first = from_environment::<u64>("SIM_FIRST").unwrap_or(0);
    let seeds = from_environment::<u64>("SIM_SEEDS").unwrap_or(3 * SEEDS_MIN);
    let mut sum = divergence::Counts::default();
    // In these, a voter is ahead of one that has matched, and one repeats a copied compaction hash.
    for seed in (first..first + seeds).chain([1028, 1972]) {
        assert_eq!(divergence::simulate(seed, &mut sum), Ok(()));
    }
    println!("{sum:#?}");
    let cases = [sum.replaced, sum.stopped, sum.outvoted_by_copies, sum.alarms];
    assert!(seeds < SEEDS_MIN || !cases.contains(&0), "{sum:?}");
}
