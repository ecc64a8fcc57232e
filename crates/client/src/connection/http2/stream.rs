//! A call as its connection sees it.

use std::hash::Hasher;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use retcd_api::http2::frame;

use super::incoming::Incoming;
use super::request::Failover;
use crate::error::Failure;

/// Room for the messages of a response that wait to be read.
pub(super) const STREAM_WINDOW: i64 = 4 << 20;

#[derive(Debug)]
pub(super) struct Stream {
    /// Where its first byte stands in all output of the connection.
    pub(super) started: u64,
    pub(super) waker: Option<Waker>,
    pub(super) unsent: Bytes,
    /// No further messages will be sent.
    pub(super) is_complete: bool,
    /// Our side of the stream has ended, and the server knows it.
    pub(super) is_closed: bool,
    pub(super) send_window: i64,
    pub(super) receive_window: i64,
    pub(super) has_head: bool,
    pub(super) failover: Failover,
    pub(super) incoming: Incoming,
    pub(super) outcome: Option<Result<(), Failure>>,
}

impl Stream {
    pub(super) fn wait<T>(&mut self, context: &mut Context<'_>) -> Poll<T> {
        if !self.waker.as_ref().is_some_and(|waker| waker.will_wake(context.waker())) {
            self.waker = Some(context.waker().clone());
        }
        Poll::Pending
    }

    /// The first outcome counts.
    pub(super) fn finish(&mut self, outcome: Result<(), Failure>, woken: &mut Vec<Waker>) {
        if self.outcome.is_none() {
            self.outcome = Some(outcome);
            woken.extend(self.waker.take());
        }
    }

    /// Whether the caller still awaits its only response, or the start of a stream of responses.
    pub(super) fn is_unanswered(&self) -> bool {
        self.outcome.is_none() && !(self.has_head && self.incoming.is_read_early())
    }

    pub(super) fn can_fail_over(&self) -> bool {
        match self.failover {
            Failover::Never => false,
            Failover::UntilAnswered | Failover::Proposal => self.is_unanswered(),
            Failover::Watch => self.outcome.is_none(),
        }
    }

    /// Whether neither side will send anything more.
    pub(super) fn is_over(&self) -> bool {
        self.is_closed && self.outcome.is_some()
    }

    /// Tells the server about the room that was made by reading. Returns whether there is something to send.
    pub(super) fn announce_room(&mut self, id: u32, output: &mut Vec<u8>) -> bool {
        let room = STREAM_WINDOW - self.incoming.unread() as i64 - self.receive_window;
        if self.outcome.is_some() || room < STREAM_WINDOW / 2 {
            return false;
        }
        self.receive_window += room;
        frame::push_window_update(output, id, room as u32);
        true
    }
}

/// Numbers of streams are unique by themselves.
#[derive(Debug, Default)]
pub(super) struct StreamHasher(u64);

impl Hasher for StreamHasher {
    fn write(&mut self, bytes: &[u8]) {
        for &byte in bytes {
            self.write_u32(byte.into());
        }
    }

    fn write_u32(&mut self, id: u32) {
        // Spreads neighbours, as the table looks at the highest bits, too.
        self.0 = (self.0 ^ u64::from(id)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    }

    fn finish(&self) -> u64 {
        self.0
    }
}
