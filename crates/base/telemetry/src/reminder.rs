//! [`Reminder`]: rate-limits a warning that is repeated while its cause lasts.

use std::time::{Duration, Instant};

const INTERVAL: Duration = Duration::from_secs(10);

/// The default is due at once.
#[derive(Debug, Default)]
pub struct Reminder {
    next: Option<Instant>,
}

impl Reminder {
    pub fn first_at(time: Instant) -> Self {
        Reminder { next: Some(time) }
    }

    /// Returns true at most once per interval.
    pub fn is_due(&mut self) -> bool {
        self.is_due_every(INTERVAL)
    }

    /// Like [`Self::is_due`], with another interval.
    pub fn is_due_every(&mut self, interval: Duration) -> bool {
        let now = Instant::now();
        let is_due = self.next.is_none_or(|next| now >= next);
        if is_due {
            self.next = Some(now + interval);
        }
        is_due
    }
}
