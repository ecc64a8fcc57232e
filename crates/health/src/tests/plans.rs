//! Examples of plans. The lifecycle tester runs them on real clusters.

use retcd_api::etcdserverpb::AlarmType;

use super::world::Fault::{Corrupt, Down};
use super::world::World;
use crate::facts::Scope;
use crate::{Action, Report, Risk, Shell, examine};

fn script(report: &Report) -> String {
    report.plan.iter().flat_map(|step| step.commands.clone()).collect::<Vec<_>>().join("\n")
}

#[track_caller]
fn assert_order(world: &World, parts: &[&str]) {
    let script = script(&world.report());
    parts.iter().fold(&*script, |rest, part| {
        rest.split_once(part).unwrap_or_else(|| panic!("{part:?} is out of place in\n{script}")).1
    });
}

fn risk(world: &World) -> Option<Risk> {
    world.report().plan.iter().map(|step| step.risk).max()
}

#[test]
fn the_hashes_and_not_the_alarm_decide_which_member_is_replaced() {
    let mut world = World::new("eeel").with(1, Corrupt(1));
    world.alarm = Some((AlarmType::Corrupt, 2));
    let order =
        ["save snapshot-m2", "stop", "member remove 1", "member add", "mv", "start", "disarm"];
    assert_order(&world, &order);
    assert_eq!(script(&world.report()).matches("member remove").count(), 1);
    assert_eq!(risk(&world.clone().with(3, Down)), Some(Risk::None));
    assert_eq!(risk(&world.clone().with(3, Corrupt(2))), Some(Risk::None));
    world.request.scope = Scope::Members;
    assert_eq!(risk(&world), Some(Risk::None));
}

#[test]
fn all_corrupt_members_are_stopped_before_one_is_added() {
    let world = World::new("rrrrr").with(1, Corrupt(1)).with(2, Corrupt(1));
    assert_order(&world, &["stop", "stop", "remove 1", "remove 2", "-- m1", "start", "-- m2"]);
}

#[test]
fn a_cluster_is_rebuilt_only_for_lost_members_and_with_the_tool_of_its_software() {
    for (letters, tool) in [("err", "etcdutl snapshot restore"), ("ree", "etcdutl recover")] {
        let mut world = World::new(letters).with(2, Down).with(3, Down);
        world.request.lost = vec![2];
        assert_eq!(risk(&world), Some(Risk::None));
        assert_order(&world, &["doctor --lost '2,3'"]);
        world.request.lost.push(3);
        assert_eq!(risk(&world), Some(Risk::DataLoss));
        assert_order(&world, &["snapshot save", "stop", tool, "--learner", "promote", "-- m3"]);
    }
}

#[test]
fn hosts_that_may_hold_the_cluster_version_down_are_upgraded_before_they_join_again() {
    for lost in [vec![3], vec![2, 3]] {
        let mut world = lost.iter().fold(World::new("ree"), |world, id| world.with(*id, Down));
        world.request.lost.clone_from(&lost);
        for (version, held, hosts) in [("3.6", 0, lost.len()), ("3.6", 1, 0), ("3.7", 0, 0)] {
            let mut facts = world.facts(&[]);
            let text = format!(
                "etcd_cluster_version{{cluster_version=\"{version}\"}} 1\nretcd_cluster_version_held {held}"
            );
            for member in facts.members.iter_mut().filter(|it| it.status().is_some()) {
                member.seen.metrics = Ok(crate::metrics::Metrics::parse(&text));
            }
            let report = examine(&facts);
            assert_eq!(report.plan.iter().filter(|it| it.action == Action::Upgrade).count(), hosts);
        }
    }
}

#[test]
fn a_learners_link_is_repaired_before_a_rebuild_waits_for_it() {
    let mut world = World::new("rrrl").with(2, Down).with(3, Down);
    (world.cut, world.request.lost) = ([1, 4], vec![2, 3]);
    assert_order(&world, &["curl", "etcdutl recover"]);
}

#[test]
fn no_network_is_repaired_while_the_examined_member_may_have_forced_a_new_cluster() {
    for (cluster_id, repairs) in [(1, false), (2, true)] {
        let mut facts = World::new("r").facts(&[]);
        facts.foreign_endpoints.push(("m2:2379".into(), cluster_id));
        facts.silent_endpoints.push(("m3:2379".into(), "no answer".into()));
        let plan = examine(&facts).plan;
        assert_eq!(plan[0].action, Action::Decide);
        assert_eq!(plan.iter().any(|it| it.action == Action::Repair), repairs);
    }
}

#[test]
fn healthy_members_that_are_declared_lost_are_reported_and_saved() {
    let mut world = World::new("eee").with(1, Corrupt(1));
    world.request.lost = vec![2, 3];
    let report = world.report();
    assert!(report.findings()[0].message.ends_with("the wrong data is that of m1."));
    assert!(report.plan[0].text.starts_with("Stop here"));
    assert_order(&world, &["snapshot-m1", "snapshot-m2", "snapshot-m3", "stop"]);
    let stops = report.plan.iter().filter(|it| it.commands == ["systemctl stop etcd"]);
    assert!(stops.filter_map(|it| it.host.as_deref()).eq(["m2", "m3", "m1"]));
}

#[test]
fn commands_take_each_setting_as_the_examination_did() {
    let mut world = World { alarm: Some((AlarmType::Nospace, 1)), ..World::new("r") };
    world.request.shell = Shell {
        flags: vec![("cacert", "my ca".into()), ("user", "root".into())],
        variables: vec!["endpoints", "cert"],
        secret_flag: Some("password"),
    };
    let defrag = "\nETCDCTL_ENDPOINTS=m1:2379 ETCDCTL_PASSWORD=\"$secret\" etcdctl \
                  --command-timeout 30m --cacert 'my ca' --user root defrag\n";
    assert_order(&world, &["read -rs secret", "snapshot save", "compaction", defrag, "disarm"]);
}

#[test]
fn member_names_cannot_inject_commands_or_escape_sequences() {
    let mut facts = World::new("rrr").with(1, Corrupt(1)).facts(&[]);
    facts.members[0].member.name = "-a' $(echo b); `echo c`\n\0\x1b".into();
    let script = script(&examine(&facts));
    let add = script.lines().find(|line| line.contains("member add")).unwrap();
    let script = format!("etcdctl() {{ shift 6; printf '[%s]' \"$@\"; }}; {add}");
    let output = std::process::Command::new("sh").args(["-c", &script]).output().unwrap();
    assert_eq!(String::from_utf8(output.stdout).unwrap(), "[--][-a' $(echo b); `echo c`___]");
}
