//! Catching up: history for watchers that start in the past or read slowly.
//!
//! The history is read in slices, in the order that [`turns`](super::turns) chooses. A slice stays
//! in memory until it has reached all watchers whose next revision is inside it, so ten thousand
//! watchers that reconnect at one revision read it once.

use retcd_api::etcdserverpb::{ResponseHeader, WatchResponse};
use retcd_mutants::{Mutant, is_on};

use super::encode::{EventResponse, Events, Header, Span};
use super::hub::{Hub, Scratch};
use super::watcher::{State, Watcher};
use super::{History, HistoryError};
use crate::backend::Failure;
use crate::mvcc::Record;

/// The watchers for which the keys of a slice are looked up at once.
const BATCH_WATCHERS: usize = 2048;
/// Writing this many events takes about as long as reading one record.
const EVENTS_PER_RECORD: usize = 8;
/// Capacity that each interest keeps for its matches: small, since there may be as many interests as watchers.
const MATCHES_CAPACITY: usize = 8;
/// An answer ends after the revision in which it reaches this size.
const RESPONSE_BYTES: usize = 512 << 10;

/// A piece of history that was read for some watchers.
struct Slice<'a> {
    records: &'a [Record],
    /// The first revision after it.
    end: i64,
    /// Each response replaces the revision.
    header: ResponseHeader,
}

impl Hub {
    /// Delivers history to watchers that are behind: the work of reading about `budget` records.
    /// Returns whether there is more to do right now. After [`HistoryError::NeedsDisk`] there is
    /// not: call this again once the history has those records.
    ///
    /// Responses merge revisions. Their header has the revision up to which the watcher has all
    /// events, since some clients resume from it, or drop a response if it has not risen.
    pub fn catch_up(&mut self, history: &impl History, budget: usize) -> Result<bool, Failure> {
        let mut left = budget.max(1);
        while left > 0 && self.is_behind() {
            let Some(cost) = self.catch_up_slice(history, left)? else { return Ok(false) };
            left = left.saturating_sub(cost);
        }
        self.turns.release_unneeded(&self.behind);
        Ok(self.is_behind())
    }

    /// Whether [`Hub::catch_up`] has work. Becomes true by requests, `advance` and `take_output`.
    pub fn is_behind(&self) -> bool {
        !self.behind.is_empty()
    }

    /// Delivers the current slice, which is read first if needed. Returns the cost in records and events, at least 1, or
    /// `None` if the slice is not available yet.
    fn catch_up_slice(
        &mut self,
        history: &impl History,
        budget: usize,
    ) -> Result<Option<usize>, Failure> {
        let Some((from, first)) = self.turns.next_watcher(&self.behind) else { return Ok(None) };
        assert!(
            from < self.next_revision,
            "a watcher that is behind has a next revision below the hub's"
        );
        if self.streams[self.watchers[first].stream].is_full(self.event_buffer_bytes()) {
            self.set_state(first, State::Parked { next: from });
            return Ok(Some(1));
        }
        let compacted = history.compacted_revision();
        if from < compacted && is_on(Mutant::WatchSkipsCompaction) {
            self.set_state(first, State::Behind { next: compacted });
            return Ok(Some(1));
        }
        if from < compacted {
            self.cancel_compacted(first, compacted, history);
            return Ok(Some(1));
        }
        let is_read = self.turns.records.is_some();
        let mut records = self.turns.records.take().unwrap_or_default();
        if !is_read {
            let next = match history.records(from, self.turns.slice_records, &mut records) {
                Ok(next) => next,
                Err(HistoryError::Compacted(compacted)) => {
                    self.cancel_compacted(first, compacted, history);
                    return Ok(Some(1));
                }
                Err(HistoryError::NeedsDisk) => return Ok(None),
                Err(HistoryError::Failure(failure)) => return Err(failure),
            };
            assert!(next > from, "history must say where to go on");
            self.turns.adapt(&records);
            // Revisions that the hub has not reached yet are for `advance`.
            let end = next.min(self.next_revision);
            records.truncate(records.partition_point(|record| record.revision.main < end));
            self.turns.revisions = from..end;
        }
        let end = self.turns.revisions.end;
        let slice = Slice { records: &records, end, header: self.header(end - 1, history) };
        let cost = records.len() + self.deliver_slice(&slice, history, budget)?;
        self.turns.records = Some(records);
        Ok(Some(cost))
    }

    /// Delivers a slice to its watchers until the budget is used up. Returns the cost.
    fn deliver_slice(
        &mut self,
        slice: &Slice<'_>,
        history: &impl History,
        budget: usize,
    ) -> Result<usize, Failure> {
        let served = self.turns.served(&self.behind).take(BATCH_WATCHERS.min(budget));
        let batch: Vec<u32> = served.map(|(_, watcher)| watcher).collect();
        self.match_slice(slice, &batch);
        self.scratch.events.reset(slice.records.len());
        let mut cost = 0;
        for watcher in batch {
            cost += 1 + self.deliver_slice_to(watcher, slice, history)? / EVENTS_PER_RECORD;
            if cost >= budget {
                break;
            }
        }
        self.scratch.events.reset(0);
        self.clear_matches();
        Ok(cost)
    }

