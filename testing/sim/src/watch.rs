//! The watch hub of a simulated member, as a client thread of the server runs it.

use prost::Message as _;
use retcd_api::etcdserverpb::watch_request::RequestUnion;
use retcd_api::etcdserverpb::{WatchRequest, WatchResponse};
use retcd_state_machine::watch::StreamId;

use crate::environment::Environment;
use crate::member::Process;

/// Lets the hub deliver what is new in the store.
pub(crate) fn turn(process: &mut Process, environment: &mut Environment) {
    let now = process.clock(environment.now);
    let budget = 1 + environment.rng.index(20);
    let Process { hub, reader, .. } = process;
    let result = hub
        .advance(reader)
        .and_then(|()| hub.notify_progress(now, reader))
        .and_then(|()| hub.catch_up(reader, budget));
    result.expect("memory does not fail");
}

pub(crate) fn request(process: &mut Process, id: StreamId, request: RequestUnion) {
    let Process { hub, reader, .. } = process;
    let result = hub.request(id, WatchRequest { request_union: Some(request) }, reader);
    result.expect("memory does not fail");
}

/// Takes the complete responses, each in a gRPC frame.
pub(crate) fn cut(bytes: &mut Vec<u8>) -> Vec<WatchResponse> {
    let mut responses = Vec::new();
    while let Some(([_, len @ ..], rest)) = bytes.split_first_chunk::<5>() {
        let len = u32::from_be_bytes(*len) as usize;
        let Some(message) = rest.get(..len) else { break };
        responses.push(WatchResponse::decode(message).expect("an answer of our own"));
        bytes.drain(..5 + len);
    }
    responses
}
