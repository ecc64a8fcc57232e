//! Encoded responses ([`Answer`]) and decoding of requests, for all services.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::{Stream, TryStreamExt, stream};
use prost::Message;
use retcd_api::error::RpcError;
use retcd_http_server::memory_budget::Reservation;
use retcd_state_machine::operations::Pieces;
use retcd_state_machine::{ReadError, Response};

use super::header::HeaderKind;
use crate::node::DiskReads;

/// How much of a large answer one disk job reads.
const JOB_BYTES: u64 = 256 << 10;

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
    disk_reads: Arc<DiskReads>,
    _held: Reservation,
}

impl Rest {
    pub(crate) fn new(pieces: Pieces, disk_reads: Arc<DiskReads>, held: Reservation) -> Self {
        Rest { pieces, disk_reads, _held: held }
    }

    /// Bytes that are still to come.
    pub(crate) fn remaining(&self) -> u64 {
        self.pieces.remaining()
    }

    /// The encoded fields that follow the records: `more` and `count`.
    pub(crate) fn last_fields(&self) -> &[u8] {
        self.pieces.last_fields()
    }

    pub(crate) fn into_pieces(self) -> impl Stream<Item = Result<Bytes, RpcError>> + Send {
        self.into_batches().map_ok(|batch| stream::iter(batch.into_iter().map(Ok))).try_flatten()
    }

    /// The rest of a range response, in pieces that end at field boundaries.
    pub(crate) fn into_fields(self) -> impl Stream<Item = Result<Bytes, RpcError>> + Send {
        self.into_batches().map_ok(|batch| Vec::from(batch).concat().into())
    }

    fn into_batches(self) -> impl Stream<Item = Result<VecDeque<Bytes>, RpcError>> + Send {
        stream::try_unfold(self, |mut rest| async move {
            if rest.remaining() == 0 {
                return Ok(None);
            }
            let disk_reads = rest.disk_reads.clone();
            disk_reads.run_in_time(move || Ok(Some((rest.read_batch()?, rest)))).await
        })
    }

    fn read_batch(&mut self) -> Result<VecDeque<Bytes>, ReadError> {
        let (mut batch, before) = (VecDeque::new(), self.remaining());
        while before - self.remaining() < JOB_BYTES && self.pieces.next(&mut batch)? {}
        Ok(batch)
    }
}
