//! Runs every workload for a short time against the server that `ETCD_REAL` names.

use std::process::{Command, Output};

use retcd_testkit::{Member, Port, binary, real_etcd, skip};
use serde_json::Value;

fn server() -> Option<String> {
    let path = real_etcd()?.join("etcd");
    Some(format!("etcd={} --log-level=error --unsafe-no-fsync", path.display()))
}

/// Compares a server with itself, in windows that are too short for valid results.
fn compare(server: &str, arguments: &[&str]) -> Output {
    compare_for("600ms", server, arguments)
}

fn compare_for(duration: &str, server: &str, arguments: &[&str]) -> Output {
    let data = tempfile::tempdir().unwrap();
    Command::new(binary("etcd-bench"))
        .args(["compare", "--a", server, "--b", server, "-o", "json", "--rounds", "1"])
        .args(["--duration", duration, "--warm-up", "50ms", "--dir"])
        .arg(data.path())
        .args(arguments)
        .output()
        .unwrap()
}

fn json(output: &Output) -> Value {
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    serde_json::from_slice(&output.stdout).unwrap()
}

fn figure(comparison: &Value, workload: &str, metric: &str) -> f64 {
    let rows = comparison["rows"].as_array().unwrap();
    let row = rows.iter().find(|row| row["workload"] == workload && row["metric"] == metric);
    let row = row.unwrap_or_else(|| panic!("no {metric} of {workload} in {comparison:#}"));
    assert_eq!(row["errors"], serde_json::json!([0, 0]), "{workload}: {}", row["first_error"]);
    row["b"]["median"].as_f64().unwrap()
}

#[test]
fn the_suite_runs_without_errors() {
    if std::env::var_os("LONG_TESTS").is_none() {
        return skip("a long run; set LONG_TESTS=1");
    }
    let Some(server) = server() else { return };
    let output = compare(
        &server,
        &[
            "--keys",
            "20000",
            "--heavy-keys",
            "20000",
            "--compaction-rate",
            "500",
            "--b-small",
            "--snapshot-count=1000",
        ],
    );
    let comparison = json(&output);
    for workload in [
        "range, linearizable",
        "range, serializable",
        "range of 10,000 keys",
        "count",
        "limit 1,000",
        "put",
        "put, 100 connections, 1,000 clients",
        "txn put",
        "txn get, compare and swap",
        "watch, 1,000 watchers on 10 streams",
        "delete",
        "lease keep-alive",
        "lease grant",
        "put at 300 a second",
        "put at 2000 a second",
        "put at 8000 a second",
        "three members, range at 2000 a second",
        "three members, range",
        "three members, lease keep-alive at 2000 a second",
        "three members, watch events at 2000 a second",
        "three members, put at 300 a second",
        "three members, put at 2000 a second",
        "three members, put at 8000 a second",
        "three members, put",
    ] {
        assert!(figure(&comparison, workload, "rate_per_s") > 0.0, "{workload}");
        assert!(figure(&comparison, workload, "p99_ms") > 0.0, "{workload}");
    }
    assert!(figure(&comparison, "put, one client", "p50_ms") > 0.0);
    assert!(figure(&comparison, "memory with 20,000 keys", "rss_mib") > 1.0);
    assert!(figure(&comparison, "memory with 20,000 keys, small settings", "rss_mib") > 1.0);
    assert!(figure(&comparison, "restart with 20,000 keys", "first_answer_s") > 0.0);
    assert!(figure(&comparison, "compaction of 20,000 revisions", "compacting_p99_ms") > 0.0);
    assert!(comparison["floor"]["floor_p50_ms"]["median"].as_f64().unwrap() > 0.0);
}

#[test]
fn other_workloads_run_without_errors() {
    let Some(server) = server() else { return };
    let runs = [
        "--run",
        "mixed=mixed --threads 2 --conns 4 --clients 8",
        "--run",
        "rate=put --rate 500",
        "--run",
        "watch=watch --own-keys --watchers 50 --streams 5 --rate 200",
        "--run",
        "revoke=lease-grant --revoke --clients 10",
        "--run",
        "txn=txn-put --ops 10 --sequential",
        "--run",
        "total=delete --sequential --total 500",
        "--run",
        "memory=memory",
        "--run",
        "gateway=gateway-put --clients 4",
        "--run",
        "watches=gateway-watches --watches 200",
        "--run",
        "grpc-watches=grpc-watches --watches 200",
    ];
    let comparison = json(&compare(&server, &[&["--keys", "2000"], &runs[..]].concat()));
    for workload in ["mixed", "watch", "revoke", "txn", "total", "gateway"] {
        assert!(figure(&comparison, workload, "rate_per_s") > 0.0, "{workload}");
    }
    let rate = figure(&comparison, "rate", "rate_per_s");
    assert!((50.0..=1_000.0).contains(&rate), "{rate} puts per second instead of 500");
    assert!(figure(&comparison, "memory", "anonymous_mib") > 1.0);
    // After the other workloads the memory may even shrink.
    for workload in ["watches", "grpc-watches"] {
        assert!(figure(&comparison, workload, "bytes_per_watch").is_finite());
        assert!(figure(&comparison, workload, "event_max_ms") > 0.0);
    }
}

