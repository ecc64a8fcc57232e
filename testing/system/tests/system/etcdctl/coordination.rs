//! `locks` and `services`, and the locks of `console`: on retcd, its last release and etcd.

use std::path::Path;

use base64::prelude::{BASE64_STANDARD, Engine};
use retcd_client::{Put, Txn};
use retcd_testkit::fixture::{client, enable_auth, etcdctl};
use retcd_testkit::wait::until_blocking;
use retcd_testkit::{
    Cluster, Console, Member, MemberPlan, Plan, TIMEOUT, Tool, real_etcd, server_binary,
};
use serde_json::{Value, json};

use crate::etcdctl::printed::Printed;

fn start(binary: &Path) -> (Member, Tool) {
    let member = Member::start(binary, &[]);
    let tool = etcdctl(&member.endpoint());
    (member, tool)
}

/// Returns the ID as it is written in a key.
fn grant(tool: &Tool) -> String {
    let granted = tool.expect(&["lease", "grant", "3000"]);
    granted.split(' ').nth(1).unwrap().trim_start_matches('0').to_owned()
}

/// Joins the queue of a lock, and returns the lease.
fn claim(tool: &Tool, name: &str, value: &str) -> String {
    let lease = grant(tool);
    tool.expect(&["put", &format!("{name}/{lease}"), value, "--lease", &lease]);
    lease
}

fn json_of(tool: &Tool, args: &[&str]) -> Value {
    serde_json::from_str(&tool.expect(&[args, &["-w", "json"]].concat())).unwrap()
}

/// The cells of a table, without its header. Durations become `T`.
fn cells(table: &str) -> Vec<String> {
    let cell = |cell: &str| {
        let number = cell.trim_start_matches('≤');
        let is_duration = number.starts_with(char::is_numeric) && number.ends_with('s');
        if is_duration { cell.replace(number, "T") } else { cell.to_owned() }
    };
    let row = |line: &str| {
        let cells = line.split("  ").map(str::trim).filter(|cell| !cell.is_empty());
        cells.map(cell).collect::<Vec<_>>().join("|")
    };
    table.lines().skip(1).map(row).collect()
}

fn no_waiter_is_shown_as_a_holder(binary: &Path) {
    let (member, tool) = start(binary);
    tool.expect(&["put", "report/zz", "stale"]);
    claim(&tool, "report", "");
    let nested = format!("jobs/import/{}", claim(&tool, "jobs/import", "east"));
    let waiter = claim(&tool, "jobs", "");

    let rows = cells(&tool.expect(&["locks"]));
    let starts = [
        format!("jobs|blocked by {nested}|"),
        "jobs/import|east".to_owned(),
        "report|blocked by report/zz|".to_owned(),
    ];
    assert_eq!(rows.len(), 3, "{rows:?}");
    for ((row, start), end) in rows.iter().zip(starts).zip(["T|1", "T|0", "never|1"]) {
        assert!(row.starts_with(&start) && row.ends_with(end), "{rows:?}");
    }
    let jobs = &json_of(&tool, &["locks", "jobs"])["locks"][0];
    assert_eq!((&jobs["blocked_by"]["key"], &jobs["holder"]), (&json!(nested), &Value::Null));
    assert_eq!(jobs["waiters"][0]["lease"], waiter);
    let queue = Printed::by(&tool, "locks report");
    let states: Vec<_> = cells(&queue.stdout).iter().map(|row| row[..5].to_owned()).collect();
    assert_eq!(states, ["block", "waits"]);
    assert!(queue.stderr.contains("blocked by report/zz"), "{queue:?}");

    let console = until_blocking(TIMEOUT, || {
        Console::start(&mut etcdctl(&member.endpoint()).command(&["console"]))
    });
    let listed = until_blocking(TIMEOUT, || console.call("inspection/locks", &json!({})));
    let first_keys = [0, 1, 2].map(|at| listed["locks"][at]["claims"][0]["key"].clone());
    assert_eq!(first_keys, [&*nested, &nested, "report/zz"].map(|key| BASE64_STANDARD.encode(key)));
}

