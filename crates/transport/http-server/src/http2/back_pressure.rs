//! Back-pressure: responses and new calls wait while the client does not read.
//!
//! ```text
//!   request ─► unstarted ─► call ─► ready ─┬─► output, if it fits into one frame ─► socket
//!                                          └─► queue: one frame per turn ─► output
//! ```
//!
//! No response is added to an output of [`OUTPUT_BYTES_MAX`] or more. So only replies to control
//! frames can make it grow further, and a client is never disconnected for its number of calls.
//!
//! A call that has started is always polled, since it may hold something that other clients need.

use std::collections::VecDeque;
use std::task::Context;

use super::connection::{Connection, OUTPUT_BYTES_MAX};
use super::service::{Response, Service};
use super::stalls;
use super::streams::{Responding, Stage, Streams};
use super::wakeups::Slot;
use crate::grpc::Body;
use crate::memory_budget::{SMALL_BYTES, Use};

/// While this many responses wait, unary calls do not start.
const READY_MAX: usize = 256;
/// A smaller response is covered by the memory that is counted for its stream.
const COUNTED_BYTES_MIN: usize = 512;
/// A connection with at most this many streams never loses a response for lack of memory.
const FEW_STREAMS: usize = 16;
/// A stream's requests are served while less than this of its responses waits.
const BUFFERED_BYTES_MAX: usize = 16 << 10;

/// Streams in the order in which they began to wait.
#[derive(Default)]
pub(super) struct Waiting(VecDeque<u32>);

impl Waiting {
    fn push<H>(&mut self, id: u32, streams: &Streams<H>) {
        // Cancelled streams stay in the list, and must not make it grow without a bound.
        if self.0.len() > 2 * streams.len() {
            self.0.retain(|id| streams.find(*id).is_some());
        }
        self.0.push_back(id);
    }

    fn pop<H>(&mut self, streams: &Streams<H>) -> Option<Slot> {
        let slot = std::iter::from_fn(|| self.0.pop_front()).find_map(|id| streams.find(id));
        if self.0.is_empty() {
            self.0.shrink_to(READY_MAX);
        }
        slot
    }
}

impl<S: Service> Connection<S> {
    /// Polls a unary call for the first time, now or when fewer responses wait.
    pub(super) fn start_in_turn(&mut self, slot: Slot, id: u32) {
        if self.unstarted.0.is_empty() && self.ready.0.len() < READY_MAX {
            self.poll_stream(slot);
        } else {
            self.unstarted.push(id, &self.streams);
        }
    }

    /// Begins a response, now or after those that wait. An error needs no flow-control window, and
    /// overtakes them.
    pub(super) fn respond_in_turn(&mut self, slot: Slot, response: Response) {
        let is_next = self.send_window > 0 && self.ready.0.is_empty() && self.queue.is_empty();
        let has_space = self.output.len() < OUTPUT_BYTES_MAX;
        if stalls::is_large(&response) {
            self.schedule_stall_check();
        }
        let response = self.count_unsent(slot, response, has_space && is_next);
        if has_space && (is_next || matches!(response, Response::Failed(_))) {
            return self.respond(slot, response);
        }
        let Some(stream) = self.streams.get(slot) else { return };
        let before = std::mem::replace(&mut stream.stage, Stage::Ready(Box::new(response)));
        if !matches!(before, Stage::Ready(_)) {
            self.ready.push(stream.id, &self.streams);
        }
    }

    /// Charges a small response that must wait to the memory budget; large ones are charged
    /// already. If unread responses use up the budget, returns an error in its place.
    #[inline]
    fn count_unsent(&mut self, slot: Slot, response: Response, is_next: bool) -> Response {
        let Response::Grpc(Body::Message { rest, .. }) = &response else { return response };
        let bytes = rest.len();
        if !(COUNTED_BYTES_MIN..=SMALL_BYTES).contains(&bytes) {
            return response;
        }
        let has_few_streams = self.streams.len() <= FEW_STREAMS;
        let Some(stream) = self.streams.get(slot) else { return response };
        if is_next && (bytes as i64) < stream.send_window.min(self.send_window) {
            return response;
        }
        if !has_few_streams && self.memory.is_used_up_by(Use::Answers) {
            return stalls::dropped_response();
        }
        stream.unsent = Some(Box::new(self.memory.take(Use::Answers, bytes)));
        response
    }

    /// Lets a bidirectional stream go on while the connection is congested: a lease must be renewed
    /// when its request arrives, however long the response waits behind a download.
    pub(super) fn serve_requests(&mut self, slot: Slot) {
        if (self.output.len() >= OUTPUT_BYTES_MAX || self.send_window <= 0)
            && let Some((stream, waker)) = self.streams.with_waker(slot)
            && !stream.is_received
            && let Stage::Responding(Responding { body, data, .. }) = &mut stream.stage
        {
            while data.len() < BUFFERED_BYTES_MAX
                && let Some(more) = body.take_messages(&mut Context::from_waker(waker))
            {
                *data = if data.is_empty() { more } else { [&data[..], &more].concat().into() };
            }
        }
    }

    /// Fills the output. Ready responses and the frames of running ones alternate, so that a burst
    /// of calls does not delay watch events and lease renewals.
    pub(super) fn send(&mut self) {
        while self.output.len() < OUTPUT_BYTES_MAX && self.has_more_to_send() {
            if let Some(slot) = self.queue.pop_front() {
                self.send_next(slot);
            }
            if self.send_window > 0
                && let Some(slot) = self.ready.pop(&self.streams)
            {
                self.send_ready(slot);
            }
            if self.ready.0.len() < READY_MAX
                && let Some(slot) = self.unstarted.pop(&self.streams)
            {
                self.poll_stream(slot);
            }
        }
    }

    /// Whether streams can send as soon as the socket takes more.
    pub(super) fn has_more_to_send(&self) -> bool {
        let is_idle =
            self.queue.is_empty() && self.ready.0.is_empty() && self.unstarted.0.is_empty();
        self.send_window > 0 && !is_idle
    }

    fn send_ready(&mut self, slot: Slot) {
        let Some(stream) = self.streams.get(slot) else { return };
        match std::mem::replace(&mut stream.stage, Stage::Answered) {
            Stage::Ready(response) => self.respond(slot, *response),
            // The call's deadline has ended it meanwhile.
            stage => stream.stage = stage,
        }
    }
}
