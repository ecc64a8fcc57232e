//! [`ProgressLog`]: logs the progress and the remaining time of work that grows with the data.

use std::time::{Duration, Instant};

/// Shorter work logs nothing.
const INTERVAL: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub struct ProgressLog {
    task: &'static str,
    total: u64,
    done: u64,
    began: Instant,
    logged: Instant,
}

impl ProgressLog {
    /// `task` is the log message. `total` is the expected amount of work, in any unit.
    pub fn new(task: &'static str, total: u64) -> Self {
        let now = Instant::now();
        ProgressLog { task, total, done: 0, began: now, logged: now }
    }

    /// Counts finished work. Reads the clock, so call it once per slice.
    pub fn add(&mut self, amount: u64) {
        if let Some((percent, remaining)) = self.add_at(amount, Instant::now()) {
            let remaining =
                remaining.map_or_else(|| "unknown".into(), |it| format!("{}s", it.as_secs()));
            tracing::info!(percent, remaining, "{}", self.task);
        }
    }

    /// Returns the percentage and the remaining time, if a line is due. The total may be an
    /// estimate, so unfinished work never shows 100 %. Past the total, the time is unknown.
    fn add_at(&mut self, amount: u64, now: Instant) -> Option<(u64, Option<Duration>)> {
        self.done += amount;
        if now < self.logged + INTERVAL || self.done == 0 {
            return None;
        }
        self.logged = now;
        let remaining = self.total.checked_sub(self.done).map(|left| {
            let millis = (now - self.began).as_millis() * u128::from(left) / u128::from(self.done);
            Duration::from_millis(millis.try_into().unwrap_or(u64::MAX))
        });
        Some(((100 * self.done / self.total.max(1)).min(99), remaining))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_work_is_logged_at_intervals_with_its_remaining_time() {
        let mut log = ProgressLog::new("copying", 1000);
        let (began, secs) = (log.began, Duration::from_secs);
        assert_eq!(log.add_at(100, began + secs(9)), None);
        assert_eq!(log.add_at(100, began + secs(10)), Some((20, Some(secs(40)))));
        assert_eq!(log.add_at(100, began + secs(19)), None);
        assert_eq!(log.add_at(900, began + secs(20)), Some((99, None)));
    }
}
