//! Frames of the client (RFC 9113, sections 5 and 6).

use std::task::{Context, Poll};
use std::time::Duration;

use super::connection::{
    CONNECTION_WINDOW, Connection, Continued, END_PING, Fault, HEADER_LIST_BYTES_MAX, Phase,
    Recent, new_stream,
};
use super::frame::{self, ErrorCode, Head, flag, kind, setting};
use super::request_body;
use super::request_fields::{self, check_trailers};
use super::service::{Input, Reading, Service};
use super::streams::Stage;
use super::wakeups::Slot;

/// Most frames of one header block. A limit in bytes alone would allow any number of empty ones.
const HEADER_FRAMES_MAX: usize = 1_000;
/// The largest window, and the largest setting for it.
const WINDOW_MAX: i64 = (1 << 31) - 1;
const FRAME_BYTES_MAX: u32 = (1 << 24) - 1;
/// Longer header blocks are not compared with later ones.
const RECENT_BLOCK_BYTES_MAX: usize = 256;
/// During an upload the window is refilled this often. The client's keepalive ping waits behind its
/// own data, so the update is its only sign that the member is alive.
const UPLOAD_UPDATE_INTERVAL: Duration = Duration::from_millis(500);
/// A smaller frame is a whole request, whose response is such a sign.
const UPLOAD_FRAME_BYTES_MIN: usize = 1 << 10;

type Outcome = Result<(), Fault>;

const fn protocol(reason: &'static str) -> Fault {
    Fault::Connection(ErrorCode::Protocol, reason)
}

const WRONG_LENGTH: Fault = Fault::Connection(ErrorCode::FrameSize, "wrong length of a frame");

impl<S: Service> Connection<S> {
    pub(super) fn receive_frame(&mut self, head: &Head, body: &[u8]) -> Outcome {
        if !self.has_settings && (head.kind != kind::SETTINGS || head.has(flag::ACK)) {
            return Err(protocol("the first frame must have the settings"));
        }
        if let Some(continued) = &self.continued
            && (head.kind != kind::CONTINUATION || head.stream != continued.stream)
        {
            return Err(protocol("a header block was interrupted"));
        }
        let is_of_connection = matches!(head.kind, kind::SETTINGS | kind::PING | kind::GOAWAY);
        let is_of_either = head.kind == kind::WINDOW_UPDATE || head.kind > kind::CONTINUATION;
        if !is_of_either && is_of_connection != (head.stream == 0) {
            return Err(protocol("a frame is on the wrong stream"));
        }
        match head.kind {
            kind::DATA => self.receive_data(head, body),
            kind::HEADERS => self.receive_headers(head, body),
            kind::PRIORITY => check_priority(head.stream, body),
            kind::RST_STREAM => self.receive_reset(head.stream, body),
            kind::SETTINGS => self.receive_settings(head, body),
            kind::PUSH_PROMISE => Err(protocol("clients push nothing")),
            kind::PING => self.receive_ping(head, body),
            kind::WINDOW_UPDATE => self.receive_window_update(head.stream, body),
            kind::CONTINUATION => self.continue_headers(head, body),
            // Unknown ones, and GOAWAY: the client ends its streams by itself.
            _ => Ok(()),
        }
    }

    fn receive_data(&mut self, head: &Head, body: &[u8]) -> Outcome {
        // Padding counts, and what is refused does as well.
        let len = body.len() as i64;
        self.receive_window -= len;
        if self.receive_window < 0 {
            let reason = "more data than the connection allows";
            return Err(Fault::Connection(ErrorCode::FlowControl, reason));
        }
        let is_upload = body.len() >= UPLOAD_FRAME_BYTES_MIN && !head.has(flag::END_STREAM);
        let is_due = is_upload && self.now >= self.window_updated + UPLOAD_UPDATE_INTERVAL;
        if is_due || self.receive_window < CONNECTION_WINDOW / 2 {
            self.window_updated = self.now;
            let increment = CONNECTION_WINDOW - self.receive_window;
            frame::push_window_update(self.output.tail(), 0, increment as u32);
            self.receive_window = CONNECTION_WINDOW;
        }
        let data = frame::without_padding(head, body).ok_or(protocol("more padding than data"))?;
        let id = head.stream;
        let Some(slot) = self.streams.find(id) else { return self.miss(id) };
        let Some(stream) = self.streams.get(slot) else { return Ok(()) };
        if stream.is_received {
            return Err(Fault::Stream(id, ErrorCode::StreamClosed));
        }
        stream.receive_window -= len;
        if stream.receive_window < 0 {
            return Err(Fault::Stream(id, ErrorCode::FlowControl));
        }
        stream.is_received = head.has(flag::END_STREAM);
        if let Some(announced) = &mut stream.announced {
            let left = announced.checked_sub(data.len() as u64);
            *announced = left.ok_or(Fault::Stream(id, ErrorCode::Protocol))?;
            if stream.is_received && *announced > 0 {
                return Err(Fault::Stream(id, ErrorCode::Protocol));
            }
        }
        if let Stage::Answered = stream.stage {
            self.end_answered(slot);
            return Ok(());
        }
        if let Some(incoming) = &stream.incoming {
            incoming.push(data);
            if stream.is_received {
                incoming.end();
                self.respond_early(slot);
            } else {
                self.update_window(slot);
            }
            return Ok(());
        }
        self.receive_message(slot, data);
        Ok(())
    }

