//! State of a connection between its bytes in and its bytes out, without a socket.

use std::collections::VecDeque;
use std::mem;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::time::Instant;

use super::back_pressure::Waiting;
use super::frame::{self, BODY_BYTES_MAX, ErrorCode, kind, setting};
use super::hpack::{Decoder, Fields};
use super::output::Output;
use super::response_fields::Encoder;
use super::service::{Input, Service};
use super::streams::{Stage, Stream, Streams};
use super::wakeups::{Slot, Wakeups};
use crate::memory_budget::MemoryBudget;

/// Room that each stream and each connection have for request bodies, in the protocol's default and in ours.
pub(super) const DEFAULT_WINDOW: i64 = 65_535;
pub(super) const STREAM_WINDOW: i64 = 1 << 20;
pub(super) const CONNECTION_WINDOW: i64 = 16 << 20;
/// Size of a request's header fields, by the rule that clients know.
pub(super) const HEADER_LIST_BYTES_MAX: usize = 1 << 20;
/// Streams of a connection that are open at the same time, if the settings allow more.
const STREAMS_MAX: u32 = 100_000;
/// Streams that the server has ended before the client: what still arrives for them is no mistake of the client.
const ENDED_EARLY_MAX: usize = 1_000;
/// Responses are made while less than this waits for the socket.
pub(super) const OUTPUT_BYTES_MAX: usize = 64 << 10;
/// A client that sends control frames, and does not read this much of their replies, is disconnected.
const UNREAD_BYTES_MAX: usize = 1 << 20;
/// No client has opened a higher one.
const STREAM_MAX: u32 = u32::MAX >> 1;
/// The client's answer shows that it has read the announcement of the end.
pub(super) const END_PING: &[u8] = b"the end.";

/// How far a connection is from its end.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Phase {
    Open,
    /// The client is asked to open no more streams. Those that it has sent before it knows are served.
    Announced,
    /// The client knows that there will be no new streams. The open ones go on.
    Draining,
    /// Nothing more is read.
    Closed,
}

/// Why a frame is not accepted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    /// Ends the connection.
    Connection(ErrorCode, &'static str),
    /// Ends the stream.
    Stream(u32, ErrorCode),
}

pub(super) struct Connection<S: Service> {
    pub(super) service: S,
    pub(super) memory: Arc<MemoryBudget>,
    pub(super) phase: Phase,
    streams_max: usize,
    /// What a client may send on a new stream. At most [`STREAM_WINDOW`].
    pub(super) stream_window: i64,
    pub(super) streams: Streams<S::Head>,
    /// The highest number of a stream that the client has opened.
    pub(super) last_stream: u32,
    ended_early: VecDeque<u32>,

    pub(super) decoder: Decoder,
    pub(super) fields: Fields,
    /// A header block that comes in several frames.
    pub(super) continued: Option<Box<Continued>>,
    pub(super) recent: Option<Box<Recent<S::Head>>>,
    pub(super) receive_window: i64,
    /// When the connection's receive window was last refilled.
    pub(super) window_updated: Instant,
    pub(super) has_settings: bool,

    pub(super) encoder: Encoder,
    pub(super) output: Output,
    /// Streams with something to send, in their turn.
    pub(super) queue: VecDeque<Slot>,
    /// Calls whose responses have not begun.
    pub(super) ready: Waiting,
    /// Calls that have not been polled yet.
    pub(super) unstarted: Waiting,
    pub(super) send_window: i64,
    /// Settings of the client.
    pub(super) initial_send_window: i64,

    /// Of the current turn.
    pub(super) now: Instant,
    /// No stream has an earlier deadline.
    pub(super) next_deadline: Option<Instant>,
    /// When the large requests and responses are checked for progress.
    pub(super) stall_check: Option<Instant>,
    /// A part of a large response was sent since the last such check.
    pub(super) has_sent_data: bool,
}

pub(super) struct Continued {
    pub(super) stream: u32,
    pub(super) is_last: bool,
    pub(super) block: Vec<u8>,
    pub(super) frames: usize,
}

/// The last header block that did not change the client's table: while that stays, the same block means the same.
pub(super) struct Recent<H> {
    pub(super) block: Vec<u8>,
    pub(super) table_changes: u64,
    pub(super) head: H,
    pub(super) announced: Option<u64>,
}

