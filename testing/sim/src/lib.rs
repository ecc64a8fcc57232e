//! Deterministic simulation of whole clusters, in one thread and from one seed.
//!
//! ```text
//!   seed ─► World  ┌ Member: Replica, CommitLoop, watch hub, and Disk: log, databases           ┐ × 1, 3 or 5, and new ones
//!                  │ Network: delays, loss, duplicates, reordering, partitions                  │
//!                  │ Workload: clients, watchers, an operator                                   ├─► Checkers
//!                  └ Faults: crashes, pauses, clocks, disks that stall, fail, fill up or forget ┘
//! ```
//!
//! Everything that decides about order and durability runs as it is shipped: the crates `consensus`, `state-machine` and
//! `replica`, and the files of `storage`. Only the server's threads are replaced (see `member`).
//!
//! Everything follows from the seed, so a failing run is repeated with the seed that it prints: `just sim SEED`. A run has
//! three phases: one with faults; one without, in which the cluster must make progress again; and one without new
//! requests, after which all members must be equal, all leases expired and all watchers up to date. [`shortest`] finds a
//! small part of a failing run that still fails.
//!
//! The checkers are tested twice: each with wrong histories, and all of them with members that make a known mistake
//! ([`Mutant`](retcd_mutants::Mutant)). A judge that is not ours, etcd's model of Raft, gets traces from [`model`].

mod checkers;
mod disk;
pub mod divergence;
mod encryption;
mod environment;
mod member;
pub mod model;
mod network;
mod shorten;
mod tasks;
#[cfg(test)]
mod tests;
mod watch;
mod workload;
mod world;

use std::collections::BTreeSet;

use retcd_checkers::history::{Answer, Outcome, Record};

use environment::Environment;
pub use shorten::shortest;
use world::World;

/// The length of the phase with faults.
const FAULT_STEPS: u64 = 3000;

/// The cluster and features of a run, as derived from its seed.
#[allow(clippy::struct_excessive_bools, reason = "each switches something of its own on")]
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Plan {
    pub seed: u64,
    /// Number of members at the beginning.
    pub members: u64,
    pub changes_members: bool,
    /// Whether the leader stores the remaining time of leases.
    pub has_checkpoints: bool,
    /// Clocks run at different speeds, and jump.
    pub has_bad_clocks: bool,
    /// Disks are full for a while, or fail.
    pub has_bad_disks: bool,
    /// One member's files are damaged while it is down.
    pub has_damage: bool,
    /// Files are damaged again and again, and members are replaced.
    pub replaces: bool,
    /// Logs are encrypted with changing keys, proposals have authors, and keys are limited.
    pub protects: bool,
    /// The leader and one follower are cut off again and again, and the others take the leader for dead.
    pub splits_leader_off: bool,
    /// Machines join as members and observers and lose their disks, and most clusters have an arbiter.
    pub has_newcomers: bool,
    /// All of them are shadows.
    pub has_shadows: bool,
    /// Several of them lose their disks at once, and an operator removes voters.
    pub loses_several_disks: bool,
    /// Faults come and go so many times as often as usual.
    pub fault_rate: u64,
    /// Between members, without the jitter. A run with one also checks that the cluster is available at that distance.
    pub round_trip_ms: Option<u64>,
    /// Some applies take seconds.
    pub has_slow_applies: bool,
}

impl Plan {
    pub fn of(seed: u64) -> Self {
        let members = match seed % 16 {
            7 => 1,
            odd if odd % 2 == 1 => 5,
            _ => 3,
        };
        let changes_members = seed.is_multiple_of(3) && members > 1;
        Plan {
            protects: false,
            seed,
            members,
            changes_members,
            has_checkpoints: seed.is_multiple_of(5),
            has_bad_clocks: seed % 7 == 3,
            has_bad_disks: seed % 4 == 2,
            // Enough others must be left.
            has_damage: seed % 8 == 5 && !changes_members,
            replaces: false,
            splits_leader_off: false,
            has_newcomers: false,
            has_shadows: false,
            loses_several_disks: false,
            fault_rate: 1,
            round_trip_ms: None,
            has_slow_applies: false,
        }
    }

