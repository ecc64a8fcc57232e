//! Responses whose header the gateway leaves out: they have one since etcd 3.8, and clients of 3.7 may compare whole answers.

use std::task::{Context, Poll, ready};

use bytes::{Buf, Bytes};
use retcd_api::error::RpcError;

use crate::call::Answers;

const PATHS: [&str; 3] = [
    "/etcdserverpb.Maintenance/Defragment",
    "/etcdserverpb.Maintenance/MoveLeader",
    "/etcdserverpb.Maintenance/Snapshot",
];

/// The response of the method at `path`, as clients of etcd 3.7 know it.
pub(crate) fn shown(path: &str, response: Bytes) -> Bytes {
    if PATHS.contains(&path) { without_header(response) } else { response }
}

/// The same for all responses of a stream.
pub(crate) fn all_shown(path: &str, responses: Box<dyn Answers>) -> Box<dyn Answers> {
    if PATHS.contains(&path) { Box::new(WithoutHeaders(responses)) } else { responses }
}

struct WithoutHeaders(Box<dyn Answers>);

impl Answers for WithoutHeaders {
    fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Bytes, RpcError>>> {
        let response = ready!(self.0.poll_next(context));
        Poll::Ready(response.map(|response| response.map(without_header)))
    }
}

/// The header is the first field of every response.
fn without_header(mut response: Bytes) -> Bytes {
    /// Field 1, with a length.
    const HEADER: u8 = 0x0a;
    if response.first() == Some(&HEADER) {
        response.advance(1);
        let len = prost::decode_length_delimiter(&mut response).unwrap_or(0);
        response.advance(len.min(response.len()));
    }
    response
}

#[cfg(test)]
mod tests {
    use prost::Message;
    use retcd_api::etcdserverpb::{ResponseHeader, SnapshotResponse};

    use super::*;

    #[test]
    fn some_responses_lose_their_header() {
        let response = |header| {
            let response = SnapshotResponse { header, blob: "a".into(), ..Default::default() };
            Bytes::from(response.encode_to_vec())
        };
        let header = Some(ResponseHeader { cluster_id: u64::MAX, ..Default::default() });
        assert_eq!(shown(PATHS[2], response(header)), response(None));
        assert_eq!(shown(PATHS[2], response(None)), response(None));
        assert_eq!(shown("/etcdserverpb.KV/Put", response(header)), response(header));
    }
}
