//! Compares the events that watches deliver with the writes that were answered.
//!
//! Each write changes one key, so its revision belongs to one event, and each watch must deliver each revision once, in
//! order.

use std::collections::HashMap;
use std::ops::Add;
use std::time::{Duration, Instant};

use super::cache::Delivery;
use crate::engine::Tally;

/// The writes and events of one kind of object.
#[derive(Debug)]
pub(super) struct Deliveries {
    /// The last revision of each watch.
    last: Vec<i64>,
    /// Revisions that some of the watches have not delivered, or whose write has no answer yet.
    open: HashMap<i64, Open>,
    faults: Faults,
    /// From the answer to a write until its event; 0 if the event came first.
    delays: Tally,
}

#[derive(Debug, Default)]
struct Open {
    answered: Option<Answer>,
    delivered: usize,
}

#[derive(Debug, Clone, Copy)]
struct Answer {
    at: Instant,
    is_measured: bool,
}

/// Events that are not as they must be.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Faults {
    pub(crate) missing: u64,
    /// Delivered again, after a later one, or after the watch has reported that there are no further ones up to there.
    pub(crate) doubled: u64,
    /// Changes without the previous value, which apiservers need.
    pub(crate) without_previous: u64,
}

impl Faults {
    pub(crate) fn sum(self) -> u64 {
        self.missing + self.doubled + self.without_previous
    }
}

impl Add for Faults {
    type Output = Faults;

    fn add(self, other: Faults) -> Faults {
        Faults {
            missing: self.missing + other.missing,
            doubled: self.doubled + other.doubled,
            without_previous: self.without_previous + other.without_previous,
        }
    }
}

impl Deliveries {
    pub(super) fn new(watches: usize) -> Deliveries {
        Deliveries {
            last: vec![0; watches],
            open: HashMap::new(),
            faults: Faults::default(),
            delays: Tally::new(),
        }
    }

    /// A write was answered with its revision.
    pub(super) fn answer(&mut self, revision: i64, at: Instant, is_measured: bool) {
        let open = self.open.entry(revision).or_default();
        open.answered = Some(Answer { at, is_measured });
        let delivered = open.delivered;
        if is_measured {
            (0..delivered).for_each(|_| self.delays.record(Duration::ZERO, 1));
        }
        self.close_if_complete(revision);
    }

    /// A watch has delivered an event.
    pub(super) fn deliver(&mut self, watch: usize, event: Delivery, at: Instant) {
        let Delivery { revision, is_late, has_previous } = event;
        self.faults.without_previous += u64::from(!has_previous);
        if is_late || revision <= self.last[watch] {
            self.faults.doubled += 1;
            return;
        }
        self.last[watch] = revision;
        let open = self.open.entry(revision).or_default();
        open.delivered += 1;
        if let Some(answer) = open.answered.filter(|answer| answer.is_measured) {
            self.delays.record(at.saturating_duration_since(answer.at), 1);
        }
        self.close_if_complete(revision);
    }

    fn close_if_complete(&mut self, revision: i64) {
        let watches = self.last.len();
        let is_complete = |open: &Open| open.answered.is_some() && open.delivered == watches;
        if self.open.get(&revision).is_some_and(is_complete) {
            self.open.remove(&revision);
        }
    }

    /// Whether all watches have the events of all answered writes. A write without an answer may have an event or not.
    pub(super) fn are_complete(&self) -> bool {
        self.open.values().all(|open| open.answered.is_none())
    }

    pub(super) fn faults(&self) -> Faults {
        let answered = self.open.values().filter(|open| open.answered.is_some());
        let missing = answered.map(|open| (self.last.len() - open.delivered) as u64).sum();
        Faults { missing, ..self.faults }
    }

    pub(super) fn delays(&self) -> &Tally {
        &self.delays
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(revision: i64) -> Delivery {
        Delivery { revision, is_late: false, has_previous: true }
    }

    #[test]
    fn each_watch_must_deliver_each_answered_write() {
        let now = Instant::now();
        let later = now + Duration::from_millis(5);
        let mut deliveries = Deliveries::new(2);
        deliveries.deliver(0, event(7), now);
        assert!(deliveries.are_complete(), "the write has no answer yet");
        deliveries.answer(7, now, true);
        assert!(!deliveries.are_complete());
        assert_eq!(deliveries.faults(), Faults { missing: 1, ..Faults::default() });
        deliveries.deliver(1, event(7), later);
        assert!(deliveries.are_complete());
        assert_eq!(deliveries.faults(), Faults::default());
        assert_eq!(deliveries.delays().requests, 2);
        assert!(deliveries.delays().latencies.max() >= 4_900_000);
        assert!(deliveries.open.is_empty());
    }

    #[test]
    fn repeated_and_late_events_are_faults() {
        let now = Instant::now();
        let mut deliveries = Deliveries::new(1);
        for revision in [5, 5, 9, 8] {
            deliveries.deliver(0, Delivery { has_previous: revision != 9, ..event(revision) }, now);
        }
        deliveries.deliver(0, Delivery { is_late: true, ..event(10) }, now);
        let faults = Faults { missing: 0, doubled: 3, without_previous: 1 };
        assert_eq!(deliveries.faults(), faults);
        assert_eq!(faults.sum(), 4);
        // The late event does not count as delivered.
        deliveries.answer(8, now, false);
        assert_eq!(deliveries.faults().missing, 1);
        assert_eq!(deliveries.delays().requests, 0, "the answer came outside of the window");
    }
}
