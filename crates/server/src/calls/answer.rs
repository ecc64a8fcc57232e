//! Encoded responses ([`Answer`]) and decoding of requests, for all services.

use bytes::Bytes;
use prost::Message;
use retcd_api::error::RpcError;
use retcd_state_machine::Response;

use super::header::HeaderKind;
use super::large_answers::Rest;

/// A response. The body is the encoded message without field 1, the header.
pub(crate) struct Answer {
    pub(crate) header: HeaderKind,
    pub(crate) body: Bytes,
    /// The streamed remainder of a large answer, sent after `body`.
    pub(crate) rest: Option<Box<Rest>>,
}

impl Answer {
    /// A response whose header has this revision.
    pub(crate) fn at(revision: i64, body: impl Into<Bytes>) -> Self {
        Answer { header: HeaderKind::Full { revision }, body: body.into(), rest: None }
    }

    /// Encodes a response. The field `header` of the message must be unset.
    pub(crate) fn message(header: HeaderKind, message: &impl Message) -> Self {
        Answer { header, body: message.encode_to_vec().into(), rest: None }
    }

    /// The total length of `body` and `rest`.
    pub(crate) fn body_bytes(&self) -> u64 {
        self.body.len() as u64 + self.rest.as_ref().map_or(0, |rest| rest.remaining())
    }
}

impl From<Response> for Answer {
    fn from(response: Response) -> Self {
        Answer::at(response.revision, response.body)
    }
}

/// Decodes a request.
pub(crate) fn decode<M: Message + Default>(message: Bytes) -> Result<M, RpcError> {
    M::decode(message).map_err(|error| RpcError::malformed(&error))
}
