//! State of a connection between its bytes in and its bytes out, without a socket.
//!
//! Invariants
//! - a stream is in the table from its header fields until its call has taken the outcome, or was dropped;
//! - each header block of the server is unpacked, also those of streams that are gone, or else later ones mean other fields.

mod activity;

use std::collections::{HashMap, VecDeque};
use std::hash::BuildHasherDefault;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use bytes::{Buf, Bytes};
use retcd_api::http2::frame::{
    self, BODY_BYTES_MAX, ErrorCode, HEAD_BYTES, Head, flag, kind, setting,
};
use retcd_api::http2::hpack::{Decoder, Fields};
use tokio::sync::Notify;

pub(super) use self::activity::Activity;
use self::activity::Monitored;
use super::fields::{self, Encoder};
use super::incoming::Incoming;
use super::request::Request;
use super::stream::{STREAM_WINDOW, Stream, StreamHasher};
use crate::connect_failure::ConnectFailureKind;
use crate::connection::end::{End, Reply};
use crate::error::{Failure, http_error, internal};

/// Room that each end has at first, by the protocol's default.
const DEFAULT_WINDOW: i64 = 65_535;
/// Room for all responses. What arrives is announced as read at once, so that no slow reader holds up others.
const CONNECTION_WINDOW: i64 = 64 << 20;
const WINDOW_MAX: i64 = (1 << 31) - 1;
const STREAM_ID_MAX: u32 = (1 << 31) - 1;
/// Size of the header fields of a response.
const HEADER_LIST_BYTES_MAX: usize = 1 << 20;

/// What opening a stream has come to.
pub(super) enum Opened {
    Stream(u32),
    /// There are as many as the server allows.
    Full,
    Closed(Failure),
}

#[derive(Debug)]
pub(super) struct State {
    /// Frames that wait for the socket.
    output: Vec<u8>,
    /// How many bytes were output before.
    taken: u64,
    driver: Option<Waker>,
    /// The driver waits to be woken for output.
    is_asleep: bool,

    streams: HashMap<u32, Stream, BuildHasherDefault<StreamHasher>>,
    next_id: u32,
    streams_max: usize,
    /// Notifies a call that waits for a stream when one has ended, and all of them when they have to check again.
    room: Arc<Notify>,
    /// Streams whose messages wait for a larger window: each that has something unsent, once.
    blocked: VecDeque<u32>,
    encoder: Encoder,
    send_window: i64,
    initial_send_window: i64,

    decoder: Decoder,
    fields: Fields,
    /// A header block that comes in several frames: its stream, whether it ends that, and the beginning.
    continued: Option<(u32, bool, Vec<u8>)>,
    receive_window: i64,
    has_settings: bool,
    /// Those who wait for the server's settings.
    unsettled: Vec<Waker>,

    /// No new calls will come.
    is_abandoned: bool,
    phase: Phase,
    pub(super) monitored: Monitored,
}

#[derive(Debug)]
enum Phase {
    Open,
    /// The server takes no new streams.
    Draining,
    Over(End),
}

impl State {
    pub(super) fn new(is_encrypted: bool, authority: &str) -> Self {
        let mut output = frame::PREFACE.to_vec();
        let settings =
            [(setting::ENABLE_PUSH, 0), (setting::INITIAL_WINDOW_SIZE, STREAM_WINDOW as u32)];
        frame::push_settings(&mut output, &settings);
        frame::push_window_update(&mut output, 0, (CONNECTION_WINDOW - DEFAULT_WINDOW) as u32);
        State {
            output,
            taken: 0,
            driver: None,
            is_asleep: false,
            streams: HashMap::default(),
            next_id: 1,
            streams_max: usize::MAX,
            room: Arc::default(),
            blocked: VecDeque::new(),
            encoder: Encoder::new(is_encrypted, authority),
            send_window: DEFAULT_WINDOW,
            initial_send_window: DEFAULT_WINDOW,
            decoder: Decoder::new(),
            fields: Fields::default(),
            continued: None,
            receive_window: CONNECTION_WINDOW,
            has_settings: false,
            unsettled: Vec::new(),
            is_abandoned: false,
            phase: Phase::Open,
            monitored: Monitored::default(),
        }
    }

    // ---- for calls ----

    /// Whether new calls can begin here.
    pub(super) fn is_open(&self) -> bool {
        matches!(self.phase, Phase::Open) && self.next_id < STREAM_ID_MAX
    }