    /// Takes a part of the only message of a call, and starts the call when it is whole.
    fn receive_message(&mut self, slot: Slot, data: &[u8]) {
        let Some(stream) = self.streams.get(slot) else { return };
        if let Stage::Announced = stream.stage {
            if stream.is_received
                && let Some(message) = self.service.whole_message(data)
            {
                self.start_call(slot, Input::Message(Ok(message)));
                return;
            }
            let collected = self.service.collect_message(&stream.head);
            stream.stage =
                Stage::Receiving(Box::new(collected.with_window(self.stream_window as usize)));
        }
        // The rest after a refusal.
        let Stage::Receiving(message) = &mut stream.stage else { return };
        match message.push(data) {
            Ok(()) => self.continue_message(slot),
            Err(error) => self.start_call(slot, Input::Message(Err(error))),
        }
    }

    /// Once a message has its memory, asks for its rest or starts its call.
    pub(super) fn continue_message(&mut self, slot: Slot) {
        let Some((stream, waker)) = self.streams.with_waker(slot) else { return };
        let Stage::Receiving(message) = &mut stream.stage else { return };
        let outcome = match message.poll_memory(&mut Context::from_waker(waker)) {
            Poll::Pending => return,
            Poll::Ready(Err(error)) => Err(error),
            Poll::Ready(Ok(())) if stream.is_received => message.finish(),
            Poll::Ready(Ok(())) => {
                let missing = (message.missing_bytes() as i64).min(CONNECTION_WINDOW);
                if stream.receive_window < missing.max(self.stream_window / 2) {
                    let increment = missing + self.stream_window - stream.receive_window;
                    stream.receive_window += increment;
                    frame::push_window_update(self.output.tail(), stream.id, increment as u32);
                }
                self.schedule_stall_check();
                return;
            }
        };
        self.start_call(slot, Input::Message(outcome));
    }

    /// Forgets a stream whose request has ended after its response.
    fn end_answered(&mut self, slot: Slot) {
        if self.streams.get(slot).is_some_and(|stream| stream.is_received) {
            self.streams.remove(slot);
        }
    }

    /// Tells the client about the room that its call has made by reading.
    pub(super) fn update_window(&mut self, slot: Slot) {
        let Some(stream) = self.streams.get(slot) else { return };
        let Some(incoming) = &stream.incoming else { return };
        if !stream.is_received
            && let Some(read) = incoming.take_read(self.stream_window as usize / 2)
        {
            stream.receive_window += read as i64;
            frame::push_window_update(self.output.tail(), stream.id, read as u32);
        }
    }

    /// A frame for a stream that is not open.
    fn miss(&self, id: u32) -> Outcome {
        if id > self.last_stream && self.phase == Phase::Open {
            return Err(protocol("a stream was not opened"));
        }
        if id > self.last_stream || self.has_ended_early(id) {
            return Ok(());
        }
        Err(Fault::Stream(id, ErrorCode::StreamClosed))
    }

    fn receive_headers(&mut self, head: &Head, body: &[u8]) -> Outcome {
        let mut block =
            frame::without_padding(head, body).ok_or(protocol("more padding than fields"))?;
        if head.has(flag::PRIORITY) {
            let (priority, rest) = block.split_at_checked(5).ok_or(WRONG_LENGTH)?;
            block = rest;
            if check_priority(head.stream, priority).is_err() {
                return Err(protocol("a stream depends on itself"));
            }
        }
        let is_last = head.has(flag::END_STREAM);
        if head.has(flag::END_HEADERS) {
            return self.receive_block(head.stream, is_last, block);
        }
        let continued = Continued { stream: head.stream, is_last, block: block.into(), frames: 1 };
        self.continued = Some(Box::new(continued));
        Ok(())
    }

