//! Examples of verdicts and notes.

use retcd_api::etcdserverpb::AlarmType;

use super::world::Fault::{CutOff, Down, Foreign, Lagging, Reports};
use super::world::{Fact, World};
use crate::condition::Code;
use crate::facts::Scope;
use crate::{Level, examine, notes};

#[test]
fn the_verdict_counts_only_voters_that_work_and_reach_each_other() {
    const ONE: &str = "Healthy: The cluster survives the loss of 1 member";
    const NONE: &str = "Degraded: One more loss stops writes";
    let new = World::new;
    for (world, expected) in [
        (new("r"), "Healthy: Losing the only voting member stops writes"),
        (new("ree"), ONE),
        (new("rraol"), ONE),
        (new("rrr").with(2, Reports(Code::Replaced)), ONE),
        (new("raa"), "Healthy: One more loss stops writes"),
        (new("eeeee"), "Healthy: The cluster survives the loss of 2 members"),
        (new("rrrrr").with(5, Down), "Degraded: The cluster survives the loss of 1 more member"),
        (new("eee").with(3, CutOff), NONE),
        (new("rra").with(3, Down), NONE),
        (new("rrr").with(2, Lagging), NONE),
        (new("rrr").with(2, Reports(Code::DiskStalled)), NONE),
        (World { cut: [2, 3], ..new("eee") }, NONE),
        (
            new("rrr").with(2, Reports(Code::RestartWouldFail)),
            "Degraded: Do not restart m2: the restart is not safe",
        ),
        (new("rrr").with(1, Down).with(2, Down), "Critical: No quorum: writes have stopped"),
        (
            new("rrr").with(1, CutOff).with(2, CutOff),
            "Critical: No leader: writes wait for an election",
        ),
        (new("rrro").with(4, Foreign), "Critical: The endpoints belong to different clusters"),
        (
            World { alarm: Some((AlarmType::Corrupt, 2)), ..new("eee") },
            "Critical: Writes are refused: the CORRUPT alarm is active",
        ),
    ] {
        let verdict = world.report().verdict;
        assert_eq!(format!("{:?}: {}", verdict.level, verdict.summary), expected, "{world:?}");
        assert_eq!(verdict.objection(&world.facts(&[])).is_none(), verdict.level == Level::Healthy);
    }
}

#[test]
fn members_that_are_out_of_reach_from_here_only_are_unknown_unless_a_peer_reports_them() {
    for (letters, level) in [("eee", Level::Unknown), ("rrr", Level::Healthy)] {
        let mut world = World::new(letters);
        world.request.scope = Scope::Service;
        let facts = world.facts(&[(2, Fact::Response), (3, Fact::Response)]);
        assert_eq!((examine(&facts).verdict.level, notes::cause(&facts)), (level, None));
    }
}

#[test]
fn recovery_is_not_advised_if_another_cluster_has_a_members_url() {
    for (fault, is_advised) in [(Down, true), (Foreign, false)] {
        let world = World::new("rrr").with(2, Down).with(3, fault);
        let report = world.report();
        let notes = notes::missing(&world.facts(&[]), &report.verdict).concat();
        assert_eq!(notes.contains("etcdutl recover"), is_advised, "{notes}");
        assert_eq!(report.plan.iter().any(|it| it.action == crate::Action::Start), is_advised);
    }
}

#[test]
fn old_members_get_other_flags_before_they_start_empty() {
    let world = World::new("rrr").with(2, Down).with(3, Foreign);
    let report = world.report();
    let notes = notes::missing(&world.facts(&[]), &report.verdict).concat();
    let plan: String = report.plan.iter().map(|step| &*step.text).collect();
    for advice in [notes, plan] {
        assert!(advice.contains("--join") && advice.contains("--cluster-id=any"), "{advice}");
    }
}

#[test]
fn a_cluster_that_starts_for_the_first_time_has_not_stopped() {
    let mut facts = World::new("rrr").with(2, Down).with(3, Down).facts(&[]);
    assert!(notes::has_stopped(&facts));
    facts.members.iter_mut().for_each(|it| it.member.client_ur_ls.clear());
    assert!(!notes::has_stopped(&facts));
}

#[test]
fn only_large_etcd_members_make_hashes_costly() {
    for (letters, megabytes, is_costly) in
        [("err", 99, false), ("err", 100, true), ("rrr", 900, false)]
    {
        let mut facts = World::new(letters).facts(&[]);
        facts.members[0].seen.status.as_mut().unwrap().db_size_in_use = megabytes * 1_000_000;
        assert_eq!(facts.hash_cost().is_some(), is_costly);
    }
}
