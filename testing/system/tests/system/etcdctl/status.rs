//! What `status` says about clusters of retcd and etcd members, and what it leaves open.

use std::path::PathBuf;

use retcd_api::etcdserverpb::maintenance_client::MaintenanceClient;
use retcd_api::etcdserverpb::{AlarmRequest, AlarmType, alarm_request::AlarmAction};
use retcd_testkit::fixture::{enable_auth, etcdctl, etcdctl_of};
use retcd_testkit::{
    Cluster, Member, MemberPlan, Plan, Port, Tool, previous_etcd, real_etcd, server_binary,
};
use serde_json::{Value, json};

use crate::etcdctl::printed::Printed;

fn servers() -> Vec<PathBuf> {
    [server_binary()].into_iter().chain(real_etcd().map(|dir| dir.join("etcd"))).collect()
}

/// Waits for text that has all of `parts`, fits 80 columns, and has no control characters.
#[track_caller]
fn shows(tool: &Tool, parts: &[&str]) -> Printed {
    let printed = Printed::until(tool, "status", |it| parts.iter().all(|p| it.stdout.contains(p)));
    let is_plain = |line: &str| line.chars().count() <= 80 && !line.contains(char::is_control);
    assert!(printed.stdout.lines().all(is_plain), "{}", printed.stdout);
    printed
}

/// Waits for a verdict, whose findings must agree with the exit code.
#[track_caller]
fn json_with(tool: &Tool, level: &str) -> Value {
    let parse = |printed: &Printed| printed.stdout.parse::<Value>().expect(&printed.stderr);
    let printed =
        Printed::until(tool, "status -w json", |it| parse(it)["verdict"]["level"] == level);
    let status = parse(&printed);
    let code =
        status["findings"][0]["severity"].as_str().map_or(0, |it| 6 + i32::from(it != "warning"));
    assert_eq!(printed.code, code, "{printed:#?}");
    status
}

fn member<'a>(status: &'a Value, name: &str) -> &'a Value {
    status["members"].as_array().unwrap().iter().find(|it| it["name"] == name).unwrap()
}

#[tokio::test]
async fn one_endpoint_shows_a_healthy_a_degraded_and_a_stopped_cluster() {
    let servers = servers();
    let (ours, other) = (&servers[0], servers.last().unwrap());
    for members in [[ours, ours, other], [other; 3]] {
        let mut cluster =
            Cluster::start(Plan::of(members.map(|it| MemberPlan::of(it)).into())).await;
        let leader = cluster.leader().await;
        let (tool, followers) = (etcdctl_of(&cluster, leader), cluster.others(&[leader]));
        tool.expect(&["put", "a", "1"]);
        shows(&tool, &["healthy. The cluster survives", " leader ", "Revision 2. No alarms.\n"]);
        let status = json_with(&tool, "healthy");
        for slot in cluster.slots() {
            let member = member(&status, cluster.name(slot));
            assert_eq!(member["id"], format!("{:x}", cluster.id(slot)));
            let is_etcd = member["release"].as_str().unwrap().starts_with("etcd 3.");
            assert_eq!(is_etcd, members[slot] != ours, "{member}");
        }

        cluster.pause(followers[0]);
        let hung = format!("{}      down ", cluster.name(followers[0]));
        assert_eq!(shows(&tool, &["degraded. One more loss stops writes.", &hung]).code, 7);

        cluster.kill(followers[1]);
        let status = json_with(&tool, "critical");
        let behind = &member(&status, cluster.name(leader))["behind"];
        assert_eq!([&status["revision"], &status["alarms"], behind], [&Value::Null; 3]);
    }
}

#[test]
fn any_user_is_enough_and_no_login_proves_nothing() {
    for server in servers() {
        let member = Member::start(&server, &[]);
        let anonymous = etcdctl(&member.endpoint());
        let (_, narrow) = enable_auth(&anonymous);
        shows(&narrow, &["healthy. ", "m1      leader", "No alarms."]);
        for tool in [anonymous.with_env("ETCDCTL_USER", "ci:wrong"), anonymous] {
            let printed = shows(&tool, &[": unknown. ", " up ", "Alarms unknown.", "login"]);
            assert_eq!(printed.code, 6);
        }
    }
}

#[tokio::test]
async fn etcd_3_6_needs_no_root_even_for_an_alarm_from_before_a_restart() {
    let Some(etcd) = previous_etcd().map(|dir| dir.join("etcd")) else { return };
    let mut cluster = Cluster::start(Plan::three_of(&etcd)).await;
    let leader = cluster.leader().await;
    let (root, narrow) = enable_auth(&etcdctl_of(&cluster, cluster.others(&[leader])[0]));
    Printed::until(&narrow, "endpoint status", |it| it.stderr.contains("permission denied"));
    root.expect(&["put", "a", "1"]);
    let parts =
        ["healthy. The cluster survives", " leader ", " etcd 3.6.", "Revision 2. No alarms.\n"];
    assert_eq!(shows(&narrow, &parts).stdout.matches(" follower ").count(), 2);
    Printed::until(&narrow, "top --count=1 --no-keys", |it| {
        it.stdout.contains(", leader m") && !it.stdout.contains("denied")
    });

    let (action, alarm) = (AlarmAction::Activate.into(), AlarmType::Nospace.into());
    let request = AlarmRequest { action, member_id: cluster.id(0), alarm };
    MaintenanceClient::new(cluster.channel(leader)).alarm(request).await.unwrap();
    for slot in cluster.slots() {
        cluster.stop(slot).await;
    }
    for slot in cluster.slots() {
        cluster.start_again(slot);
    }
    assert_eq!(shows(&narrow, &["critical. ", "Alarms: NOSPACE."]).code, 7);
}

#[test]
fn a_silent_endpoint_exits_with_2() {
    let unused = Port::reserve();
    let printed = shows(&etcdctl(&unused.address()), &["No member answers.", "nobody listens"]);
    assert_eq!(printed.code, 2);
}

#[tokio::test]
async fn an_alarm_is_critical() {
    let cluster = Cluster::start(Plan::new(1)).await;
    let (action, alarm) = (AlarmAction::Activate.into(), AlarmType::Nospace.into());
    let request = AlarmRequest { action, member_id: cluster.id(0), alarm };
    MaintenanceClient::new(cluster.channel(0)).alarm(request).await.unwrap();
    assert_eq!(json_with(&etcdctl_of(&cluster, 0), "critical")["alarms"], json!(["NOSPACE"]));
}

#[test]
fn the_backup_is_shown_and_a_name_cannot_control_the_terminal() {
    let backup = tempfile::tempdir().unwrap();
    let name = format!("\x1b[2J{}", "long-".repeat(20));
    let peer = Port::reserve();
    let flags = [
        ["--backup-url", backup.path().to_str().unwrap()],
        ["--name", &name],
        ["--listen-peer-urls", &peer.url()],
        ["--initial-advertise-peer-urls", &peer.url()],
        ["--initial-cluster", &format!("{name}={}", peer.url())],
    ];
    let member = Member::start(&server_binary(), flags.as_flattened());
    shows(&etcdctl(&member.endpoint()), &["\\x1b[2Jlong-", "…", " leader ", "Backup 0s behind."]);
}
