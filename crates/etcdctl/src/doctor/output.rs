//! A report as text and as JSON.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::facts::{Facts, Liveness, MemberFacts};
use super::report::{Check, Report, Severity};
use crate::print::without_controls;

pub(crate) fn text(facts: &Facts, report: &Report) -> String {
    let mut lines = Vec::new();
    if !facts.members.is_empty() {
        let members: Vec<_> =
            facts.members.iter().map(|it| format!("{} ({})", it.name, it.kind())).collect();
        lines.extend([format!("Members: {}", members.join(", ")), String::new()]);
    }
    let findings = report.findings();
    for finding in &findings {
        let severity = match finding.severity {
            Severity::Warning => "WARNING",
            Severity::Critical => "CRITICAL",
        };
        lines.push(format!("{severity} {}: {}", finding.id, finding.message));
        lines.extend(finding.detail.iter().map(|detail| format!("  {detail}")));
        lines.push(format!("  Fix: {}", finding.fix.advice));
        lines.extend(finding.fix.commands.iter().map(|command| format!("    {command}")));
        lines.push(String::new());
    }
    let mut skipped: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for check in &report.checks {
        for reason in &check.skipped {
            skipped.entry(reason).or_default().push(check.name);
        }
    }
    lines.extend(
        skipped.iter().map(|(reason, checks)| format!("Skipped ({}): {reason}", checks.join(", "))),
    );
    let with_result = |result| report.checks.iter().filter(move |check| check.result() == result);
    let passed: Vec<_> = with_result("passed").map(|check| check.name).collect();
    if !passed.is_empty() {
        lines.push(format!("Passed: {}", passed.join(", ")));
    }
    let found = match findings.len() {
        0 => "No problems".to_owned(),
        1 => "1 problem".to_owned(),
        count => format!("{count} problems"),
    };
    let [passed, failed, skipped] =
        ["passed", "failed", "skipped"].map(|it| with_result(it).count());
    lines.push(format!(
        "{found} found. Checks: {passed} passed, {failed} failed, {skipped} skipped."
    ));
    lines.iter().map(|line| without_controls(line) + "\n").collect()
}

pub(crate) fn json(facts: &Facts, report: &Report) -> Value {
    let check = |check: &Check| json!({"name": check.name, "result": check.result(), "skipped": check.skipped});
    json!({
        "cluster_id": facts.cluster_id.map(|id| format!("{id:x}")),
        "severity": report.severity(),
        "members": facts.members.iter().map(member).collect::<Value>(),
        "findings": report.findings(),
        "checks": report.checks.iter().map(check).collect::<Value>(),
    })
}

fn member(member: &MemberFacts) -> Value {
    let state = match member.liveness {
        Liveness::Up => "up",
        Liveness::Down(_) => "down",
        Liveness::Unknown => "unknown",
    };
    json!({
        "id": format!("{:x}", member.id()),
        "name": member.name,
        "kind": member.kind(),
        "state": state,
        "version": member.status().map(|status| &status.version),
    })
}