    /// Collects in the interests of a batch the records of the slice that they match.
    fn match_slice(&mut self, slice: &Slice<'_>, batch: &[u32]) {
        for watcher in batch {
            let id = self.watchers[*watcher].interest;
            let interest = self.interests.interest(id);
            if !std::mem::replace(&mut interest.is_chosen, true) {
                self.scratch.interests.push(id);
            }
        }
        for (record, position) in slice.records.iter().zip(0..) {
            self.interests.visit(record.key(), |_, interest| {
                if interest.is_chosen && interest.options.wants(record) {
                    interest.matched.push(position);
                }
            });
        }
    }

    fn clear_matches(&mut self) {
        while let Some(id) = self.scratch.interests.pop() {
            let interest = self.interests.interest(id);
            interest.is_chosen = false;
            interest.matched.clear();
            interest.matched.shrink_to(MATCHES_CAPACITY);
        }
    }

    /// Writes one watcher's events of a slice and updates its state. Returns the number of events.
    fn deliver_slice_to(
        &mut self,
        watcher: u32,
        slice: &Slice<'_>,
        history: &impl History,
    ) -> Result<usize, Failure> {
        let buffer_bytes = self.event_buffer_bytes();
        let Watcher { stream, interest, position, state, .. } = self.watchers[watcher];
        let State::Behind { next } = state else { return Ok(0) };
        let interest = self.interests.interest(interest);
        let missed = interest.matched.partition_point(|at| slice.revision(*at) < next);
        let mut wanted = &interest.matched[missed..];
        let (mut sent, mut is_too_large) = (0, false);
        let before = self.streams[stream].pending_bytes();
        while !wanted.is_empty() && !self.streams[stream].is_full(buffer_bytes) {
            let Scratch { events, spans, .. } = &mut self.scratch;
            slice.next_response(wanted, interest.options.prev_kv, history, events, spans)?;
            if spans.is_empty() {
                is_too_large = true;
                break;
            }
            wanted = &wanted[spans.len()..];
            let revision = wanted.first().map_or(slice.end, |at| slice.revision(*at)) - 1;
            let header = Header::new(&ResponseHeader { revision, ..slice.header });
            let response = EventResponse { header: &header, events, spans };
            let subscriber = &mut interest.subscribers[position];
            subscriber.put(&mut self.streams[stream], response, self.config.fragment_bytes);
            sent += spans.len();
        }
        let stopped_at = wanted.first().map(|at| slice.revision(*at));
        if sent > 0 {
            self.mark_ready(stream);
            self.events_sent += sent as u64;
            self.pending_events += sent;
            self.pending_bytes += self.streams[stream].pending_bytes() - before;
        }
        match stopped_at.filter(|_| is_too_large) {
            Some(revision) => self.cancel_too_large(watcher, revision, history),
            None => self.end_slice(watcher, stopped_at, slice.end),
        }
        Ok(sent)
    }

    /// After a slice: parked where its stream was full, synced at the hub's position, or behind again.
    fn end_slice(&mut self, watcher: u32, stopped_at: Option<i64>, end: i64) {
        match stopped_at {
            Some(next) => self.set_state(watcher, State::Parked { next }),
            None if end == self.next_revision => self.set_state(watcher, State::Synced),
            None => self.set_state(watcher, State::Behind { next: end }),
        }
    }

    /// Tells the client that the watcher's next events were compacted; the header of this response has no revision. The
    /// watcher exists until the client cancels it.
    fn cancel_compacted(&mut self, watcher: u32, compacted: i64, history: &impl History) {
        self.cancel_before(watcher, compacted, String::new(), history);
    }

    /// Cancels a watcher whose events of `revision` do not fit into the memory. Only a compact
    /// revision makes etcd's clients report an error and read the keys again.
    pub(super) fn cancel_too_large(&mut self, watcher: u32, revision: i64, history: &impl History) {
        let reason = format!(
            "etcdserver: the previous values of revision {revision} do not fit into this member's \
             memory limit; watch without prev_kv, or raise the limit"
        );
        self.cancel_before(watcher, revision + 1, reason, history);
    }

    fn cancel_before(
        &mut self,
        watcher: u32,
        compact_revision: i64,
        cancel_reason: String,
        history: &impl History,
    ) {
        let Watcher { stream, watch_id, .. } = self.watchers[watcher];
        let response = WatchResponse {
            watch_id,
            canceled: true,
            compact_revision,
            cancel_reason,
            ..Default::default()
        };
        self.set_state(watcher, State::Compacted);
        self.put_control(stream, 0, history, response);
    }
}

impl Slice<'_> {
    fn revision(&self, position: u32) -> i64 {
        self.records[position as usize].revision.main
    }

    /// Encodes the first of the `wanted` records: whole revisions, until they reach [`RESPONSE_BYTES`].
    /// Leaves `spans` empty if the first revision does not fit into the memory.
    fn next_response(
        &self,
        wanted: &[u32],
        prev_kv: bool,
        history: &impl History,
        events: &mut Events,
        spans: &mut Vec<Span>,
    ) -> Result<(), Failure> {
        spans.clear();
        let mut bytes = 0;
        for of_one_revision in
            wanted.chunk_by(|one, other| self.revision(*one) == self.revision(*other))
        {
            match events.add_revision((self.records, of_one_revision), prev_kv, history, spans)? {
                Some(added) => bytes += added,
                None => break,
            }
            if bytes >= RESPONSE_BYTES {
                break;
            }
        }
        events.share(spans);
        Ok(())
    }
}
