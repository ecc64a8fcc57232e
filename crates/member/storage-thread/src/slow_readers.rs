//! [`SlowReaders`]: how long a compaction waits for large responses that need its records.

use std::time::{Duration, Instant};

/// A compaction waits for one more period as long as the clients make progress in each.
const PERIOD: Duration = Duration::from_secs(30);
/// The manual promises that 64 KiB/s are enough. Less is required here, because a full socket
/// accepts data again only after the client has read about a megabyte.
const PROGRESS_BYTES_MIN: u64 = 512 << 10;

#[derive(Default)]
pub(crate) struct SlowReaders {
    /// When the current period began, and the clients' progress then.
    period: Option<(Instant, u64)>,
}

impl SlowReaders {
    /// Whether a delayed compaction should go on and end the responses. `progress_bytes` counts
    /// what their clients have read. `needs_space`: the compaction may wait for one period only.
    pub(crate) fn are_overdue(
        &mut self,
        progress_bytes: u64,
        needs_space: bool,
        now: Instant,
    ) -> bool {
        let (began, before) = *self.period.get_or_insert((now, progress_bytes));
        if now < began + PERIOD {
            return false;
        }
        self.period = Some((now, progress_bytes));
        needs_space || progress_bytes - before < PROGRESS_BYTES_MIN
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The second at which a client is cut off that has read `progress(second)` bytes.
    fn cut_off_at(needs_space: bool, progress: impl Fn(u64) -> u64) -> Option<u64> {
        let (mut readers, start) = (SlowReaders::default(), Instant::now());
        (0..600).find(|&second| {
            readers.are_overdue(progress(second), needs_space, start + Duration::from_secs(second))
        })
    }

    #[test]
    fn a_compaction_waits_while_clients_read_and_space_is_left() {
        let steady = |second: u64| second * (64 << 10);
        assert_eq!(cut_off_at(false, steady), None);
        assert_eq!(cut_off_at(false, |second| steady(second) / 1_500_000 * 1_500_000), None);
        assert_eq!(cut_off_at(true, steady), Some(30));
        assert_eq!(cut_off_at(false, |second| second * 1000), Some(30));
        assert_eq!(cut_off_at(false, |second| steady(second.min(90))), Some(120));
    }
}
