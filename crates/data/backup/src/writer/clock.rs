//! [`Clock`]: pairs of a time and an index that a quorum has confirmed.
//!
//! The time at which a member applies an entry proves little: the member may have been cut off,
//! and its clock may be wrong. So twice a second each member makes a linearizable read, and notes
//! its index with the time that a quorum of the voters' clocks show. The [planner](crate::plan)
//! trusts only these pairs.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use retcd_mutants::{Mutant, is_on};
use tokio::time::Instant;

use super::member::{Clocks, Member};
use super::tail::Tail;
use crate::times::{ConfirmedTime, SKEW_MAX_MS};

const INTERVAL: Duration = Duration::from_millis(500);
/// After a failure. The first pair after a start should precede the first write.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
impl Clocks {
    /// The time that a quorum agrees on. The member's own clock is preferred, as it is more exact.
    fn agreed_ms(&self) -> Option<i64> {
        if is_on(Mutant::TrustOwnClock) {
            return Some(self.own_ms);
        }
        let known = || self.voters_ms.iter().copied().flatten();
        let has_quorum = |time_ms: &i64| {
            let agrees = |other: &i64| other.abs_diff(*time_ms) <= SKEW_MAX_MS.unsigned_abs();
            known().filter(agrees).count() > self.voters_ms.len() / 2
        };
        [self.own_ms].into_iter().chain(known()).find(has_quorum)
    }
}

pub(crate) struct Clock<M> {
    member: Arc<M>,
    tail: Arc<Tail>,
    readings: Mutex<Readings>,
}

#[derive(Default)]
struct Readings {
    last: Option<(i64, Instant)>,
    jump_ms: i64,
    latest_ms: i64,
}

impl<M: Member> Clock<M> {
    pub(crate) fn new(member: Arc<M>, tail: Arc<Tail>) -> Self {
        Clock { member, tail, readings: Mutex::default() }
    }

    /// The quorum's time, or else the member's own.
    pub(crate) fn now_ms(&self) -> i64 {
        let clocks = self.member.clocks();
        clocks.agreed_ms().unwrap_or(clocks.own_ms)
    }

    /// The highest time that was confirmed. It is ahead if the clock has been set back.
    pub(crate) fn latest_ms(&self) -> i64 {
        self.readings.lock().latest_ms
    }

    /// Takes note of the highest time that an earlier writer has confirmed.
    pub(crate) fn raise_latest(&self, time_ms: i64) {
        let latest_ms = &mut self.readings.lock().latest_ms;
        *latest_ms = time_ms.max(*latest_ms);
    }

    /// Never ends.
    pub(crate) async fn run(self: Arc<Self>) {
        loop {
            let is_confirmed = self.confirm().await.is_some();
            tokio::time::sleep(if is_confirmed { INTERVAL } else { RETRY_INTERVAL }).await;
        }
    }

    /// Adds a pair to the tail. `None` without a quorum of members and of clocks.
    pub(crate) async fn confirm(&self) -> Option<ConfirmedTime> {
        let (begin_ms, begin) = (self.member.clocks().own_ms, Instant::now());
        if !self.member.catch_up().await {
            return None;
        }
        let index = self.member.manifest().history.applied();
        let (clocks, now) = (self.member.clocks(), Instant::now());
        let end_ms = clocks.agreed_ms()?;
        // The monotonic clock stands still while a virtual machine is suspended.
        let took_ms = millis(now - begin).max(clocks.own_ms - begin_ms);
        let mut readings = self.readings.lock();
        let expected_ms = readings.last.map(|(last_ms, at)| last_ms + millis(now - at));
        if expected_ms.is_some_and(|expected_ms| (end_ms - expected_ms).abs() > SKEW_MAX_MS) {
            readings.jump_ms = end_ms;
        }
        readings.last = Some((end_ms, now));
        readings.latest_ms = readings.latest_ms.max(end_ms);
        let time = ConfirmedTime {
            index,
            time_ms: end_ms - took_ms,
            took_ms: took_ms.try_into().ok()?,
            jump_ms: readings.jump_ms,
        };
        self.tail.add_confirmed(time);
        Some(time)
    }
}

fn millis(duration: Duration) -> i64 {
    i64::try_from(duration.as_millis()).expect("no process runs that long")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_quorum_of_clocks_overrules_the_own_one() {
        let agreed = |own_ms, voters_ms: &[Option<i64>]| {
            Clocks { own_ms, voters_ms: voters_ms.to_vec() }.agreed_ms()
        };
        let [early, right, close, late] = [0, 50_000, 50_900, 99_000].map(Some);
        assert_eq!(agreed(0, &[early]), early);
        assert_eq!(agreed(50_900, &[right, close, late]), close);
        assert_eq!(agreed(99_000, &[right, close, late]), right);
        assert_eq!(agreed(50_000, &[right, None, close]), right);
        assert_eq!(agreed(50_000, &[right, None, late]), None);
        assert_eq!(agreed(50_000, &[early, right, late]), None);
        assert_eq!(agreed(0, &[]), None);
    }
}
