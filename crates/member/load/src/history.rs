//! The load history of one member, in bounded memory.
//!
//! Adjacent samples are merged once they span less than a fixed part of their age. So every range has about the same number of
//! samples at its old end, and the number of all samples grows with the logarithm of the uptime.
//!
//! Times are seconds on a monotonic clock of the caller.

use std::time::Duration;

use retcd_api::retcdpb::{Curve, DistributionCurve, MemberOverview, OverviewRequest};

use crate::histogram::Buckets;
use crate::measures::{Counter, Gauge, Latency, Measure, Total, rounded};
use crate::timeline::Timeline;

/// The time between two calls of [`LoadHistory::record`].
pub const INTERVAL: Duration = Duration::from_secs(5);
/// The `latest` value of a rate or a percentile covers this time.
const LATEST_SECONDS: f64 = 30.0;
/// A merged sample spans at most its age divided by this. That keeps about 600 samples for a day, and 1,200 for a year.
const AGE_PER_SPAN: f64 = 64.0;

/// A member's cumulative counters and histograms at one time, and its gauges. The arrays follow the enums' `ALL`.
#[derive(Debug, Clone)]
pub struct Totals {
    pub counters: [f64; Counter::ALL.len()],
    pub gauges: [f64; Gauge::ALL.len()],
    pub latencies: [Buckets; Latency::ALL.len()],
}

/// The growth of counters and histograms in a period, and the gauges at its end.
#[derive(Debug, Clone)]
struct Sample {
    start: f64,
    end: f64,
    /// The measured part of the period.
    seconds: f64,
    growth: Totals,
}

#[derive(Debug, Default)]
pub struct LoadHistory {
    /// Oldest first.
    samples: Vec<Sample>,
    last: Option<(f64, Totals)>,
}

impl LoadHistory {
    /// Adds a sample. The first one has only gauges, since the counters of a member that has just started come from replaying its
    /// log. The same holds after the counters were reset by a restart.
    pub fn record(&mut self, now: f64, totals: Totals) {
        let is_reset =
            |before: &Totals| totals.counters.iter().zip(before.counters).any(|(a, b)| *a < b);
        let last = self.last.take().filter(|(_, before)| !is_reset(before));
        let (start, before) =
            last.as_ref().map_or((now, &totals), |(time, before)| (*time, before));
        let mut growth = totals.clone();
        growth.add(before, -1.0);
        growth.latencies.iter_mut().for_each(Buckets::shrink);
        self.samples.push(Sample { start, end: now, seconds: now - start, growth });
        self.last = Some((now, totals));
        self.samples.dedup_by(|later, earlier| {
            let is_merged = (later.end - earlier.start) * AGE_PER_SPAN <= now - later.end;
            if is_merged {
                earlier.absorb(later);
                earlier.growth.latencies.iter_mut().for_each(Buckets::shrink);
            }
            is_merged
        });
    }

    /// Notes that a measurement has failed, which leaves a gap in the curves.
    pub fn interrupt(&mut self) {
        self.last = None;
    }

    /// Adds the requested curves to a member's overview. `gauges` are the current ones, if they are newer than the last sample.
    pub fn report(
        &self,
        request: &OverviewRequest,
        now: f64,
        gauges: Option<[f64; Gauge::ALL.len()]>,
        overview: &mut MemberOverview,
    ) {
        let steps = Timeline::of(request).ages();
        let steps: Vec<_> = steps.map(|(start, end)| self.during(now - start, now - end)).collect();
        let mut latest = self.during(now - LATEST_SECONDS, now);
        if let Some((latest, gauges)) = latest.as_mut().zip(gauges) {
            latest.growth.gauges = gauges;
        }
        overview.history_seconds =
            self.samples.first().map_or(0.0, |first| (now - first.start).floor());
        for (name, measure) in Measure::named(&request.curves) {
            let value = |sample: &Option<Sample>| {
                sample.as_ref().map_or(f64::NAN, |sample| rounded(sample.value(measure)))
            };
            let curve =
                Curve { name, values: steps.iter().map(value).collect(), latest: value(&latest) };
            overview.curves.push(curve);

            if let Measure::Percentile(latency, _) = measure
                && request.distributions
                && latency.total() == Total::Sum
                && overview.distributions.iter().all(|known| known.name != latency.name())
            {
                let rates = |sample: &Option<Sample>| {
                    let rates =
                        |it: &Sample| it.growth.latencies[latency as usize].to_rates(it.seconds);
                    sample.as_ref().map_or_default(rates)
                };
                let curve = DistributionCurve {
                    name: latency.name().into(),
                    values: steps.iter().map(rates).collect(),
                    latest: Some(rates(&latest)),
                };
                overview.distributions.push(curve);
            }
        }
    }

