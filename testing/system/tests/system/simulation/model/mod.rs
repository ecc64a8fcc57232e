//! Has etcd's TLA+ model of Raft judge traces of the simulation: see docs/internals/testing.md.
//!
//! `MODEL_TRACES` is the number of traces, from seed `MODEL_FIRST` on. With it, each mistake is looked for from seed 0 on,
//! or only the one that `SIM_MUTANT` names. `MODEL_KEEP` names a directory in which the file of the last traces stays.

mod judge;

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Mutex;

use retcd_mutants::{Mutant, switch};
use retcd_sim::Plan;
use retcd_sim::model::{self, Event, Kind, Line, Trace};

use crate::fixture::from_environment;
use judge::{check_module, is_available, json, judge};

/// Enough for every kind of run and of line.
const TRACES: u64 = 16;
/// Traces in one run of TLC, which is slow until Java has compiled it.
const BATCH: u64 = 500;

/// The mistakes that concern votes, promises, commits and the log, each with the first seed whose trace is refused. When
/// histories change, a later seed takes its place.
const MISTAKES: &[(Mutant, u64)] = &[
    (Mutant::AcknowledgeBeforeSync, 0),
    (Mutant::PromiseBeforeSync, 0),
    (Mutant::ForgetVotes, 0),
    (Mutant::CommitAlone, 0),
    (Mutant::DatabaseAheadOfLog, 49),
    (Mutant::SnapshotAheadOfDatabase, 3),
    (Mutant::DatabaseAheadOfSnapshot, 330),
    (Mutant::CutUnconfirmed, 2039),
    (Mutant::MembersWithoutRaft, 12),
    (Mutant::TakeTornRecord, 79),
    (Mutant::ForgetSegmentName, 0),
    (Mutant::BeginLostLogAgain, 72),
];
/// Seeds to try per mistake.
const MISTAKE_TRACES: u64 = 3000;
/// After so many, only the runs are judged in which the simulation's checkers find something. That saves minutes.
const UNFILTERED_TRACES: usize = 60;

#[test]
fn the_model_accepts_what_ships() {
    if !is_available() {
        return;
    }
    let first = from_environment("MODEL_FIRST").unwrap_or(0);
    let count = from_environment("MODEL_TRACES").unwrap_or(TRACES);
    let starts = Mutex::new((first..first + count).step_by(usize::try_from(BATCH).unwrap()));
    let counts = Mutex::new(BTreeMap::new());
    let refused = Mutex::new(Vec::new());
    let work = || {
        while let Some(start) = { starts.lock().unwrap().next() } {
            let seeds = start..(start + BATCH).min(first + count);
            let traces: Vec<_> = seeds.clone().map(good_trace).collect();
            for ((seed, trace), refusal) in seeds.zip(&traces).zip(judge(&traces)) {
                count_lines(trace, &mut counts.lock().unwrap());
                if let Some(refusal) = refusal {
                    println!("seed {seed}:\n{}", refusal.describe(trace));
                    refused.lock().unwrap().push(seed);
                }
            }
        }
    };
    std::thread::scope(|scope| {
        for _ in 0..std::thread::available_parallelism().map_or(1, usize::from) {
            scope.spawn(work);
        }
    });
    let (counts, refused) = (counts.into_inner().unwrap(), refused.into_inner().unwrap());
    println!("{counts:#?}");
    assert!(refused.is_empty(), "refused: {refused:?}");
    for wanted in WANTED.iter().filter(|_| count >= TRACES) {
        assert!(counts.contains_key(wanted), "no trace has {wanted}");
    }
}

#[test]
fn overlapping_writes_and_read_rounds_are_safe_in_any_order() {
    if is_available() {
        check_module("Log");
        check_module("Reads");
    }
}

fn good_trace(seed: u64) -> Vec<Line> {
    let trace = model::trace(model::plan(seed));
    assert!(trace.violations.is_empty(), "seed {seed}: {:#?}", trace.violations);
    trace.lines
}

/// What the traces must have, or accepting them says little.
const WANTED: &[&str] = &[
    "clusters of 1",
    "clusters of 3",
    "clusters of 5",
    "elections",
    "entries",
    "commits",
    "starts",
    "lost messages",
    "doubled messages",
    "installed snapshots",
    "added voters",
    "added learners",
    "removed members",
];