    /// Whether the server has shown that it speaks HTTP/2; before, `waker` is woken when it does, or when the connection
    /// ends.
    pub(super) fn poll_settled(&mut self, waker: &Waker) -> Poll<Result<(), End>> {
        if let Phase::Over(end) = &self.phase {
            return Poll::Ready(Err(end.clone()));
        }
        if self.has_settings {
            return Poll::Ready(Ok(()));
        }
        self.unsettled.push(waker.clone());
        Poll::Pending
    }

    pub(super) fn abandon(&mut self) {
        self.is_abandoned = true;
        self.wake_driver();
    }

    pub(super) fn room(&self) -> Arc<Notify> {
        self.room.clone()
    }

    /// Begins a call, if there is room for it.
    pub(super) fn open(&mut self, request: &Request<'_>) -> Opened {
        if !self.is_open() {
            return Opened::Closed(Failure::Unsent(self.close_reason()));
        }
        if self.streams.len() >= self.streams_max {
            return Opened::Full;
        }
        let id = self.next_id;
        self.next_id += 2;
        self.monitored.on_open.take().into_iter().for_each(Waker::wake);
        if !self.is_open() {
            self.monitored.on_close.take().into_iter().for_each(Waker::wake);
        }
        let started = self.taken + self.output.len() as u64;
        let size = request.message.size();
        let is_bare = size == 0 && request.is_complete;
        let flags = if is_bare { flag::END_STREAM } else { 0 };
        frame::push_block(&mut self.output, id, flags, |block| {
            self.encoder.request(block, request.path, request.metadata);
        });
        let mut stream = Stream {
            started,
            waker: None,
            unsent: Bytes::new(),
            is_complete: request.is_complete,
            is_closed: is_bare,
            send_window: self.initial_send_window,
            receive_window: STREAM_WINDOW,
            has_head: false,
            failover: request.failover,
            incoming: Incoming::new(request.reading),
            outcome: None,
        };
        let window = stream.send_window.min(self.send_window);
        if size > 0 && size <= BODY_BYTES_MAX && size as i64 <= window {
            let flags = if request.is_complete { flag::END_STREAM } else { 0 };
            self.output.extend_from_slice(&frame::head(size, kind::DATA, flags, id));
            request.message.write(&mut self.output);
            stream.is_closed = request.is_complete;
            stream.send_window -= size as i64;
            self.send_window -= size as i64;
        } else if size > 0 {
            let mut message = Vec::with_capacity(size);
            request.message.write(&mut message);
            stream.unsent = message.into();
        }
        let is_unsent = !stream.unsent.is_empty();
        self.streams.insert(id, stream);
        if is_unsent {
            self.send(id);
        }
        self.wake_driver();
        Opened::Stream(id)
    }

    /// Adds messages to a request that is not complete. Nobody waits for them to be sent.
    pub(super) fn add(&mut self, id: u32, write: impl FnOnce(&mut Vec<u8>)) {
        let Some(stream) = self.streams.get_mut(&id) else { return };
        if stream.outcome.is_some() {
            return;
        }
        let is_blocked = !stream.unsent.is_empty();
        let mut messages = Vec::from(std::mem::take(&mut stream.unsent));
        write(&mut messages);
        stream.unsent = messages.into();
        if !is_blocked {
            self.send(id);
            self.wake_driver();
        }
    }

    /// Sends as much of a request as the windows allow.
    fn send(&mut self, id: u32) {
        let Some(stream) = self.streams.get_mut(&id) else { return };
        while !stream.unsent.is_empty() {
            let window = stream.send_window.min(self.send_window);
            if window <= 0 {
                self.blocked.push_back(id);
                return;
            }
            let len = stream.unsent.len().min(BODY_BYTES_MAX).min(window as usize);
            let is_last = stream.is_complete && len == stream.unsent.len();
            let flags = if is_last { flag::END_STREAM } else { 0 };
            frame::push(&mut self.output, kind::DATA, flags, id, &stream.unsent[..len]);
            stream.unsent.advance(len);
            stream.is_closed = is_last;
            stream.send_window -= len as i64;
            self.send_window -= len as i64;
        }
    }

    /// Waits until the server has begun to answer.
    pub(super) fn poll_head(
        &mut self,
        id: u32,
        context: &mut Context<'_>,
    ) -> Poll<Result<(), Failure>> {
        let stream = self.streams.get_mut(&id).expect("a call owns its stream");
        match &stream.outcome {
            _ if stream.has_head => Poll::Ready(Ok(())),
            Some(outcome) => Poll::Ready(outcome.clone()),
            None => stream.wait(context),
        }
    }

