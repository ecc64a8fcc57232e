//! Prompt progress: a notification right after a read, for clients that keep a cache consistent the way Kubernetes does.
//!
//! Such a client learns the current revision by reading the prefix of its watch as a key, such as `/registry/pods`. Then it
//! waits until the watch has reached that revision. If other keys were written last, only a progress notification tells it
//! so, and it requests one at most every 100 ms.
//!
//! A watcher takes part if it was created with `progress_notify` and its stream has requested progress since. A read of its
//! [`Topic`] then brings it a notification as soon as the hub has the read's revision, but at most one per [`GAP`].

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The least time between two prompt notifications of a watcher.
pub(super) const GAP: Duration = Duration::from_millis(5);
/// Watchers of one hub that take part. Further ones get progress on request only.
const WATCHERS_MAX: usize = 1024;

/// A key, or the prefix of a watcher, without a slash at its end. It is a hash: a collision costs a notification that nobody needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Topic(pub u32);

impl Topic {
    pub fn of(key: &[u8]) -> Self {
        Topic(crc32c::crc32c(key.strip_suffix(b"/").unwrap_or(key)))
    }
}

/// The watchers that take part.
#[derive(Debug, Default)]
pub(super) struct Prompts {
    pub(super) by_watcher: BTreeMap<u32, Prompted>,
    pub(super) by_topic: BTreeSet<(Topic, u32)>,
    /// Watchers that have to be notified, and the revision that a read has returned.
    pub(super) awaited: BTreeMap<u32, i64>,
    pub(super) has_changed: bool,
}

#[derive(Debug)]
pub(super) struct Prompted {
    pub(super) topic: Topic,
    /// Of the last prompt notification.
    pub(super) revision: i64,
    pub(super) not_before: Duration,
}

impl Prompts {
    pub(super) fn add(&mut self, watcher: u32, prefix: &[u8]) {
        if self.by_watcher.len() < WATCHERS_MAX && !self.by_watcher.contains_key(&watcher) {
            let topic = Topic::of(prefix);
            let prompted = Prompted { topic, revision: 0, not_before: Duration::ZERO };
            self.by_watcher.insert(watcher, prompted);
            self.by_topic.insert((topic, watcher));
            self.has_changed = true;
        }
    }

    pub(super) fn remove(&mut self, watcher: u32) {
        if let Some(Prompted { topic, .. }) = self.by_watcher.remove(&watcher) {
            self.by_topic.remove(&(topic, watcher));
            self.awaited.remove(&watcher);
            self.has_changed = true;
        }
    }

    pub(super) fn is_waiting(&self) -> bool {
        !self.awaited.is_empty()
    }

    /// The watchers that wait and do not know `revision`, each with the time from which on it may be notified.
    pub(super) fn due(&self, revision: i64) -> impl Iterator<Item = (u32, Duration)> {
        let awaited = self.awaited.keys().map(|watcher| (*watcher, &self.by_watcher[watcher]));
        let lagging = awaited.filter(move |(_, prompted)| prompted.revision < revision);
        lagging.map(|(watcher, prompted)| (watcher, prompted.not_before))
    }
}
