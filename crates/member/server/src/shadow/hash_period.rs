//! The period of the hashes that a shadow requests from one voter.
//!
//! etcd reads its whole database for a hash, and applies no write meanwhile. Each hash is paid off by a pause of [`PAUSE_FACTOR`] times
//! its duration. An urgent hash may run before the previous ones are paid off, and then postpones the routine ones.

use std::time::{Duration, Instant};

/// Keeps the delayed requests at a tenth of the slowest percent.
const PAUSE_FACTOR: u32 = 1000;
/// The least time from any hash to a routine hash.
const PERIOD_MIN: Duration = Duration::from_secs(15);

/// Why a hash is wanted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reason {
    /// Stored records may be damaged at any time.
    Routine,
    /// Some revisions were not compared, or the voter may have restarted.
    Gap,
    /// The events of this revision differ.
    Suspect(i64),
}

pub(crate) struct HashBudget {
    last_hash_at: Instant,
    /// When each recent hash is paid off, in order.
    paid_off_at: Vec<Instant>,
    /// The pause that pays off the last hash.
    pause: Duration,
    /// The duration of the last hash, as it was measured.
    measured: Duration,
}

impl HashBudget {
    pub(crate) fn new(now: Instant) -> Self {
        HashBudget {
            last_hash_at: now,
            paid_off_at: Vec::new(),
            pause: Duration::ZERO,
            measured: Duration::ZERO,
        }
    }

    /// The time until a hash is allowed.
    pub(crate) fn delay(&self, reason: Reason, now: Instant) -> Duration {
        let (unpaid_max, earliest) = match reason {
            Reason::Routine => (0, self.last_hash_at + PERIOD_MIN),
            Reason::Gap => (3, now),
            Reason::Suspect(_) => (8, now),
        };
        let paid_off_at = self.paid_off_at.iter().nth_back(unpaid_max).unwrap_or(&now);
        earliest.max(*paid_off_at).saturating_duration_since(now)
    }

    /// Accounts for a hash that took `measured`, and for which a slow host needs `estimate`.
    ///
    /// A single longer request was probably delayed by something else, such as a lost packet, and must not postpone the next hash by
    /// minutes. If the previous one was also slow, the voter is.
    pub(crate) fn charge(&mut self, measured: Duration, estimate: Duration, now: Instant) {
        self.pause = measured.min(self.measured.clamp(estimate, 10 * estimate)) * PAUSE_FACTOR;
        self.paid_off_at.retain(|at| *at > now);
        self.paid_off_at.push(*self.paid_off_at.last().unwrap_or(&now) + self.pause);
        (self.measured, self.last_hash_at) = (measured, now);
    }

    /// The time that the voter has spent on the last hash.
    pub(crate) fn cost(&self) -> Duration {
        self.pause / PAUSE_FACTOR
    }

    /// The average time between two hashes.
    pub(crate) fn period(&self) -> Duration {
        self.pause.max(PERIOD_MIN)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// Requests a hash every second for a day. Returns the number of hashes, the budget, and the time of the last hash.
    fn day(reason: Reason, cost: Duration) -> (usize, HashBudget, Instant) {
        let start = Instant::now();
        let (mut budget, mut hashes) = (HashBudget::new(start), Vec::new());
        for now in (1..=86_400).map(|second| start + second * SECOND) {
            if budget.delay(reason, now).is_zero() {
                budget.charge(cost, cost, now);
                hashes.push(now);
            }
        }
        (hashes.len(), budget, hashes[hashes.len() - 1])
    }

    #[test]
    fn hashes_take_a_thousandth_of_the_time_whatever_the_reason() {
        for reason in [Reason::Routine, Reason::Gap, Reason::Suspect(2)] {
            assert!((86..=95).contains(&day(reason, SECOND).0), "{reason:?}");
        }
        assert_eq!(day(Reason::Routine, SECOND / 1000).0, 86_400 / 15);
    }

    #[test]
    fn less_urgent_hashes_do_not_delay_more_urgent_ones() {
        for (usual, urgent) in [(Reason::Routine, Reason::Gap), (Reason::Gap, Reason::Suspect(2))] {
            let (_, mut budget, now) = day(usual, SECOND);
            budget.charge(Duration::ZERO, SECOND, now);
            assert!(!budget.delay(usual, now).is_zero() && budget.delay(urgent, now).is_zero());
        }
    }

    #[test]
    fn a_slow_hash_counts_if_it_repeats() {
        let now = Instant::now();
        let mut budget = HashBudget::new(now);
        for (measured, cost) in [(1, 1), (7, 2), (1, 1), (7, 2), (7, 7), (99, 7), (99, 20)] {
            budget.charge(measured * SECOND, 2 * SECOND, now);
            assert_eq!(budget.cost(), cost * SECOND);
        }
    }
}
