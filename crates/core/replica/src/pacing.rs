//! Pacing of overlapping operations: whether they are slow enough to overlap, and how often one may begin.
//!
//! Pacing affects only latency and cost. No guarantee depends on these clocks.

use std::time::Duration;

/// The number of slow operations after a start that indicate a slow device.
pub(crate) const SAMPLES: usize = 16;
/// The same after the device has proved fast. A busy processor also makes many operations slow.
const SAMPLES_AFTER_FAST: usize = 512;

/// Detects that most operations are slow, and that none has been fast recently.
#[derive(Debug)]
pub(crate) struct LatencyDetector {
    slow_from: Duration,
    /// Each slow operation lowers this, and each other operation raises it.
    credit: usize,
}

impl LatencyDetector {
    pub(crate) fn new(slow_from: Duration) -> Self {
        LatencyDetector { slow_from, credit: 2 * SAMPLES }
    }

    /// Records an operation. A large one takes long on any device, so it can only prove that the device is fast.
    pub(crate) fn record(&mut self, took: Duration, is_large: bool) {
        if took < self.slow_from / 2 {
            self.credit = SAMPLES_AFTER_FAST;
        } else if took < self.slow_from {
            self.credit = SAMPLES_AFTER_FAST.min(self.credit + 1);
        } else if !is_large {
            self.credit = self.credit.saturating_sub(1);
        }
    }

    pub(crate) fn is_slow(&self) -> bool {
        self.credit <= SAMPLES
    }
}

/// A token bucket: one operation per interval on average, and a burst after a pause.
#[derive(Debug)]
pub(crate) struct RateLimit {
    interval: Duration,
    burst: u32,
    /// When the bucket is full again.
    full_at: Duration,
}

impl RateLimit {
    pub(crate) fn new(interval: Duration, burst: u32) -> Self {
        RateLimit { interval, burst, full_at: Duration::ZERO }
    }

    /// When the next operation may begin; `None` if it may begin now.
    pub(crate) fn blocked_until(&self, now: Duration) -> Option<Duration> {
        Some(self.full_at.saturating_sub(self.interval * (self.burst - 1))).filter(|at| *at > now)
    }

    pub(crate) fn record(&mut self, now: Duration) {
        self.full_at = self.full_at.max(now) + self.interval;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_fast_operation_outweighs_hundreds_of_slow_ones() {
        let mut detector = LatencyDetector::new(Duration::from_millis(10));
        let mut is_slow_after = |count, millis, is_large| {
            (0..count).for_each(|_| detector.record(Duration::from_millis(millis), is_large));
            detector.is_slow()
        };
        assert!(!is_slow_after(1000, 99, true));
        assert!(is_slow_after(2 * SAMPLES, 10, false));
        assert!(is_slow_after(SAMPLES, 9, false), "jitter around the threshold changes nothing");
        assert!(!is_slow_after(1, 4, false));
        assert!(!is_slow_after(400, 99, false));
        assert!(is_slow_after(100, 99, false));
    }

    #[test]
    fn a_pause_earns_only_one_burst() {
        let mut limit = RateLimit::new(Duration::from_millis(10), 3);
        let mut begun = Vec::new();
        for millis in (0..25).chain(1000..1015) {
            let now = Duration::from_millis(millis);
            if limit.blocked_until(now).is_none() {
                limit.record(now);
                begun.push(millis);
            }
        }
        assert_eq!(begun, [0, 1, 2, 10, 20, 1000, 1001, 1002, 1010]);
    }
}
