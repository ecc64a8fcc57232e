//! An estimate of the remaining time, from the mean rate so far.

use std::time::{Duration, Instant};

/// A rate over a shorter time is mostly noise.
const MEASURED_MIN: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Copy)]
pub(super) struct Pace {
    total: u64,
    /// The time and count when the total became known.
    first: (Instant, u64),
    /// The time and count of the last advance.
    last: (Instant, u64),
}

impl Pace {
    pub(super) fn new(now: Instant, done: u64, total: u64) -> Pace {
        Pace { total, first: (now, done), last: (now, done) }
    }

    /// Another total or a lower count begins a new measurement.
    pub(super) fn update(&mut self, now: Instant, done: u64, total: u64) {
        if total != self.total || done < self.last.1 {
            *self = Pace::new(now, done, total);
        } else if done > self.last.1 {
            self.last = (now, done);
        }
    }

    /// Counts down between two advances. `None` without a rate, and when the end is overdue.
    pub(super) fn remaining(&self, now: Instant) -> Option<Duration> {
        let (measured, count) = (self.last.0 - self.first.0, self.last.1 - self.first.1);
        if measured < MEASURED_MIN {
            return None;
        }
        let left = self.total.checked_sub(self.last.1)?;
        let millis = (measured.as_millis() * u128::from(left)).checked_div(count.into())?;
        let remaining = Duration::from_millis(millis.try_into().ok()?);
        remaining.checked_sub(now - self.last.0).filter(|remaining| remaining.as_secs() > 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_remaining_time_follows_the_rate_since_the_total_is_known() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let remaining = |pace: Pace, seconds| pace.remaining(at(seconds)).map(|it| it.as_secs());
        let mut pace = Pace::new(start, 0, 0);
        pace.update(at(50), 7, 0);
        assert_eq!(remaining(pace, 50), None);
        pace.update(at(60), 10, 100);
        assert_eq!(remaining(pace, 65), None);
        pace.update(at(70), 40, 100);
        assert_eq!([70, 85, 95].map(|now| remaining(pace, now)), [Some(20), Some(5), None]);
        pace.update(at(99), 120, 100);
        assert_eq!(remaining(pace, 99), None);
    }
}