fn count_lines(trace: &[Line], counts: &mut BTreeMap<&str, usize>) {
    *counts.entry("lines").or_default() += trace.len();
    for line in trace {
        let name = match line.event {
            Event::Begin { voters: 1, .. } => "clusters of 1",
            Event::Begin { voters: 3, .. } => "clusters of 3",
            Event::Begin { voters: 5, .. } => "clusters of 5",
            Event::BecomeLeader => "elections",
            Event::Propose { .. } => "entries",
            Event::Commit => "commits",
            Event::Start { .. } => "starts",
            Event::Transmit { copies: 0, .. } => "lost messages",
            Event::Transmit { copies: 2.., .. } => "doubled messages",
            Event::Install { .. } => "installed snapshots",
            Event::AddVoter { .. } => "added voters",
            Event::AddLearner { .. } => "added learners",
            Event::Remove { .. } => "removed members",
            _ => continue,
        };
        *counts.entry(name).or_default() += 1;
    }
}

#[test]
#[cfg_attr(not(debug_assertions), ignore = "a release build has no injected bugs")]
fn the_model_refuses_known_mistakes() {
    if !is_available() {
        return;
    }
    let wanted: Option<u64> = from_environment("MODEL_TRACES");
    let only: Option<String> = from_environment("SIM_MUTANT");
    let mut left: Vec<(Mutant, Range<u64>)> = MISTAKES
        .iter()
        .filter(|(mutant, _)| only.as_ref().is_none_or(|name| *name == format!("{mutant:?}")))
        .map(|&(mutant, seed)| (mutant, wanted.map_or(seed..seed + MISTAKE_TRACES, |n| 0..n)))
        .collect();
    let (mut size, mut done) = (1, 0);
    while !left.is_empty() {
        let (mut tried, mut traces) = (Vec::new(), Vec::new());
        for (mutant, seeds) in &mut left {
            assert!(!seeds.is_empty(), "{mutant:?} is not refused");
            for (number, seed) in (done..).zip(seeds.take(size)) {
                let trace = bad_trace(*mutant, seed);
                if number < UNFILTERED_TRACES || !trace.violations.is_empty() {
                    tried.push((*mutant, seed));
                    traces.push(trace.lines);
                }
            }
        }
        for (((mutant, seed), trace), refusal) in tried.iter().zip(&traces).zip(judge(&traces)) {
            let position = left.iter().position(|(other, _)| other == mutant);
            if let Some((position, refusal)) = position.zip(refusal) {
                println!("{mutant:?}: seed {seed}: {:.200}", json(&trace[refusal.line]));
                left.remove(position);
            }
        }
        done += size;
        size = (size * 3).min(UNFILTERED_TRACES);
    }
}

fn bad_trace(mutant: Mutant, seed: u64) -> Trace {
    let plan = match mutant {
        // These need long runs: several segments of the log, or two replacements.
        Mutant::CutUnconfirmed => Plan::of(seed),
        Mutant::BeginLostLogAgain => Plan::with_replacements(seed),
        _ => model::plan(seed),
    };
    switch(Some(mutant));
    let trace = model::trace(plan);
    switch(None);
    trace
}

/// The rules inside the `raft` crate have no switches, so their mistakes are written into a trace.
#[test]
fn the_model_refuses_a_trace_in_which_a_rule_of_raft_is_broken() {
    if !is_available() {
        return;
    }
    let good = good_trace(0);
    let without = |is_dropped: &dyn Fn(&Event) -> bool| {
        good.iter().filter(|line| !is_dropped(&line.event)).cloned().collect::<Vec<_>>()
    };
    let receives = |event: &Event, kind| matches!(event, Event::Receive { message, .. } if message.kind == kind);
    let mut other_entry = good.clone();
    let proposed = other_entry.iter_mut().find_map(|line| match &mut line.event {
        Event::Propose { value } if *value != 0 => Some(value),
        _ => None,
    });
    *proposed.unwrap() ^= 1;

    let traces = [
        without(&|event| receives(event, Kind::Vote)),
        without(&|event| receives(event, Kind::Confirmation)),
        without(&|event| matches!(event, Event::Written)),
        other_entry,
    ];
    let refused: Vec<_> = traces
        .iter()
        .zip(judge(&traces))
        .map(|(trace, refusal)| &trace[refusal.expect("it is refused").line].event)
        .collect();
    assert!(matches!(refused[0], Event::BecomeLeader), "a leader without votes: {refused:?}");
    assert!(matches!(refused[1], Event::Commit), "a commit without a majority: {refused:?}");
    assert!(matches!(refused[2], Event::Transmit { .. }), "a promise without a sync: {refused:?}");
    assert!(matches!(refused[3], Event::Create { .. }), "another entry is sent: {refused:?}");
}