    /// The sum of the samples that end in a period. Without any, the sample that spans it, or the newest one until the next is overdue.
    fn during(&self, start: f64, end: f64) -> Option<Sample> {
        let [first, next] =
            [start, end].map(|time| self.samples.partition_point(|it| it.end <= time));
        if let Some((first, rest)) = self.samples[first..next].split_first() {
            let mut sum = first.clone();
            for sample in rest {
                sum.absorb(sample);
            }
            return Some(sum);
        }
        match self.samples.get(next) {
            Some(sample) => (sample.start <= end).then(|| sample.clone()),
            None => self
                .samples
                .last()
                .filter(|it| end - it.end < 2.0 * INTERVAL.as_secs_f64())
                .cloned(),
        }
    }
}

impl Totals {
    /// Leaves the gauges as they are.
    fn add(&mut self, other: &Totals, factor: f64) {
        for (counter, other) in self.counters.iter_mut().zip(other.counters) {
            *counter += factor * other;
        }
        for (buckets, other) in self.latencies.iter_mut().zip(&other.latencies) {
            buckets.add(other, factor);
        }
    }
}

impl Sample {
    fn absorb(&mut self, later: &Sample) {
        self.growth.add(&later.growth, 1.0);
        self.growth.gauges = later.growth.gauges;
        (self.end, self.seconds) = (later.end, self.seconds + later.seconds);
    }

    fn value(&self, measure: Measure) -> f64 {
        match measure {
            Measure::Counter(counter) => self.growth.counters[counter as usize] / self.seconds,
            Measure::Gauge(gauge) => self.growth.gauges[gauge as usize],
            Measure::Percentile(latency, part) => {
                self.growth.latencies[latency as usize].quantile(part)
            }
        }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// `count` requests so far, each of which has taken between `latency` and 1.1 times as long.
    pub(crate) fn totals(count: f64, latency: f64) -> Totals {
        Totals {
            counters: [count; Counter::ALL.len()],
            gauges: [count; Gauge::ALL.len()],
            latencies: std::array::from_fn(|_| {
                Buckets::new(&[latency, 1.1 * latency], [0.0, count])
            }),
        }
    }

    pub(crate) fn request(range_seconds: i64, points: i64) -> OverviewRequest {
        OverviewRequest {
            range_seconds,
            points,
            time_ms: 864_000_000,
            distributions: true,
            ..Default::default()
        }
    }

    fn writes(history: &LoadHistory, request: &OverviewRequest, now: f64) -> String {
        let mut overview = MemberOverview::default();
        history.report(request, now, None, &mut overview);
        let curve = overview.curves.iter().find(|curve| curve.name == "writes").unwrap();
        format!("{:?} {}", curve.values, curve.latest)
    }

    #[test]
    fn a_day_keeps_its_shape_and_its_sum_in_few_samples() {
        let mut history = LoadHistory::default();
        // Ten writes per second, but none in the second quarter of the day.
        let mut count = 0.0;
        for step in 0..=17_280 {
            count += if step == 0 || (4321..=8640).contains(&step) { 0.0 } else { 50.0 };
            history.record(f64::from(5 * step), totals(count, 0.001));
        }
        assert!(history.samples.len() < 700, "{}", history.samples.len());
        let sum: f64 = history.samples.iter().map(|sample| sample.growth.counters[0]).sum();
        assert!((sum - count).abs() < 0.5);
        let mut overview = MemberOverview::default();
        history.report(&request(86_400, 120), 86_400.0, None, &mut overview);
        let values = &overview.curves[0].values;
        assert!(values.iter().all(|value| value.is_finite()), "{values:?}");
        assert_eq!(
            [values[0], values[27], values[33], values[57], values[63]].map(f64::to_bits),
            [10.0, 10.0, 0.0, 0.0, 10.0].map(f64::to_bits)
        );
    }

    #[test]
    fn the_time_before_the_start_and_an_outage_are_gaps() {
        let mut history = LoadHistory::default();
        history.record(100.0, totals(1000.0, 0.001));
        history.record(105.0, totals(1010.0, 0.001));
        history.interrupt();
        history.record(120.0, totals(9000.0, 0.001));
        history.record(125.0, totals(9020.0, 0.001));
        assert_eq!(
            writes(&history, &request(35, 7), 125.0),
            "[NaN, NaN, 2.0, NaN, NaN, NaN, 4.0] 3"
        );
        assert_eq!(writes(&history, &request(5, 1), 132.0), "[4.0] 3");
        assert_eq!(writes(&history, &request(5, 1), 200.0), "[NaN] NaN");
    }

    #[test]
    fn a_restart_gives_no_negative_rate() {
        let mut history = LoadHistory::default();
        for (time, count) in [(0.0, 100.0), (5.0, 110.0), (10.0, 3.0), (15.0, 13.0)] {
            history.record(time, totals(count, 0.001));
        }
        assert_eq!(writes(&history, &request(15, 3), 15.0), "[2.0, NaN, 2.0] 2");
    }
}
