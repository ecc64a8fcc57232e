//! [`Overlap`]: decides whether the next write is padded so that others can overlap it.
//!
//! Padding costs log space, so it needs demand: a recent output that arrived during a write. And it must pay. Without overlap, an
//! output waits for half of the running write on average, and then for its own. So if most overlapping writes take more than 1.5 times
//! as long as a single write, the device queues them, and overlap is suspended for a while.

use std::time::Duration;

use crate::pacing::SAMPLES;

/// The number of writes that are padded after an output has arrived during a write.
const DEMAND_WRITES: u32 = 16;
/// The number of overlapping writes on which a verdict rests.
const TRIAL_WRITES: u32 = 64;
/// The first suspension. It doubles after each further failed trial.
const PAUSE_MIN: Duration = Duration::from_millis(250);
const PAUSE_MAX: Duration = Duration::from_secs(64);

#[derive(Debug, Default)]
pub(super) struct Overlap {
    demand: u32,
    /// The durations of the last writes that began while no other was running.
    single: [Duration; SAMPLES],
    /// The overlapping writes of the current trial, and how many of them were too slow.
    tried: u32,
    too_slow: u32,
    pause: Duration,
    resumes_at: Duration,
}

impl Overlap {
    pub(super) fn record_demand(&mut self) {
        self.demand = DEMAND_WRITES;
    }

    pub(super) fn is_wanted(&self, now: Duration) -> bool {
        self.demand > 0 && now >= self.resumes_at
    }

    /// Records a synced write. `has_overlapped`: another write was in flight when it began.
    pub(super) fn record_write(&mut self, took: Duration, has_overlapped: bool, now: Duration) {
        self.demand = self.demand.saturating_sub(1);
        if !has_overlapped {
            self.single.rotate_right(1);
            self.single[0] = took;
            return;
        }
        let faster = self.single.iter().filter(|single| **single * 3 < took * 2).count();
        self.too_slow += u32::from(faster > SAMPLES / 2);
        self.tried += 1;
        if self.too_slow > TRIAL_WRITES / 2 {
            self.pause = (2 * self.pause).clamp(PAUSE_MIN, PAUSE_MAX);
            self.resumes_at = now + self.pause;
        } else if self.tried == TRIAL_WRITES {
            self.pause /= 2;
        } else {
            return;
        }
        (self.tried, self.too_slow) = (0, 0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SINGLE: Duration = Duration::from_millis(2);

    /// Writes under load during `seconds`. Returns the share of overlapping writes, per mille.
    fn share(overlap: &mut Overlap, seconds: std::ops::Range<u32>, overlapping: Duration) -> u32 {
        let mut count = 0;
        for now in (seconds.start * 500..seconds.end * 500).map(|write| SINGLE * write) {
            overlap.record_demand();
            let is_wanted = overlap.is_wanted(now);
            overlap.record_write(if is_wanted { overlapping } else { SINGLE }, is_wanted, now);
            count += u32::from(is_wanted);
        }
        2 * count / (seconds.end - seconds.start)
    }

    #[test]
    fn overlap_stops_while_the_device_queues_writes() {
        let mut overlap = Overlap { single: [SINGLE; SAMPLES], ..Overlap::default() };
        assert_eq!(share(&mut overlap, 0..10, SINGLE * 5 / 4), 1000);
        assert!(share(&mut overlap, 10..310, SINGLE * 2) < 5);
        assert!(share(&mut overlap, 310..610, SINGLE) > 750);
    }

    #[test]
    fn a_single_client_causes_no_padding() {
        let mut overlap = Overlap::default();
        overlap.record_demand();
        for _ in 0..DEMAND_WRITES {
            assert!(overlap.is_wanted(Duration::ZERO));
            overlap.record_write(SINGLE, false, Duration::ZERO);
        }
        assert!(!overlap.is_wanted(Duration::ZERO));
    }
}
