//! The result of a run, as text, Markdown or JSON.

use serde::Serialize;

use super::data_set::DataSet;
use super::writes::RATE_PER_SECOND;
use crate::grid;
use crate::process::Memory;
use crate::report::{mib, rounded};

#[derive(Debug, Default, Serialize)]
pub(super) struct Table {
    server: String,
    data: String,
    pub(super) load_seconds: Option<f64>,
    /// The size of one member's database after the load.
    pub(super) database_bytes: Option<u64>,
    pub(super) rows: Vec<Row>,
    /// One per member, or none if the run ended early.
    pub(super) hashes: Vec<Hash>,
    /// Why the run ended early.
    pub(super) failure: Option<String>,
}

/// The measurements of one step. The latencies include failed writes.
#[derive(Debug, Default, Serialize)]
pub(super) struct Row {
    pub(super) step: &'static str,
    pub(super) member: String,
    pub(super) seconds: f64,
    pub(super) writes: u64,
    pub(super) failed_writes: u64,
    pub(super) first_error: Option<String>,
    pub(super) p50_ms: f64,
    pub(super) p99_ms: f64,
    pub(super) max_ms: f64,
    /// The memory of the affected member.
    pub(super) peak: Memory,
    /// The memory of a follower that keeps running.
    pub(super) other_peak: Memory,
    /// The databases that the affected member received.
    pub(super) copies: u64,
    /// The increase of the term; `None` if the step failed.
    pub(super) leader_changes: Option<u64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[allow(clippy::struct_field_names, reason = "the fields are named as in the response")]
pub(super) struct Hash {
    pub(super) revision: i64,
    pub(super) compact_revision: i64,
    pub(super) hash: u32,
}

const HEADING: [&str; 14] = [
    "step",
    "member",
    "seconds",
    "writes",
    "failed",
    "p50 ms",
    "p99 ms",
    "max ms",
    "anon MiB",
    "other's",
    "RSS MiB",
    "other's",
    "copies",
    "leader changes",
];

impl Table {
    pub(super) fn new(server: &str, data: DataSet) -> Table {
        Table { server: server.to_owned(), data: data.to_string(), ..Table::default() }
    }

    pub(super) fn has_passed(&self) -> bool {
        self.failure.is_none()
            && self.hashes_agree()
            && self.rows.iter().all(|row| row.failed_writes == 0)
    }

    fn hashes_agree(&self) -> bool {
        self.hashes.iter().all(|hash| *hash == self.hashes[0])
    }

    pub(super) fn text(&self) -> String {
        self.with_summary(&grid::aligned(&self.grid()))
    }

    pub(super) fn markdown(&self) -> String {
        self.with_summary(&grid::markdown(&self.grid()))
    }

    fn grid(&self) -> Vec<Vec<String>> {
        let line = |row: &Row| {
            let memory = |bytes| format!("{:.0}", mib(bytes));
            vec![
                row.step.to_owned(),
                row.member.clone(),
                rounded(row.seconds),
                row.writes.to_string(),
                row.failed_writes.to_string(),
                rounded(row.p50_ms),
                rounded(row.p99_ms),
                rounded(row.max_ms),
                memory(row.peak.anonymous_bytes),
                memory(row.other_peak.anonymous_bytes),
                memory(row.peak.rss_bytes),
                memory(row.other_peak.rss_bytes),
                row.copies.to_string(),
                row.leader_changes.map_or_else(|| "-".to_owned(), |changes| changes.to_string()),
            ]
        };
        let heading = HEADING.map(str::to_owned).to_vec();
        [heading].into_iter().chain(self.rows.iter().map(line)).collect()
    }

    fn with_summary(&self, grid: &[String]) -> String {
        let mut notes = Vec::new();
        if let (Some(seconds), Some(bytes)) = (self.load_seconds, self.database_bytes) {
            let (seconds, size) = (rounded(seconds), rounded(mib(bytes)));
            notes.push(format!("- The load took {seconds} s, and made a database of {size} MiB."));
        }
        for Row { step, member, first_error, .. } in &self.rows {
            let note = |error| format!("- First failed write of {step}, {member}: {error}");
            notes.extend(first_error.iter().map(note));
        }
        match self.hashes.first() {
            Some(Hash { revision, .. }) if self.hashes_agree() => {
                notes.push(format!("- The hashes of all members agree at revision {revision}."));
            }
            Some(_) => notes.push(format!("- The hashes differ: {:?}", self.hashes)),
            None => {}
        }
        notes.extend(self.failure.iter().map(|failure| format!("- The run failed: {failure}")));
        let Table { server, data, .. } = self;
        let (grid, notes) = (grid.join("\n"), notes.join("\n"));
        format!("{server}: {data}, {RATE_PER_SECOND} writes/s\n\n{grid}\n\n{notes}\n")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_write_or_a_different_hash_fails_the_run() {
        let table = |failed_writes, hashes: [u32; 3]| Table {
            rows: vec![Row { failed_writes, ..Row::default() }],
            hashes: hashes.map(|hash| Hash { revision: 9, compact_revision: 5, hash }).to_vec(),
            ..Table::default()
        };
        assert!(table(0, [7, 7, 7]).has_passed());
        assert!(!table(1, [7, 7, 7]).has_passed());
        assert!(!table(0, [7, 7, 8]).has_passed());
        assert!(table(0, [7, 7, 8]).markdown().contains("The hashes differ"));
    }
}
