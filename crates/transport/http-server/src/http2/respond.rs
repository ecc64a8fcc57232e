//! Responses: header fields, data as the client's windows allow, trailers.
//!
//! Streams with something to send wait in a queue. Each sends one frame at its turn, so a large response does not hold up
//! small ones. The next part of a large response is made only when the socket has taken the one before.

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{BufMut, Bytes};
use http_body::Body as _;
use retcd_api::error::RpcError;

use super::connection::{Connection, Phase};
use super::frame::{self, BODY_BYTES_MAX, ErrorCode, flag, kind};
use super::service::{Response, Service};
use super::streams::{Responding, Stage};
use super::wakeups::Slot;
use crate::grpc::{Body, MessageLengths};
use crate::memory_budget::SMALL_BYTES;

/// How long a request may take to end after its response is complete. Some clients take it for a failure when they are asked
/// at once to send no more. A whole response other than gRPC waits until then itself.
const REQUEST_END_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a client may take to read the output that precedes a stream's error. At 64 KiB/s that
/// is about the largest event.
pub(super) const ENDING_TIMEOUT: Duration = Duration::from_secs(30);

impl<S: Service> Connection<S> {
    pub(super) fn respond(&mut self, slot: Slot, response: Response) {
        match response {
            Response::Grpc(Body::Message { head, rest }) if self.send_whole(slot, &head, &rest) => {
            }
            Response::Grpc(body) => {
                let Some(stream) = self.streams.get(slot) else { return };
                let id = stream.id;
                stream.stage = responding(body, true);
                let output = self.output.tail();
                frame::push_block(output, id, 0, |block| self.encoder.grpc(block));
                self.enqueue(slot);
            }
            Response::Failed(error) => {
                let Some(stream) = self.streams.get(slot) else { return };
                let id = stream.id;
                frame::push_block(self.output.tail(), id, flag::END_STREAM, |block| {
                    self.encoder.grpc(block);
                    self.encoder.error(block, &error);
                });
                self.finish(slot);
            }
            Response::Http(response) => {
                let Some(stream) = self.streams.get(slot) else { return };
                let id = stream.id;
                let is_whole = matches!(response.body(), Body::Empty | Body::Plain(_));
                if is_whole && !stream.is_received && !matches!(stream.stage, Stage::Early(_)) {
                    stream.stage = Stage::Early(Box::new(response));
                    return self.set_deadline(slot, REQUEST_END_TIMEOUT);
                }
                let (parts, body) = response.into_parts();
                let is_all = body.is_end_stream();
                let flags = if is_all { flag::END_STREAM } else { 0 };
                frame::push_block(self.output.tail(), id, flags, |block| {
                    self.encoder.status(block, parts.status);
                    self.encoder.fields(block, &parts.headers);
                });
                if is_all {
                    self.finish(slot);
                } else {
                    stream.stage = responding(body, false);
                    self.enqueue(slot);
                }
            }
        }
    }

    /// Sends all of a small gRPC response at once. Returns whether the windows allow that.
    fn send_whole(&mut self, slot: Slot, head: &[u8], rest: &Bytes) -> bool {
        let Some(stream) = self.streams.get(slot) else { return true };
        let len = head.len() + rest.len();
        if len > BODY_BYTES_MAX || len as i64 > stream.send_window.min(self.send_window) {
            return false;
        }
        self.send_window -= len as i64;
        let id = stream.id;
        let output = self.output.tail();
        frame::push_block(output, id, 0, |block| self.encoder.grpc(block));
        output.put_slice(&frame::head(len, kind::DATA, 0, id));
        output.put_slice(head);
        self.output.push(rest.clone());
        frame::push_block(self.output.tail(), id, flag::END_STREAM, |block| self.encoder.ok(block));
        self.finish(slot);
        true
    }

    /// Ends a stream whose response is complete.
    fn finish(&mut self, slot: Slot) {
        let Some(stream) = self.streams.get(slot) else { return };
        if stream.is_received {
            self.streams.remove(slot);
        } else if self.phase == Phase::Open {
            stream.stage = Stage::Answered;
            stream.incoming = None;
            self.set_deadline(slot, REQUEST_END_TIMEOUT);
        } else {
            let id = stream.id;
            self.reset(id, ErrorCode::NoError);
        }
    }

    pub(super) fn enqueue(&mut self, slot: Slot) {
        if let Some(stream) = self.streams.get(slot)
            && matches!(stream.stage, Stage::Responding(_))
            && !std::mem::replace(&mut stream.is_queued, true)
        {
            self.queue.push_back(slot);
        }
    }

