//! Generates the Helm chart's alerts from `docs/alerts.yml`. `UPDATE_DOCS=1` writes them.

use std::path::Path;

const SOURCE: &str = include_str!("../../../docs/alerts.yml");

const HEADER: &str = "\
# Generated from docs/alerts.yml; see CONTRIBUTING.md. templates/alerts.yaml fills in the words in
# capitals.
";

/// Texts of the source, and their replacements in the chart. Each must occur.
const REPLACEMENTS: [(&str, &str); 4] = [
    (
        r#"  expr: up{job="etcd"} == 0
  for: 1m
  labels: {severity: warning}
  annotations: {summary: "{{ $labels.instance }} does not answer"}"#,
        r#"  # A pod that is not scheduled has no series at all.
  expr: sum(up{MEMBERS}) < SIZE or absent(up{MEMBERS})
  for: 5m
  labels: {severity: warning}
  annotations: {summary: "Fewer than SIZE members answer"}"#,
    ),
    (r#"job="etcd""#, "MEMBERS"),
    ("{{ $labels.instance }}", "{{ $labels.namespace }}/{{ $labels.pod }}"),
    // Some expressions drop all labels, but an alert must name its cluster.
    ("labels: {severity", "labels: {CLUSTER, severity"),
];

#[test]
fn the_chart_has_the_alerts_of_the_manual() {
    let (_, rules) = SOURCE.split_once("    rules:\n").expect("the source has a group of rules");
    let mut text = HEADER.to_owned();
    for line in rules.lines() {
        text += line.strip_prefix("      ").expect("the source has only one group");
        text += "\n";
    }
    for (old, new) in REPLACEMENTS {
        assert!(text.contains(old), "docs/alerts.yml no longer contains {old}");
        text = text.replace(old, new);
    }

    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../packaging/helm/retcd/alerts.yaml");
    if std::env::var_os("UPDATE_DOCS").is_some() {
        std::fs::write(&path, &text).expect("the chart can be written");
    }
    let written = std::fs::read_to_string(&path).expect("the chart has alerts");
    assert!(written == text, "the chart's alerts are outdated; run the tests with UPDATE_DOCS=1");
}