#[test]
fn retcd_shows_no_waiter_as_a_holder() {
    no_waiter_is_shown_as_a_holder(&server_binary());
}

#[test]
fn etcd_shows_no_waiter_as_a_holder() {
    let Some(dir) = real_etcd() else { return };
    no_waiter_is_shown_as_a_holder(&dir.join("etcd"));
}

/// `author` and `time` are the cells of what only retcd knows.
fn a_user_of_one_prefix_sees_its_keys(binary: &Path, author: &str, time: &str) {
    let (_member, tool) = start(binary);
    let (root, ci) = enable_auth(&tool);
    claim(&root, "other", "");
    let leases = [claim(&ci, "ci/lock", ""), claim(&ci, "ci/lock", "")];
    let instance = r#"{"Addr":"a:80","Metadata":{"zone":"a"}}"#;
    ci.expect(&["put", "ci/web/1", instance, "--lease", &leases[0]]);
    // The lease also has a key that the user may not read.
    root.expect(&["put", "hidden", "", "--lease", &leases[0]]);
    ci.expect(&["put", "ci/web/2", r#"{"Addr":"b:80"}"#]);
    ci.expect(&["put", "ci/web/settings", r#"{"replicas":2}"#]);

    let queue = [("holds", &leases[0]), ("waits", &leases[1])];
    let queue = queue.map(|(state, lease)| format!("{state}|{author}|{time}|T|{lease}"));
    assert_eq!(cells(&ci.expect(&["locks", "ci/lock"])), queue);
    assert_eq!(cells(&ci.expect(&["services", "ci/"])), ["ci/web|2|1"]);
    let instances = [
        format!(r#"a:80|{author}|{time}|T|{{"zone":"a"}}"#),
        format!("b:80|{author}|{time}|never"),
    ];
    assert_eq!(cells(&ci.expect(&["services", "ci/web"])), instances);
    let endpoint = &json_of(&ci, &["services", "ci/web"])["services"][0]["endpoints"][0];
    assert_eq!(endpoint["metadata"], json!({"zone": "a"}));
    assert_eq!(endpoint["lease"], leases[0]);

    for command in ["locks", "services"] {
        let narrowed = Printed::by(&ci, &format!("{command} ci"));
        assert_eq!(cells(&narrowed.stdout).len(), 1, "{narrowed:?}");
        assert!(narrowed.stderr.contains("Only ci/ was read"), "{narrowed:?}");
        let denied = Printed::by(&ci, command);
        assert!(denied.code == 1 && denied.stderr.contains("pass a prefix"), "{denied:?}");
    }
}

#[test]
fn retcd_shows_a_user_the_own_prefix() {
    a_user_of_one_prefix_sees_its_keys(&server_binary(), "ci", "T");
}

#[test]
fn etcd_shows_a_user_the_own_prefix() {
    let Some(dir) = real_etcd() else { return };
    a_user_of_one_prefix_sees_its_keys(&dir.join("etcd"), "-", "-");
}

#[test]
fn after_a_compaction_the_time_is_an_upper_bound_or_unknown() {
    let (_member, tool) = start(&server_binary());
    let compact = || {
        let revision = json_of(&tool, &["put", "other", ""])["header"]["revision"].to_string();
        tool.expect(&["compaction", "--physical", &revision]);
    };
    let (first, second) = (claim(&tool, "a", ""), claim(&tool, "a", "west"));
    tool.expect(&["lease", "revoke", &first]);
    assert_eq!(cells(&tool.expect(&["locks"])), ["a|west (127.0.0.1)|T|T|0"]);
    compact();
    assert_eq!(cells(&tool.expect(&["locks"])), ["a|west (127.0.0.1)|≤T|T|0"]);
    tool.expect(&["put", &format!("a/{second}"), "north", "--ignore-lease"]);
    compact();
    let printed = Printed::by(&tool, "locks");
    assert_eq!(cells(&printed.stdout), ["a|north|-|T|0"]);
    assert!(printed.stderr.contains("compacted"), "{printed:?}");
}

#[tokio::test]
async fn a_scan_without_a_prefix_says_that_it_has_stopped() {
    let Some(dir) = real_etcd() else { return };
    let (member, tool) = start(&dir.join("etcd"));
    let client = client(&member.endpoint());
    // The scan ends between the waiter and the older key.
    tool.expect(&["put", "m/zz", ""]);
    claim(&tool, "m", "");
    tool.expect(&["put", "z/web/1", r#"{"Addr":"a:80"}"#]);
    for batch in 0..100 {
        let put = |txn: Txn, at| txn.put(Put::new(format!("m/z/{batch}/{at}"), ""));
        client.txn((0..100).fold(Txn::new(), put)).await.unwrap();
    }
    let locks = json_of(&tool, &["locks"]);
    assert_eq!(locks["locks"][0]["blocked_by"]["key"], "m/zz");
    assert_eq!(locks["more"], true);
    assert_eq!(json_of(&tool, &["locks", "m"])["more"], false);
    let services = Printed::by(&tool, "services");
    assert!(cells(&services.stdout).is_empty(), "{services:?}");
    assert!(services.stderr.contains("Incomplete"), "{services:?}");
    assert_eq!(cells(&tool.expect(&["services", "z"])), ["z/web|1|1"]);
}

#[tokio::test]
async fn a_mixed_cluster_is_read_from_a_retcd_member_that_is_up() {
    let Some(dir) = real_etcd() else { return };
    let members = vec![MemberPlan::of(&dir.join("etcd")), MemberPlan::new(), MemberPlan::new()];
    let mut cluster = Cluster::start(Plan::of(members)).await;
    cluster.stop(1).await;
    cluster.leader_among(&[0, 2]).await;
    claim(&etcdctl(&cluster.endpoint(2)), "a", "");
    let all = etcdctl(&[0, 1, 2].map(|slot| cluster.endpoint(slot)).join(","));
    // A slow retcd member is passed over, so this may take several attempts.
    Printed::until(&all, "locks", |printed| cells(&printed.stdout) == ["a|127.0.0.1|T|T|0"]);
    let without_retcd = etcdctl(&[1, 0].map(|slot| cluster.endpoint(slot)).join(","));
    let printed = Printed::by(&without_retcd, "locks");
    assert_eq!(cells(&printed.stdout).len(), 1, "{printed:?}");
    assert!(printed.stderr.contains("etcd members do not record"), "{printed:?}");
}

#[test]
#[cfg(target_os = "linux")]
fn a_terminal_gets_fitting_lines_without_escape_sequences() {
    use crate::etcdctl::interactive::pty::Terminal;

    let (_member, tool) = start(&server_binary());
    let (root, _) = enable_auth(&tool);
    let hostile = format!("\x1b[2J\u{9b}\u{202e}{}", "long".repeat(40));
    root.expect(&["user", "add", &format!("{hostile}:password")]);
    root.expect(&["user", "grant-role", &hostile, "root"]);
    let user = tool.with_env("ETCDCTL_USER", &format!("{hostile}:password"));
    claim(&user, &hostile, &hostile);
    let instance = json!({"Addr": hostile, "Metadata": hostile}).to_string();
    user.expect(&["put", &format!("{hostile}/1"), &instance]);
    let root = root.with_env("NO_COLOR", "1");
    for (command, name) in
        [("locks", ""), ("locks", &hostile), ("services", ""), ("services", &hostile)]
    {
        for format in ["simple", "json"] {
            let screen = Terminal::start(&root.command(&[command, name, "-w", format])).finish();
            assert!(screen.contains("long"), "{screen:?}");
            assert!(!screen.contains(['\x1b', '\u{9b}', '\u{202e}']), "{screen:?}");
            let fits = screen.lines().all(|line| line.chars().count() <= 120);
            assert!(fits || format == "json", "{screen}");
        }
    }
}
