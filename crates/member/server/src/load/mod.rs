//! The load of this member: its metrics over time, and the [clients] that cause it.

mod clients;

use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;
use retcd_api::retcdpb::{MemberOverview, OverviewRequest};
use retcd_load::{Buckets, Counter, Gauge, INTERVAL, Latency, LoadHistory, Totals};
use retcd_telemetry::metrics::registry::Histogram;
use retcd_telemetry::metrics::{Hop, Metrics, Sources, resident_bytes};
use rustix::time::{ClockId, clock_gettime};

pub(crate) use self::clients::{Clients, CountedCall};

#[derive(Debug)]
pub(crate) struct Load {
    started: Instant,
    history: Mutex<LoadHistory>,
    pub(crate) clients: Clients,
}

impl Load {
    pub(crate) fn new() -> Self {
        Load { started: Instant::now(), history: Mutex::default(), clients: Clients::default() }
    }

    fn now(&self) -> f64 {
        self.started.elapsed().as_secs_f64()
    }

    /// Takes samples until it is dropped. Locks the store.
    pub(crate) async fn measure(&self, metrics: &Metrics, sources: &(dyn Sources + Sync)) {
        let mut ticks = tokio::time::interval(INTERVAL);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            ticks.tick().await;
            metrics.refresh(sources);
            // A report may hold the history for some milliseconds, and this thread serves clients. The next sample covers both periods.
            if let Some(mut history) = self.history.try_lock() {
                history.record(self.now(), totals(metrics));
            }
            self.clients.begin_window(self.now());
        }
    }

    /// Adds the curves and the clients to this member's overview. May take some milliseconds.
    pub(crate) fn report(
        &self,
        request: &OverviewRequest,
        metrics: &Metrics,
        overview: &mut MemberOverview,
    ) {
        let gauges = Gauge::ALL.map(|it| gauge(metrics, it));
        self.history.lock().report(request, self.now(), Some(gauges), overview);
        overview.clients = request.clients.then(|| self.clients.report(self.now()));
    }
}

fn totals(metrics: &Metrics) -> Totals {
    Totals {
        counters: Counter::ALL.map(|it| counter(metrics, it)),
        gauges: Gauge::ALL.map(|it| gauge(metrics, it)),
        latencies: Latency::ALL.map(|it| latency(metrics, it)),
    }
}

fn counter(metrics: &Metrics, counter: Counter) -> f64 {
    float(match counter {
        Counter::Puts => metrics.mvcc_put_total.get(),
        Counter::Deletes => metrics.mvcc_delete_total.get(),
        Counter::Ranges => metrics.mvcc_range_total.get(),
        Counter::Transactions => metrics.mvcc_txn_total.get(),
        Counter::LeaseRenewals => metrics.lease_renewed_total.get(),
        Counter::WatchEvents => metrics.mvcc_events_total.get(),
        Counter::FailedProposals => metrics.server_proposals_failed_total.get(),
        Counter::LeaderChanges => metrics.server_leader_changes_seen_total.get(),
        Counter::ReceivedBytes => metrics.network_client_grpc_received_bytes_total.get(),
        Counter::SentBytes => metrics.network_client_grpc_sent_bytes_total.get(),
        Counter::Writes => metrics.requests.writes.count(),
        Counter::Reads => metrics.requests.reads.count(),
        Counter::CpuSeconds => {
            let time = std::time::Duration::try_from(clock_gettime(ClockId::ProcessCPUTime));
            return time.map_or(f64::NAN, |time| time.as_secs_f64());
        }
    })
}

fn gauge(metrics: &Metrics, gauge: Gauge) -> f64 {
    match gauge {
        Gauge::Keys => metrics.mvcc_keys_total.get(),
        Gauge::DatabaseBytes => metrics.mvcc_db_total_size_in_bytes.get(),
        Gauge::DatabaseInUseBytes => metrics.mvcc_db_total_size_in_use_in_bytes.get(),
        Gauge::MemoryBytes => resident_bytes(),
        Gauge::Watchers => metrics.mvcc_watcher_total.get(),
        Gauge::WatchLagRevisions => metrics.watch_lag_revisions.get(),
        Gauge::WaitingProposals => metrics.server_proposals_pending.get(),
        Gauge::OpenFiles => metrics.os_fd_used.get(),
    }
}

fn latency(metrics: &Metrics, latency: Latency) -> Buckets {
    let read = |it: &Histogram| Buckets::new(it.bounds(), it.buckets().into_iter().map(float));
    let hop = |hop: Hop| {
        let histogram: Option<Arc<Histogram>> =
            metrics.commit_hop_duration_seconds.get([hop.name()]);
        histogram.map_or_default(|histogram| read(&histogram))
    };
    match latency {
        Latency::Write => read(&metrics.requests.writes),
        Latency::Read => read(&metrics.requests.reads),
        Latency::Queue => hop(Hop::Queue),
        Latency::Log => hop(Hop::Log),
        Latency::Apply => hop(Hop::Apply),
        Latency::DatabaseCommit => read(&metrics.disk_backend_commit_duration_seconds),
    }
}

#[expect(clippy::cast_precision_loss, reason = "a chart needs no more than 52 bits")]
fn float(count: u64) -> f64 {
    count as f64
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use retcd_routes::Rpc;
    use retcd_telemetry::metrics::RequestKind;

    use super::*;

    #[test]
    fn transactions_that_write_have_the_latency_of_writes() {
        let (load, metrics) =
            (Load::new(), Metrics::new(false, &retcd_config::FeatureGates::default()));
        metrics.request_took(RequestKind::Call(Rpc::Put), true, Duration::from_secs(1));
        load.history.lock().record(0.0, totals(&metrics));
        for _ in 0..10 {
            metrics.request_took(RequestKind::Call(Rpc::Txn), true, Duration::from_millis(11));
            metrics.request_took(RequestKind::ReadonlyTxn, true, Duration::from_micros(70));
        }
        load.history.lock().record(5.0, totals(&metrics));
        let mut overview = MemberOverview::default();
        load.history.lock().report(&OverviewRequest::default(), 5.0, None, &mut overview);
        for (name, expected) in [
            ("writes", 2.0),
            ("write_p50_seconds", 0.011),
            ("write_p99_seconds", 0.011),
            ("read_p99_seconds", 70e-6),
        ] {
            let value = retcd_load::latest(&overview.curves, name).unwrap();
            assert!((value / expected - 1.0).abs() < 0.1, "{name}: {value}");
        }
    }
}
