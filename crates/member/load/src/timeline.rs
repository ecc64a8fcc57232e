//! The points in time for which an overview has values.

use retcd_api::retcdpb::OverviewRequest;

use crate::history::INTERVAL;

const RANGE_SECONDS_MAX: i64 = 366 * 86_400;
const POINTS_DEFAULT: i64 = 120;
const POINTS_MAX: i64 = 360;

/// Equal steps that end at multiples of their length, so that a chart keeps its shape when it is drawn again. The last step ends now.
///
/// Members place their samples by age, so their clocks need not agree.
#[derive(Debug, Clone, Copy)]
pub struct Timeline {
    now_ms: i64,
    step_seconds: i64,
    points: i64,
}

impl Timeline {
    /// `request.time_ms` must be set.
    pub fn of(request: &OverviewRequest) -> Self {
        let range = request.range_seconds.clamp(0, RANGE_SECONDS_MAX);
        let wanted = if request.points > 0 { request.points } else { POINTS_DEFAULT };
        let interval = INTERVAL.as_secs().cast_signed();
        let step_seconds = interval * ceil_div(range, interval * wanted.min(POINTS_MAX)).max(1);
        let now_ms = request.time_ms.clamp(0, i64::MAX / 2);
        Timeline { now_ms, step_seconds, points: ceil_div(range, step_seconds) }
    }

    /// The end of each step, in seconds since 1970.
    pub fn times(self) -> Vec<i64> {
        self.ends_ms().map(|end| end.min(self.now_ms) / 1000).collect()
    }

    /// The start and the end of each step, in seconds before now.
    #[expect(clippy::cast_precision_loss, reason = "a range is at most a year")]
    pub(crate) fn ages(self) -> impl Iterator<Item = (f64, f64)> {
        let age = move |time: i64| (self.now_ms - time).max(0) as f64 / 1000.0;
        self.ends_ms().map(move |end| (age(end - 1000 * self.step_seconds), age(end)))
    }

    fn ends_ms(self) -> impl Iterator<Item = i64> {
        let step = 1000 * self.step_seconds;
        let last = ceil_div(self.now_ms, step);
        (last - self.points + 1..=last).map(move |number| number * step)
    }
}

fn ceil_div(number: i64, divisor: i64) -> i64 {
    (number + divisor - 1) / divisor
}

#[cfg(test)]
mod tests {
    use super::*;

    fn times(range_seconds: i64, points: i64, time_ms: i64) -> Vec<i64> {
        let request = OverviewRequest { range_seconds, points, time_ms, ..Default::default() };
        Timeline::of(&request).times()
    }

    #[test]
    fn steps_end_at_multiples_of_their_length() {
        assert_eq!(times(30, 3, 1_004_000), [990, 1000, 1004]);
        assert_eq!(times(10, 100, 1_000_000), [995, 1000]);
        assert!(times(0, 0, 1_000_000).is_empty());
    }

    #[test]
    fn no_request_exceeds_the_limits() {
        let extremes = [i64::MIN, -1, 1, i64::MAX];
        for (range, points, time) in extremes
            .iter()
            .flat_map(|a| extremes.iter().flat_map(move |b| extremes.map(|c| (*a, *b, c))))
        {
            assert!(times(range, points, time).len() <= 360);
        }
    }
}