    /// Sends one frame of data of a stream, or its end.
    pub(super) fn send_next(&mut self, slot: Slot) {
        let Some((stream, waker)) = self.streams.with_waker(slot) else { return };
        stream.is_queued = false;
        let Stage::Responding(responding) = &mut stream.stage else { return };
        let id = stream.id;
        if responding.data.is_empty() {
            let mut context = Context::from_waker(waker);
            let next = Pin::new(&mut responding.body).poll_frame(&mut context);
            match next {
                Poll::Pending => return self.update_window(slot),
                Poll::Ready(Some(Ok(frame))) => match frame.into_data() {
                    Ok(data) => responding.data = data,
                    Err(_) if !responding.can_send_status() => {
                        return self.reset(id, ErrorCode::Internal);
                    }
                    Err(frame) => {
                        let trailers = frame.into_trailers().unwrap_or_default();
                        frame::push_block(self.output.tail(), id, flag::END_STREAM, |block| {
                            self.encoder.fields(block, &trailers);
                        });
                        return self.finish(slot);
                    }
                },
                Poll::Ready(Some(Err(_))) => return self.reset(id, ErrorCode::Internal),
                Poll::Ready(None) => {
                    let end = frame::head(0, kind::DATA, flag::END_STREAM, id);
                    self.output.tail().put_slice(&end);
                    return self.finish(slot);
                }
            }
        }
        let window = stream.send_window.min(self.send_window);
        let len = responding.data.len().min(BODY_BYTES_MAX).min(window.max(0) as usize);
        if len > 0 {
            (self.has_sent_data, stream.is_blocked) = (true, false);
            stream.send_window -= len as i64;
            self.send_window -= len as i64;
            self.output.tail().put_slice(&frame::head(len, kind::DATA, 0, id));
            if let Some(sent) = &mut responding.sent {
                sent.read(&responding.data[..len], drop);
            }
            self.output.push(responding.data.split_to(len));
        }
        let is_large = responding.data.len() > SMALL_BYTES;
        // A stream without room in its window waits for an update.
        if responding.data.is_empty() || stream.send_window > 0 {
            self.enqueue(slot);
        }
        if is_large {
            self.schedule_stall_check();
        }
        self.limit_ending(slot);
        self.update_window(slot);
    }

    /// Sets a deadline for a stream whose error waits behind output that the client has not read.
    pub(super) fn limit_ending(&mut self, slot: Slot) {
        if let Some(stream) = self.streams.get(slot)
            && matches!(&stream.stage, Stage::Responding(it) if !it.data.is_empty())
            && stream.deadline.is_none_or(|deadline| deadline > self.now + ENDING_TIMEOUT)
            && let Some((stream, waker)) = self.streams.with_waker(slot)
            && let Stage::Responding(responding) = &mut stream.stage
            && let Body::Stream(messages) = &mut responding.body
            && messages.poll_ending(&mut Context::from_waker(waker)).is_ready()
        {
            responding.is_ending = true;
            self.set_deadline(slot, ENDING_TIMEOUT);
        }
    }

    /// Sends the response that has waited for the end of its request.
    pub(super) fn respond_early(&mut self, slot: Slot) {
        let Some(stream) = self.streams.get(slot) else { return };
        if let Stage::Early(response) = &mut stream.stage {
            let response = std::mem::replace(&mut **response, http::Response::new(Body::Empty));
            stream.deadline = None;
            if stream.is_received {
                self.respond_in_turn(slot, Response::Http(response));
            } else {
                self.respond(slot, Response::Http(response));
            }
        }
    }

    /// Ends a call whose client has stopped waiting, or reading.
    pub(super) fn exceed_deadline(&mut self, slot: Slot) {
        let error = RpcError::ContextDeadlineExceeded;
        let Some(stream) = self.streams.get(slot) else { return };
        let id = stream.id;
        match &stream.stage {
            Stage::Announced | Stage::Receiving(_) | Stage::Calling(_) | Stage::Ready(_) => {
                stream.deadline = None;
                self.respond_in_turn(slot, Response::Failed(error));
            }
            // etcd's Go client resumes a watch after this code, but not after `Cancel`.
            Stage::Responding(Responding { is_ending: true, .. }) => {
                self.reset(id, ErrorCode::Internal);
            }
            Stage::Responding(responding) if responding.can_send_status() => {
                frame::push_block(self.output.tail(), id, flag::END_STREAM, |block| {
                    self.encoder.error(block, &error);
                });
                self.finish(slot);
            }
            Stage::Early(_) => {
                self.respond_early(slot);
                // One with a body is not sent yet.
                if self.streams.get(slot).is_some_and(|s| matches!(s.stage, Stage::Answered)) {
                    self.reset(id, ErrorCode::NoError);
                }
            }
            Stage::Answered => self.reset(id, ErrorCode::NoError),
            // Within a message there is no place for a status.
            Stage::Responding(_) => self.reset(id, ErrorCode::Cancel),
        }
    }
}

fn responding(body: Body, is_grpc: bool) -> Stage {
    let sent = is_grpc.then(MessageLengths::default);
    Stage::Responding(Responding { body, data: Bytes::new(), sent, is_ending: false })
}

impl Responding {
    /// A gRPC status inside a message would be a protocol error.
    fn can_send_status(&self) -> bool {
        self.sent.as_ref().is_some_and(MessageLengths::is_between_messages)
    }
}