impl<S: Service> Connection<S> {
    /// `streams_max`: as the setting says; the largest number stands for no limit.
    /// A small `memory` gets small windows, so that many large requests can wait for it.
    pub(super) fn new(
        service: S,
        streams_max: u32,
        memory: Arc<MemoryBudget>,
        wakeups: &Arc<Wakeups>,
    ) -> Self {
        let stream_window = ((memory.limit() / 512) as i64).clamp(DEFAULT_WINDOW, STREAM_WINDOW);
        let mut output = Output::default();
        let mut settings = vec![
            (setting::INITIAL_WINDOW_SIZE, stream_window as u32),
            (setting::MAX_HEADER_LIST_SIZE, HEADER_LIST_BYTES_MAX as u32),
        ];
        if streams_max < u32::MAX {
            settings.push((setting::MAX_CONCURRENT_STREAMS, streams_max));
        }
        frame::push_settings(output.tail(), &settings);
        frame::push_window_update(output.tail(), 0, (CONNECTION_WINDOW - DEFAULT_WINDOW) as u32);
        Connection {
            service,
            memory,
            phase: Phase::Open,
            streams_max: streams_max.min(STREAMS_MAX) as usize,
            stream_window,
            streams: Streams::new(wakeups.clone()),
            last_stream: 0,
            ended_early: VecDeque::new(),
            decoder: Decoder::new(),
            fields: Fields::default(),
            continued: None,
            recent: None,
            receive_window: CONNECTION_WINDOW,
            window_updated: Instant::now(),
            has_settings: false,
            encoder: Encoder::new(),
            output,
            queue: VecDeque::new(),
            ready: Waiting::default(),
            unstarted: Waiting::default(),
            send_window: DEFAULT_WINDOW,
            initial_send_window: DEFAULT_WINDOW,
            now: Instant::now(),
            next_deadline: None,
            stall_check: None,
            has_sent_data: false,
        }
    }

    /// Takes as many whole frames as there are. Returns how many bytes they have.
    pub(super) fn receive(&mut self, input: &[u8]) -> usize {
        let mut rest = input;
        while self.phase != Phase::Closed {
            let Some(head) = rest.first_chunk().map(|bytes| frame::Head::parse(*bytes)) else {
                break;
            };
            if head.body_len > BODY_BYTES_MAX {
                self.fail(ErrorCode::FrameSize, "frame too large");
                break;
            }
            let Some(body) = rest.get(frame::HEAD_BYTES..frame::HEAD_BYTES + head.body_len) else {
                break;
            };
            rest = &rest[frame::HEAD_BYTES + head.body_len..];
            match self.receive_frame(&head, body) {
                Ok(()) => {}
                Err(Fault::Connection(code, reason)) => self.fail(code, reason),
                Err(Fault::Stream(stream, code)) => self.reset(stream, code),
            }
            if self.output.len() > UNREAD_BYTES_MAX + OUTPUT_BYTES_MAX {
                self.fail(ErrorCode::EnhanceYourCalm, "answers are not read");
            }
        }
        input.len() - rest.len()
    }

    /// Ends the connection because of a mistake of the client.
    fn fail(&mut self, code: ErrorCode, reason: &str) {
        frame::push_go_away(self.output.tail(), self.last_stream, code, reason);
        self.phase = Phase::Closed;
    }

    /// Ends a stream that the client still takes for open.
    pub(super) fn reset(&mut self, id: u32, code: ErrorCode) {
        frame::push_reset(self.output.tail(), id, code);
        if let Some(slot) = self.streams.find(id) {
            self.streams.remove(slot);
        }
        self.note_early_end(id);
    }

    pub(super) fn note_early_end(&mut self, id: u32) {
        if self.ended_early.len() == ENDED_EARLY_MAX {
            self.ended_early.pop_front();
        }
        self.ended_early.push_back(id);
    }

    pub(super) fn has_ended_early(&self, id: u32) -> bool {
        self.ended_early.contains(&id)
    }

    /// Begins to end the connection, in two steps as RFC 9113 (6.8) describes it, so that no request is refused that was
    /// already on its way.
    pub(super) fn announce_end(&mut self) {
        if self.phase == Phase::Open {
            self.phase = Phase::Announced;
            frame::push_go_away(self.output.tail(), STREAM_MAX, ErrorCode::NoError, "");
            frame::push(self.output.tail(), kind::PING, 0, 0, END_PING);
        }
    }

