//! Delivery of new revisions to the synced watchers.
//!
//! Shared work is done once: the keys are looked up and the header is encoded once per revision, an event once per
//! record. Each watcher then costs a few bytes of its own and a copy of the events or a reference.

use super::encode::{EventResponse, Header, MESSAGE_BYTES_MAX};
use super::hub::{Hub, Scratch, StreamId};
use super::interests::Subscriber;
use super::stream::Stream;
use super::watcher::State;
use super::{History, HistoryError};
use crate::backend::Failure;
use crate::mvcc::Record;

/// Records that `advance` reads at once: enough to make the reading cheap, few enough to keep their memory small.
const ADVANCE_RECORDS: usize = 1024;

impl Hub {
    /// Delivers what the store has written since the last call to all watchers that are synced.
    ///
    /// One answer per watcher and revision; its header has that revision.
    pub fn advance(&mut self, history: &impl History) -> Result<(), Failure> {
        if let Some(route) = &self.interests.route {
            let position = route.take_position(self.prompts.is_waiting());
            self.next_revision = self.next_revision.max(position);
        }
        let current = history.current_revision();
        while self.next_revision <= current {
            if self.synced_watchers == 0 {
                self.next_revision = current + 1;
                return Ok(());
            }
            let mut records = std::mem::take(&mut self.scratch.records);
            match history.records(self.next_revision, ADVANCE_RECORDS, &mut records) {
                Ok(next) => self.deliver(&records, next, history)?,
                Err(HistoryError::Compacted(_) | HistoryError::NeedsDisk) => {
                    self.fall_behind(current);
                }
                Err(HistoryError::Failure(failure)) => return Err(failure),
            }
            records.clear();
            self.scratch.records = records;
        }
        Ok(())
    }

    /// Delivers records, which end below revision `next`, to the synced watchers.
    fn deliver(
        &mut self,
        records: &[Record],
        next: i64,
        history: &impl History,
    ) -> Result<(), Failure> {
        assert!(next > self.next_revision, "history must say where to go on");
        for revision in records.chunk_by(|one, other| one.revision.main == other.revision.main) {
            self.deliver_revision(revision, history)?;
        }
        self.scratch.events.reset(0);
        self.next_revision = next;
        Ok(())
    }

    /// Delivers the records of one revision.
    fn deliver_revision(
        &mut self,
        records: &[Record],
        history: &impl History,
    ) -> Result<(), Failure> {
        let revision = records[0].revision.main;
        self.scratch.events.reset(records.len());
        for (record, position) in records.iter().zip(0..) {
            self.interests.visit(record.key(), |id, interest| {
                if interest.options.wants(record) {
                    if interest.matched.is_empty() {
                        self.scratch.interests.push(id);
                    }
                    interest.matched.push(position);
                }
            });
        }
        let header = Header::new(&self.header(revision, history));
        while let Some(id) = self.scratch.interests.pop() {
            self.deliver_interest(id, &header, revision, records, history)?;
        }
        while let Some(watcher) = self.scratch.to_park.pop() {
            self.set_state(watcher, State::Parked { next: revision });
        }
        while let Some(watcher) = self.scratch.to_cancel.pop() {
            self.cancel_too_large(watcher, revision, history);
        }
        Ok(())
    }

    /// The hot loop: what is the same for all subscribers is done before it, or once.
    fn deliver_interest(
        &mut self,
        id: u32,
        header: &Header,
        revision: i64,
        records: &[Record],
        history: &impl History,
    ) -> Result<(), Failure> {
        let buffer_bytes = self.event_buffer_bytes();
        let Scratch { events, spans, to_park, to_cancel, .. } = &mut self.scratch;
        let interest = self.interests.interest(id);
        spans.clear();
        for subscriber in &mut interest.subscribers {
            if subscriber.from > revision {
                continue;
            }
            let stream = &mut self.streams[subscriber.stream];
            if stream.is_full(buffer_bytes) {
                to_park.push(subscriber.watcher);
                continue;
            }
            if spans.is_empty() {
                let (matched, prev_kv) = ((records, &*interest.matched), interest.options.prev_kv);
                if events.add_revision(matched, prev_kv, history, spans)?.is_none() {
                    to_cancel.push(subscriber.watcher);
                    continue;
                }
                events.share(spans);
            }
            let before = stream.pending_bytes();
            subscriber.put(
                stream,
                EventResponse { header, events, spans },
                self.config.fragment_bytes,
            );
            self.pending_bytes += stream.pending_bytes() - before;
            self.events_sent += spans.len() as u64;
            self.pending_events += spans.len();
            if !stream.is_ready {
                stream.is_ready = true;
                let generation = self.streams.generation(subscriber.stream);
                self.ready.push(StreamId { index: subscriber.stream, generation });
            }
        }
        interest.matched.clear();
        Ok(())
    }

    /// The records at the hub's position have left the memory, or a snapshot has replaced the store.
    /// Synced watchers go on from history at their own position; catching up finds out whether that is still possible.
    fn fall_behind(&mut self, current: i64) {
        let position = self.next_revision;
        self.next_revision = current + 1;
        for watcher in self.watchers.indexes() {
            let next = self.subscriber(watcher).from.max(position);
            if self.watchers[watcher].state == State::Synced && next <= current {
                self.set_state(watcher, State::Behind { next });
            }
        }
    }
}

impl Subscriber {
    /// Writes events to the subscriber's stream.
    #[inline]
    pub(super) fn put(
        &mut self,
        stream: &mut Stream,
        response: EventResponse<'_>,
        fragment_bytes: usize,
    ) {
        self.got_events = true;
        let piece_bytes = if self.fragment { fragment_bytes } else { MESSAGE_BYTES_MAX };
        stream.put_events(response, self.watch_id, piece_bytes);
    }
}