    /// The next message; `None` after the last one.
    pub(super) fn poll_message(
        &mut self,
        id: u32,
        context: &mut Context<'_>,
    ) -> Poll<Result<Option<Bytes>, Failure>> {
        let stream = self.streams.get_mut(&id).expect("a call owns its stream");
        if let Some(message) = stream.incoming.pop() {
            if stream.announce_room(id, &mut self.output) {
                self.wake_driver();
            }
            return Poll::Ready(Ok(Some(message)));
        }
        match &stream.outcome {
            Some(outcome) => Poll::Ready(outcome.clone().map(|()| None)),
            None => stream.wait(context),
        }
    }

    /// The only message of a call that has ended, whose stream is gone then.
    pub(super) fn poll_end(
        &mut self,
        id: u32,
        context: &mut Context<'_>,
    ) -> Poll<Result<Bytes, Failure>> {
        let stream = self.streams.get_mut(&id).expect("a call owns its stream");
        let Some(outcome) = stream.outcome.clone() else { return stream.wait(context) };
        let (first, second) = (stream.incoming.pop(), stream.incoming.pop());
        self.remove(id);
        Poll::Ready(outcome.and_then(|()| match (first, second) {
            (Some(message), None) => Ok(message),
            (None, _) => Err(internal("the answer has no message")),
            (Some(_), Some(_)) => Err(internal("the answer has several messages")),
        }))
    }

    /// Forgets a call, which is cancelled if it has not ended.
    pub(super) fn remove(&mut self, id: u32) {
        let Some(stream) = self.streams.remove(&id) else { return };
        self.monitored.has_abandoned |= stream.is_unanswered();
        if !stream.is_over() && !matches!(self.phase, Phase::Over(_)) {
            frame::push_reset(&mut self.output, id, ErrorCode::Cancel);
            self.wake_driver();
        } else if self.is_over() {
            self.wake_driver();
        }
        // Nobody ever waits for a limit above all ids.
        if self.streams_max < STREAM_ID_MAX as usize {
            self.room.notify_one();
        }
    }

    // ---- for the driver ----

    fn wake_driver(&mut self) {
        if std::mem::take(&mut self.is_asleep)
            && let Some(driver) = &self.driver
        {
            driver.wake_by_ref();
        }
    }

    /// Moves the output into `buffer`, which is empty. Without output, `waker` is woken when there is some.
    pub(super) fn take_output(&mut self, buffer: &mut Vec<u8>, waker: &Waker) -> bool {
        if self.output.is_empty() {
            if !self.driver.as_ref().is_some_and(|driver| driver.will_wake(waker)) {
                self.driver = Some(waker.clone());
            }
            self.is_asleep = true;
            return false;
        }
        self.taken += self.output.len() as u64;
        std::mem::swap(&mut self.output, buffer);
        true
    }

    /// Whether the connection is of no more use.
    pub(super) fn is_over(&self) -> bool {
        self.streams.is_empty() && (self.is_abandoned || matches!(self.phase, Phase::Draining))
    }

    pub(super) fn has_calls(&self) -> bool {
        !self.streams.is_empty()
    }

    pub(super) fn ping(&mut self) {
        frame::push(&mut self.output, kind::PING, 0, 0, &[0; 8]);
    }

    /// Ends all calls. The first `written` bytes of output have left this process.
    pub(super) fn end(&mut self, end: End, written: u64, woken: &mut Vec<Waker>) {
        for stream in self.streams.values_mut() {
            let reason = || end.reason.clone();
            stream.finish(
                Err(if end.reply == Reply::Foreign || stream.started >= written {
                    Failure::Unsent(reason())
                } else {
                    Failure::Lost(reason())
                }),
                woken,
            );
        }
        woken.append(&mut self.unsettled);
        self.room.notify_waiters();
        woken.extend(self.monitored.on_close.take());
        if !matches!(self.phase, Phase::Over(_)) {
            self.phase = Phase::Over(end);
        }
    }

    /// The end of a connection that the server has closed, with what is left of its input.
    pub(super) fn closed_by_server(&self, rest: &[u8]) -> End {
        if self.has_settings || rest.is_empty() {
            End { reply: Reply::Closed, ..End::new("EOF") }
        } else {
            foreign(rest)
        }
    }

    /// Takes as many whole frames as there are. Returns how many bytes they have.
    pub(super) fn receive(&mut self, input: &[u8], woken: &mut Vec<Waker>) -> Result<usize, End> {
        let mut rest = input;
        while let Some(head) = rest.first_chunk().map(|bytes| Head::parse(*bytes)) {
            if !self.has_settings && (head.kind != kind::SETTINGS || head.has(flag::ACK)) {
                return Err(foreign(input));
            }
            if head.body_len > BODY_BYTES_MAX {
                return Err(End::new("a frame is too large"));
            }
            let whole = rest.split_at_checked(HEAD_BYTES + head.body_len);
            let Some((whole, others)) = whole else { break };
            self.receive_frame(&head, &whole[HEAD_BYTES..], woken)?;
            rest = others;
        }
        Ok(input.len() - rest.len())
    }

