//! Load history: selected metrics, sampled every few seconds since the member's start and kept in bounded memory.
//!
//! When the list is full, the older half is downsampled by merging pairs. So recent samples keep full resolution, and the history
//! still covers the whole uptime. Counters are stored as deltas, so merging adds them.

use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use parking_lot::Mutex;
use retcd_api::retcdpb::{LoadResponse, Series};
use retcd_telemetry::metrics::registry::Histogram;
use retcd_telemetry::metrics::{Hop, Metrics, resident_bytes};

const INTERVAL: Duration = Duration::from_secs(5);
const SAMPLES_MAX: usize = 720;

const COUNTERS: [&str; 10] = [
    "puts",
    "deletes",
    "ranges",
    "transactions",
    "lease_renewals",
    "watch_events",
    "failed_proposals",
    "leader_changes",
    "received_bytes",
    "sent_bytes",
];

const GAUGES: [&str; 8] = [
    "keys",
    "database_bytes",
    "database_in_use_bytes",
    "memory_bytes",
    "watchers",
    "watch_lag_revisions",
    "waiting_proposals",
    "open_files",
];

/// The latency histograms: whole requests, then the stages of the write path in order.
const HISTOGRAMS: [&str; 6] = ["put", "range", "queue", "log", "apply", "database_commit"];

/// The samples, oldest first.
#[derive(Debug, Default)]
pub(crate) struct Load {
    samples: Mutex<Vec<Sample>>,
}

/// The counter deltas since the previous sample, and the gauges at `time`.
#[derive(Debug, Clone)]
struct Sample {
    time: i64,
    counts: [u64; COUNTERS.len()],
    gauges: [f64; GAUGES.len()],
    /// How many observations are in each bucket.
    buckets: [Box<[u32]>; HISTOGRAMS.len()],
}

/// The cumulative counter and bucket values at one time. A sample is the difference between two of these.
struct Totals {
    counts: [u64; COUNTERS.len()],
    buckets: [Vec<u64>; HISTOGRAMS.len()],
}

impl Load {
    /// Takes samples until it is dropped. `sample` refreshes the computed gauges before each one.
    pub(crate) async fn measure(&self, metrics: &Metrics, sample: impl Fn()) {
        let mut ticks = tokio::time::interval(INTERVAL);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut before = None;
        loop {
            ticks.tick().await;
            sample();
            let totals = Totals::read(metrics);
            let sample = totals.since(before.as_ref(), gauges(metrics));
            before = Some(totals);
            self.add(sample);
        }
    }

    fn add(&self, sample: Sample) {
        let mut samples = self.samples.lock();
        if samples.len() >= SAMPLES_MAX {
            let newer = samples.split_off(SAMPLES_MAX / 2);
            let older = std::mem::take(&mut *samples);
            let mut older = older.into_iter();
            while let Some(first) = older.next() {
                samples.push(match older.next() {
                    Some(second) => first.merged(&second),
                    None => first,
                });
            }
            samples.extend(newer);
        }
        samples.push(sample);
    }

    /// Returns all samples as time series. `metrics` must be the sampled metrics, and supplies the bucket bounds.
    pub(crate) fn report(&self, metrics: &Metrics) -> LoadResponse {
        let samples = self.samples.lock().clone();
        let series = |name: String, value: &dyn Fn(&Sample) -> f64| Series {
            name,
            values: samples.iter().map(value).collect(),
        };
        let mut all = Vec::new();
        for (at, name) in COUNTERS.iter().enumerate() {
            all.push(series((*name).to_owned(), &|sample| float(sample.counts[at])));
        }
        for (at, name) in GAUGES.iter().enumerate() {
            all.push(series((*name).to_owned(), &|sample| sample.gauges[at]));
        }
        for (at, (name, (bounds, _))) in HISTOGRAMS.iter().zip(histograms(metrics)).enumerate() {
            for (part, label) in [(0.5, "p50"), (0.99, "p99")] {
                let value = |sample: &Sample| quantile(&bounds, &sample.buckets[at], part);
                all.push(series(format!("{name}_{label}_seconds"), &value));
            }
        }
        LoadResponse {
            header: None,
            times: samples.iter().map(|sample| sample.time).collect(),
            series: all,
        }
    }
}

impl Sample {
    /// Adds up the counts of both samples, and keeps the time and the gauges of `later`.
    fn merged(mut self, later: &Self) -> Self {
        for (count, more) in self.counts.iter_mut().zip(later.counts) {
            *count += more;
        }
        for (buckets, more) in self.buckets.iter_mut().zip(&later.buckets) {
            if buckets.is_empty() {
                buckets.clone_from(more);
                continue;
            }
            buckets
                .iter_mut()
                .zip(more)
                .for_each(|(count, more)| *count = count.saturating_add(*more));
        }
        Sample { time: later.time, gauges: later.gauges, ..self }
    }
}

impl Totals {
    fn read(metrics: &Metrics) -> Self {
        let counts = [
            metrics.mvcc_put_total.get(),
            metrics.mvcc_delete_total.get(),
            metrics.mvcc_range_total.get(),
            metrics.mvcc_txn_total.get(),
            metrics.lease_renewed_total.get(),
            metrics.mvcc_events_total.get(),
            metrics.server_proposals_failed_total.get(),
            metrics.server_leader_changes_seen_total.get(),
            metrics.network_client_grpc_received_bytes_total.get(),
            metrics.network_client_grpc_sent_bytes_total.get(),
        ];
        let buckets = histograms(metrics).map(|(_, buckets)| buckets);
        Totals { counts, buckets }
    }

