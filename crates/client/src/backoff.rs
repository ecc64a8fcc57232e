//! Pauses between retries.

use std::time::Duration;

/// The pause before a call is retried.
pub(crate) const BACKOFF: Duration = Duration::from_millis(25);

/// The pause after this many consecutive failures: zero after none, 50 ms after one, and twice as
/// long after each further one.
pub(crate) fn exponential(failures: u32, max: Duration) -> Duration {
    if failures == 0 {
        return Duration::ZERO;
    }
    jittered((BACKOFF * (1 << failures.min(16))).min(max))
}

/// Pauses that grow by half, within limits that may differ from one failure to the next.
#[derive(Debug, Default)]
pub(crate) struct Backoff(Duration);

impl Backoff {
    pub(crate) fn next(&mut self, min: Duration, max: Duration) -> Duration {
        self.0 = (self.0 * 3 / 2).clamp(min, max);
        jittered(self.0)
    }
}

/// `pause` plus or minus up to a tenth, so that many clients do not retry at once.
pub(crate) fn jittered(pause: Duration) -> Duration {
    pause * fastrand::u32(90..=110) / 100
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_double_up_to_the_limit_with_a_tenth_of_jitter() {
        for (failures, millis) in [(0, 0), (1, 50), (3, 200), (u32::MAX, 1000)].repeat(50) {
            let pause = exponential(failures, Duration::from_secs(1)).as_millis();
            assert!((millis * 9 / 10..=millis * 11 / 10).contains(&pause), "{failures}: {pause}");
        }
    }
}