    fn receive_frame(
        &mut self,
        head: &Head,
        body: &[u8],
        woken: &mut Vec<Waker>,
    ) -> Result<(), End> {
        if self.continued.is_some() && head.kind != kind::CONTINUATION {
            return Err(End::new("a header block was interrupted"));
        }
        match head.kind {
            kind::DATA => self.receive_data(head, body, woken),
            kind::HEADERS => {
                let block =
                    frame::without_padding(head, body).ok_or_else(|| End::new(BAD_PADDING))?;
                let priority = if head.has(flag::PRIORITY) { 5 } else { 0 };
                let block = block.get(priority..).ok_or_else(|| End::new(BAD_LENGTH))?;
                self.receive_fields(head, head.has(flag::END_STREAM), block, woken)
            }
            kind::CONTINUATION => match self.continued.take() {
                Some((stream, is_last, mut block)) if stream == head.stream => {
                    block.extend_from_slice(body);
                    self.receive_fields(head, is_last, &block, woken)
                }
                Some(_) | None => Err(End::new("there are no header fields to continue")),
            },
            kind::RST_STREAM => {
                let code = number(body)?;
                if let Some(stream) = self.streams.get_mut(&head.stream) {
                    stream.is_closed = true;
                    stream.finish(Err(reset(code)), woken);
                }
                Ok(())
            }
            kind::SETTINGS if !head.has(flag::ACK) => self.receive_settings(body, woken),
            kind::PING if !head.has(flag::ACK) => {
                frame::push(&mut self.output, kind::PING, flag::ACK, 0, body);
                Ok(())
            }
            kind::GOAWAY => self.receive_go_away(body, woken),
            kind::WINDOW_UPDATE => self.receive_window_update(head.stream, number(body)?),
            kind::PUSH_PROMISE => Err(End::new("the server pushes what nobody wants")),
            _ => Ok(()),
        }
    }

    fn receive_data(
        &mut self,
        head: &Head,
        body: &[u8],
        woken: &mut Vec<Waker>,
    ) -> Result<(), End> {
        self.monitored.received_bytes += body.len() as u64;
        self.receive_window -= body.len() as i64;
        if self.receive_window < CONNECTION_WINDOW / 2 {
            let room = CONNECTION_WINDOW - self.receive_window;
            frame::push_window_update(&mut self.output, 0, room as u32);
            self.receive_window = CONNECTION_WINDOW;
        }
        let data = frame::without_padding(head, body).ok_or_else(|| End::new(BAD_PADDING))?;
        // A call that was dropped may still get some.
        let Some(stream) = self.streams.get_mut(&head.stream) else { return Ok(()) };
        if stream.outcome.is_some() {
            return Ok(());
        }
        stream.receive_window -= body.len() as i64;
        let outcome = if !stream.has_head {
            Err(internal("the answer has data before its header fields"))
        } else if stream.receive_window < 0 {
            Err(internal("the answer is longer than the window"))
        } else {
            stream.incoming.push(data)
        };
        if let Err(failure) = outcome {
            frame::push_reset(&mut self.output, head.stream, ErrorCode::Cancel);
            stream.is_closed = true;
            stream.finish(Err(failure), woken);
        } else if head.has(flag::END_STREAM) {
            stream.finish(Err(no_trailers()), woken);
        } else {
            stream.announce_room(head.stream, &mut self.output);
            if stream.incoming.is_read_early() {
                woken.extend(stream.waker.take());
            }
        }
        Ok(())
    }

    /// Takes a part of a header block, and all of it once that is there.
    fn receive_fields(
        &mut self,
        head: &Head,
        is_last: bool,
        block: &[u8],
        woken: &mut Vec<Waker>,
    ) -> Result<(), End> {
        if !head.has(flag::END_HEADERS) {
            if block.len() > HEADER_LIST_BYTES_MAX {
                return Err(End::new("header fields without end"));
            }
            self.continued = Some((head.stream, is_last, block.to_vec()));
            return Ok(());
        }
        self.fields.clear();
        let unpacked = self.decoder.decode(block, &mut self.fields, HEADER_LIST_BYTES_MAX);
        unpacked.map_err(|_| End::new("invalid header fields"))?;
        let Some(stream) = self.streams.get_mut(&head.stream) else { return Ok(()) };
        let status = fields::http_status(&self.fields);
        if status.is_some_and(|status| (100..200).contains(&status)) {
            return Ok(());
        }
        let outcome = match fields::outcome(&self.fields) {
            Some(Ok(())) if stream.incoming.is_cut() => Err(internal("the answer breaks off")),
            Some(outcome) => outcome,
            None if stream.has_head => Err(no_trailers()),
            None if status != Some(200) => Err(Failure::Answered(http_error(status))),
            None if is_last => Err(no_trailers()),
            None => {
                stream.has_head = true;
                if stream.incoming.is_read_early() {
                    woken.extend(stream.waker.take());
                }
                return Ok(());
            }
        };
        stream.finish(outcome, woken);
        Ok(())
    }

