//! [`FlushPolicy`]: decides when a periodic flush is deferred.
//!
//! A commit of LMDB rewrites about a dozen pages, however little has changed. Under a light, steady load that is most of what a
//! member writes, and it wears out flash storage. So a small flush waits while more entries keep arriving; they are durable in the
//! log. A flush that is requested, for a snapshot, a compaction or the size of the database, is never deferred. Neither is one
//! that changes more than keys and leases.

use std::time::Duration;

/// Changes of this size outweigh the fixed cost of a commit.
const DEFERRED_BYTES_MAX: usize = 64 << 10;
/// The time without entries that ends a deferral. The database is thus complete within a second of the last write.
const IDLE_TIME: Duration = Duration::from_millis(750);

#[derive(Debug, Clone, Copy)]
pub struct FlushPolicy {
    /// The time between periodic flushes.
    pub interval: Duration,
    /// The longest time between flushes, including deferrals.
    pub interval_max: Duration,
}

impl FlushPolicy {
    /// How long a periodic flush waits before it is considered again; `None` if it runs now.
    pub(crate) fn deferral(
        self,
        pending_bytes: usize,
        since_flush: Duration,
        since_apply: Duration,
    ) -> Option<Duration> {
        let until_idle = IDLE_TIME.saturating_sub(since_apply);
        let wait = self.interval_max.saturating_sub(since_flush).min(until_idle);
        (pending_bytes < DEFERRED_BYTES_MAX && !wait.is_zero()).then_some(wait)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The times of the flushes of 100 puts, one every 200 ms, in milliseconds.
    fn flushes(interval_max_ms: u64, put_bytes: usize) -> Vec<u64> {
        let ms = Duration::from_millis;
        let policy = FlushPolicy { interval: ms(1000), interval_max: ms(interval_max_ms) };
        let (mut due, mut flushed, mut applied, mut pending) = (policy.interval, 0, 0, 0);
        let mut flushes = Vec::new();
        for now in 1..60_000 {
            if now % 200 == 0 && now <= 20_000 {
                (applied, pending) = (now, pending + put_bytes);
            }
            if pending > 0 && ms(now) >= due {
                let deferral = policy.deferral(pending, ms(now - flushed), ms(now - applied));
                due = ms(now) + deferral.unwrap_or(policy.interval);
                if deferral.is_none() {
                    (flushed, pending) = (now, 0);
                    flushes.push(now);
                }
            }
        }
        flushes
    }

    #[test]
    fn small_puts_are_flushed_at_the_longest_interval_and_when_they_end() {
        assert_eq!(flushes(8000, 100), [8000, 16_000, 20_750]);
    }

    #[test]
    fn large_puts_are_not_deferred() {
        assert_eq!(flushes(8000, 20_000).len(), 20);
    }

    #[test]
    fn a_fixed_interval_is_not_extended() {
        assert_eq!(flushes(1000, 100).len(), 20);
    }
}
