//! Tests that the simulation finds every known mistake.
//!
//! `SIM_MUTANT` looks for only one; `SIM_MUTANT_SEEDS` looks for each from seed 0 on, in so many seeds, and prints how many
//! it took.

use std::panic::{catch_unwind, set_hook, take_hook};
use std::sync::Mutex;

use retcd_mutants::{Mutant, is_on, switch};
use retcd_sim::{Plan, simulate};

use crate::fixture::from_environment;

/// Seeds to try per mistake: some have an effect only in rare cases.
const SEEDS: u64 = 3000;

/// These need the server's threads and streams, or an etcd member. `distance.rs` among the process tests finds them.
const OF_PROCESSES: [Mutant; 3] =
    [Mutant::MetadataWaitsForStore, Mutant::RenewOneAtATime, Mutant::TrustEtcdLeader];

/// Where to begin, to save time: the mistake was found there once. When histories change, another seed finds it later.
fn first_seed(mutant: Mutant) -> u64 {
    match mutant {
        Mutant::AcknowledgeOutOfOrder => 54,
        Mutant::DeposedLeaderRevokes => 256,
        Mutant::AcceptLateProposals => 61,
        Mutant::RepeatInstalled => 374,
        Mutant::TakeOldReadIndex => 195,
        Mutant::JoinRunningRound => 521,
        Mutant::ConfirmByAnyFollower => 272,
        Mutant::ForgetVotes => 1326,
        Mutant::DatabaseAheadOfSnapshot => 914,
        Mutant::SoleVoterSkipsReadIndex => 875,
        Mutant::MembersWithoutRaft => 402,
        Mutant::TakeTornRecord => 238,
        Mutant::BeginLostLogAgain => 41,
        Mutant::JoinThoughRemoved => 78,
        Mutant::ArbiterVotesForAny => 85,
        Mutant::CountConnections => 101,
        Mutant::ArbiterSendsDatabase => 75,
        Mutant::ArbiterKeepsEntries => 232,
        Mutant::ArbiterRenewsLeases => 948,
        Mutant::ReplaceAtOnce => 66,
        Mutant::ReplaceAgainstOperator => 105,
        Mutant::CompactByMainRevision => 226,
        Mutant::CheckpointOutlivesRenewal => 719,
        Mutant::RenewWithoutIndex => 207,
        Mutant::WinWithoutReadIndex => 616,
        Mutant::CompareLocally => 77,
        Mutant::ForgetRoleOfUser => 231,
        Mutant::CutUnconfirmed => 2039,
        Mutant::ReplaceWithoutLimit => 2990,
        Mutant::DatabaseAheadOfLog => 67,
        Mutant::RenewDespiteRevocation => 17,
        _ => 0,
    }
}

/// The kind of run in which the mistake has an effect.
fn plan(mutant: Mutant, seed: u64) -> Plan {
    match mutant {
        Mutant::LeaveBeforeJoining
        | Mutant::GiveUpFilesEarly
        | Mutant::BeginLostLogAgain
        | Mutant::JoinThoughRemoved
        | Mutant::PromoteBeforeRemoval
        | Mutant::TrustOldNote
        | Mutant::ReplaceWithoutLimit => Plan::with_replacements(seed),
        Mutant::RelayUncommitted
        | Mutant::KeepRefusingSource
        | Mutant::ArbiterVotesForAny
        | Mutant::ArbiterSendsDatabase
        | Mutant::ArbiterKeepsEntries
        | Mutant::ArbiterRenewsLeases
        | Mutant::FoundWithoutAllAnswers
        | Mutant::JoinBesideFormer
        | Mutant::ReplaceAtOnce
        | Mutant::ReplaceAgainstOperator
        | Mutant::PreferAtOnce => Plan::with_newcomers(seed),
        Mutant::IgnoreSignsOfCluster | Mutant::IgnorePin | Mutant::JoinAnyCluster => {
            Plan::with_lost_disks(seed)
        }
        // A member with a full disk answers and lags, and only one other has the keys.
        Mutant::CountConnections => {
            Plan { members: 3, has_bad_disks: true, ..Plan::with_lost_disks(seed) }
        }
        Mutant::TrustLeaderLease | Mutant::ConfirmByAnyFollower => Plan::with_splits(seed),
        Mutant::LogWithoutKey | Mutant::ForgetLimitUse => Plan::with_protection(seed),
        Mutant::SoleVoterSkipsReadIndex
        | Mutant::DiscardLateReadIndex
        | Mutant::TakeOldReadIndex
        | Mutant::JoinRunningRound
        | Mutant::FixedElectionPauses
        | Mutant::ElectionsWaitForApply
        | Mutant::LeaderChangeWaitsForDisk
        | Mutant::LeadWithoutDisk
        | Mutant::RenewalsWaitForApply
        | Mutant::RenewDespiteRevocation => Plan::with_distance(seed),
        Mutant::CheckpointOutlivesRenewal => Plan { has_checkpoints: true, ..Plan::of(seed) },
        _ => Plan::of(seed),
    }
}

/// Runs one seed with a mistake. Returns what was found.
fn find(mutant: Mutant, seed: u64) -> Option<String> {
    switch(Some(mutant));
    // An assertion of the shipped code may fail first.
    let run = catch_unwind(|| simulate(plan(mutant, seed), false));
    switch(None);
    match run {
        Ok(run) => run.violations.into_iter().next(),
        Err(panic) => {
            let text = panic.downcast_ref::<String>().map(String::as_str);
            Some(text.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("").to_owned())
        }
    }
}

/// Injected bugs fail assertions by the hundred. The hook is process-wide, so it still prints all other panics.
fn silence_panics_of_mutants() {
    let print = take_hook();
    set_hook(Box::new(move |panic| {
        if !Mutant::ALL.iter().copied().any(is_on) {
            print(panic);
        }
    }));
}

#[test]
#[cfg_attr(not(debug_assertions), ignore = "a release build has no injected bugs")]
fn every_mutant_is_found() {
    silence_panics_of_mutants();
    let only: Option<String> = from_environment("SIM_MUTANT");
    let seeds = from_environment("SIM_MUTANT_SEEDS");
    let is_wanted =
        |mutant: &&Mutant| only.as_ref().is_none_or(|name| *name == format!("{mutant:?}"));
    let is_simulated = |mutant: &&Mutant| !OF_PROCESSES.contains(mutant) && !mutant.is_of_backup();
    let left = Mutex::new(Mutant::ALL.iter().filter(is_simulated).filter(is_wanted));
    let missed = Mutex::new(Vec::new());
    let search = || {
        while let Some(&mutant) = { left.lock().unwrap().next() } {
            let first = if seeds.is_some() { 0 } else { first_seed(mutant) };
            let mut tried = first..first + seeds.unwrap_or(SEEDS);
            match tried.find_map(|seed| Some((seed, find(mutant, seed)?))) {
                Some((seed, violation)) => println!("{mutant:?}: seed {seed}: {violation}"),
                None => missed.lock().unwrap().push(mutant),
            }
        }
    };
    std::thread::scope(|scope| {
        scope.spawn(search);
        scope.spawn(search);
    });
    let missed = missed.into_inner().unwrap();
    assert!(missed.is_empty(), "not found: {missed:?}");
}
