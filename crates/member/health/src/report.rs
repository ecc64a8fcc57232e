//! The result of an examination, and its JSON form.

use std::fmt::Display;

use serde::Serialize;
use serde_json::{Value, json};

use crate::condition::Condition;
use crate::facts::{Facts, Liveness, MemberFacts, Observed};
use crate::plan::{Remedy, Step};
use crate::state::State;
use crate::verdict::Verdict;

/// An election, a restart or a membership change in progress may explain these findings.
const TRANSIENT: [&str; 8] = [
    "client-url-unreachable",
    "cluster-version-behind",
    "health-unknown",
    "link-down",
    "member-lagging",
    "member-list-mismatch",
    "no-leader",
    "reads-fail",
];

/// The findings that a restart does not make worse, and that may need one. All others forbid it.
const HARMLESS_TO_RESTARTS: &str = "backup-stale ca-not-loaded certificate-expiring clock-skew \
    compaction-missing downgrade-pending fragmented member-not-started memory-nearly-full \
    mixed-versions peer-port-open quota-nearly-full rollback-closed slow-disk slow-link \
    two-voters version-not-held";

#[derive(Debug)]
pub struct Report {
    pub verdict: Verdict,
    pub checks: Vec<Check>,
    /// Empty without findings.
    pub plan: Vec<Step>,
    /// What members report although nothing is wrong now.
    pub notices: Vec<String>,
}

#[derive(Debug, Default)]
pub struct Check {
    pub name: &'static str,
    pub findings: Vec<Finding>,
    /// Why the check, or a part of it, could not run.
    pub skipped: Vec<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    Warning,
    /// Requests fail, or data or availability are at immediate risk.
    Critical,
}

#[derive(Debug, Serialize)]
pub struct Finding {
    /// Stable between releases.
    pub id: &'static str,
    pub severity: Severity,
    /// The ID of the member concerned, in hexadecimal.
    pub member: Option<String>,
    pub message: String,
    /// A member's own error text. It may name keys, files or URLs with credentials, so bundles omit it.
    pub detail: Option<String>,
    /// The numbers of the plan's steps that address it, counted from 1.
    pub steps: Vec<usize>,
    #[serde(skip)]
    pub(crate) remedy: Remedy,
}

impl Report {
    /// The most severe first.
    pub fn findings(&self) -> Vec<&Finding> {
        let mut findings: Vec<_> = self.checks.iter().flat_map(|check| &check.findings).collect();
        findings.sort_by_key(|finding| std::cmp::Reverse(finding.severity));
        findings
    }

    pub fn severity(&self) -> Option<Severity> {
        self.findings().first().map(|finding| finding.severity)
    }

    /// Whether a second survey may well have fewer findings.
    pub fn may_be_transient(&self) -> bool {
        self.findings().iter().any(|finding| TRANSIENT.contains(&finding.id))
    }

    /// The output of `doctor -w json`.
    pub fn to_json(&self, facts: &Facts) -> Value {
        let check =
            |it: &Check| json!({"name": it.name, "result": it.result(), "skipped": it.skipped});
        json!({
            "cluster_id": facts.cluster_id.map(|id| format!("{id:x}")),
            "severity": self.severity(),
            "members": facts.members.iter().map(|it| member(facts, it)).collect::<Value>(),
            "findings": self.findings(),
            "checks": self.checks.iter().map(check).collect::<Value>(),
            "verdict": self.verdict,
            "plan": self.plan,
            "notices": self.notices,
        })
    }
}

fn member(facts: &Facts, member: &MemberFacts) -> Value {
    let state = match member.liveness {
        Liveness::Up => "up",
        Liveness::Down => "down",
        Liveness::Unknown => "unknown",
    };
    let health = match facts.state(member) {
        State::Works => "working",
        State::Failed(_) => "failed",
        State::Unknown(_) => "unknown",
    };
    json!({
        "id": member.hex_id(),
        "name": member.name,
        "kind": member.kind.name(),
        "state": state,
        "version": member.status().map(|status| &status.version),
        "health": health,
    })
}

impl Check {
    pub fn result(&self) -> &'static str {
        match (self.findings.is_empty(), self.skipped.is_empty()) {
            (false, _) => "failed",
            (true, false) => "skipped",
            (true, true) => "passed",
        }
    }

    pub(crate) fn report(
        &mut self,
        id: &'static str,
        severity: Severity,
        message: String,
        remedy: Remedy,
    ) -> &mut Finding {
        self.findings.push(Finding {
            id,
            severity,
            member: None,
            message,
            detail: None,
            steps: Vec::new(),
            remedy,
        });
        self.findings.last_mut().expect("a finding was just added")
    }

    pub(crate) fn skip(&mut self, reason: impl Into<String>) {
        let reason = reason.into();
        if !self.skipped.contains(&reason) {
            self.skipped.push(reason);
        }
    }

    pub(crate) fn skip_member(&mut self, member: &MemberFacts, reason: impl Display) {
        self.skip(format!("{}: {reason}", member.name));
    }

    /// Returns a fact about a member, or skips the member if the fact is missing.
    pub(crate) fn require<'a, T>(
        &mut self,
        member: &MemberFacts,
        fact: &'a Observed<T>,
    ) -> Option<&'a T> {
        fact.as_ref().inspect_err(|reason| self.skip_member(member, reason)).ok()
    }
}

impl Finding {
    pub(crate) fn allows_restart(&self) -> bool {
        HARMLESS_TO_RESTARTS.split(' ').any(|id| id == self.id)
    }

    pub(crate) fn about(&mut self, member: &MemberFacts) -> &mut Self {
        self.member = Some(member.hex_id());
        self
    }

    pub(crate) fn with_evidence(&mut self, condition: &Condition) {
        self.detail = Some(condition.evidence.clone());
    }
}

impl Severity {
    pub(crate) fn critical_if(is_critical: bool) -> Self {
        if is_critical { Severity::Critical } else { Severity::Warning }
    }
}
