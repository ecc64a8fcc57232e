//! [`Report`]: the result of a pre-flight check. Its fields are those of the JSON output, which `docs/migrate/check.md` describes.

use std::fmt::Display;

use serde::Serialize;

#[derive(Debug, Default, Serialize)]
pub struct Report {
    /// The data directory or snapshot that was checked.
    pub path: Option<String>,
    /// Reasons not to migrate.
    pub errors: Vec<Finding>,
    pub warnings: Vec<Finding>,
    pub contents: Option<Contents>,
    pub estimate: Option<Estimate>,
    /// How the member will behave differently.
    pub changes: Vec<String>,
    pub rollback: Vec<String>,
}

#[derive(Debug, PartialEq, Eq, Serialize)]
pub struct Finding {
    pub topic: Topic,
    pub message: String,
}

/// What a finding is about. Scripts depend on the names.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Topic {
    Settings,
    Tls,
    Data,
    V2Keys,
    Password,
    Version,
    OldMember,
    Alarm,
    Quota,
    Disk,
    Memory,
    Installer,
    Clients,
}

/// A summary of etcd's data.
#[derive(Debug, Serialize)]
pub struct Contents {
    pub cluster_version: Option<String>,
    pub revision: i64,
    /// The stored versions of all keys, tombstones included.
    pub key_versions: u64,
    pub database_bytes: u64,
}

/// What the migration needs.
#[derive(Debug, Serialize)]
pub struct Estimate {
    /// The size of the database afterwards.
    pub database_bytes: u64,
    /// Disk space in addition to etcd's files.
    pub disk_bytes: u64,
    /// Peak memory without clients and the page cache.
    pub memory_bytes: u64,
    pub seconds: u64,
}

impl Report {
    /// The report of a check that could not begin.
    pub fn of_error(topic: Topic, message: impl Display) -> Self {
        let mut report = Report::default();
        report.error(topic, message);
        report
    }

    pub fn is_safe(&self) -> bool {
        self.errors.is_empty()
    }

    pub fn error(&mut self, topic: Topic, message: impl Display) {
        add(&mut self.errors, Finding { topic, message: message.to_string() });
    }

    pub fn warn(&mut self, topic: Topic, message: impl Display) {
        add(&mut self.warnings, Finding { topic, message: message.to_string() });
    }

    /// Returns the value of a result, or records its error.
    pub fn require<T>(&mut self, topic: Topic, result: Result<T, impl Display>) -> Option<T> {
        result.map_err(|error| self.error(topic, error)).ok()
    }
}

fn add(findings: &mut Vec<Finding>, finding: Finding) {
    if !findings.contains(&finding) {
        findings.push(finding);
    }
}