    /// A run that is about damaged members.
    pub fn with_replacements(seed: u64) -> Self {
        let members = match seed % 8 {
            7 => 1,
            1 | 4 => 5,
            _ => 3,
        };
        Plan {
            protects: false,
            members,
            changes_members: false,
            has_checkpoints: false,
            has_bad_clocks: false,
            has_bad_disks: false,
            has_damage: false,
            replaces: true,
            ..Plan::of(seed)
        }
    }

    /// A run with members 2, 50 or 300 ms apart, most with slow applies. Some have one voter, whose learners come and go.
    pub fn with_distance(seed: u64) -> Self {
        let plan = match seed % 7 {
            0 => Plan { members: 1, changes_members: true, has_damage: false, ..Plan::of(seed) },
            1 => Plan::with_newcomers(seed),
            _ => Plan::of(seed),
        };
        let round_trip_ms = Some([2, 50, 300][(seed / 3 % 3) as usize]);
        Plan { round_trip_ms, has_slow_applies: seed % 11 > 2, ..plan }
    }

    /// A run that is about observers, arbiters and machines that join by themselves.
    pub fn with_newcomers(seed: u64) -> Self {
        Plan {
            members: if seed % 8 == 1 { 5 } else { 3 },
            changes_members: false,
            has_bad_clocks: false,
            has_damage: false,
            has_newcomers: true,
            ..Plan::of(seed)
        }
    }

    /// A run that is about the identity of the cluster, and the copies of its data.
    pub fn with_lost_disks(seed: u64) -> Self {
        let members = if seed.is_multiple_of(5) { 3 } else { 5 };
        Plan { members, loses_several_disks: true, ..Plan::with_newcomers(seed) }
    }

    /// A run that is about leaders that have been replaced and do not know it yet.
    pub fn with_splits(seed: u64) -> Self {
        Plan { members: 5, changes_members: false, splits_leader_off: true, ..Plan::of(seed) }
    }

    /// Any kind of run with encryption, stamps and limits.
    pub fn with_protection(seed: u64) -> Self {
        let plan = [Plan::of, Plan::with_newcomers, Plan::of, Plan::with_replacements, Plan::of]
            [(seed % 5) as usize];
        Plan { protects: true, ..plan(seed) }
    }
}

/// Statistics of runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Counts {
    pub runs: usize,
    pub entries: u64,
    pub acknowledged_writes: usize,
    pub unknown_writes: usize,
    pub reads: usize,
    /// Read indexes that Raft has returned.
    pub read_indexes: u64,
    pub watched_events: usize,
    pub watch_sessions: usize,
    pub leases_expired: usize,
    /// Locks that clients have acquired.
    pub holds: usize,
    /// Calls for a lock that a client gave up and repeated with the same lease.
    pub repeated_calls: usize,
    /// Writes on the condition that a lock is still held.
    pub guarded_writes: usize,
    pub membership_changes: usize,
    /// Entries that a member has applied before its own log had them.
    pub applied_early: usize,
    pub overlapping_writes: usize,
    pub databases_sent: usize,
    /// Those among them that a follower has sent in its leader's place.
    pub databases_of_followers: usize,
    pub crashes: usize,
    /// Processes that ended because their disk failed.
    pub disk_failures: usize,
    /// Members that did not start because their files were damaged.
    pub damage_found: usize,
    /// Damaged members that others have taken the place of.
    pub replaced: usize,
    pub newcomers: Newcomers,
    pub states_compared: usize,
    /// Entries after which the cluster computed by the newest rules.
    pub newest_rules: usize,
    /// Leases that one stream has kept alive while no member applied anything.
    pub leases_kept: usize,
    /// Leaders that were replaced within one term after their process had ended.
    pub fast_failovers: usize,
}