    fn since(&self, before: Option<&Totals>, gauges: [f64; GAUGES.len()]) -> Sample {
        // The first sample has no deltas: earlier counts mostly come from replaying the log.
        let before = before.unwrap_or(self);
        let difference =
            |now: &u64, then: Option<&u64>| now.saturating_sub(then.copied().unwrap_or(0));
        let time = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
        Sample {
            time: i64::try_from(time).unwrap_or(i64::MAX),
            counts: std::array::from_fn(|at| difference(&self.counts[at], before.counts.get(at))),
            gauges,
            buckets: std::array::from_fn(|at| {
                let then = &before.buckets[at];
                let counts = self.buckets[at].iter().enumerate();
                let counts = counts.map(|(bucket, now)| difference(now, then.get(bucket)));
                counts.map(|count| u32::try_from(count).unwrap_or(u32::MAX)).collect()
            }),
        }
    }
}

/// Bounds and counts of the histograms; empty for one that was not used yet.
fn histograms(metrics: &Metrics) -> [(Vec<f64>, Vec<u64>); HISTOGRAMS.len()] {
    let read = |histogram: &Histogram| (histogram.bounds().to_vec(), histogram.buckets());
    let read_shared = |histogram: Option<Arc<Histogram>>| {
        histogram.map_or_else(Default::default, |histogram| read(&histogram))
    };
    let hop = |hop: Hop| read_shared(metrics.commit_hop_duration_seconds.get([hop.name()]));
    [
        read_shared(metrics.server_request_duration_seconds.get(["Put", "true"])),
        read_shared(metrics.server_range_duration_seconds.get(["true"])),
        hop(Hop::Queue),
        hop(Hop::Log),
        hop(Hop::Apply),
        read(&metrics.disk_backend_commit_duration_seconds),
    ]
}

fn gauges(metrics: &Metrics) -> [f64; GAUGES.len()] {
    [
        metrics.mvcc_keys_total.get(),
        metrics.mvcc_db_total_size_in_bytes.get(),
        metrics.mvcc_db_total_size_in_use_in_bytes.get(),
        resident_bytes(),
        metrics.mvcc_watcher_total.get(),
        metrics.watch_lag_revisions.get(),
        metrics.server_proposals_pending.get(),
        metrics.os_fd_used.get(),
    ]
}

#[expect(clippy::cast_precision_loss, reason = "a plot needs no more than 52 bits")]
fn float(count: u64) -> f64 {
    count as f64
}

/// The upper bound of the bucket that contains the quantile `part`; 0 without observations.
fn quantile(bounds: &[f64], buckets: &[u32], part: f64) -> f64 {
    let all: u64 = buckets.iter().map(|count| u64::from(*count)).sum();
    let mut below = 0;
    for (bucket, count) in buckets.iter().enumerate() {
        below += u64::from(*count);
        if all > 0 && float(below) >= part * float(all) {
            let bound = bounds.get(bucket).or_else(|| bounds.last());
            return bound.copied().unwrap_or_default();
        }
    }
    0.0
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample(time: i64) -> Sample {
        let buckets = std::array::from_fn(|_| [1, 0, 1].into());
        Sample { time, counts: [1; COUNTERS.len()], gauges: [2.0; GAUGES.len()], buckets }
    }

    #[test]
    fn the_beginning_is_merged_and_never_forgotten() {
        let load = Load::default();
        let count = 10 * SAMPLES_MAX;
        for time in 0..count {
            load.add(sample(i64::try_from(time).unwrap()));
        }
        let samples = load.samples.lock();
        assert!(samples.len() <= SAMPLES_MAX && samples.len() > SAMPLES_MAX / 2);
        assert_eq!(samples.iter().map(|sample| sample.counts[0]).sum::<u64>(), count as u64);
        assert!(samples.windows(2).all(|pair| pair[0].time < pair[1].time));
        assert!(samples.windows(2).all(|pair| pair[0].counts[0] >= pair[1].counts[0]));
        assert_eq!(samples.last().unwrap().counts[0], 1);
    }

    #[test]
    fn a_quantile_is_the_end_of_its_bucket() {
        let is =
            |value: f64, expected: f64| assert!((value - expected).abs() < f64::EPSILON, "{value}");
        let bounds = [1.0, 2.0, 4.0];
        is(quantile(&bounds, &[5, 4, 1, 0], 0.5), 1.0);
        is(quantile(&bounds, &[5, 4, 1, 0], 0.6), 2.0);
        is(quantile(&bounds, &[5, 4, 0, 1], 0.99), 4.0);
        is(quantile(&bounds, &[0; 4], 0.5), 0.0);
        is(quantile(&[], &[], 0.5), 0.0);
    }

    #[test]
    fn what_was_counted_before_the_first_measurement_is_left_out() {
        let metrics = Metrics::new(false, &retcd_config::FeatureGates::default());
        metrics.mvcc_put_total.add(7);
        let first = Totals::read(&metrics);
        metrics.mvcc_put_total.add(2);
        metrics.disk_backend_commit_duration_seconds.observe(0.0015);
        let second = Totals::read(&metrics);
        let gauges = [0.0; GAUGES.len()];
        assert_eq!(first.since(None, gauges).counts[0], 0);
        let load = Load::default();
        load.add(second.since(Some(&first), gauges));
        let report = load.report(&metrics);
        let value = |name: &str| {
            let series = report.series.iter().find(|series| series.name == name).unwrap();
            series.values.clone()
        };
        assert_eq!(value("puts"), [2.0]);
        assert_eq!(value("database_commit_p99_seconds"), [0.002]);
        assert_eq!(value("put_p99_seconds"), [0.0]);
    }
}
