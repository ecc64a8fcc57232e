//! Index from keys to the watchers that want their events.
//!
//! Watchers on the same keys with the same options get the same bytes; together they are one *interest*. The interests
//! of a key are looked up in an ordered map (single keys) and in an interval tree (ranges), once per event, however
//! many watchers they have. It is an ordered map and not a hash map so that no client can choose keys that collide.
//!
//! The subscribers of an interest lie in one list, each with all that a delivery needs, so that a delivery reads memory
//! in order and follows no pointers. A subscriber that is removed is replaced by the last one: adding and removing cost
//! the same with ten thousand watchers on one key.

use std::collections::BTreeMap;

use super::interval_tree::IntervalTree;
use super::router::Route;
use super::slab::Slab;
use super::watcher::{End, KeyRange, Options};

/// The interests of all watchers of a hub.
#[derive(Debug)]
pub(super) struct Interests {
    singles: BTreeMap<Box<[u8]>, Vec<u32>>,
    ranges: IntervalTree,
    by_id: Slab<Interest>,
    /// The router, which has the range of each interest too.
    pub(super) route: Option<Route>,
}

/// All watchers on the same keys with the same options.
#[derive(Debug)]
pub(super) struct Interest {
    pub(super) options: Options,
    pub(super) subscribers: Vec<Subscriber>,
    /// Scratch of a delivery: the records that match, by their position. Empty between two deliveries.
    pub(super) matched: Vec<u32>,
    /// Scratch of a delivery: whether this interest takes part. False between two deliveries.
    pub(super) is_chosen: bool,
    range: KeyRange,
}

/// The part of a [`Watcher`](super::watcher::Watcher) that a delivery reads.
#[derive(Debug)]
pub(super) struct Subscriber {
    pub(super) watch_id: i64,
    /// Live events of this revision and above are for this watcher; `i64::MAX` when it is not synced.
    pub(super) from: i64,
    pub(super) watcher: u32,
    pub(super) stream: u32,
    pub(super) fragment: bool,
    /// Whether it got events since its last periodic progress notification.
    pub(super) got_events: bool,
}

impl Interests {
    pub(super) fn new() -> Self {
        Interests {
            singles: BTreeMap::new(),
            ranges: IntervalTree::new(),
            by_id: Slab::new(),
            route: None,
        }
    }

    /// Returns the interest, and the subscriber's position in it.
    pub(super) fn add(
        &mut self,
        range: &KeyRange,
        options: Options,
        subscriber: Subscriber,
    ) -> (u32, usize) {
        let Interests { singles, ranges, by_id, route } = self;
        let variants = match &range.end {
            End::Single => singles.entry(range.start.clone()).or_default(),
            End::Before(end) => ranges.values_mut(&range.start, Some(end)),
            End::Unbounded => ranges.values_mut(&range.start, None),
        };
        let known = variants.iter().copied().find(|id| by_id[*id].options == options);
        let id = known.unwrap_or_else(|| {
            let id = by_id.insert(Interest::new(range.clone(), options));
            variants.push(id);
            if let Some(route) = route {
                route.add(range);
            }
            id
        });
        let subscribers = &mut by_id[id].subscribers;
        subscribers.push(subscriber);
        (id, subscribers.len() - 1)
    }

    /// Removes a subscriber. Returns the watcher that has its position now, if any.
    pub(super) fn remove(&mut self, interest: u32, position: usize) -> Option<u32> {
        let subscribers = &mut self.by_id[interest].subscribers;
        subscribers.swap_remove(position);
        let moved = subscribers.get(position).map(|subscriber| subscriber.watcher);
        if subscribers.is_empty() {
            self.remove_interest(interest);
        }
        moved
    }