    fn continue_headers(&mut self, head: &Head, body: &[u8]) -> Outcome {
        let Some(mut continued) = self.continued.take() else {
            return Err(protocol("there are no header fields to continue"));
        };
        continued.frames += 1;
        continued.block.extend_from_slice(body);
        if continued.frames > HEADER_FRAMES_MAX || continued.block.len() > HEADER_LIST_BYTES_MAX {
            return Err(Fault::Connection(ErrorCode::EnhanceYourCalm, "header fields without end"));
        }
        if head.has(flag::END_HEADERS) {
            return self.receive_block(continued.stream, continued.is_last, &continued.block);
        }
        self.continued = Some(continued);
        Ok(())
    }

    /// Takes a whole header block: a new request, or the trailers of one.
    fn receive_block(&mut self, id: u32, is_last: bool, block: &[u8]) -> Outcome {
        if id.is_multiple_of(2) {
            return Err(protocol("streams of clients have odd numbers"));
        }
        if id <= self.last_stream {
            self.unpack(block)?;
            return self.receive_trailers(id, is_last);
        }
        let recent = self.recent.as_ref().filter(|recent| {
            recent.table_changes == self.decoder.changes() && recent.block == block
        });
        let (head, announced) = if let Some(recent) = recent {
            (recent.head.clone(), recent.announced)
        } else {
            let table_changes = self.decoder.changes();
            self.unpack(block)?;
            let is_too_large = self.fields.list_bytes() > HEADER_LIST_BYTES_MAX;
            let announced = match request_fields::check(&self.fields) {
                Ok(announced) if !is_too_large => announced,
                _ if self.phase != Phase::Open => return Ok(()),
                outcome => {
                    self.last_stream = id;
                    let code = if outcome.is_err() {
                        ErrorCode::Protocol
                    } else {
                        ErrorCode::EnhanceYourCalm
                    };
                    return Err(Fault::Stream(id, code));
                }
            };
            let head = self.service.head(&self.fields);
            if table_changes == self.decoder.changes() && block.len() <= RECENT_BLOCK_BYTES_MAX {
                let (block, head) = (block.to_vec(), head.clone());
                self.recent = Some(Box::new(Recent { block, table_changes, head, announced }));
            }
            (head, announced)
        };
        // The client has received our GOAWAY, and will send the request elsewhere.
        if !matches!(self.phase, Phase::Open | Phase::Announced) {
            return Ok(());
        }
        self.last_stream = id;
        if !self.may_open_stream() {
            return Err(Fault::Stream(id, ErrorCode::RefusedStream));
        }
        let mut stream = new_stream(id, head, self.initial_send_window, self.stream_window);
        stream.announced = announced;
        stream.is_received = is_last;
        let timeout = self.service.timeout(&stream.head);
        match self.service.reading(&stream.head) {
            Reading::Message => {
                let slot = self.streams.insert(stream);
                self.set_client_deadline(slot, timeout);
                if is_last {
                    self.receive_message(slot, &[]);
                }
            }
            Reading::Stream => {
                let (incoming, body) = request_body::channel();
                if is_last {
                    incoming.end();
                }
                stream.incoming = Some(incoming);
                let slot = self.streams.insert(stream);
                self.set_client_deadline(slot, timeout);
                self.start_call(slot, Input::Stream(body));
            }
        }
        Ok(())
    }

    fn unpack(&mut self, block: &[u8]) -> Outcome {
        self.fields.clear();
        let unpacked = self.decoder.decode(block, &mut self.fields, HEADER_LIST_BYTES_MAX);
        unpacked.map_err(|_| Fault::Connection(ErrorCode::Compression, "invalid header fields"))
    }

    fn receive_trailers(&mut self, id: u32, is_last: bool) -> Outcome {
        let Some(slot) = self.streams.find(id) else {
            return match self.miss(id) {
                Err(_) => {
                    let reason = "header fields on a closed stream";
                    Err(Fault::Connection(ErrorCode::StreamClosed, reason))
                }
                Ok(()) => Ok(()),
            };
        };
        let Some(stream) = self.streams.get(slot) else { return Ok(()) };
        if stream.is_received {
            return Err(Fault::Stream(id, ErrorCode::StreamClosed));
        }
        let is_incomplete = stream.announced.is_some_and(|announced| announced > 0);
        if !is_last || is_incomplete || !check_trailers(&self.fields) {
            return Err(Fault::Stream(id, ErrorCode::Protocol));
        }
        stream.is_received = true;
        if let Stage::Answered = stream.stage {
            self.end_answered(slot);
            return Ok(());
        }
        if let Some(incoming) = &stream.incoming {
            incoming.end();
            self.respond_early(slot);
            return Ok(());
        }
        self.receive_message(slot, &[]);
        Ok(())
    }

