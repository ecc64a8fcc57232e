//! The output of `etcdctl doctor -w json`.

use std::collections::BTreeMap;

use serde::Deserialize;

/// Findings that are true of the setup or of a busy machine.
const TOLERATED: &[&str] =
    &["slow-disk", "slow-link", "mixed-versions", "version-not-held", "peer-port-open"];

#[derive(Debug, Deserialize)]
pub(super) struct Diagnosis {
    pub(super) members: Vec<serde::de::IgnoredAny>,
    findings: Vec<Problem>,
    pub(super) verdict: Verdict,
    pub(super) plan: Vec<PlanStep>,
}

#[derive(Debug, Deserialize)]
pub(super) struct Verdict {
    pub(super) level: String,
    pub(super) summary: String,
    pub(super) spare: usize,
    pub(super) may_restart: bool,
    unknown: Vec<String>,
}

#[derive(Debug, Deserialize)]
struct Problem {
    id: String,
    severity: String,
    message: String,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub(super) struct PlanStep {
    pub(super) action: Action,
    pub(super) host: Option<String>,
    pub(super) member: Option<String>,
    pub(super) text: String,
    pub(super) commands: Vec<String>,
    pub(super) settings: BTreeMap<String, String>,
    pub(super) settings_with_join: BTreeMap<String, String>,
    pub(super) risk: Risk,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Action {
    Login,
    #[default]
    Run,
    Save,
    Repair,
    Start,
    DeclareLost,
    Decide,
    Configure,
    Upgrade,
    Wait,
    Advice,
    Examine,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Risk {
    #[default]
    None,
    Destructive,
    DataLoss,
}

impl Diagnosis {
    /// The findings that the operator must act on.
    fn problems(&self) -> impl Iterator<Item = &Problem> {
        self.findings.iter().filter(|it| {
            ["warning", "critical"].contains(&it.severity.as_str())
                && !TOLERATED.contains(&it.id.as_str())
        })
    }

    pub(super) fn has_list(&self) -> bool {
        !self.verdict.unknown.iter().any(|gap| gap.starts_with("the member list"))
    }

    pub(super) fn is_satisfied(&self) -> bool {
        self.problems().next().is_none() && self.verdict.level != "unknown"
    }

    pub(super) fn describe(&self) -> String {
        let problems: Vec<_> =
            self.problems().map(|it| format!("{}: {}", it.id, it.message)).collect();
        format!("{} ({}) {problems:?}", self.verdict.level, self.verdict.summary)
    }
}

pub(super) fn parse_id(text: &str) -> Option<u64> {
    u64::from_str_radix(text, 16).ok()
}
