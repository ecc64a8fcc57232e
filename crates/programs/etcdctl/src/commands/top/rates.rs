//! The figures of an endpoint that come from its metrics. Rates are the difference of two samples.

use std::time::{Duration, Instant};

use retcd_health::metrics::Metrics;

/// Counters of an endpoint at one moment.
#[derive(Debug, Clone, Copy)]
pub(super) struct Counters {
    at: Instant,
    puts: f64,
    reads: f64,
    transactions: f64,
    slow: f64,
    syncs: f64,
    sync_seconds: f64,
    pub(super) watchers: f64,
    pub(super) memory_bytes: f64,
}

/// Per second.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) struct Rates {
    pub(super) puts: f64,
    pub(super) reads: f64,
    pub(super) transactions: f64,
    /// Slow applies and slow read indexes.
    pub(super) slow: f64,
    /// The mean of a sync to disk, if there was one.
    pub(super) sync: Option<Duration>,
}

pub(super) fn counters(metrics: &Metrics, at: Instant) -> Counters {
    let sum = |names: &[&str]| names.iter().filter_map(|name| metrics.sum(name)).sum();
    Counters {
        at,
        puts: sum(&["etcd_mvcc_put_total"]),
        reads: sum(&["etcd_mvcc_range_total"]),
        transactions: sum(&["etcd_mvcc_txn_total"]),
        slow: sum(&["etcd_server_slow_apply_total", "etcd_server_slow_read_indexes_total"]),
        syncs: sum(&["etcd_disk_wal_fsync_duration_seconds_count"]),
        sync_seconds: sum(&["etcd_disk_wal_fsync_duration_seconds_sum"]),
        watchers: sum(&["etcd_debugging_mvcc_watcher_total"]),
        memory_bytes: sum(&["process_resident_memory_bytes"]),
    }
}

/// `None` for samples of the same moment, and after a restart of the member, whose counters begin at 0.
pub(super) fn rates(then: &Counters, now: &Counters) -> Option<Rates> {
    let seconds = now.at.duration_since(then.at).as_secs_f64();
    let grown = [
        now.puts - then.puts,
        now.reads - then.reads,
        now.transactions - then.transactions,
        now.slow - then.slow,
        now.syncs - then.syncs,
    ];
    if seconds <= 0.0 || grown.iter().any(|count| *count < 0.0) {
        return None;
    }
    let [puts, reads, transactions, slow, syncs] = grown;
    let mean = (now.sync_seconds - then.sync_seconds) / syncs;
    Some(Rates {
        puts: puts / seconds,
        reads: reads / seconds,
        transactions: transactions / seconds,
        slow: slow / seconds,
        sync: Duration::try_from_secs_f64(mean).ok(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_are_differences() {
        let page = |puts: u32, syncs: u32| {
            format!(
                "etcd_mvcc_put_total {puts}\netcd_disk_wal_fsync_duration_seconds_sum {}\n\
                 etcd_disk_wal_fsync_duration_seconds_count {syncs}\n",
                f64::from(syncs) * 0.5
            )
        };
        let then = counters(&Metrics::parse(&page(10, 2)), Instant::now());
        let later = |page: &str| Counters {
            at: then.at + Duration::from_secs(2),
            ..counters(&Metrics::parse(page), Instant::now())
        };
        let grown = rates(&then, &later(&page(16, 4))).unwrap();
        assert!((grown.puts - 3.0).abs() < 1e-9);
        assert_eq!(grown.sync, Some(Duration::from_millis(500)));
        let idle = rates(&then, &later(&page(10, 2))).unwrap();
        assert_eq!((idle.puts, idle.sync), (0.0, None));
        assert_eq!(rates(&then, &later(&page(1, 2))), None, "the member was restarted");
        assert_eq!(rates(&then, &then), None);
    }
}
