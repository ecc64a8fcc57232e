//! Watch stream: its watchers by id, and the output that its client has not read.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use retcd_api::etcdserverpb::WatchResponse;

use super::encode::{EventResponse, put_control};
use super::output::Output;

#[derive(Debug)]
pub(super) struct Stream {
    pub(super) watchers: BTreeMap<i64, u32>,
    /// Watchers that wait for room in the buffer.
    pub(super) parked: BTreeSet<u32>,
    /// Whether it is in the hub's list of ready streams.
    pub(super) is_ready: bool,
    pub(super) progress_interval: Duration,
    pub(super) progress_due: Duration,
    output: Output,
    /// Events in `output`. Falls to 0 when it is taken completely, not before.
    pending_events: usize,
    next_watch_id: i64,
    /// It had output at the last [check](Self::check_stalled), and none was taken since.
    is_unread: bool,
}

impl Stream {
    pub(super) fn new(progress_interval: Duration, progress_due: Duration) -> Self {
        Stream {
            watchers: BTreeMap::new(),
            parked: BTreeSet::new(),
            is_ready: false,
            progress_interval,
            progress_due,
            output: Output::default(),
            pending_events: 0,
            next_watch_id: 0,
            is_unread: false,
        }
    }

    /// The lowest id that was not chosen before and that the client has not chosen itself.
    pub(super) fn choose_watch_id(&mut self) -> i64 {
        while self.watchers.contains_key(&self.next_watch_id) {
            self.next_watch_id += 1;
        }
        self.next_watch_id += 1;
        self.next_watch_id - 1
    }

    /// Bytes that the client has not read, without those that streams share.
    pub(super) fn pending_bytes(&self) -> usize {
        self.output.own_bytes()
    }

    /// `buffer_bytes`: what the stream may hold at present, as in the other methods.
    pub(super) fn is_full(&self, buffer_bytes: usize) -> bool {
        self.output.len() >= buffer_bytes
    }

    /// Whether parked watchers should go on: half of the buffer is free. Not from the first free byte on, so that a
    /// slow reader does not make the hub read history for every few bytes.
    pub(super) fn is_half_free(&self, buffer_bytes: usize) -> bool {
        self.output.len() <= buffer_bytes / 2
    }

    #[inline]
    pub(super) fn put_events(
        &mut self,
        response: EventResponse<'_>,
        watch_id: i64,
        fragment_bytes: usize,
    ) {
        response.put(&mut self.output, watch_id, fragment_bytes);
        self.pending_events += response.spans.len();
    }

    pub(super) fn put_control(&mut self, response: &WatchResponse) {
        put_control(&mut self.output.tail, response);
    }

    pub(super) fn pending_events(&self) -> usize {
        self.pending_events
    }

    pub(super) fn take_output(&mut self, max_bytes: usize) -> Option<Bytes> {
        if self.output.len() == 0 || max_bytes == 0 {
            return None;
        }
        self.is_unread = false;
        let taken = self.output.take(max_bytes);
        if self.output.len() == 0 {
            self.pending_events = 0;
        }
        Some(taken)
    }

    /// Whether output has waited since the last call, and the client has read none of it.
    pub(super) fn check_stalled(&mut self) -> bool {
        std::mem::replace(&mut self.is_unread, self.output.len() > 0)
    }

    pub(super) fn output(&self) -> &Output {
        &self.output
    }
}
