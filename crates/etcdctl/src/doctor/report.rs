//! The result of the rules: findings, and the checks that were skipped.

use std::fmt::Display;

use serde::Serialize;

use super::facts::{MemberFacts, Observed};

#[derive(Debug)]
pub(crate) struct Report {
    pub(super) checks: Vec<Check>,
}

#[derive(Debug, Default)]
pub(super) struct Check {
    pub(super) name: &'static str,
    pub(super) findings: Vec<Finding>,
    /// Why the check, or a part of it, could not run.
    pub(super) skipped: Vec<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Severity {
    Warning,
    /// Requests fail, or data or availability are at immediate risk.
    Critical,
}

#[derive(Debug, Serialize)]
pub(super) struct Finding {
    /// Stable between releases.
    pub(super) id: &'static str,
    pub(super) severity: Severity,
    /// The ID of the member concerned, in hexadecimal.
    pub(super) member: Option<String>,
    pub(super) message: String,
    /// A member's own error text. It may name keys, files or URLs with credentials, so bundles omit it.
    pub(super) detail: Option<String>,
    pub(super) fix: Fix,
}

#[derive(Debug, Serialize)]
pub(super) struct Fix {
    pub(super) advice: String,
    /// Lines for a POSIX shell.
    pub(super) commands: Vec<String>,
}

impl Report {
    /// The most severe first.
    pub(super) fn findings(&self) -> Vec<&Finding> {
        let mut findings: Vec<_> = self.checks.iter().flat_map(|check| &check.findings).collect();
        findings.sort_by_key(|finding| std::cmp::Reverse(finding.severity));
        findings
    }

    pub(crate) fn severity(&self) -> Option<Severity> {
        self.findings().first().map(|finding| finding.severity)
    }
}

impl Check {
    pub(super) fn result(&self) -> &'static str {
        match (self.findings.is_empty(), self.skipped.is_empty()) {
            (false, _) => "failed",
            (true, false) => "skipped",
            (true, true) => "passed",
        }
    }

    pub(super) fn report(
        &mut self,
        id: &'static str,
        severity: Severity,
        message: String,
        fix: Fix,
    ) -> &mut Finding {
        self.findings.push(Finding { id, severity, member: None, message, detail: None, fix });
        self.findings.last_mut().expect("a finding was just added")
    }

    pub(super) fn skip(&mut self, reason: impl Into<String>) {
        let reason = reason.into();
        if !self.skipped.contains(&reason) {
            self.skipped.push(reason);
        }
    }

    pub(super) fn skip_member(&mut self, member: &MemberFacts, reason: impl Display) {
        self.skip(format!("{}: {reason}", member.name));
    }

    /// Returns a fact about a member, or skips the member if the fact is missing.
    pub(super) fn require<'a, T>(
        &mut self,
        member: &MemberFacts,
        fact: &'a Observed<T>,
    ) -> Option<&'a T> {
        fact.as_ref().inspect_err(|reason| self.skip_member(member, reason)).ok()
    }
}

impl Finding {
    pub(super) fn about(&mut self, member: &MemberFacts) -> &mut Self {
        self.member = Some(format!("{:x}", member.id()));
        self
    }
}

impl Severity {
    pub(super) fn critical_if(is_critical: bool) -> Self {
        if is_critical { Severity::Critical } else { Severity::Warning }
    }
}

impl Fix {
    pub(super) fn new(
        advice: impl Into<String>,
        commands: impl IntoIterator<Item = String>,
    ) -> Self {
        Fix { advice: advice.into(), commands: commands.into_iter().collect() }
    }
}