/// Statistics of runs with newcomers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Newcomers {
    pub disks_lost: usize,
    /// Times that several were lost at once.
    pub simultaneous_losses: usize,
    /// Voters that an operator has removed.
    pub removals: usize,
    /// Machines that have joined to the end.
    pub joined: usize,
    /// Those among them that have taken the place of a member elsewhere that was gone.
    pub places_taken: usize,
    /// Shadows that have removed themselves after a promotion.
    pub shadows_departed: usize,
    /// Entries that followers have passed on to observers.
    pub entries_relayed: usize,
    /// Entries that arbiters have read from their disks for other members.
    pub entries_of_arbiters: usize,
    /// Transfers of the leadership for a priority.
    pub transfers: usize,
}

impl std::ops::AddAssign for Newcomers {
    fn add_assign(&mut self, other: Newcomers) {
        self.disks_lost += other.disks_lost;
        self.simultaneous_losses += other.simultaneous_losses;
        self.removals += other.removals;
        self.joined += other.joined;
        self.places_taken += other.places_taken;
        self.shadows_departed += other.shadows_departed;
        self.entries_relayed += other.entries_relayed;
        self.entries_of_arbiters += other.entries_of_arbiters;
        self.transfers += other.transfers;
    }
}

impl std::ops::AddAssign for Counts {
    fn add_assign(&mut self, other: Counts) {
        let Counts {
            runs,
            entries,
            acknowledged_writes,
            unknown_writes,
            reads,
            read_indexes,
            watched_events,
            watch_sessions,
            leases_expired,
            holds,
            repeated_calls,
            guarded_writes,
            membership_changes,
            applied_early,
            overlapping_writes,
            databases_sent,
            databases_of_followers,
            crashes,
            disk_failures,
            damage_found,
            replaced,
            newcomers,
            states_compared,
            newest_rules,
            leases_kept,
            fast_failovers,
        } = other;
        self.runs += runs;
        self.entries += entries;
        self.acknowledged_writes += acknowledged_writes;
        self.unknown_writes += unknown_writes;
        self.reads += reads;
        self.read_indexes += read_indexes;
        self.watched_events += watched_events;
        self.watch_sessions += watch_sessions;
        self.leases_expired += leases_expired;
        self.holds += holds;
        self.repeated_calls += repeated_calls;
        self.guarded_writes += guarded_writes;
        self.membership_changes += membership_changes;
        self.applied_early += applied_early;
        self.overlapping_writes += overlapping_writes;
        self.databases_sent += databases_sent;
        self.databases_of_followers += databases_of_followers;
        self.crashes += crashes;
        self.disk_failures += disk_failures;
        self.damage_found += damage_found;
        self.replaced += replaced;
        self.newcomers += newcomers;
        self.states_compared += states_compared;
        self.newest_rules += newest_rules;
        self.leases_kept += leases_kept;
        self.fast_failovers += fast_failovers;
    }
}

/// Result of a run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Run {
    /// What was wrong. Empty for a good run.
    pub violations: Vec<String>,
    pub counts: Counts,
    /// Actions of clients, operator and faults.
    pub actions: u64,
    /// Everything that happened, if the trace was requested.
    pub trace: String,
}

/// Runs one seed.
///
/// # Panics
/// When an assertion of the shipped code fails, which is a failed run, too.
pub fn simulate(plan: Plan, is_traced: bool) -> Run {
    run(plan, &BTreeSet::new(), is_traced)
}

