//! Hub: owns the watch streams and watchers of one runtime thread, and changes their states.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use retcd_api::etcdserverpb::{ResponseHeader, WatchResponse};

use super::History;
use super::encode::{Events, Span};
use super::interests::{Interests, Subscriber};
use super::prompts::Prompts;
use super::router::{Route, Router};
use super::slab::Slab;
use super::stream::Stream;
use super::turns::Turns;
use super::watcher::{State, Watcher};
use crate::mvcc::Record;

/// Identity of the member for response headers, and limits of buffers and messages.
#[derive(Debug, Clone)]
pub struct Config {
    pub cluster_id: u64,
    pub member_id: u64,
    /// Watchers that ask for fragments get responses of this size and above in fragments: max-request-bytes + 512 KiB.
    pub fragment_bytes: usize,
    /// The watchers of a stream with this many bytes of unread output are parked. One response may exceed it.
    pub stream_buffer_bytes: usize,
    /// While the streams together hold more than this, each may hold only 8 KiB. That still
    /// admits one large response per stream, so at twice this size no stream gets events.
    pub hub_buffer_bytes: usize,
}

/// What a stream may always hold, if its own limit is not smaller.
const LEAST_BUFFER_BYTES: usize = 8 << 10;
/// What the streams together may always hold: a few responses with large values.
const LEAST_HUB_BYTES: usize = 4 << 20;

/// One open stream. Ids of closed streams stay invalid: no later stream gets the same one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StreamId {
    pub(super) index: u32,
    pub(super) generation: u32,
}

/// Numbers for the metrics.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Counters {
    pub streams: usize,
    /// Created and not cancelled by the client, those that a compaction cancelled included.
    pub watchers: usize,
    /// Watchers that are behind the hub: catching up, or waiting for their stream to be read.
    pub slow_watchers: usize,
    /// Events written to streams since the hub exists.
    pub events_sent: u64,
    /// Events in buffers of streams that were not read completely yet.
    pub pending_events: usize,
    /// Bytes in buffers of streams. Those that streams share count once.
    pub pending_bytes: usize,
    /// All events below this revision were written to the streams; `None` without watchers.
    pub next_revision: Option<i64>,
}

/// Owns the watch streams of one thread. Pure: no clock, no task.
///
/// The server calls [`Hub::advance`] when the store has moved on, [`Hub::catch_up`] while [`Hub::is_behind`], and
/// [`Hub::notify_progress`] at [`Hub::next_progress`]. After any of them, and after requests, it wakes the bodies of
/// [`Hub::ready_streams`], which call [`Hub::take_output`].
///
/// A [`Failure`](crate::backend::Failure) is one of the store and stops the member; the hub is of no use afterwards.
#[derive(Debug)]
pub struct Hub {
    pub(super) config: Config,
    /// Everything below was delivered to the synced watchers. Never falls.
    pub(super) next_revision: i64,
    pub(super) streams: Slab<Stream>,
    pub(super) watchers: Slab<Watcher>,
    pub(super) interests: Interests,
    /// The watchers that catch up, each after its next revision.
    pub(super) behind: BTreeSet<(i64, u32)>,
    /// The same for the parked watchers.
    parked: BTreeSet<(i64, u32)>,
    pub(super) turns: Turns,
    /// When a stream's periodic progress is due.
    pub(super) progress_due: BTreeSet<(Duration, u32)>,
    pub(super) prompts: Prompts,
    pub(super) ready: Vec<StreamId>,
    pub(super) synced_watchers: usize,
    compacted_watchers: usize,
    pub(super) events_sent: u64,
    /// The sum over all streams, so that the counters cost nothing.
    pub(super) pending_events: usize,
    pub(super) pending_bytes: usize,
    /// Watchers were parked because the hub was full, and not their own streams.
    is_starved: bool,
    pub(super) scratch: Scratch,
}