    fn receive_settings(&mut self, body: &[u8], woken: &mut Vec<Waker>) -> Result<(), End> {
        for entry in body.chunks(6) {
            let [a, b, value @ ..] = entry else { return Err(End::new(BAD_LENGTH)) };
            let value = number(value)?;
            match u16::from_be_bytes([*a, *b]) {
                setting::HEADER_TABLE_SIZE => self.encoder.set_table_size(value),
                setting::MAX_CONCURRENT_STREAMS => self.streams_max = value as usize,
                setting::INITIAL_WINDOW_SIZE => {
                    // The new size counts for open streams, too.
                    let change = i64::from(value) - self.initial_send_window;
                    self.initial_send_window = i64::from(value);
                    self.streams.values_mut().for_each(|stream| stream.send_window += change);
                    self.send_blocked();
                }
                _ => {}
            }
        }
        frame::push(&mut self.output, kind::SETTINGS, flag::ACK, 0, &[]);
        self.has_settings = true;
        woken.append(&mut self.unsettled);
        self.room.notify_waiters();
        Ok(())
    }

    fn receive_go_away(&mut self, body: &[u8], woken: &mut Vec<Waker>) -> Result<(), End> {
        let (last, rest) = body.split_at_checked(4).ok_or_else(|| End::new(BAD_LENGTH))?;
        let last = number(last)? & STREAM_ID_MAX;
        let reason = rest.get(4..).map_or_default(String::from_utf8_lossy);
        self.phase = Phase::Draining;
        woken.extend(self.monitored.on_close.take());
        for (id, stream) in &mut self.streams {
            // The server promises that it has not looked at these.
            if *id > last {
                let text = format!("the server is closing {reason}");
                stream.finish(Err(Failure::Unsent(text.trim_end().to_owned())), woken);
            }
        }
        self.room.notify_waiters();
        Ok(())
    }

    fn receive_window_update(&mut self, id: u32, added: u32) -> Result<(), End> {
        let added = i64::from(added) & WINDOW_MAX;
        if id == 0 {
            self.send_window += added;
            if self.send_window > WINDOW_MAX {
                return Err(End::new("a window is too large"));
            }
        } else if let Some(stream) = self.streams.get_mut(&id) {
            stream.send_window += added;
        }
        self.send_blocked();
        Ok(())
    }

    /// Sends what waits, each stream once, for as long as the connection has room.
    fn send_blocked(&mut self) {
        for _ in 0..self.blocked.len() {
            if self.send_window <= 0 {
                return;
            }
            let Some(id) = self.blocked.pop_front() else { return };
            self.send(id);
        }
    }
}

const BAD_LENGTH: &str = "a frame has the wrong length";
const BAD_PADDING: &str = "a frame has more padding than body";

fn number(body: &[u8]) -> Result<u32, End> {
    body.try_into().map(u32::from_be_bytes).map_err(|_| End::new(BAD_LENGTH))
}

fn reset(code: u32) -> Failure {
    if code == ErrorCode::RefusedStream as u32 {
        return Failure::Unsent("the server has refused the stream".to_owned());
    }
    Failure::Lost(format!("stream terminated by RST_STREAM with error code {code}"))
}

/// An etcd member with TLS ends all calls in this way when it stops, so the response is lost.
fn no_trailers() -> Failure {
    Failure::Lost("server closed the stream without sending trailers".to_owned())
}

/// The end of a connection to something else than an HTTP/2 server.
fn foreign(input: &[u8]) -> End {
    let end = if input.starts_with(b"HTTP/") {
        End::new("the server speaks HTTP/1")
    } else if matches!(input, [0x15, 3, ..]) {
        End::of_kind(ConnectFailureKind::ServerWantsTls, "the server wants TLS")
    } else {
        End::new("the server does not speak HTTP/2")
    };
    End { reply: Reply::Foreign, ..end }
}
