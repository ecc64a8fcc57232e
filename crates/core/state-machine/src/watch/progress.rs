//! Progress notifications: "you have every event up to this revision".
//!
//! The revision of a notification is the last one that the hub has delivered. A watcher gets one only when it is
//! synced, and when the revision is not below its start revision. Since it goes through the same buffer as the events,
//! it is true at its place in the stream.

use std::collections::BTreeSet;
use std::time::Duration;

use retcd_api::etcdserverpb::WatchResponse;
use retcd_mutants::{Mutant, checks_invariants, is_on};

use super::History;
use super::hub::Hub;
use super::prompts::{GAP, Prompts, Topic};
use super::requests::NO_WATCH_ID;
use super::watcher::{State, Watcher};
use crate::backend::Failure;

/// Shorter intervals are raised to this.
pub(super) const INTERVAL_MIN: Duration = Duration::from_millis(100);

impl Hub {
    /// Sends the progress notifications that are due at `now`. Periodic ones go to each watcher that asked for them, unless
    /// it got events since the last time; the others follow [reads](Hub::note_read).
    pub fn notify_progress(
        &mut self,
        now: Duration,
        history: &impl History,
    ) -> Result<(), Failure> {
        if self.next_progress().is_none_or(|due| due > now) {
            return Ok(());
        }
        self.advance(history)?;
        self.send_prompts(now, history);
        while let Some((due, stream)) = self.progress_due.first().copied() {
            if due > now {
                break;
            }
            self.progress_due.pop_first();
            self.notify_stream(stream, history);
            let interval = self.streams[stream].progress_interval;
            let next = due.saturating_add(interval);
            let next = if next > now { next } else { now.saturating_add(interval) };
            self.streams[stream].progress_due = next;
            self.progress_due.insert((next, stream));
        }
        Ok(())
    }

    /// When [`Hub::notify_progress`] has work next.
    pub fn next_progress(&self) -> Option<Duration> {
        let periodic = self.progress_due.first().map(|(due, _)| *due);
        periodic.into_iter().chain(self.next_prompt()).min()
    }

    /// Sends one notification for the whole stream if it is true for all of its watchers, else none.
    pub(super) fn request_progress(
        &mut self,
        stream: u32,
        history: &impl History,
    ) -> Result<(), Failure> {
        self.advance(history)?;
        let watchers = &self.streams[stream].watchers;
        for &watcher in watchers.values() {
            let Watcher { progress_notify, interest, .. } = self.watchers[watcher];
            if progress_notify {
                self.prompts.add(watcher, &self.interests.range(interest).start);
            }
        }
        if !watchers.is_empty() && watchers.values().all(|watcher| self.is_up_to_date(*watcher)) {
            self.put_progress(stream, NO_WATCH_ID, history);
        }
        Ok(())
    }

    fn notify_stream(&mut self, stream: u32, history: &impl History) {
        let watchers = self.streams[stream].watchers.values().copied();
        let wanting: Vec<u32> =
            watchers.filter(|watcher| self.watchers[*watcher].progress_notify).collect();
        for watcher in wanting {
            let Watcher { watch_id, interest, position, .. } = self.watchers[watcher];
            let got_events =
                std::mem::take(&mut self.interests.subscriber_mut(interest, position).got_events);
            if !got_events && self.is_up_to_date(watcher) {
                self.put_progress(stream, watch_id, history);
            }
        }
    }

    /// Whether everything that the hub has delivered was sent to the watcher, and its start revision was reached.
    pub(super) fn is_up_to_date(&self, watcher: u32) -> bool {
        // `from` is `i64::MAX` unless the watcher is synced.
        (self.subscriber(watcher).from <= self.next_revision
            || is_on(Mutant::ProgressAheadOfEvents))
            && self.watchers[watcher].start_revision < self.next_revision
    }

    /// Dropped when the buffer is full: the client will get a later revision.
    pub(super) fn put_progress(&mut self, stream: u32, watch_id: i64, history: &impl History) {
        if self.streams[stream].is_full(self.buffer_bytes()) {
            return;
        }
        if checks_invariants() {
            let watchers = &self.streams[stream].watchers;
            let is_synced = |watcher: &u32| self.watchers[*watcher].state == State::Synced;
            let all_synced = || watchers.values().all(is_synced);
            assert!(watchers.get(&watch_id).map_or_else(all_synced, is_synced), "ahead of events");
        }
        let response = WatchResponse { watch_id, ..Default::default() };
        self.put_control(stream, self.next_revision - 1, history, response);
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
