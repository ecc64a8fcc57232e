//! What the balancer's monitor sees of a connection.

use std::task::{Poll, Waker};

use super::{Phase, State};
use crate::connection::http2::request::Failover;
use crate::error::Failure;

/// The counters and wakers that the state keeps for the monitor.
#[derive(Debug, Default)]
pub(in crate::connection::http2) struct Monitored {
    pub(in crate::connection::http2) received_bytes: u64,
    pub(super) has_abandoned: bool,
    pub(super) on_open: Option<Waker>,
    pub(super) on_close: Option<Waker>,
}

/// A summary of the open calls.
#[derive(Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent facts")]
pub(crate) struct Activity {
    /// The highest ID of a stream that still awaits its response; 0 if there is none.
    pub(crate) newest_unanswered: u32,
    /// Whether a call was dropped before its response since the last summary.
    pub(crate) has_abandoned: bool,
    pub(crate) has_watches: bool,
    /// Whether a [proposal](Failover::Proposal) awaits its response.
    pub(crate) has_proposals: bool,
    pub(crate) can_fail_over: bool,
    /// Whether only a part of a message has arrived.
    pub(crate) is_inside_message: bool,
}

impl State {
    pub(in crate::connection::http2) fn next_id(&self) -> u32 {
        self.next_id
    }

    /// Summarizes the streams whose IDs are below `end`.
    pub(in crate::connection::http2) fn take_activity(&mut self, end: u32) -> Activity {
        let has_abandoned = std::mem::take(&mut self.monitored.has_abandoned);
        let mut activity = Activity { has_abandoned, ..Activity::default() };
        for (&id, stream) in self.streams.iter().filter(|(id, _)| **id < end) {
            if stream.is_unanswered() {
                activity.newest_unanswered = activity.newest_unanswered.max(id);
            }
            activity.is_inside_message |= stream.incoming.is_inside_message();
            activity.can_fail_over |= stream.can_fail_over();
            activity.has_proposals |=
                stream.can_fail_over() && stream.failover == Failover::Proposal;
            activity.has_watches |= stream.can_fail_over() && stream.failover == Failover::Watch;
        }
        activity
    }

    /// Ready once the stream with this ID has been opened.
    pub(in crate::connection::http2) fn poll_opened(&mut self, id: u32, waker: &Waker) -> Poll<()> {
        if self.next_id > id {
            return Poll::Ready(());
        }
        self.monitored.on_open = Some(waker.clone());
        Poll::Pending
    }

    /// Ready, with the reason, once the connection accepts no more calls.
    pub(in crate::connection::http2) fn poll_closed(&mut self, waker: &Waker) -> Poll<String> {
        if !self.is_open() {
            return Poll::Ready(self.close_reason());
        }
        self.monitored.on_close = Some(waker.clone());
        Poll::Pending
    }

    pub(super) fn close_reason(&self) -> String {
        match &self.phase {
            Phase::Over(end) => end.reason.clone(),
            Phase::Open | Phase::Draining => "the server is closing".to_owned(),
        }
    }

    /// See [`Connection::fail_over`](crate::connection::http2::Connection::fail_over).
    pub(in crate::connection::http2) fn fail_over(
        &mut self,
        is_selected: impl Fn(Failover, u32, bool) -> bool,
    ) -> Vec<Waker> {
        let mut woken = Vec::new();
        for (&id, stream) in &mut self.streams {
            if stream.can_fail_over() && is_selected(stream.failover, id, stream.has_head) {
                // The stream is then reset when its call is dropped.
                stream.is_closed = false;
                let reason = "the member is unhealthy".to_owned();
                stream.finish(Err(Failure::Lost(reason)), &mut woken);
            }
        }
        woken
    }
}
