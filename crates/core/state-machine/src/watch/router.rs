//! [`Router`]: finds the hubs that a new revision concerns, so that the other threads stay asleep.
//!
//! Each hub registers the key ranges of its watchers. After a batch of entries the commit loop
//! looks up the new keys once, and wakes the hubs that have a match. When a hub next advances, it
//! skips the revisions before its first match.
//!
//! Invariant: no record between a hub's next revision and its [`Router::position`] is in one of its
//! ranges. A new range has not been compared with the earlier records, so it resets the position,
//! and the hub advances at once.

use std::sync::Arc;

use parking_lot::Mutex;

use super::History;
use super::interval_tree::IntervalTree;
use super::watcher::{End, KeyRange};
use crate::mvcc::Record;

/// A larger batch wakes all hubs, which bounds the time under the lock.
const RECORDS_MAX: usize = 1024;

/// The key ranges of all hubs of a member.
#[derive(Debug)]
pub struct Router(Mutex<Routes>);

#[derive(Debug)]
struct Routes {
    /// The number of a hub, once for each of its interests in a range.
    ranges: IntervalTree,
    hubs: Vec<Subscriptions>,
    /// All earlier revisions were looked up.
    next_revision: i64,
    records: Vec<Record>,
}

#[derive(Debug, Clone, Default)]
struct Subscriptions {
    ranges: usize,
    /// The hub waits for a revision, whatever its keys are.
    wants_all: bool,
    /// Set from a hub's wake-up until it advances.
    first_match: Option<i64>,
}

impl Subscriptions {
    fn is_asleep(&self) -> bool {
        self.ranges > 0 && self.first_match.is_none()
    }
}

impl Router {
    /// A router for the hubs with the numbers `0..hubs`.
    pub fn new(hubs: usize, current_revision: i64) -> Self {
        Router(Mutex::new(Routes {
            ranges: IntervalTree::new(),
            hubs: vec![Subscriptions::default(); hubs],
            next_revision: current_revision + 1,
            records: Vec::new(),
        }))
    }

    /// Looks up the new revisions, and returns the hubs that have to
    /// [advance](super::Hub::advance). A hub is not returned again until it has done so.
    pub fn route(&self, history: &impl History) -> Vec<usize> {
        let Routes { ranges, hubs, next_revision, records } = &mut *self.0.lock();
        let (from, current) = (*next_revision, history.current_revision());
        *next_revision = from.max(current + 1);
        let asleep = hubs.iter().filter(|hub| hub.is_asleep()).count();
        let mut woken = Vec::new();
        if from > current || asleep == 0 {
            return woken;
        }
        // After an error, each hub finds out for itself what has happened to the history.
        let is_read = history.records(from, RECORDS_MAX, records).is_ok_and(|next| next > current)
            && records.len() <= RECORDS_MAX;
        for (number, hub) in hubs.iter_mut().enumerate() {
            if hub.is_asleep() && (hub.wants_all || !is_read) {
                hub.first_match = Some(from);
                woken.push(number);
            }
        }
        for record in records.drain(..) {
            if woken.len() == asleep {
                break;
            }
            ranges.visit(record.key(), &mut |numbers| {
                for number in numbers.iter().map(|number| *number as usize) {
                    if hubs[number].is_asleep() {
                        hubs[number].first_match = Some(record.revision.main);
                        woken.push(number);
                    }
                }
            });
        }
        records.shrink_to(RECORDS_MAX);
        woken
    }

    /// The revision up to which a hub may skip the history, not included.
    pub fn position(&self, hub: usize) -> i64 {
        let routes = self.0.lock();
        routes.hubs[hub].first_match.unwrap_or(routes.next_revision)
    }
}

/// One hub's access to the router.
#[derive(Debug)]
pub(super) struct Route {
    pub(super) router: Arc<Router>,
    pub(super) hub: u32,
}

impl Route {
    /// Returns the hub's [position](Router::position). The hub must advance now.
    pub(super) fn take_position(&self, wants_all: bool) -> i64 {
        let Routes { hubs, next_revision, .. } = &mut *self.router.0.lock();
        let hub = &mut hubs[self.hub as usize];
        hub.wants_all = wants_all;
        hub.first_match.take().unwrap_or(*next_revision)
    }

    /// Registers a range. The hub must advance next.
    pub(super) fn add(&self, range: &KeyRange) {
        let end = end_of(range);
        let mut routes = self.router.0.lock();
        routes.ranges.values_mut(&range.start, end.as_deref()).push(self.hub);
        let hub = &mut routes.hubs[self.hub as usize];
        hub.ranges += 1;
        hub.first_match = Some(0);
    }

    pub(super) fn remove(&self, range: &KeyRange) {
        let end = end_of(range);
        let mut routes = self.router.0.lock();
        let hubs = routes.ranges.values_mut(&range.start, end.as_deref());
        let position = hubs.iter().position(|hub| *hub == self.hub);
        hubs.swap_remove(position.expect("the range was added"));
        if hubs.is_empty() {
            routes.ranges.remove(&range.start, end.as_deref());
        }
        routes.hubs[self.hub as usize].ranges -= 1;
    }
}

/// The first key after a range, if there is one.
fn end_of(range: &KeyRange) -> Option<Vec<u8>> {
    match &range.end {
        End::Single => Some([&range.start[..], b"\0"].concat()),
        End::Before(end) => Some(end.to_vec()),
        End::Unbounded => None,
    }
}
