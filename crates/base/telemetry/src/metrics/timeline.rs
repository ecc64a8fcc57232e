//! Timeline of recent batches on the write path, from which a traced call gets the spans of its hops.
//!
//! The commit thread records batches with their request ids; when a traced call ends, it looks its own ids up. Nothing
//! is recorded while tracing is off.

use std::cell::Cell;
use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use parking_lot::Mutex;

use super::Hop;

/// The number of recorded batches. A call looks up its batch soon after it was applied, so that fewer would suffice.
const BATCHES_MAX: usize = 512;

/// The latest batches.
#[derive(Debug, Default)]
pub struct Timeline {
    is_enabled: AtomicBool,
    batches: Mutex<VecDeque<Batch>>,
}

#[derive(Debug)]
struct Batch {
    interval: HopInterval,
    requests: Vec<u64>,
}

/// When a batch was at a hop, in nanoseconds since 1970.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HopInterval {
    pub hop: Hop,
    pub start: u64,
    pub end: u64,
}

impl Timeline {
    pub fn enable(&self) {
        self.is_enabled.store(true, Ordering::Relaxed);
    }

    /// Records that the batch of these requests has just left a hop, after this time.
    pub fn record(&self, hop: Hop, took: Duration, requests: impl Iterator<Item = u64>) {
        if !self.is_enabled.load(Ordering::Relaxed) {
            return;
        }
        let nanos = |time: Duration| u64::try_from(time.as_nanos()).unwrap_or(u64::MAX);
        let end = nanos(SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default());
        let interval = HopInterval { hop, start: end.saturating_sub(nanos(took)), end };
        let mut batches = self.batches.lock();
        if batches.len() == BATCHES_MAX {
            batches.pop_front();
        }
        batches.push_back(Batch { interval, requests: requests.collect() });
    }

    /// The hops of one request, as far as they are recorded.
    pub fn hops_of(&self, request: u64) -> Vec<HopInterval> {
        let batches = self.batches.lock();
        let own = batches.iter().filter(|batch| batch.requests.contains(&request));
        own.map(|batch| batch.interval).collect()
    }
}

thread_local! {
    /// The id of the last request that this thread has proposed; 0 is none.
    static LAST_PROPOSED: Cell<u64> = const { Cell::new(0) };
}

/// Records that this thread proposes a request.
pub fn proposed(request: u64) {
    LAST_PROPOSED.set(request);
}

/// The last request that this thread has proposed since the previous call.
pub fn take_proposed() -> Option<u64> {
    Some(LAST_PROPOSED.replace(0)).filter(|request| *request != 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hops_of_recent_requests_are_recorded() {
        let timeline = Timeline::default();
        let second = Duration::from_secs(1);
        timeline.record(Hop::Queue, second, [1].into_iter());
        assert_eq!(timeline.hops_of(1), [], "disabled");
        timeline.enable();
        timeline.record(Hop::Queue, second, [1, 2].into_iter());
        timeline.record(Hop::Log, second, [2].into_iter());
        let hops: Vec<_> = timeline.hops_of(2).iter().map(|interval| interval.hop).collect();
        assert_eq!(hops, [Hop::Queue, Hop::Log]);
        let [interval] = timeline.hops_of(1)[..] else { panic!("request 1 was in one batch") };
        assert_eq!(interval.end - interval.start, 1_000_000_000);
        for _ in 0..BATCHES_MAX {
            timeline.record(Hop::Apply, second, [3].into_iter());
        }
        assert_eq!(timeline.hops_of(2), []);
    }

    #[test]
    fn the_last_proposal_of_a_thread_is_taken_once() {
        assert_eq!(take_proposed(), None);
        proposed(7);
        assert_eq!((take_proposed(), take_proposed()), (Some(7), None));
    }
}
