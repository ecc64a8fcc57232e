//! Delays, TLS and the selection of a member. Times have only lower bounds, so a busy machine cannot fail a test.

#![cfg(target_os = "linux")]
use std::fs;
use std::process::{Command, Output};

use retcd_testkit::{Member, binary, real_etcd};
use serde_json::{Value, json};

/// Splits `line` at spaces. Returns once all injectors have exited too, since they share standard error.
fn bench(line: &str, more: &[&str]) -> Output {
    let dir = tempfile::tempdir().unwrap();
    let mut command = Command::new(binary("etcd-bench"));
    let output = command.args(line.split(' ')).args(more).current_dir(&dir).output().unwrap();
    assert_eq!(fs::read_dir(&dir).unwrap().count(), 0, "files were left behind");
    output
}

/// Compares retcd with etcd if that is available, and otherwise with itself.
fn compare(options: &str, runs: &[&str]) -> String {
    let b = binary("etcd");
    let a = real_etcd().map_or_else(|| b.clone(), |dir| dir.join("etcd"));
    let mut more = vec![format!("--a=a='{}'", a.display()), format!("--b=b='{}'", b.display())];
    more.extend(runs.iter().map(|run| format!("--run={run} --conns 1 --clients 1 --total 5")));
    let more: Vec<_> = more.iter().map(String::as_str).collect();
    let output = bench(&format!("compare --rounds 1 --keys 100 {options}"), &more);
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

fn assert_refused(output: &Output, expected: &str) {
    let text = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && text.contains(expected), "no {expected:?} in {text}");
}

#[test]
fn requests_wait_for_syncs_and_round_trips_over_tls() {
    let report = compare(
        "-o json --members 3 --sync-delay 20ms --round-trip 30ms --peer-tls --client-tls",
        &["put=put --target leader", "get=range --target follower"],
    );
    let report: Value = serde_json::from_str(&report).unwrap();
    assert_eq!(
        report["conditions"],
        json!({"sync_delay_ms": 20.0, "round_trip_ms": 30.0, "peer_tls": true, "client_tls": true})
    );
    for (workload, least_ms) in [("put", 50.0), ("get", 30.0)] {
        let mut rows = report["rows"].as_array().unwrap().iter();
        let row =
            rows.find(|row| row["workload"] == workload && row["metric"] == "p50_ms").unwrap();
        for side in ["a", "b"] {
            assert!(row[side]["median"].as_f64().unwrap() >= least_ms, "{row}");
        }
    }
}

#[test]
fn the_table_names_the_conditions() {
    let table = compare("--sync-delay 0.5ms --client-tls", &["put=put"]);
    assert!(table.contains("Conditions: sync delay 0.5 ms, mutual TLS for clients."), "{table}");
}

#[test]
fn a_single_member_is_a_leader_and_not_a_follower() {
    let member = Member::start(&binary("etcd"), &[]);
    let put = |role| bench("put --total 1 --endpoints", &[&member.endpoint(), "--target", role]);
    assert!(put("leader").status.success());
    assert_refused(&put("follower"), "none of the endpoints is a follower");
}

#[test]
fn meaningless_conditions_are_refused_before_a_server_starts() {
    let refusals: [(&[&str], &str); 10] = [
        (&["--sync-delay=2"], "below 1s"),
        (&["--round-trip=0ms"], "above 0"),
        (&["--round-trip=2ms"], "--round-trip needs several members"),
        (&["--round-trip=2ms", "--only=compaction"], "--round-trip needs several members"),
        (&["--peer-tls", "--run=x=put"], "--peer-tls needs several members"),
        (&["--run=x=put --target follower"], "--target follower needs several members"),
        (&["--client-tls", "--run=x=gateway-put"], "does not support TLS"),
        (&["--sync-delay=2ms", "--run=x=floor"], "starts its own server"),
        (&["--run=x=put --cacert ca.crt"], "use --client-tls"),
        (&["--client-tls", "--run=x=put"], "--client-tls needs a command without placeholders"),
    ];
    for (arguments, expected) in refusals {
        assert_refused(&bench("compare --a ./missing --b ./missing{dir}", arguments), expected);
    }
}

#[test]
fn invalid_tls_options_are_refused() {
    let port = retcd_testkit::Port::reserve();
    let endpoint = format!("--endpoints=https://{}", port.address());
    for (line, expected) in [
        ("put", "needs --cacert"),
        ("put --cacert missing.crt", "cannot read certificates from missing.crt"),
        ("put --cacert /dev/null", "contains no PEM certificate"),
        ("put --cacert ca.crt --cert client.crt", "--key <KEY>"),
        ("gateway-watches --cacert ca.crt", "does not support TLS"),
    ] {
        assert_refused(&bench(line, &[&endpoint]), expected);
    }
}

#[test]
fn injectors_exit_if_a_server_cannot_start() {
    let line = "compare --a ./missing --b ./missing --members 3 --run x=put";
    let output = bench(line, &["--sync-delay=2ms", "--round-trip=2ms", "--peer-tls"]);
    assert_refused(&output, "cannot start ./missing");
}
