//! Examples of plans. The lifecycle tester runs them on real clusters.

use retcd_api::etcdserverpb::AlarmType;

use super::world::Fault::{Corrupt, Down, Foreign};
use super::world::{Fact, World};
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
        ["save snapshot-m3", "stop", "member remove 1", "member add", "mv", "start", "disarm"];
    assert_order(&world, &order);
    assert_eq!(script(&world.report()).matches("member remove").count(), 1);
    let mut facts = world.facts(&[]);
    let copied =
        crate::metrics::Metrics::parse("etcd_network_snapshot_receive_success{From=\"2\"} 1");
    facts.members[2].seen.metrics.as_mut().unwrap().samples.extend(copied.samples);
    assert!(examine(&facts).plan[0].text.starts_with("No majority of independent"));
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
fn without_a_quorum_the_plan_lists_the_survivors_and_points_to_recover() {
    let mut world = World::new("rrro").with(2, Down).with(3, Down);
    world.request.lost = vec![2, 3];
    let text = &world.report().plan[0].text;
    assert!(text.contains("m4 (observer) is at revision 9") && text.contains("etcdutl recover"));
    assert_eq!(risk(&world), Some(Risk::None));
}

#[test]
fn nothing_is_destroyed_unless_all_were_heard_and_the_quorum_has_the_newest_data() {
    let corrupt = World::new("rrrol").with(1, Corrupt(1));
    let full = World { alarm: Some((AlarmType::Nospace, 5)), ..World::new("rrrol") };
    let destroys = |facts| examine(&facts).plan.iter().any(|it| it.risk != Risk::None);
    assert_order(&full, &["compaction", "m4:2379", "stop", "etcdutl defrag", "start", "disarm"]);
    assert!(!destroys(World { cut: [2, 3], ..corrupt.clone() }.facts(&[])), "m1 leads");
    for world in [corrupt, full] {
        assert!(destroys(world.facts(&[])));
        assert!(!destroys(world.facts(&[(4, Fact::Hash)])));
        for (id, fault) in [(4, Down), (5, Down), (5, Foreign)] {
            assert!(!destroys(world.clone().with(id, fault).facts(&[])));
        }
        let mut facts = world.facts(&[]);
        facts.members[4].seen.status.as_mut().unwrap().header.as_mut().unwrap().revision = 10;
        assert!(!destroys(facts));
    }
}

#[test]
fn an_alarm_about_a_learner_stays_until_the_learner_is_replaced() {
    let mut world = World { alarm: Some((AlarmType::Corrupt, 4)), ..World::new("eeel") };
    assert_eq!(risk(&world), Some(Risk::None));
    world.request.lost = vec![4];
    assert_order(&world, &["member remove 4", "--learner", "disarm"]);
}

#[test]
fn the_host_of_a_lost_member_is_left_alone_if_it_runs_another_member() {
    let mut world = World::new("rrrr").with(3, Down);
    world.request.lost = vec![3];
    let mut facts = world.facts(&[]);
    facts.members.iter_mut().for_each(|it| it.member.client_ur_ls.insert(0, "balancer".into()));
    facts.members[2].answering_ids = [("balancer".into(), 1), ("http://m3:2379".into(), 4)].into();
    let script = script(&examine(&facts));
    assert!(script.contains("member remove 3") && !script.contains("systemctl"), "{script}");
}

#[test]
fn hosts_that_may_hold_the_cluster_version_down_are_upgraded_before_they_join_again() {
    let mut world = World::new("ree").with(3, Down);
    world.request.lost = vec![3];
    for (version, held, hosts) in [("3.6", 0, 1), ("3.6", 1, 0), ("3.7", 0, 0)] {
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

#[test]
fn healthy_members_that_are_declared_lost_are_reported_and_saved() {
    let mut world = World::new("eee");
    world.request.lost = vec![3];
    assert!(world.report().plan[0].text.starts_with("Stop here"));
    assert_order(&world, &["snapshot-m2", "snapshot-m3", "stop"]);
    assert_eq!(risk(&world.with(1, Corrupt(1))), Some(Risk::None));
}

#[test]
fn commands_take_each_setting_as_the_examination_did() {
    let mut world = World { alarm: Some((AlarmType::Nospace, 1)), ..World::new("r") };
    world.request.shell = Shell {
        flags: vec![("cacert", "my ca".into()), ("user", "root".into())],
        variables: vec!["endpoints", "cert"],
        removed: vec!["user"],
        secret_flag: Some("password"),
    };
    let defrag = "\nETCDCTL_ENDPOINTS=m1:2379 ETCDCTL_PASSWORD=\"$secret\" env -u ETCDCTL_USER \
                  etcdctl --command-timeout 30m --cacert 'my ca' --user root defrag\n";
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