/// The same without some actions of clients, operator and faults, by their number.
fn run(plan: Plan, left_out: &BTreeSet<u64>, is_traced: bool) -> Run {
    let mut world = World::new(Environment::new(plan, left_out, is_traced));
    world.run(FAULT_STEPS);
    world.check_logs();

    world.end_faults();
    world.wait_for_newcomers();
    let before = world.environment.checkers.agreement.len();
    let term = world.highest_term();
    world.run(1000);
    // Distant candidates may split the vote several times in a row.
    if plan.round_trip_ms.is_some() && world.highest_term() > term.map(|term| term + 2) {
        world.run(1000);
    }
    let progress = world.environment.checkers.agreement.len() - before;
    // Without some of its clients it need not commit anything.
    if progress < 20 && left_out.is_empty() {
        world
            .environment
            .checkers
            .violations
            .push(format!("a cluster without faults commits only {progress} entries"));
    }
    world.workload.is_quiet = true;
    if plan.round_trip_ms.is_some() {
        world.check_availability();
    }
    // Long enough for every lease to expire.
    let term = world.highest_term();
    world.run(1200);
    // A handover to the preferred leader extends all leases.
    if plan.has_newcomers && world.highest_term() != term {
        world.run(1200);
    }
    for _ in 0..100 {
        if !world.are_watchers_done() {
            world.run(20);
        }
    }
    world.wait_for_newcomers();
    if world.environment.checkers.violations.is_empty() {
        assert!(world.workload.is_idle(), "every call ends");
        world.check_logs();
        world.check_members_are_equal();
        if plan.replaces {
            world.check_replacements();
        }
    }
    let counts = counts(&world);
    if world.environment.checkers.violations.is_empty() {
        world.finish();
    }
    let violations = std::mem::take(&mut world.environment.checkers.violations);
    let actions = world.environment.actions();
    Run { violations, counts, actions, trace: world.environment.into_trace() }
}

/// Runs a seed that must pass.
///
/// # Panics
/// A check fails. The message has the shortest history that still fails.
pub fn check(plan: Plan) -> Counts {
    let seed = plan.seed;
    let result = std::panic::catch_unwind(|| simulate(plan, false));
    if let Ok(Run { violations, counts, .. }) = &result
        && violations.is_empty()
    {
        return *counts;
    }
    if let Some(Run { violations, trace, .. }) = shortest(plan) {
        let is_shown = |line: &&str| !line.contains(" output ");
        let history: Vec<&str> = trace.lines().filter(is_shown).collect();
        panic!("seed {seed}: the shortest history found:\n{}\n{violations:#?}", history.join("\n"));
    }
    panic!("seed {seed}: {:#?}", result.map(|run| run.violations));
}

fn counts(world: &World) -> Counts {
    let records = &world.workload.records;
    let count = |holds: &dyn Fn(&Record) -> bool| records.iter().filter(|r| holds(r)).count();
    let watchers = &world.workload.watchers;
    let checkers = &world.environment.checkers;
    let locks = world
        .workload
        .locks
        .with_log(|log| (log.holds.len(), log.repeated_calls, log.guarded_writes.len()));
    Counts {
        runs: 1,
        entries: checkers.agreement.len(),
        acknowledged_writes: count(&|record| {
            matches!(record.outcome, Outcome::Ok(Answer::Written { .. } | Answer::Revoked { .. }))
        }),
        unknown_writes: count(&|record| {
            record.op.is_write() && matches!(record.outcome, Outcome::Unknown(_))
        }),
        reads: count(&|record| matches!(record.outcome, Outcome::Ok(Answer::Read { .. }))),
        read_indexes: checkers.agreement.reads_answered,
        watched_events: watchers.iter().map(workload::watchers::Watcher::events).sum(),
        watch_sessions: watchers.iter().map(|watcher| watcher.trace.sessions.len()).sum(),
        leases_expired: checkers.leases.expired(),
        holds: locks.0,
        repeated_calls: locks.1,
        guarded_writes: locks.2,
        membership_changes: world.workload.changes,
        applied_early: checkers.applied_early,
        overlapping_writes: checkers.overlapping_writes,
        databases_sent: world.databases_sent,
        databases_of_followers: world.databases_of_followers,
        crashes: world.crashes,
        disk_failures: world.disk_failures,
        damage_found: world.damage_found,
        replaced: world.replaced(),
        newcomers: world.environment.newcomers,
        states_compared: checkers.states.compared,
        newest_rules: checkers.states.newest_rules(),
        leases_kept: world.probes.leases_kept,
        fast_failovers: world.probes.fast_failovers,
    }
}
