//! Tests that `docs/reference/metrics.md` and the Grafana dashboard agree with the table of metrics.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;

use serde_json::Value;

use super::*;

/// Metrics that are always 0 here and exist only because etcd has them, with the reason. Each row is a prefix of names.
const ALWAYS_ZERO: &[(&str, &str)] = &[
    ("etcd_debugging_disk_backend_commit_", "LMDB commits in one step"),
    (
        "etcd_debugging_mvcc_index_compaction_pause_duration_milliseconds",
        "the index is compacted with the backend, in slices of a few hundred keys",
    ),
    (
        "etcd_debugging_server_watch_send_loop_",
        "there is no send loop: a stream is read when its client can receive",
    ),
    ("etcd_debugging_store_", "there is no v2 store"),
    ("etcd_grpc_proxy_", "only `etcd grpc-proxy` counts it"),
];

const MARK: &str = "<!-- the rest is written by a test of metrics/document.rs -->\n";

fn path(name: &str) -> String {
    format!("{}/../../../docs/{name}", env!("CARGO_MANIFEST_DIR"))
}

fn table() -> String {
    let metrics = Metrics::new(true, &FeatureGates::default());
    let process = process::Process::read();
    let grpc = metrics.grpc.rows();
    let mut text =
        "\n| name | type | labels | buckets | meaning |\n|---|---|---|---|---|\n".to_owned();
    for (name, help, family) in families(metrics.rows(), &grpc, process.rows()) {
        let zero = ALWAYS_ZERO.iter().find(|(start, _)| name.starts_with(start));
        let note = zero.map_or(String::new(), |(_, why)| format!(" **Always 0**: {why}."));
        let labels = family.labels().join(", ");
        let _ = writeln!(
            text,
            "| `{name}` | {} | {labels} | {} | {help}{note} |",
            family.type_name(),
            buckets(family.bounds())
        );
    }
    text
}

fn buckets(bounds: &[f64]) -> String {
    match bounds {
        [first, second, .., last] => format!("{first}, {second}, … {last} ({})", bounds.len()),
        _ => String::new(),
    }
}

/// `UPDATE_DOCS=1 cargo test -p retcd-telemetry` rewrites the table after the mark.
#[test]
fn the_documented_metrics_agree_with_the_table() {
    retcd_testkit::generated_end("reference/metrics.md", MARK, &table());
    for (start, _) in ALWAYS_ZERO {
        assert!(table().contains(&format!("`{start}")), "{start} names nothing");
    }
}

/// The names of series in a Prometheus query: words with a prefix that only metrics and labels have.
fn names(query: &str) -> impl Iterator<Item = &str> {
    let is_word = |char: char| char.is_ascii_alphanumeric() || char == '_';
    query.split(move |char| !is_word(char)).filter(|word| {
        ["etcd_", "retcd_", "grpc_", "process_", "os_"].iter().any(|start| word.starts_with(start))
    })
}

#[test]
fn the_grafana_dashboard_uses_existing_metrics() {
    let board: Value =
        serde_json::from_str(&std::fs::read_to_string(path("grafana.json")).unwrap()).unwrap();
    let metrics = Metrics::new(true, &FeatureGates::default());
    let (process, grpc) = (process::Process::read(), metrics.grpc.rows());
    let types: BTreeMap<_, _> = families(metrics.rows(), &grpc, process.rows())
        .into_iter()
        .map(|(name, _, family)| (name, family.type_name()))
        .collect();
    let labels: BTreeSet<_> = ["grpc_type", "grpc_service", "grpc_method", "grpc_code"].into();
    assert!(board["schemaVersion"].as_u64().unwrap() >= 36);
    let panels = board["panels"].as_array().unwrap();
    let mut ids = BTreeSet::new();
    for panel in panels {
        assert!(ids.insert(panel["id"].as_u64().unwrap()), "{panel}");
        for side in ["h", "w", "x", "y"] {
            assert!(panel["gridPos"][side].is_u64(), "{panel}");
        }
        for target in panel["targets"].as_array().into_iter().flatten() {
            let query = target["expr"].as_str().unwrap();
            let mut found = 0;
            for name in names(query).filter(|name| !labels.contains(name)) {
                let base = name
                    .strip_suffix("_bucket")
                    .filter(|base| types.get(base) == Some(&"histogram"));
                let base = base.unwrap_or_else(|| {
                    name.strip_suffix("_sum")
                        .or_else(|| name.strip_suffix("_count"))
                        .filter(|base| types.contains_key(base))
                        .unwrap_or(name)
                });
                assert!(types.contains_key(base), "{name} in {query}");
                assert!(
                    !ALWAYS_ZERO.iter().any(|(start, _)| base.starts_with(start)),
                    "{name} is always 0"
                );
                found += 1;
            }
            assert!(found > 0, "{query}");
        }
    }
    assert!(panels.len() > 10);
}
