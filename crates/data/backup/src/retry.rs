//! [`Retry`]: how long to wait before something that failed is tried again.

use std::time::Duration;

/// The pause doubles with each failure. It is up to a quarter shorter, by a number that differs between members and tries, so that members
/// do not come back to a store at the same time.
#[derive(Debug)]
pub(crate) struct Retry {
    shortest: Duration,
    longest: Duration,
    member_id: u64,
    failures: u32,
}

impl Retry {
    pub(crate) fn new(shortest: Duration, longest: Duration, member_id: u64) -> Self {
        Retry { shortest, longest, member_id, failures: 0 }
    }

    /// The pause after one more failure.
    pub(crate) fn failed(&mut self) -> Duration {
        self.failures = self.failures.saturating_add(1);
        let doublings = (self.failures - 1).min(20);
        let pause = self.shortest.saturating_mul(1 << doublings).min(self.longest);
        let mixed = (self.member_id ^ u64::from(self.failures)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let [part, ..] = mixed.to_be_bytes();
        pause * (1024 - u32::from(part)) / 1024
    }

    pub(crate) fn succeeded(&mut self) {
        self.failures = 0;
    }

    pub(crate) fn is_failing(&self) -> bool {
        self.failures > 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_grow_up_to_a_limit_until_a_success() {
        let (shortest, longest) = (Duration::from_secs(5), Duration::from_secs(300));
        let mut retry = Retry::new(shortest, longest, 7);
        let pauses: Vec<Duration> = (0..100).map(|_| retry.failed()).collect();
        for (number, pause) in pauses.iter().enumerate() {
            let whole = shortest.saturating_mul(1 << number.min(20)).min(longest);
            assert!((whole * 3 / 4..=whole).contains(pause), "{number}: {pause:?}");
        }
        retry.succeeded();
        assert!(!retry.is_failing());
        assert!(retry.failed() <= shortest);
        let mut other = Retry::new(shortest, longest, 8);
        assert_ne!((0..9).map(|_| other.failed()).collect::<Vec<_>>(), pauses[..9]);
    }
}