    fn receive_reset(&mut self, id: u32, body: &[u8]) -> Outcome {
        if body.len() != 4 {
            return Err(WRONG_LENGTH);
        }
        if id > self.last_stream && self.phase == Phase::Open {
            return Err(protocol("a stream was not opened"));
        }
        if let Some(slot) = self.streams.find(id) {
            self.streams.remove(slot);
        }
        Ok(())
    }

    fn receive_settings(&mut self, head: &Head, body: &[u8]) -> Outcome {
        if head.has(flag::ACK) {
            return if body.is_empty() { Ok(()) } else { Err(WRONG_LENGTH) };
        }
        let (settings, rest) = body.as_chunks::<6>();
        if !rest.is_empty() {
            return Err(WRONG_LENGTH);
        }
        for [a, b, value @ ..] in settings {
            let value = u32::from_be_bytes(*value);
            match u16::from_be_bytes([*a, *b]) {
                setting::HEADER_TABLE_SIZE => self.encoder.set_table_size(value),
                setting::ENABLE_PUSH if value > 1 => return Err(protocol("invalid setting")),
                setting::INITIAL_WINDOW_SIZE => self.set_initial_window(i64::from(value))?,
                setting::MAX_FRAME_SIZE
                    if !(frame::BODY_BYTES_MAX as u32..=FRAME_BYTES_MAX).contains(&value) =>
                {
                    return Err(protocol("invalid setting"));
                }
                _ => {}
            }
        }
        self.has_settings = true;
        frame::push(self.output.tail(), kind::SETTINGS, flag::ACK, 0, &[]);
        Ok(())
    }

    /// The new size counts for open streams, too.
    fn set_initial_window(&mut self, bytes: i64) -> Outcome {
        const TOO_LARGE: Fault = Fault::Connection(ErrorCode::FlowControl, "window too large");
        if bytes > WINDOW_MAX {
            return Err(TOO_LARGE);
        }
        let change = bytes - self.initial_send_window;
        self.initial_send_window = bytes;
        let mut sendable = Vec::new();
        for (slot, stream) in self.streams.iter_mut() {
            stream.send_window += change;
            if stream.send_window > WINDOW_MAX {
                return Err(TOO_LARGE);
            }
            sendable.push(slot);
        }
        for slot in sendable {
            self.enqueue(slot);
        }
        Ok(())
    }

    fn receive_ping(&mut self, head: &Head, body: &[u8]) -> Outcome {
        if body.len() != 8 {
            return Err(WRONG_LENGTH);
        }
        if !head.has(flag::ACK) {
            frame::push(self.output.tail(), kind::PING, flag::ACK, 0, body);
        } else if body == END_PING {
            self.drain();
        }
        Ok(())
    }

    fn receive_window_update(&mut self, id: u32, body: &[u8]) -> Outcome {
        let added = u32::from_be_bytes(*<&[u8; 4]>::try_from(body).map_err(|_| WRONG_LENGTH)?);
        let added = i64::from(added) & WINDOW_MAX;
        if id == 0 {
            self.send_window += added;
            if added == 0 {
                return Err(protocol("a window grows by nothing"));
            }
            if self.send_window > WINDOW_MAX {
                return Err(Fault::Connection(ErrorCode::FlowControl, "window too large"));
            }
            return Ok(());
        }
        let Some(slot) = self.streams.find(id) else {
            // Clients may still announce room for a response that they have got.
            return if id > self.last_stream { self.miss(id) } else { Ok(()) };
        };
        let Some(stream) = self.streams.get(slot) else { return Ok(()) };
        stream.send_window += added;
        if added == 0 {
            return Err(Fault::Stream(id, ErrorCode::Protocol));
        }
        if stream.send_window > WINDOW_MAX {
            return Err(Fault::Stream(id, ErrorCode::FlowControl));
        }
        self.enqueue(slot);
        Ok(())
    }
}

/// Priorities are not followed, but have to be valid.
fn check_priority(id: u32, body: &[u8]) -> Outcome {
    let [parent @ .., _weight] = body else { return Err(Fault::Stream(id, ErrorCode::FrameSize)) };
    let Ok(parent) = <[u8; 4]>::try_from(parent) else {
        return Err(Fault::Stream(id, ErrorCode::FrameSize));
    };
    if u32::from_be_bytes(parent) & !(1 << 31) == id {
        return Err(Fault::Stream(id, ErrorCode::Protocol));
    }
    Ok(())
}
