//! [`SlowReads`]: detects that database reads wait for the disk instead of finding the page cache.

use std::cell::Cell;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// A read that takes this long costs much more than a switch to another thread.
const SLOW: Duration = Duration::from_millis(1);
/// How long the disk counts as slow after a slow read.
const PERIOD_MS: u64 = 1000;

thread_local! {
    /// The major page faults of this thread after its last long read.
    static FAULTS: Cell<std::ffi::c_long> = const { Cell::new(0) };
}

pub(super) struct SlowReads {
    origin: Instant,
    /// The end of the current period, since `origin`.
    until_ms: AtomicU64,
}

impl SlowReads {
    pub(super) fn new() -> Self {
        SlowReads { origin: Instant::now(), until_ms: AtomicU64::new(0) }
    }

    /// Whether a read has recently waited for the disk.
    pub(super) fn are_expected(&self, now: Instant) -> bool {
        self.since_origin_ms(now) < self.until_ms.load(Ordering::Relaxed)
    }

    /// Records a read that has just ended on this thread. A read that was only preempted, or had
    /// much to decompress, is not slow: other threads would not serve it any better.
    pub(super) fn record(&self, began: Instant) {
        let now = Instant::now();
        if now - began >= SLOW && has_new_faults() {
            self.until_ms.store(self.since_origin_ms(now) + PERIOD_MS, Ordering::Relaxed);
        }
    }

    fn since_origin_ms(&self, now: Instant) -> u64 {
        u64::try_from((now - self.origin).as_millis()).expect("no process runs that long")
    }
}

/// The database is memory-mapped, so a read from the disk is a major page fault.
fn has_new_faults() -> bool {
    use nix::sys::resource::{UsageWho, getrusage};
    #[cfg(target_os = "linux")]
    let who = UsageWho::RUSAGE_THREAD;
    #[cfg(not(target_os = "linux"))]
    let who = UsageWho::RUSAGE_SELF;
    let faults = getrusage(who).map(|usage| usage.major_page_faults());
    faults.map_or(true, |faults| FAULTS.replace(faults) != faults)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_read_with_a_page_fault_begins_a_period() {
        let reads = SlowReads::new();
        let began = Instant::now();
        assert!(!reads.are_expected(began));
        std::thread::sleep(SLOW);
        FAULTS.set(-1);
        reads.record(began);
        assert!(reads.are_expected(began));
        assert!(!reads.are_expected(Instant::now() + Duration::from_millis(PERIOD_MS)));
    }
}
