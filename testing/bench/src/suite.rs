//! The workloads of a comparison.
//!
//! Most share two servers, which are preloaded once and keep running. Reads come before writes, so that both servers
//! have the same data for them. The puts of one client and those at a fixed rate come before those of many clients, after
//! which the kernel writes pages to the disk for a while. Heavy workloads start new servers.
//!
//! Most clusters are far from their limits on an ordinary day, and each request costs more CPU time then: there is no
//! other one to share a write to the disk or to a socket with. So the suite measures fixed rates besides full load.

use crate::report::{
    self, ANONYMOUS, COMPACTING_MAX, COMPACTING_P99, COMPACTION, COMPACTION_CPU, CPU_RATIO,
    FIRST_ANSWER, LISTENING, Metric, P50, P99, QUIET_P99, RATE, RESTART_ANONYMOUS, RESTART_RSS,
    RSS, SERVER_CPU, START_CPU,
};

/// A workload, and the metrics of it that are printed.
#[derive(Debug, Clone)]
pub(crate) struct Step {
    pub(crate) name: String,
    pub(crate) line: String,
    /// The size of the cluster of each server.
    pub(crate) members: usize,
    pub(crate) metrics: &'static [Metric],
}

/// A workload that starts new servers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Heavy {
    /// Memory with many keys, and restarts with them.
    Data,
    /// Puts during a compaction.
    Compaction,
}

impl Heavy {
    pub(crate) const ALL: [Heavy; 2] = [Heavy::Data, Heavy::Compaction];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Heavy::Data => "big-data",
            Heavy::Compaction => "compaction",
        }
    }
}

const COST: &[Metric] = &[SERVER_CPU, CPU_RATIO, RATE, P50, P99];
const LATENCY: &[Metric] = &[P50, P99, SERVER_CPU];
/// For a fixed rate. The measured one shows whether the server kept up.
const PACED: &[Metric] = &[SERVER_CPU, P50, P99, RATE];
pub(crate) const MEMORY: &[Metric] = &[RSS, ANONYMOUS];
pub(crate) const RESTART: &[Metric] =
    &[FIRST_ANSWER, LISTENING, START_CPU, RESTART_RSS, RESTART_ANONYMOUS];
pub(crate) const STALL: &[Metric] = &[
    QUIET_P99,
    COMPACTING_P99,
    COMPACTING_MAX,
    COMPACTION,
    COMPACTION_CPU,
    report::COMPACTING_P50,
];

/// The workload that depends on the machine as much as on the server. `floor` is measured along with it, for
/// comparison.
pub(crate) const ONE_CLIENT: &str = "put, one client";

/// The workloads that share two servers or two clusters, grouped by the number of members. Values have 256 bytes, the
/// default.
pub(crate) fn speed() -> Vec<Step> {
    [one_member(), three_members()].concat()
}

/// From single reads to watches.
fn one_member() -> Vec<Step> {
    let step = |name: &str, line: &str, metrics| Step {
        name: name.to_owned(),
        line: line.to_owned(),
        members: 1,
        metrics,
    };
    vec![
        step("range, linearizable", "range", COST),
        step("range, serializable", "range --serializable", COST),
        step("range of 10,000 keys", "range --n 10000 --conns 2 --clients 4", COST),
        step("count", "count --conns 2 --clients 4", COST),
        step("limit 1,000", "limit --limit 1000 --conns 10 --clients 20", COST),
        step(ONE_CLIENT, "put --conns 1 --clients 1", LATENCY),
        step("put at 300 a second", "put --rate 300", PACED),
        step("put at 2000 a second", "put --rate 2000", PACED),
        step("put at 8000 a second", "put --rate 8000", PACED),
        step("put", "put", COST),
        step("put, 100 connections, 1,000 clients", "put --conns 100 --clients 1000", COST),
        step("txn put", "txn-put", COST),
        step("txn get, compare and swap", "txn-cas", COST),
        step(
            "watch, 1,000 watchers on 10 streams",
            "watch --watchers 1000 --streams 10 --clients 1",
            COST,
        ),
        step("delete", "delete", COST),
        step("lease keep-alive", "lease-keep-alive", COST),
        step("lease grant", "lease-grant", COST),
    ]
}

/// The connections are spread over the members, and CPU times are those of all three.
fn three_members() -> Vec<Step> {
    let step = |name: &str, line: &str, metrics| Step {
        name: format!("three members, {name}"),
        line: line.to_owned(),
        members: 3,
        metrics,
    };
    vec![
        step("range at 2000 a second", "range --rate 2000", PACED),
        step("range", "range", COST),
        step("lease keep-alive at 2000 a second", "lease-keep-alive --rate 2000", PACED),
        // Ten watches get the event of each put.
        step(
            "watch events at 2000 a second",
            "watch --watchers 1000 --watched-keys 100 --streams 10 --rate 200",
            PACED,
        ),
        step("put at 300 a second", "put --rate 300", PACED),
        step("put at 2000 a second", "put --rate 2000", PACED),
        step("put at 8000 a second", "put --rate 8000", PACED),
        step("put", "put", COST),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::measure_from_line;

    #[test]
    fn every_line_of_the_suite_is_valid() {
        for step in speed() {
            let mut measure = measure_from_line(&step.line).unwrap();
            measure.load_args().load().unwrap();
            assert!(!step.metrics.is_empty());
        }
    }

    #[test]
    fn workloads_of_clusters_are_together_and_have_a_common_prefix() {
        let steps = speed();
        let is_cluster = |step: &Step| step.name.starts_with("three members, ");
        assert!(steps.iter().all(|step| step.members == if is_cluster(step) { 3 } else { 1 }));
        assert!(steps.is_sorted_by_key(|step| step.members));
    }
}