    /// Lets the open streams end, and no new ones begin.
    pub(super) fn drain(&mut self) {
        if self.phase == Phase::Announced {
            self.phase = Phase::Draining;
            frame::push_go_away(self.output.tail(), self.last_stream, ErrorCode::NoError, "");
        }
    }

    /// Gives a client up that does not answer.
    pub(super) fn abandon(&mut self) {
        self.phase = Phase::Closed;
        self.output = Output::default();
    }

    /// Whether nothing is left to do but to write the output.
    pub(super) fn is_over(&self) -> bool {
        match self.phase {
            Phase::Open | Phase::Announced => false,
            Phase::Draining => self.streams.len() == 0,
            Phase::Closed => true,
        }
    }

    pub(super) fn may_open_stream(&self) -> bool {
        self.streams.len() < self.streams_max
    }

    /// Streams that take memory, for the member's budget.
    pub(super) fn stream_slots(&self) -> usize {
        self.streams.capacity()
    }

    /// Starts the call of a stream whose request is there, or begins to be.
    pub(super) fn start_call(&mut self, slot: Slot, input: Input) {
        let Some(stream) = self.streams.get(slot) else { return };
        let (id, is_unary) = (stream.id, matches!(input, Input::Message(_)));
        stream.stage = Stage::Calling(self.service.call(&stream.head, input));
        if is_unary {
            self.start_in_turn(slot, id);
        } else {
            self.poll_stream(slot);
        }
    }

    /// Lets a stream go on that was woken.
    pub(super) fn poll_stream(&mut self, slot: Slot) {
        let Some((stream, waker)) = self.streams.with_waker(slot) else { return };
        match &mut stream.stage {
            Stage::Announced | Stage::Ready(_) | Stage::Early(_) | Stage::Answered => {}
            Stage::Receiving(_) => self.continue_message(slot),
            Stage::Calling(call) => {
                if let Poll::Ready(response) = call.as_mut().poll(&mut Context::from_waker(waker)) {
                    self.respond_in_turn(slot, response);
                }
                self.update_window(slot);
            }
            Stage::Responding(_) => {
                self.serve_requests(slot);
                self.limit_ending(slot);
                self.enqueue(slot);
            }
        }
    }

    /// The call ends when its client stops waiting, and not earlier: a client that gets the error before takes it for a
    /// failure. So the time counts from now, not from the beginning of a turn, which may have been long.
    pub(super) fn set_client_deadline(&mut self, slot: Slot, timeout: Option<Duration>) {
        if let Some(timeout) = timeout {
            self.now = self.now.max(Instant::now());
            self.set_deadline(slot, timeout);
        }
    }

    pub(super) fn set_deadline(&mut self, slot: Slot, timeout: Duration) {
        let Some(stream) = self.streams.get(slot) else { return };
        stream.deadline = self.now.checked_add(timeout);
        self.next_deadline = self.next_deadline.into_iter().chain(stream.deadline).min();
    }

    /// Ends the calls whose clients have stopped waiting.
    pub(super) fn expire(&mut self) {
        let Some(due) = self.next_deadline else { return };
        if self.now < due {
            return;
        }
        let now = self.now;
        self.next_deadline = None;
        let mut expired = Vec::new();
        for (slot, stream) in self.streams.iter_mut() {
            match stream.deadline {
                Some(deadline) if deadline <= now => expired.push(slot),
                Some(deadline) => {
                    let earliest = self.next_deadline.map_or(deadline, |next| next.min(deadline));
                    self.next_deadline = Some(earliest);
                }
                None => {}
            }
        }
        for slot in expired {
            self.exceed_deadline(slot);
        }
    }

    /// Borrows the buffers that a connection needs only while it works.
    pub(super) fn borrow_buffers(&mut self, output: &mut Vec<u8>, fields: &mut Fields) {
        self.output.borrow_buffer(output);
        self.fields = mem::take(fields);
    }

    pub(super) fn return_buffers(&mut self, output: &mut Vec<u8>, fields: &mut Fields) {
        self.output.return_buffer(output);
        *fields = mem::take(&mut self.fields);
    }
}

/// A request whose header fields are there.
pub(super) fn new_stream<H>(id: u32, head: H, send_window: i64, receive_window: i64) -> Stream<H> {
    Stream {
        id,
        head,
        stage: Stage::Announced,
        receive_window,
        send_window,
        is_received: false,
        is_queued: false,
        announced: None,
        deadline: None,
        incoming: None,
        unsent: None,
        is_blocked: false,
    }
}
