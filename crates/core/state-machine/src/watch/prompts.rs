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

use super::History;
use super::hub::Hub;

/// The least time between two prompt notifications of a watcher.
const GAP: Duration = Duration::from_millis(5);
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
    by_watcher: BTreeMap<u32, Prompted>,
    by_topic: BTreeSet<(Topic, u32)>,
    /// Watchers that have to be notified, and the revision that a read has returned.
    awaited: BTreeMap<u32, i64>,
    has_changed: bool,
}

#[derive(Debug)]
struct Prompted {
    topic: Topic,
    /// Of the last prompt notification.
    revision: i64,
    not_before: Duration,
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
    fn due(&self, revision: i64) -> impl Iterator<Item = (u32, Duration)> {
        let awaited = self.awaited.keys().map(|watcher| (*watcher, &self.by_watcher[watcher]));
        let lagging = awaited.filter(move |(_, prompted)| prompted.revision < revision);
        lagging.map(|(watcher, prompted)| (watcher, prompted.not_before))
    }
}

impl Hub {
    /// The topics for which [`Hub::note_read`] has an effect, if they are others than at the last call.
    pub fn changed_topics(&mut self) -> Option<BTreeSet<Topic>> {
        let topics = self.prompts.by_topic.iter().map(|(topic, _)| *topic);
        std::mem::take(&mut self.prompts.has_changed).then(|| topics.collect())
    }

    /// Takes a linearizable read that has returned `revision`, at any member. Call [`Hub::advance`]
    /// next; [`Hub::notify_progress`] has work then.
    pub fn note_read(&mut self, topic: Topic, revision: i64) {
        let Prompts { by_watcher, by_topic, awaited, .. } = &mut self.prompts;
        for (_, watcher) in by_topic.range((topic, 0)..=(topic, u32::MAX)) {
            if by_watcher[watcher].revision < revision {
                let awaited = awaited.entry(*watcher).or_default();
                *awaited = revision.max(*awaited);
            }
        }
    }

    /// When the next prompt notification is due. Not for a revision that the hub has not reached: it may be due after an
    /// [`advance`](Hub::advance).
    pub fn next_prompt(&self) -> Option<Duration> {
        self.prompts.due(self.next_revision - 1).map(|(_, due)| due).min()
    }

    /// Sends those that are due. A watcher that lags gets none: its client has to request it.
    pub(super) fn send_prompts(&mut self, now: Duration, history: &impl History) {
        let revision = self.next_revision - 1;
        let due = self.prompts.due(revision).filter(|(_, due)| *due <= now);
        for (watcher, _) in due.collect::<Vec<_>>() {
            if self.is_up_to_date(watcher) {
                let (stream, watch_id) =
                    (self.watchers[watcher].stream, self.watchers[watcher].watch_id);
                self.put_progress(stream, watch_id, history);
            }
            let Prompts { by_watcher, awaited, .. } = &mut self.prompts;
            if let Some(prompted) = by_watcher.get_mut(&watcher) {
                (prompted.revision, prompted.not_before) = (revision, now.saturating_add(GAP));
            }
            if awaited[&watcher] <= revision {
                awaited.remove(&watcher);
            }
        }
    }
}
