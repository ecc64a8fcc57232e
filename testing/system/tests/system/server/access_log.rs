//! The access log of a member.

use std::path::Path;

use retcd_client::{Delete, Get, Put, Txn};
use retcd_testkit::fixture::{client_of, enable_auth, etcdctl_of};
use retcd_testkit::{Cluster, Plan, TIMEOUT, http, skip};
use serde_json::{Value, json};

use crate::fixture::{audit_lines, is_ours};

async fn start(log: &Path, flags: &[&str]) -> Cluster {
    let plan = Plan::new(1).with_args(&[&format!("--access-log={}", log.display())]);
    Cluster::start(plan.with_args(flags)).await
}

/// User, method, keys, revision and result of the calls about keys.
fn calls(log: &Path) -> Vec<Value> {
    let text = std::fs::read_to_string(log).unwrap();
    assert!(!text.contains("-password") && !text.contains("value"), "{text}");
    let lines = text.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
    let call = |line: Value| {
        assert!(
            line["address"].as_str().unwrap().starts_with("127.0.0.1:")
                && line["duration_us"].is_u64()
        );
        json!([line["user"], line["method"], line["keys"], line["revision"], line["result"]])
    };
    lines.filter(|line| line["keys"] != json!([])).map(call).collect()
}

#[tokio::test]
async fn changes_are_logged_with_their_users_and_without_secrets() {
    if !is_ours() {
        return skip("etcd has no access log");
    }
    let dir = tempfile::tempdir().unwrap();
    let log = dir.path().join("access.log");
    let mut cluster = start(&log, &[]).await;
    etcdctl_of(&cluster, 0).expect(&["put", "first", "value"]);
    let (root, ci) = enable_auth(&etcdctl_of(&cluster, 0));
    ci.expect(&["put", "ci/a\n", "value"]);
    ci.expect(&["get", "ci/a"]);
    ci.run(&["put", "other", "value"]);
    // With this flag, etcdctl takes all of `name:password` for the name.
    ci.run(&["--password=x", "get", "ci/a"]);
    let refusal = cluster.process(0).expect("invalid authentication was requested", TIMEOUT);
    assert!(!refusal.contains("ci-password"), "{refusal}");
    root.run_with_input(
        &["txn"],
        b"value(\"first\") = \"value\"\n\ndel first\n\nput else value\n\n",
    );
    cluster.stop(0).await;
    let expected = [
        json!(["", "Put", ["first"], 2, "OK"]),
        json!(["ci", "Put", ["ci/a\n"], 3, "OK"]),
        json!(["ci", "Put", ["other"], 0, "PermissionDenied"]),
        json!(["root", "Txn", ["first"], 4, "OK"]),
    ];
    assert_eq!(calls(&log), expected);
    assert!(
        std::fs::read_to_string(&log)
            .unwrap()
            .contains(r#""method":"UserAdd","keys":[],"names":["ci"]"#)
    );
}

#[tokio::test]
async fn a_lease_can_be_followed_from_its_puts_to_its_expiry() {
    if !is_ours() {
        return skip("etcd has no access log");
    }
    let dir = tempfile::tempdir().unwrap();
    let log = dir.path().join("access.log");
    let mut cluster = start(&log, &[]).await;
    let puts = [
        json!({"key": "YQ==", "ignore_lease": true}),
        json!({"key": "Yg==", "lease": 10}),
        json!({"key": "Yw=="}),
    ];
    for (path, request) in [
        ("lease/grant", json!({"ID": 10, "TTL": 3600})),
        ("kv/put", json!({"key": "YQ==", "lease": 10})),
        ("kv/txn", json!({"success": puts.map(|put| json!({"request_put": put}))})),
        ("lease/grant", json!({"ID": 11, "TTL": 1})),
    ] {
        http::post(&cluster.endpoint(0), &format!("/v3/{path}"), &request.to_string());
    }
    let line = |method: &str| audit_lines(&log).into_iter().find(|line| line["method"] == method);
    cluster
        .until("the expiry", async |_| line("LeaseExpiry").is_some_and(|it| it["lease"] == "b"))
        .await;
    assert_eq!(line("Put").unwrap()["lease"], "a");
    assert_eq!(line("Txn").unwrap()["leases"], json!(["unchanged", "a", ""]));
}

#[tokio::test]
async fn reads_are_logged_by_prefix() {
    if !is_ours() {
        return skip("etcd has no access log");
    }
    let dir = tempfile::tempdir().unwrap();
    let log = dir.path().join("access.log");
    let mut cluster = start(&log, &["--access-log-reads", "--access-log-prefixes=x/,b/"]).await;
    let etcdctl = etcdctl_of(&cluster, 0);
    etcdctl.expect(&["put", "a/1", "value"]);
    etcdctl.expect(&["get", "a/1"]);
    etcdctl.expect(&["get", "a", "c"]);
    let _watch = etcdctl.spawn(&["watch", "b/1"]);
    let expected = [json!(["", "Range", ["a"], 2, "OK"]), json!(["", "Watch", ["b/1"], 0, "OK"])];
    cluster.until("both lines", async |_| calls(&log) == expected).await;
}

#[tokio::test]
async fn calls_go_on_when_nothing_can_be_written() {
    if !is_ours() {
        return skip("etcd has no access log");
    }
    let mut cluster = start(Path::new("/dev/full"), &[]).await;
    (0..2).for_each(|_| drop(etcdctl_of(&cluster, 0).expect(&["put", "key", "value"])));
    let is_counted = async |it: &mut Cluster| {
        http::get(&it.endpoint(0), "/metrics").body.contains("retcd_access_log_dropped_total 2\n")
    };
    cluster.until("dropped lines are counted", is_counted).await;
}

#[tokio::test]
async fn the_state_is_listed_again_after_lines_were_lost() {
    if !is_ours() {
        return skip("etcd has no access log");
    }
    let dir = tempfile::tempdir().unwrap();
    let (logs, log) = (dir.path().join("logs"), dir.path().join("logs/access.log"));
    let mut cluster = start(&log, &[]).await;
    let has_name =
        |it: &Cluster| audit_lines(&log).iter().any(|line| line["names"][0] == it.name(0));
    cluster.until("the lines of the start", async |it| has_name(it)).await;
    let full = logs.join("full");
    std::os::unix::fs::symlink("/dev/full", &full).unwrap();
    std::fs::rename(&full, &log).unwrap();
    etcdctl_of(&cluster, 0).expect(&["role", "add", "unlogged"]);
    cluster.process(0).expect("the access log cannot be written", TIMEOUT);
    std::fs::remove_file(&log).unwrap();
    let line = r#""object":"role","names":["unlogged"]"#;
    let is_listed = || std::fs::read_to_string(&log).is_ok_and(|text| text.contains(line));
    cluster.until("the role is listed", async |_| is_listed()).await;
}

#[tokio::test]
async fn a_transaction_has_its_operations_and_a_bounded_line() {
    if !is_ours() {
        return skip("etcd has no access log");
    }
    let dir = tempfile::tempdir().unwrap();
    let log = dir.path().join("access.log");
    let mut cluster = start(&log, &[]).await;
    let client = client_of(&cluster, 0);
    let huge = (0..1000).fold(Txn::new(), |txn, _| txn.put(Put::new(vec![1; 1000], "")));
    client.txn(huge).await.unwrap_err();
    let mixed =
        Txn::new().put(Put::new("a", "")).delete_range(Delete::key("b")).range(Get::key("c"));
    client.txn(mixed).await.unwrap();
    cluster.stop(0).await;
    let text = std::fs::read_to_string(&log).unwrap();
    assert!(text.len() < 16_000 && text.contains(r#""omitted_keys":998"#), "{}", text.len());
    assert!(text.contains(r#""keys":["a","b","c"],"operations":["put","delete","get"]"#));
}

#[tokio::test]
async fn a_file_that_is_renamed_or_deleted_is_opened_again() {
    if !is_ours() {
        return skip("etcd has no access log");
    }
    let dir = tempfile::tempdir().unwrap();
    let log = dir.path().join("logs/access.log");
    let mut cluster = start(&log, &[]).await;
    std::fs::rename(&log, log.with_extension("1")).unwrap();
    for key in ["after-rename", "after-delete"] {
        etcdctl_of(&cluster, 0).expect(&["put", key, ""]);
        cluster
            .until(key, async |_| {
                std::fs::read_to_string(&log).is_ok_and(|text| text.contains(key))
            })
            .await;
        std::fs::remove_dir_all(dir.path().join("logs")).unwrap();
    }
}
