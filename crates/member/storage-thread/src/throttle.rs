//! [`Throttle`]: makes long maintenance leave a part of the CPU and the disk to writes.
//!
//! A lower thread priority would not do: it does not limit reads from the disk, and a thread that
//! is preempted while it holds the store's lock delays the apply.

use std::time::{Duration, Instant};

/// Work that runs without a pause.
const BURST: Duration = Duration::from_millis(1);
/// A member counts as idle when it has applied nothing for this long.
const IDLE_TIME: Duration = Duration::from_millis(100);
/// After a slice that has hung, a long pause would help nobody.
const PAUSE_MAX: Duration = Duration::from_millis(100);

pub(crate) struct Throttle {
    working_since: Instant,
}

impl Throttle {
    pub(crate) fn new() -> Self {
        Throttle { working_since: Instant::now() }
    }

    /// Subtracts time in which the thread has only waited.
    pub(crate) fn exclude(&mut self, waited: Duration) {
        self.working_since += waited;
    }

    /// Called between slices of work. While entries are applied, sleeps for a third of the time.
    pub(crate) fn pause(&mut self, last_apply: impl FnOnce() -> Instant) {
        let worked = self.working_since.elapsed();
        if worked >= BURST {
            std::thread::sleep(pause_after(worked, last_apply().elapsed()));
            self.working_since = Instant::now();
        }
    }
}

/// The pause after work of this duration.
pub(crate) fn pause_after(worked: Duration, since_apply: Duration) -> Duration {
    if since_apply < IDLE_TIME { PAUSE_MAX.min(worked / 2) } else { Duration::ZERO }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_member_with_writes_pauses() {
        let ms = Duration::from_millis;
        assert_eq!(pause_after(ms(4), ms(1)), ms(2));
        assert_eq!(pause_after(ms(4000), ms(1)), PAUSE_MAX);
        assert_eq!(pause_after(ms(4), ms(500)), ms(0));
    }
}