/// Memory of one delivery, kept for the next one.
#[derive(Debug, Default)]
pub(super) struct Scratch {
    pub(super) records: Vec<Record>,
    pub(super) events: Events,
    pub(super) spans: Vec<Span>,
    /// Interests that match a record of this delivery.
    pub(super) interests: Vec<u32>,
    /// Watchers whose stream is full, to be parked after the delivery.
    pub(super) to_park: Vec<u32>,
    /// Watchers whose events do not fit into the memory.
    pub(super) to_cancel: Vec<u32>,
}

impl Hub {
    /// A hub that has delivered everything up to `current_revision`.
    pub fn new(config: Config, current_revision: i64) -> Self {
        Hub {
            config,
            next_revision: current_revision + 1,
            streams: Slab::new(),
            watchers: Slab::new(),
            interests: Interests::new(),
            behind: BTreeSet::new(),
            parked: BTreeSet::new(),
            turns: Turns::default(),
            progress_due: BTreeSet::new(),
            prompts: Prompts::default(),
            ready: Vec::new(),
            synced_watchers: 0,
            compacted_watchers: 0,
            events_sent: 0,
            pending_events: 0,
            pending_bytes: 0,
            is_starved: false,
            scratch: Scratch::default(),
        }
    }

    /// Registers this new hub's key ranges with a router, under its `number`. The hub then has to
    /// advance only when the router names it.
    #[must_use]
    pub fn routed_by(mut self, router: Arc<Router>, number: u16) -> Self {
        self.interests.route = Some(Route { router, hub: number.into() });
        self
    }

    /// Opens a stream. `progress_interval` is the time between its periodic progress notifications, jitter included; it
    /// is at least 100 ms. `now` is any monotonic time, the same clock as in [`Hub::notify_progress`].
    pub fn open_stream(&mut self, progress_interval: Duration, now: Duration) -> StreamId {
        let interval = progress_interval.max(super::progress::INTERVAL_MIN);
        let due = now.saturating_add(interval);
        let index = self.streams.insert(Stream::new(interval, due));
        self.progress_due.insert((due, index));
        StreamId { index, generation: self.streams.generation(index) }
    }

    /// Ends a stream and all its watchers; unread output is dropped. A closed or unknown id is ignored.
    pub fn close_stream(&mut self, stream: StreamId) {
        let Some(index) = self.find(stream) else { return };
        while let Some((_, watcher)) = self.streams[index].watchers.pop_first() {
            self.remove_watcher(watcher);
        }
        let due = self.streams[index].progress_due;
        self.progress_due.remove(&(due, index));
        let closed = self.streams.remove(index);
        self.pending_events -= closed.pending_events();
        self.pending_bytes -= closed.pending_bytes();
        drop(closed);
        self.resume_starved();
    }

    /// Replaces [`Config::hub_buffer_bytes`].
    pub fn resize_buffers(&mut self, bytes: usize) {
        self.config.hub_buffer_bytes = bytes;
        self.resume_starved();
    }

    /// Whether watchers wait because the buffers of other streams fill the hub.
    pub fn is_starved(&self) -> bool {
        self.is_starved
    }

    /// The streams whose output was not read since the last call, the largest first. Closing them
    /// ends a [starvation](Self::is_starved). Empty while the buffers are small.
    pub fn stalled_streams(&mut self) -> Vec<StreamId> {
        if self.held_bytes() < self.bytes_max() / 2 {
            return Vec::new();
        }
        let mut stalled = self.streams.indexes();
        stalled.retain(|index| self.streams[*index].check_stalled());
        stalled.sort_by_key(|index| std::cmp::Reverse(self.streams[*index].output().len()));
        let id = |index| StreamId { index, generation: self.streams.generation(index) };
        stalled.into_iter().map(id).collect()
    }

    fn bytes_max(&self) -> usize {
        self.config.hub_buffer_bytes.saturating_mul(2).max(LEAST_HUB_BYTES)
    }

    /// The unread output below which a stream gets events at present.
    pub(super) fn event_buffer_bytes(&self) -> usize {
        if self.held_bytes() < self.bytes_max() { self.buffer_bytes() } else { 0 }
    }

