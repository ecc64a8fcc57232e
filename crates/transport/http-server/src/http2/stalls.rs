//! Stalled calls: a client that stops sending a request, or reading a response, loses the call's
//! memory once other calls wait for it.

use retcd_api::error::{Code, RpcError};

use super::connection::Connection;
use super::frame::ErrorCode;
use super::service::{Input, Response, Service};
use super::streams::{Responding, Stage};
use crate::grpc::Body;
use crate::memory_budget::{self, SMALL_BYTES};
use crate::stall_timeout::STALL_TIMEOUT;

/// The error in place of a response. `Unavailable` tells the client that a write may have been
/// applied.
pub(super) fn dropped_response() -> Response {
    let text = "etcdserver: unread responses take too much memory; the response is dropped";
    Response::Failed(RpcError::other(Code::Unavailable, text))
}

impl<S: Service> Connection<S> {
    /// A call is stalled if two checks find no progress between them.
    pub(super) fn schedule_stall_check(&mut self) {
        if self.stall_check.is_none() {
            self.stall_check = Some(self.now + STALL_TIMEOUT / 2);
        }
    }

    pub(super) fn end_stalled_calls(&mut self) {
        if self.stall_check.take_if(|due| *due <= self.now).is_none() {
            return;
        }
        let has_sent = std::mem::take(&mut self.has_sent_data);
        let (ends_uploads, ends_responses) =
            (self.memory.has_waiters(), self.memory.needs_unread_memory());
        let (mut has_large_calls, mut stalled) = (false, Vec::new());
        for (slot, stream) in self.streams.iter_mut() {
            let is_blocked = match &mut stream.stage {
                Stage::Receiving(message) => {
                    has_large_calls = true;
                    stalled.extend((message.check_stalled() && ends_uploads).then_some(slot));
                    continue;
                }
                Stage::Ready(response) if is_large(response) => !has_sent,
                Stage::Responding(it) if holds_memory(it) => !has_sent || stream.send_window <= 0,
                _ => continue,
            };
            has_large_calls = true;
            let was_blocked = std::mem::replace(&mut stream.is_blocked, is_blocked);
            stalled.extend((was_blocked && is_blocked && ends_responses).then_some(slot));
        }
        if has_large_calls {
            self.schedule_stall_check();
        }
        for slot in stalled {
            let Some(stream) = self.streams.get(slot) else { continue };
            let id = stream.id;
            match stream.stage {
                Stage::Receiving(_) => {
                    self.start_call(slot, Input::Message(Err(memory_budget::refusal())));
                }
                Stage::Ready(_) => self.respond_in_turn(slot, dropped_response()),
                _ => self.reset(id, ErrorCode::Internal),
            }
        }
    }
}

pub(super) fn is_large(response: &Response) -> bool {
    let body = match response {
        Response::Grpc(body) => body,
        Response::Http(response) => response.body(),
        Response::Failed(_) => return false,
    };
    match body {
        Body::Message { rest: bytes, .. } | Body::Plain(bytes) => bytes.len() > SMALL_BYTES,
        Body::Large(_) | Body::Json(_) | Body::Lines(_) => true,
        Body::Empty | Body::TrailersLeft | Body::Stream(_) | Body::Failed(_) => false,
    }
}

/// Watches and snapshots have their own limits.
fn holds_memory(responding: &Responding) -> bool {
    match responding.body {
        Body::Message { .. } | Body::Plain(_) | Body::Large(_) | Body::Json(_) => true,
        Body::Empty | Body::TrailersLeft | Body::Lines(_) => !responding.data.is_empty(),
        Body::Stream(_) | Body::Failed(_) => false,
    }
}
