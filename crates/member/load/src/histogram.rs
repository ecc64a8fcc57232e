//! Histograms of durations that can be added even if their buckets differ, as those of etcd and retcd do.

use retcd_api::retcdpb::Distribution;

/// The buckets that are not empty, ordered by their bounds. They may overlap.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Buckets(Vec<Bucket>);

#[derive(Debug, Clone, Copy, PartialEq)]
struct Bucket {
    /// Lower and upper, in seconds.
    bounds: (f32, f32),
    count: f64,
}

impl Buckets {
    /// `counts` are not cumulative, and have one more element than `upper_bounds` for larger values. Those count as up to twice
    /// the last bound.
    #[expect(clippy::cast_possible_truncation, reason = "bounds need few digits")]
    pub fn new(upper_bounds: &[f64], counts: impl IntoIterator<Item = f64>) -> Self {
        let lower = std::iter::once(0.0).chain(upper_bounds.iter().copied());
        let upper = upper_bounds.iter().copied().chain(upper_bounds.last().map(|last| 2.0 * last));
        let bounds = lower.zip(upper).map(|(lower, upper)| (lower as f32, upper as f32));
        Self::sorted(bounds.zip(counts).map(|(bounds, count)| Bucket { bounds, count }).collect())
    }

    /// Also joins buckets with equal bounds, and drops empty and malformed ones.
    fn sorted(mut buckets: Vec<Bucket>) -> Self {
        buckets.retain(|it| it.bounds.0 < it.bounds.1 && it.bounds.1.is_finite());
        buckets.sort_by(|a, b| a.bounds.partial_cmp(&b.bounds).expect("no bound is NaN"));
        buckets.dedup_by(|later, kept| {
            let is_same = later.bounds == kept.bounds;
            if is_same {
                kept.count += later.count;
            }
            is_same
        });
        buckets.retain(|bucket| bucket.count > 0.0);
        Buckets(buckets)
    }

    /// Adds `factor` times the counts of `other`.
    pub(crate) fn add(&mut self, other: &Buckets, factor: f64) {
        let mut all = std::mem::take(&mut self.0);
        all.extend(other.0.iter().map(|bucket| Bucket { count: bucket.count * factor, ..*bucket }));
        *self = Self::sorted(all);
    }

    pub(crate) fn shrink(&mut self) {
        self.0.shrink_to_fit();
    }

    pub fn count(&self) -> f64 {
        self.0.iter().map(|bucket| bucket.count).sum()
    }

    /// The duration below which this part of the observations lies, if they are spread evenly within each bucket. NaN without any.
    pub fn quantile(&self, part: f64) -> f64 {
        let mut density_changes = Vec::with_capacity(2 * self.0.len());
        for Bucket { bounds: (lower, upper), count } in &self.0 {
            let (lower, upper) = (f64::from(*lower), f64::from(*upper));
            let density = count / (upper - lower);
            density_changes.extend([(lower, density), (upper, -density)]);
        }
        density_changes.sort_by(|a, b| a.0.total_cmp(&b.0));
        let (mut remaining, mut position, mut density) = (part * self.count(), f64::NAN, 0.0);
        for (next, change) in density_changes {
            let passed = density * (next - position);
            if passed >= remaining {
                return position + remaining / density;
            }
            (remaining, position, density) = (remaining - passed.max(0.0), next, density + change);
        }
        position
    }

    /// The wire form, with counts per second.
    #[expect(clippy::cast_possible_truncation, reason = "rates need few digits")]
    pub(crate) fn to_rates(&self, seconds: f64) -> Distribution {
        let mut distribution = Distribution::default();
        for Bucket { bounds: (lower, upper), count } in &self.0 {
            distribution.lower_seconds.push(*lower);
            distribution.upper_seconds.push(*upper);
            distribution.rates.push((count / seconds) as f32);
        }
        distribution
    }

    pub(crate) fn of_rates<'a>(distributions: impl Iterator<Item = &'a Distribution>) -> Self {
        let buckets = distributions.flat_map(|it| {
            let bounds = it.lower_seconds.iter().copied().zip(it.upper_seconds.iter().copied());
            bounds.zip(&it.rates).map(|(bounds, rate)| Bucket { bounds, count: f64::from(*rate) })
        });
        Self::sorted(buckets.collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn assert_near(value: f64, expected: f64) {
        assert!((value - expected).abs() < 1e-6, "{value} is not {expected}");
    }

    #[test]
    fn a_quantile_is_interpolated_within_its_bucket() {
        let buckets = Buckets::new(&[1.0, 2.0, 4.0], [5.0, 0.0, 4.0, 1.0]);
        assert_near(buckets.quantile(0.25), 0.5);
        assert_near(buckets.quantile(0.7), 3.0);
        assert_near(buckets.quantile(0.95), 6.0);
        assert!(Buckets::new(&[1.0], [0.0, 0.0]).quantile(0.5).is_nan());
    }

    #[test]
    fn histograms_with_different_buckets_add_up() {
        let mut sum = Buckets::new(&[4.0], [4.0]);
        sum.add(&Buckets::new(&[1.0, 2.0], [0.0, 2.0]), 2.0);
        // One observation lies below 1, and five lie between 1 and 2.
        assert_near(sum.quantile(0.5), 1.6);
        assert_near(sum.quantile(0.875), 3.0);
        let rates = sum.to_rates(2.0);
        assert_near(Buckets::of_rates([&rates, &rates].into_iter()).count(), 8.0);
    }

    #[test]
    fn malformed_buckets_are_ignored() {
        let buckets = Buckets::new(&[f64::NAN, 1.0, 2.0, 2.0], [1.0, 1.0, 1.0, 1.0, f64::NAN]);
        assert_near(buckets.count(), 1.0);
    }
}