    fn resume_starved(&mut self) {
        if !self.is_starved || self.held_bytes() >= self.bytes_max() / 4 * 3 {
            return;
        }
        self.is_starved = false;
        for index in self.streams.indexes() {
            if self.streams[index].is_half_free(self.buffer_bytes()) {
                self.unpark(index);
            }
        }
    }

    /// Whether the server should read the next request of this stream: its output is below the limit.
    /// A client that sends without reading so blocks only its own stream.
    pub fn accepts_requests(&self, stream: StreamId) -> bool {
        let buffer_bytes = self.buffer_bytes();
        self.find(stream).is_some_and(|index| !self.streams[index].is_full(buffer_bytes))
    }

    /// What each stream may hold at present.
    pub(super) fn buffer_bytes(&self) -> usize {
        let most = self.config.stream_buffer_bytes;
        if self.held_bytes() < self.config.hub_buffer_bytes {
            most
        } else {
            most.min(LEAST_BUFFER_BYTES)
        }
    }

    fn held_bytes(&self) -> usize {
        self.pending_bytes + self.scratch.events.memory.bytes()
    }

    /// The length of a stream's output that is not taken yet. It ends with a whole message.
    pub fn output_len(&self, stream: StreamId) -> usize {
        self.find(stream).map_or(0, |index| self.streams[index].output().len())
    }

    /// Copies a part of that output, as far as it exists.
    pub fn peek_output(&self, stream: StreamId, part: Range<usize>) -> Vec<u8> {
        self.find(stream).map_or_else(Vec::new, |index| self.streams[index].output().peek(part))
    }

    /// Takes at most `max_bytes` of a stream's output: gRPC-framed `WatchResponse` messages, cut anywhere.
    /// More may be left even if it returns fewer bytes.
    /// `None` when there is none. Parked watchers of the stream may go on afterwards: see [`Hub::is_behind`].
    pub fn take_output(&mut self, stream: StreamId, max_bytes: usize) -> Option<Bytes> {
        let index = self.find(stream)?;
        let stream = &mut self.streams[index];
        let (events, bytes) = (stream.pending_events(), stream.pending_bytes());
        let output = stream.take_output(max_bytes);
        self.pending_events -= events - stream.pending_events();
        self.pending_bytes -= bytes - stream.pending_bytes();
        let buffer_bytes = self.buffer_bytes();
        let stream = &self.streams[index];
        if stream.is_half_free(buffer_bytes) && !stream.parked.is_empty() {
            self.unpark(index);
        }
        self.resume_starved();
        output
    }

    /// The streams that got output since the last call, each once.
    pub fn ready_streams(&mut self) -> impl Iterator<Item = StreamId> + use<> {
        let mut ready = std::mem::take(&mut self.ready);
        ready.retain(|stream| self.find(*stream).is_some());
        for stream in &ready {
            self.streams[stream.index].is_ready = false;
        }
        ready.into_iter()
    }

    pub fn counters(&self) -> Counters {
        let watchers = self.watchers.len();
        Counters {
            streams: self.streams.len(),
            watchers,
            slow_watchers: watchers - self.synced_watchers - self.compacted_watchers,
            events_sent: self.events_sent,
            pending_events: self.pending_events,
            pending_bytes: self.held_bytes(),
            next_revision: (watchers > 0).then(|| {
                let slowest = self.behind.first().into_iter().chain(self.parked.first());
                slowest.map(|(next, _)| *next).fold(self.next_revision, i64::min)
            }),
        }
    }

    /// The table index of a stream that is still open.
    pub(super) fn find(&self, stream: StreamId) -> Option<u32> {
        self.streams.live(stream.index, stream.generation)
    }

    fn unpark(&mut self, stream: u32) {
        for watcher in std::mem::take(&mut self.streams[stream].parked) {
            if let State::Parked { next } = self.watchers[watcher].state {
                self.set_state(watcher, State::Behind { next });
            }
        }
    }