    fn remove_interest(&mut self, interest: u32) {
        let range = self.by_id.remove(interest).range;
        if let Some(route) = &self.route {
            route.remove(&range);
        }
        let KeyRange { start, end } = range;
        if end == End::Single {
            let variants =
                self.singles.get_mut(&start).expect("an interest is listed under its key");
            variants.retain(|id| *id != interest);
            if variants.is_empty() {
                self.singles.remove(&start);
            }
            return;
        }
        let end = if let End::Before(end) = &end { Some(&**end) } else { None };
        let variants = self.ranges.values_mut(&start, end);
        variants.retain(|id| *id != interest);
        if variants.is_empty() {
            self.ranges.remove(&start, end);
        }
    }

    /// The keys that an interest covers.
    pub(super) fn range(&self, interest: u32) -> &KeyRange {
        &self.by_id[interest].range
    }

    /// Visits the interests that cover a key.
    pub(super) fn visit(&mut self, key: &[u8], mut visit: impl FnMut(u32, &mut Interest)) {
        let Interests { singles, ranges, by_id, .. } = self;
        let mut visit_all = |ids: &[u32]| ids.iter().for_each(|id| visit(*id, &mut by_id[*id]));
        if let Some(ids) = singles.get(key) {
            visit_all(ids);
        }
        ranges.visit(key, &mut visit_all);
    }

    pub(super) fn interest(&mut self, id: u32) -> &mut Interest {
        &mut self.by_id[id]
    }

    pub(super) fn subscriber(&self, interest: u32, position: usize) -> &Subscriber {
        &self.by_id[interest].subscribers[position]
    }

    pub(super) fn subscriber_mut(&mut self, interest: u32, position: usize) -> &mut Subscriber {
        &mut self.by_id[interest].subscribers[position]
    }
}

impl Interest {
    fn new(range: KeyRange, options: Options) -> Self {
        Interest { options, subscribers: Vec::new(), matched: Vec::new(), is_chosen: false, range }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PLAIN: Options = Options { no_put: false, no_delete: false, prev_kv: false };

    fn subscriber(watcher: u32) -> Subscriber {
        Subscriber { watch_id: 0, from: 0, watcher, stream: 0, fragment: false, got_events: false }
    }

    fn range(key: &str, end: &str) -> KeyRange {
        KeyRange::from_request(key.as_bytes(), end.as_bytes()).unwrap()
    }

    fn watchers_of(interests: &mut Interests, key: &str) -> Vec<u32> {
        let mut found = Vec::new();
        interests.visit(key.as_bytes(), |_, interest| {
            found.extend(interest.subscribers.iter().map(|subscriber| subscriber.watcher));
        });
        found.sort_unstable();
        found
    }

    #[test]
    fn single_keys_and_ranges_are_found_together() {
        let mut interests = Interests::new();
        interests.add(&range("b", ""), PLAIN, subscriber(0));
        interests.add(&range("b", ""), Options { prev_kv: true, ..PLAIN }, subscriber(1));
        interests.add(&range("a", "c"), PLAIN, subscriber(2));
        interests.add(&range("b", "\0"), PLAIN, subscriber(3));
        assert_eq!(watchers_of(&mut interests, "a"), [2]);
        assert_eq!(watchers_of(&mut interests, "b"), [0, 1, 2, 3]);
        assert_eq!(watchers_of(&mut interests, "c"), [3]);
    }

    #[test]
    fn a_removed_subscriber_is_replaced_by_the_last() {
        let mut interests = Interests::new();
        for keys in [range("k", ""), range("k", "m"), range("k", "\0")] {
            let (interest, first) = interests.add(&keys, PLAIN, subscriber(0));
            let (_, second) = interests.add(&keys, PLAIN, subscriber(1));
            assert_eq!((first, second), (0, 1));
            assert_eq!(interests.remove(interest, 0), Some(1));
            assert_eq!(watchers_of(&mut interests, "k"), [1]);
            assert_eq!(interests.remove(interest, 0), None);
            assert_eq!(watchers_of(&mut interests, "k"), [0; 0]);
        }
        assert_eq!(interests.by_id.len(), 0);
        assert!(interests.singles.is_empty());
    }
}
