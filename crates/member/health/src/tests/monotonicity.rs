//! With fewer facts a report claims no more and destroys no more, and what it claims is true.

use std::collections::BTreeSet;

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;
use proptest::test_runner::RngSeed;
use retcd_api::etcdserverpb::AlarmType;

use super::world::{Fact, Fault, Host, World};
use crate::condition::Code;
use crate::facts::{Kind, Scope};
use crate::{Action, Level, Report, Risk, examine};

const CLUSTERS: &[&str] = &[
    "r", "ee", "rrr", "eee", "err", "ree", "rra", "rrro", "eeel", "rrrrr", "eeeee", "ererr",
    "rrrra",
];
const FAULTS: &[Fault] = &[
    Fault::Down,
    Fault::CutOff,
    Fault::Lagging,
    Fault::Corrupt(1),
    Fault::Corrupt(2),
    Fault::Foreign,
    Fault::Reports(Code::FilesDamaged),
    Fault::Reports(Code::DiskFull),
    Fault::Reports(Code::DiskStalled),
    Fault::Reports(Code::RestartWouldFail),
    Fault::Reports(Code::ForeignCalls),
];
const FACTS: &[Fact] = &[
    Fact::Response,
    Fact::Status,
    Fact::List,
    Fact::Read,
    Fact::Metrics,
    Fact::Settings,
    Fact::Conditions,
    Fact::Peers,
    Fact::Hash,
];

prop_compose! {
    fn worlds()(
        letters in select(CLUSTERS),
        faults in vec((1..6u64, select(FAULTS), prop::bool::weighted(0.3)), 0..4),
        cut in [1..9u64, 1..9u64],
        alarm in prop::option::weighted(0.3, (select(&[AlarmType::Corrupt, AlarmType::Nospace][..]), 0..4u64)),
        scope in select(&[Scope::Data, Scope::Data, Scope::Members, Scope::Service][..]),
    ) -> World {
        let mut world = World { cut, alarm, ..World::new(letters) };
        world.request.scope = scope;
        for (id, fault, is_lost) in faults {
            world = world.with(id, fault);
            world.request.lost.extend(is_lost.then_some(id));
        }
        world
    }
}

/// Each destructive step as its member and its verb.
fn destruction(report: &Report) -> BTreeSet<(Option<&str>, &str)> {
    let steps = report.plan.iter().filter(|step| step.risk != Risk::None);
    steps.map(|it| (it.member.as_deref(), it.text.split(' ').next().unwrap())).collect()
}

/// Whether the cluster can commit after the loss of any `count` voters.
fn survives(world: &World, count: usize) -> bool {
    (0..64u32).filter(|lost| lost.count_ones() as usize == count).all(|lost| {
        let left = || world.voters().filter(|it| it.is_caught_up() && lost & (1 << it.id) == 0);
        let votes = |leader: &Host| left().filter(|it| world.are_linked(leader, it)).count();
        left().any(|it| it.kind == Kind::Voter && votes(it) > world.voters().count() / 2)
    })
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: if std::env::var_os("LONG_TESTS").is_some() { 30_000 } else { 1000 },
        rng_seed: RngSeed::Fixed(1),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn fewer_facts_never_give_a_greener_verdict_or_a_more_destructive_plan(
        world in worlds(),
        hidden in vec((1..6u64, select(FACTS)), 1..8),
    ) {
        let mut more = world.report();
        for count in 1..=hidden.len() {
            let facts = world.facts(&hidden[..count]);
            // The survey has found only another cluster.
            if facts.cluster_id.is_some_and(|id| id != 1) {
                break;
            }
            // Nothing shows what runs on a silent host, and the operator has given it up.
            let is_foreign = world.hosts.iter().any(|it| it.id == hidden[count - 1].0 && it.fault == Fault::Foreign);
            if is_foreign && world.request.lost.contains(&hidden[count - 1].0) {
                break;
            }
            let less = examine(&facts);
            let (before, after) = (&more.verdict, &less.verdict);
            prop_assert!(after.level != Level::Healthy || before.level == Level::Healthy, "{before:?}");
            prop_assert!(after.spare <= before.spare, "{before:?} {after:?}");
            prop_assert!(!after.may_restart || before.may_restart);
            prop_assert!(after.level == Level::Healthy || less.severity().is_some(), "{after:?}");
            prop_assert!(destruction(&less).is_subset(&destruction(&more)), "{:?}", destruction(&less));
            more = less;
        }
    }

    #[test]
    fn claims_are_true_and_data_is_saved_before_it_is_touched(world in worlds()) {
        let report = world.report();
        prop_assert!(report.verdict.spare == 0 || survives(&world, report.verdict.spare));
        if let Some(first) = report.plan.iter().position(|step| step.risk != Risk::None) {
            prop_assert!(report.plan[..first].iter().any(|step| step.action == Action::Save));
        }
        let is_unheard = |it: &Host| !it.is_caught_up() && !world.request.lost.contains(&it.id);
        prop_assert!(destruction(&report).is_empty() || !world.hosts.iter().any(is_unheard));
        let corrupt = world.voters().filter(|it| matches!(it.fault, Fault::Corrupt(_))).count();
        let is_outvoted = corrupt > world.voters().filter(|it| it.kind == Kind::Voter).count() / 2;
        for host in world.hosts.iter().filter(|it| !world.request.lost.contains(&it.id)) {
            let is_bad = matches!(host.fault, Fault::Corrupt(_) | Fault::Reports(Code::FilesDamaged));
            let id = host.id.to_string();
            let is_removed = destruction(&report).contains(&(Some(&id), "Remove"));
            prop_assert!(!is_removed || is_bad || is_outvoted);
        }
    }
}