#[test]
fn apiservers_of_a_small_cluster_get_all_their_answers_and_events() {
    let Some(server) = server() else { return };
    let streamed = "streamed=kubernetes --nodes 200 --compaction-interval 300ms --threads 2";
    let paged =
        "paged=kubernetes --nodes 600 --rate-factor 0.4 --compaction-interval 300ms --paged";
    let arguments = ["--keys", "100", "--run", streamed, "--run", paged];
    let comparison = json(&compare_for("2s", &server, &arguments));
    for workload in ["streamed", "paged"] {
        let figure = |metric: &str| figure(&comparison, workload, metric);
        for kind in ["lease_renewal", "pod_create", "event_create", "revision_read", "first_list"] {
            let answered = figure(&format!("{kind}_answered"));
            assert!(answered > 0.0, "{kind}");
            assert!((answered - figure(&format!("{kind}_due"))).abs() < 0.5, "{kind}");
        }
        assert!(figure("compaction_answered") > 0.0);
        assert!(figure("event_p99_ms") > 0.0 && figure("events_missing") < 0.5);
    }
    // Leases, nodes and pods have a second page.
    let lists = |workload| figure(&comparison, workload, "first_list_answered");
    assert!((lists("paged") - lists("streamed") - 9.0).abs() < 0.5);
}

#[test]
fn refusals_of_a_neighbour_are_no_errors() {
    // Both come from one address, so the neighbour has a member of its own.
    let [free, limited] = [(); 2].map(|()| Member::start(&binary("etcd"), &[]));
    let set = Command::new(binary("etcdctl"))
        .args([
            "--endpoints",
            &limited.endpoint(),
            "limit",
            "set",
            "--user=127.0.0.1",
            "--writes=5",
        ])
        .output();
    assert!(set.unwrap().status.success());
    let output = Command::new(binary("etcd-bench"))
        .args(["neighbour", "-o", "json", "--endpoints", &free.endpoint(), "--rate=100"])
        .args(["--limited-endpoints", &limited.endpoint(), "--limit=5", "--factor=100"])
        .args(["--turns=1", "--duration=300ms", "--warm-up=50ms"])
        .output()
        .unwrap();
    let report = json(&output);
    let figure = |name: &str| report["figures"][name].as_f64().unwrap();
    assert!(["quiet_p99_ms", "within_p99_ms", "beyond_p99_ms"].iter().all(|it| figure(it) > 0.0));
    assert!(figure("beyond_admitted_per_s") < 100.0, "{report}");
    assert_eq!(report["errors"], 0);
}

#[test]
fn a_rate_for_kubernetes_is_an_error() {
    let output =
        Command::new(binary("etcd-bench")).args(["kubernetes", "--rate", "100"]).output().unwrap();
    assert!(!output.status.success());
    let text = String::from_utf8_lossy(&output.stderr);
    assert!(text.contains("the rate follows from --nodes and --rate-factor"), "{text}");
}

#[test]
fn reads_of_missing_keys_are_errors() {
    let Some(server) = server() else { return };
    let output = compare(&server, &["--keys", "1000", "--run", "range=range --keys 1000000"]);
    assert!(!output.status.success());
    let comparison: Value = serde_json::from_slice(&output.stdout).unwrap();
    let row = &comparison["rows"][0];
    assert!(row["errors"][1].as_u64().unwrap() > 0);
    assert!(row["first_error"].as_str().unwrap().contains("is the server preloaded?"));
}

#[test]
fn a_refused_connection_is_an_error() {
    let port = Port::reserve();
    let endpoint = port.address();
    let output = Command::new(binary("etcd-bench"))
        .args(["put", "--endpoints", &endpoint, "--duration", "100ms"])
        .output()
        .unwrap();
    assert!(!output.status.success());
    let text = String::from_utf8_lossy(&output.stderr);
    assert!(text.contains(&format!("cannot connect to {endpoint}")), "{text}");
}

fn size(arguments: &[&str]) -> Output {
    let data = tempfile::tempdir().unwrap();
    let output = Command::new(binary("etcd-bench"))
        .args(["size", "-o", "json", "--baseline", "200ms", "--server"])
        .arg(format!("retcd={} --unsafe-no-fsync", binary("etcd").display()))
        .args(arguments)
        .arg("--dir")
        .arg(data.path())
        .output()
        .unwrap();
    assert_eq!(data.path().read_dir().unwrap().count(), 0, "the data is deleted");
    output
}

#[test]
fn a_size_run_takes_every_step_under_writes() {
    let table = json(&size(&["--keys", "5000"]));
    let rows = table["rows"].as_array().unwrap();
    for step in ["baseline", "restart", "replace", "compact", "hash", "snapshot", "backup"] {
        assert!(rows.iter().any(|row| row["step"] == step), "no {step} in {table:#}");
    }
    assert!(rows.iter().any(|row| row["writes"].as_u64().unwrap() > 0), "{table:#}");
    assert_eq!(table["hashes"].as_array().unwrap().len(), 3);
}

#[test]
fn a_size_run_checks_the_disk_space_first() {
    let output = size(&["--pods-gb", "1000000"]);
    assert!(!output.status.success());
    let text = String::from_utf8_lossy(&output.stderr);
    assert!(text.contains("GB of disk space, but"), "{text}");
}

#[test]
fn the_floor_needs_no_server() {
    let data = tempfile::tempdir().unwrap();
    let output = Command::new(binary("etcd-bench"))
        .args(["floor", "-o", "json", "--conns", "1", "--clients", "1"])
        .args(["--duration", "100ms", "--warm-up", "20ms", "--dir"])
        .arg(data.path())
        .output()
        .unwrap();
    let report = json(&output);
    assert!(report["figures"]["fdatasync_p50_ms"].as_f64().unwrap() > 0.0);
    assert!(report["figures"]["grpc_echo_p50_ms"].as_f64().unwrap() > 0.0);
    assert_eq!(report["errors"], 0);
}
