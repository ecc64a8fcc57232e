//! Encoded responses ([`Answer`]) and decoding of requests, for all services.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use prost::Message;
use retcd_api::error::RpcError;
use retcd_http_server::memory_budget::Reservation;
use retcd_state_machine::Response;
use retcd_state_machine::mvcc::Pieces;

use super::header::HeaderKind;
use crate::node::Failures;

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

/// The remainder of a large answer, read from the store as the client consumes it.
pub(crate) struct Rest {
    pieces: Pieces,
    ready: VecDeque<Bytes>,
    failures: Arc<Failures>,
    _held: Reservation,
}

impl Rest {
    pub(crate) fn new(pieces: Pieces, failures: Arc<Failures>, held: Reservation) -> Self {
        Rest { pieces, ready: VecDeque::new(), failures, _held: held }
    }

    /// Bytes that are still to come.
    pub(crate) fn remaining(&self) -> u64 {
        self.pieces.remaining()
    }

    /// The encoded fields that follow the records: `more` and `count`.
    pub(crate) fn last_fields(&self) -> &[u8] {
        self.pieces.last_fields()
    }

    /// The rest of a range response, in pieces that end at field boundaries.
    pub(crate) fn into_fields(mut self) -> impl Iterator<Item = Result<Bytes, RpcError>> + Send {
        std::iter::from_fn(move || match self.pieces.next(&mut self.ready) {
            Ok(true) if self.ready.len() == 1 => self.ready.pop_front().map(Ok),
            Ok(true) => Some(Ok(self.ready.drain(..).collect::<Vec<_>>().concat().into())),
            Ok(false) => None,
            Err(error) => Some(Err(self.failures.read_error(error))),
        })
    }
}

impl Iterator for Rest {
    type Item = Result<Bytes, RpcError>;

    fn next(&mut self) -> Option<Self::Item> {
        while self.ready.is_empty() {
            match self.pieces.next(&mut self.ready) {
                Ok(true) => {}
                Ok(false) => return None,
                Err(error) => return Some(Err(self.failures.read_error(error))),
            }
        }
        self.ready.pop_front().map(Ok)
    }
}