    /// The only place where a watcher changes its state: keeps the queues, its subscriber and the counts consistent.
    /// A watcher may become synced when it has everything below the hub's next revision.
    pub(super) fn set_state(&mut self, watcher: u32, state: State) {
        self.leave_state(watcher);
        let Watcher { stream, interest, position, .. } = self.watchers[watcher];
        let is_synced = state == State::Synced;
        self.interests.subscriber_mut(interest, position).from =
            if is_synced { self.next_revision } else { i64::MAX };
        match state {
            State::Synced => self.synced_watchers += 1,
            State::Behind { next } => {
                self.behind.insert((next, watcher));
            }
            State::Parked { next } => {
                self.is_starved |= !self.streams[stream].is_full(self.buffer_bytes());
                self.streams[stream].parked.insert(watcher);
                self.parked.insert((next, watcher));
            }
            State::Compacted => self.compacted_watchers += 1,
        }
        self.watchers[watcher].state = state;
    }

    fn leave_state(&mut self, watcher: u32) {
        let Watcher { stream, state, .. } = self.watchers[watcher];
        match state {
            State::Synced => self.synced_watchers -= 1,
            State::Behind { next } => {
                self.behind.remove(&(next, watcher));
            }
            State::Parked { next } => {
                self.streams[stream].parked.remove(&watcher);
                self.parked.remove(&(next, watcher));
            }
            State::Compacted => self.compacted_watchers -= 1,
        }
    }

    /// Adds a watcher, which is synced and gets the live events of revision `from` and above.
    pub(super) fn add_watcher(
        &mut self,
        range: &super::watcher::KeyRange,
        options: super::watcher::Options,
        from: i64,
        watcher: Watcher,
    ) -> u32 {
        let Watcher { stream, watch_id, fragment, .. } = watcher;
        let index = self.watchers.insert(watcher);
        let subscriber =
            Subscriber { watch_id, from, watcher: index, stream, fragment, got_events: false };
        let (interest, position) = self.interests.add(range, options, subscriber);
        let watcher = &mut self.watchers[index];
        (watcher.interest, watcher.position) = (interest, position);
        self.streams[stream].watchers.insert(watch_id, index);
        self.synced_watchers += 1;
        index
    }

    /// Removes a watcher that its stream does not list any more.
    pub(super) fn remove_watcher(&mut self, watcher: u32) {
        self.leave_state(watcher);
        self.turns.release_unneeded(&self.behind);
        self.prompts.remove(watcher);
        let Watcher { interest, position, .. } = self.watchers.remove(watcher);
        if let Some(moved) = self.interests.remove(interest, position) {
            self.watchers[moved].position = position;
        }
    }

    pub(super) fn subscriber(&self, watcher: u32) -> &Subscriber {
        let Watcher { interest, position, .. } = self.watchers[watcher];
        self.interests.subscriber(interest, position)
    }

    /// Writes a response without events; its header gets `revision`.
    pub(super) fn put_control(
        &mut self,
        stream: u32,
        revision: i64,
        history: &impl History,
        response: WatchResponse,
    ) {
        let header = Some(self.header(revision, history));
        let before = self.streams[stream].pending_bytes();
        self.streams[stream].put_control(&WatchResponse { header, ..response });
        self.pending_bytes += self.streams[stream].pending_bytes() - before;
        self.mark_ready(stream);
    }

    pub(super) fn mark_ready(&mut self, stream: u32) {
        if !self.streams[stream].is_ready {
            self.streams[stream].is_ready = true;
            let generation = self.streams.generation(stream);
            self.ready.push(StreamId { index: stream, generation });
        }
    }

    pub(super) fn header(&self, revision: i64, history: &impl History) -> ResponseHeader {
        ResponseHeader {
            cluster_id: self.config.cluster_id,
            member_id: self.config.member_id,
            revision,
            raft_term: history.raft_term(),
            leader_id: history.leader_id(),
        }
    }
}
