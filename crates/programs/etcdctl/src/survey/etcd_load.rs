//! The load history of a member that keeps none, from scrapes of its metrics.

use std::time::Instant;

use retcd_api::retcdpb::{MemberOverview, OverviewRequest};
use retcd_load::{Buckets, Counter, Gauge, Latency, LoadHistory, Totals};

use retcd_health::metrics::{Metrics, Sample};

const WRITES: [&str; 3] = ["Put", "Txn", "DeleteRange"];
const READS: [&str; 2] = ["Range", "ReadonlyTxn"];

pub(crate) struct Scraped {
    started: Instant,
    history: LoadHistory,
    /// Why the last scrape has failed.
    error: String,
}

impl Default for Scraped {
    fn default() -> Self {
        Scraped { started: Instant::now(), history: LoadHistory::default(), error: String::new() }
    }
}

impl Scraped {
    pub(crate) fn record(&mut self, scrape: Result<&Metrics, &str>) {
        self.error =
            scrape.err().map_or_default(|error| format!("cannot read its /metrics ({error})"));
        match scrape {
            Ok(metrics) => {
                self.history.record(self.started.elapsed().as_secs_f64(), totals(metrics));
            }
            Err(_) => self.history.interrupt(),
        }
    }

    pub(crate) fn report(&self, request: &OverviewRequest, overview: &mut MemberOverview) {
        self.history.report(request, self.started.elapsed().as_secs_f64(), None, overview);
        overview.load_error.clone_from(&self.error);
    }
}

fn totals(metrics: &Metrics) -> Totals {
    let value = |name: &str| metrics.sum(name).unwrap_or(f64::NAN);
    let counter = |counter| match counter {
        Counter::Puts => value("etcd_mvcc_put_total"),
        Counter::Deletes => value("etcd_mvcc_delete_total"),
        Counter::Ranges => value("etcd_mvcc_range_total"),
        Counter::Transactions => value("etcd_mvcc_txn_total"),
        Counter::LeaseRenewals => value("etcd_debugging_lease_renewed_total"),
        Counter::WatchEvents => value("etcd_debugging_mvcc_events_total"),
        Counter::FailedProposals => value("etcd_server_proposals_failed_total"),
        Counter::LeaderChanges => value("etcd_server_leader_changes_seen_total"),
        Counter::ReceivedBytes => value("etcd_network_client_grpc_received_bytes_total"),
        Counter::SentBytes => value("etcd_network_client_grpc_sent_bytes_total"),
        Counter::Writes => requests(metrics, &WRITES).0,
        Counter::Reads => requests(metrics, &READS).0,
        Counter::CpuSeconds => value("process_cpu_seconds_total"),
    };
    let gauge = |gauge| {
        value(match gauge {
            Gauge::Keys => "etcd_debugging_mvcc_keys_total",
            Gauge::DatabaseBytes => "etcd_mvcc_db_total_size_in_bytes",
            Gauge::DatabaseInUseBytes => "etcd_mvcc_db_total_size_in_use_in_bytes",
            Gauge::MemoryBytes => "process_resident_memory_bytes",
            Gauge::Watchers => "etcd_debugging_mvcc_watcher_total",
            Gauge::WatchLagRevisions => "retcd_watch_lag_revisions",
            Gauge::WaitingProposals => "etcd_server_proposals_pending",
            Gauge::OpenFiles => "process_open_fds",
        })
    };
    let whole = |name: &str| buckets(metrics.named(name));
    let latency = |latency| match latency {
        Latency::Write => requests(metrics, &WRITES).1,
        Latency::Read => requests(metrics, &READS).1,
        Latency::Queue => Buckets::default(),
        Latency::Log => whole("etcd_disk_wal_fsync_duration_seconds_bucket"),
        Latency::Apply => whole("etcd_server_apply_duration_seconds_bucket"),
        Latency::DatabaseCommit => whole("etcd_disk_backend_commit_duration_seconds_bucket"),
    };
    Totals {
        counters: Counter::ALL.map(counter),
        gauges: Gauge::ALL.map(gauge),
        latencies: Latency::ALL.map(latency),
    }
}

/// The number and the durations of the requests of these types. Before 3.7, etcd has durations only with `--metrics=extensive`, and
/// counts read-only transactions as writes.
fn requests(metrics: &Metrics, types: &[&str]) -> (f64, Buckets) {
    let of_types = |name, label| {
        metrics
            .named(name)
            .filter(move |it| it.label(label).is_some_and(|kind| types.contains(&kind)))
    };
    let mut versions = metrics.active("etcd_server_version", "server_version");
    if versions.any(|version| ["3.4.", "3.5.", "3.6."].iter().any(|old| version.starts_with(old))) {
        let count = of_types("grpc_server_handled_total", "grpc_method").map(|it| it.value).sum();
        return (count, buckets(of_types("grpc_server_handling_seconds_bucket", "grpc_method")));
    }
    let buckets = buckets(of_types("etcd_server_request_duration_seconds_bucket", "type"));
    (buckets.count(), buckets)
}

/// Adds up the cumulative `_bucket` samples of histograms that have the same bounds.
fn buckets<'a>(samples: impl Iterator<Item = &'a Sample>) -> Buckets {
    let mut cumulative: Vec<(f64, f64)> =
        samples.filter_map(|it| Some((it.label("le")?.parse().ok()?, it.value))).collect();
    cumulative.sort_by(|a, b| a.0.total_cmp(&b.0));
    let sums = cumulative.chunk_by(|a, b| a.0.total_cmp(&b.0).is_eq());
    let (mut bounds, sums): (Vec<f64>, Vec<f64>) =
        sums.map(|same| (same[0].0, same.iter().map(|it| it.1).sum::<f64>())).unzip();
    bounds.retain(|bound| bound.is_finite());
    Buckets::new(
        &bounds,
        sums.iter().zip(std::iter::once(&0.0).chain(&sums)).map(|(sum, below)| sum - below),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writes_come_from_the_metrics_that_each_release_has() {
        let lines = |name: &str, label: &str| {
            [("Put", [1, 2, 2]), ("Txn", [0, 2, 2]), ("Range", [50, 50, 50])].map(
                |(kind, counts)| {
                    let bucket = |(bound, count)| {
                        format!("{name}_bucket{{{label}=\"{kind}\",le=\"{bound}\"}} {count}\n")
                    };
                    ["1", "2", "+Inf"].into_iter().zip(counts).map(bucket).collect::<String>()
                },
            )
        };
        let writes = |version: &str, page: &str| {
            let page = format!(
                "etcd_server_version{{server_version=\"{version}\"}} 1\ngrpc_server_handled_total{{grpc_method=\"Txn\"}} 9\n{page}"
            );
            let (count, buckets) = requests(&Metrics::parse(&page), &WRITES);
            format!("{count} {}", buckets.quantile(0.625))
        };
        assert_eq!(
            writes("3.7.4", &lines("etcd_server_request_duration_seconds", "type").concat()),
            "4 1.5"
        );
        assert_eq!(
            writes("3.5.21", &lines("grpc_server_handling_seconds", "grpc_method").concat()),
            "9 1.5"
        );
        assert_eq!(writes("3.6.5", ""), "9 NaN");
    }
}
