//! The KV service: the start of the write path, and the whole read path.
//!
//! A write is checked, copied once into its log entry, and waits until it is applied. A read runs on the client's
//! thread against the shared state.

use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Instant;

use bytes::Bytes;
use futures_util::stream::{self, BoxStream, StreamExt};
use prost::Message;
use prost::encoding::{encode_varint, encoded_len_varint};
use retcd_api::error::RpcError;
use retcd_api::etcdserverpb as pb;
use retcd_http_server::grpc::{FRAME_PREFIX_BYTES, MessageStream, Metadata, frame_prefix};
use retcd_http_server::memory_budget::{Reservation, SMALL_BYTES, Use};
use retcd_state_machine::auth::{Action, Identity};
use retcd_state_machine::limits::Call;
use retcd_state_machine::operations::{self, Chunk};
use retcd_state_machine::watch::Topic;
use retcd_state_machine::{Reader, Response, check};

use super::Services;
use crate::calls::large_answers::counted;
use crate::calls::metering::{self, Demand, ResponseMeters, admit_read};
use crate::calls::{Answer, HeaderKind, StreamAccess, decode, growth, guard, mixed_cluster};
use crate::node::Request;
use crate::node::mailbox::Pending;

/// A write whose response is no larger does not wait for its memory. The apply
/// [waits](crate::node::response_memory) if too many such responses are unsent.
const SMALL_RESPONSE_BYTES: usize = 128 << 10;
/// The decoded form of this many operations needs no reservation.
const SMALL_TXN_OPS: usize = 512;

pub(super) async fn put(
    services: &Services,
    metadata: &Metadata,
    message: Bytes,
) -> Result<Answer, RpcError> {
    let request: pb::PutRequest = decode(message)?;
    guard::check_quota(&services.calls, check::charge::put(&request)).await?;
    check::put(&request).map_err(|rejection| RpcError::from(&rejection))?;
    growth::check_put(&services.calls, &request)?;
    let (pending, charge) =
        propose(services, metadata, Action::Put(&request), Request::Put, &request).await?;
    drop(request);
    Ok(charge.answer(services, pending.await?))
}

/// Proposes a write of keys, if the limits allow it.
async fn propose(
    services: &Services,
    metadata: &Metadata,
    action: Action<'_>,
    request: Request,
    message: &impl Message,
) -> Result<(Pending, ResponseCharge), RpcError> {
    let caller = guard::authenticate(&services.calls, metadata).await?;
    mixed_cluster::check(&services.calls, caller.as_ref(), action).await?;
    let demand = Demand::new(
        metadata,
        caller.as_ref(),
        Some(action),
        Call::Write(message.encoded_len() as u64),
    );
    let meters = metering::admit(&services.calls, demand).await?;
    let (memory, bytes) = (services.node.local.memory(), services.reader.response_bytes(action));
    let mut held = None;
    if bytes > SMALL_RESPONSE_BYTES {
        let deadline = tokio::time::Instant::now() + services.node.local.request_timeout();
        let bytes = bytes.min(memory.limit() / 2);
        held = Some(Box::pin(memory.wait_for(Use::WriteResponses, bytes, deadline)).await?);
    }
    let pending =
        services.node.proposer.propose_by(demand.author, request, message, caller.as_ref())?;
    Ok((pending, ResponseCharge { meters, _held: held }))
}

/// What the response to a write counts against.
struct ResponseCharge {
    meters: ResponseMeters,
    /// Its estimated size.
    _held: Option<Reservation>,
}

impl ResponseCharge {
    #[inline]
    fn answer(self, services: &Services, Response { revision, body }: Response) -> Answer {
        let body = if body.len() > SMALL_BYTES {
            let held = services.node.local.memory().take(Use::WriteResponses, body.len());
            counted(body, held)
        } else {
            body.into()
        };
        self.meters.counted(&services.calls, Answer::at(revision, body))
    }
}

/// Releases a lock or a leadership. Exempt from limits, because other clients wait for the release.
pub(super) async fn release(
    services: &Services,
    metadata: &Metadata,
    action: Action<'_>,
    request: Request,
    message: &impl Message,
) -> Result<Answer, RpcError> {
    let caller = guard::authenticate(&services.calls, metadata).await?;
    mixed_cluster::check(&services.calls, caller.as_ref(), action).await?;
    let author = guard::author(metadata.origin.as_deref(), caller.as_ref());
    let response =
        services.node.proposer.propose_by(author, request, message, caller.as_ref())?.await?;
    Ok(Answer::at(response.revision, Bytes::new()))
}

pub(super) async fn delete_range(
    services: &Services,
    metadata: &Metadata,
    message: Bytes,
) -> Result<Answer, RpcError> {
    let request: pb::DeleteRangeRequest = decode(message)?;
    check::delete_range(&request).map_err(|rejection| RpcError::from(&rejection))?;
    growth::check_delete(&services.calls, &request).await?;
    let (pending, charge) =
        propose(services, metadata, Action::DeleteRange(&request), Request::DeleteRange, &request)
            .await?;
    drop(request);
    Ok(charge.answer(services, pending.await?))
}

pub(super) async fn range(
    services: &Services,
    metadata: &Metadata,
    message: Bytes,
) -> Result<Answer, RpcError> {
    let request: pb::RangeRequest = decode(message)?;
    check::range(&request).map_err(|rejection| RpcError::from(&rejection))?;
    if !request.serializable {
        services.node.reads.read_barrier().await?;
    }
    let (caller, meters) = admit_read(&services.calls, metadata, read_action(&request)).await?;
    let started = Instant::now();
    let keys = services.reader.range_cost(&request);
    let key = (!request.serializable && request.range_end.is_empty()).then(|| request.key.clone());
    let read = move |reader: &Reader, limits| reader.answer_range(&request, limits);
    let answer = services.large_answers.read(&services.reader, keys, read).await;
    meters.add(&services.calls, answer.as_ref().map_or(0, Answer::body_bytes));
    services.node.local.metrics().range_took(answer.is_ok(), started.elapsed());
    guard::check_auth_revision(&services.calls, caller.as_ref())?;
    // A client may read a watch's prefix as a key, only to learn the revision. Trigger a progress notification for such watches.
    if let (Some(key), Ok(Answer { header: HeaderKind::Full { revision }, body, .. })) =
        (key, &answer)
        && body.is_empty()
    {
        services.node.reads.announce_read(Topic::of(&key), *revision);
    }
    answer
}

pub(super) fn read_action(request: &pb::RangeRequest) -> Action<'_> {
    Action::Read { key: &request.key, range_end: &request.range_end }
}

pub(super) async fn txn(
    services: &Services,
    metadata: &Metadata,
    message: Bytes,
) -> Result<Answer, RpcError> {
    let _decoded = reserve_operations(services, &message)?;
    let mut request: pb::TxnRequest = decode(message)?;
    guard::check_quota(&services.calls, check::charge::txn(&request)).await?;
    check::txn(&request, services.config.max_txn_ops)
        .map_err(|rejection| RpcError::from(&rejection))?;
    if check::is_read_only(&request) {
        if !check::is_serializable(&request) {
            services.node.reads.read_barrier().await?;
        }
        let (caller, meters) = admit_read(&services.calls, metadata, Action::Txn(&request)).await?;
        let keys = services.reader.txn_cost(&request);
        // As in etcd, an empty transaction needs no login.
        let is_empty = request == pb::TxnRequest::default();
        let read = move |reader: &Reader, limits| reader.answer_txn(&request, limits);
        let answer = services.large_answers.read(&services.reader, keys, read).await;
        meters.add(&services.calls, answer.as_ref().map_or(0, Answer::body_bytes));
        if !is_empty {
            guard::check_auth_revision(&services.calls, caller.as_ref())?;
        }
        return answer;
    }
    growth::check_txn(&services.calls, &request).await?;
    let checks = mixed_cluster::RevisionChecks::add(&services.reader, &mut request);
    let (pending, charge) =
        propose(services, metadata, Action::Txn(&request), Request::Txn, &request).await?;
    drop(request);
    Ok(charge.answer(services, checks.remove(pending.await?)))
}

/// Reserves the memory of a large transaction before it is decoded. An operation of two encoded
/// bytes takes hundreds of bytes after decoding.
fn reserve_operations(services: &Services, txn: &[u8]) -> Result<Option<Reservation>, RpcError> {
    if txn.len() <= SMALL_BYTES {
        return Ok(None);
    }
    let count = check::encoded_txn(txn, services.config.max_txn_ops);
    let count = count.map_err(|rejection| RpcError::from(&rejection))?;
    if count <= SMALL_TXN_OPS {
        return Ok(None);
    }
    let bytes = count * size_of::<pb::RequestOp>();
    services.node.local.memory().reserve(Use::Requests, bytes).map(Some)
}

pub(super) async fn compact(
    services: &Services,
    metadata: &Metadata,
    message: Bytes,
) -> Result<Answer, RpcError> {
    guard::require_administrator_linearizable(&services.calls, metadata).await?;
    let request: pb::CompactionRequest = decode(message)?;
    let pending = services.node.proposer.propose(Request::Compaction, &request, None)?;
    let answer = pending.await.map(Answer::from);
    if request.physical {
        // Also after an error: an earlier compaction may still be running.
        services.node.database.storage().compacted(services.reader.compacted_revision()).await?;
    }
    answer
}

/// `RangeStreamResponse` holds a `RangeResponse` in field 1.
const RANGE_RESPONSE: u8 = 1 << 3 | 2;

/// The response stream of `RangeStream`: chunks of one pinned revision, each read when the client can receive it.
pub(super) struct RangeStream {
    services: Arc<Services>,
    state: State,
    /// The body of the chunk whose head was sent last.
    body: Bytes,
}

enum State {
    /// Waits for the read barrier, if the request is linearizable, and for authorization.
    Waiting(pb::RangeRequest, Authorization),
    Reading(pb::RangeRequest, Chunks, Admitted),
    Done,
}

/// The body of each chunk, and with the last one the revision for its header.
type Chunks = BoxStream<'static, Result<(Bytes, Option<i64>), RpcError>>;
type Admitted = (Option<Identity>, ResponseMeters, StreamAccess);
type Authorization = std::pin::Pin<Box<dyn Future<Output = Result<Admitted, RpcError>> + Send>>;

/// Waits until the stream may read. Returns its user.
async fn authorize_stream(
    services: Arc<Services>,
    metadata: Metadata,
    request: pb::RangeRequest,
) -> Result<Admitted, RpcError> {
    if !request.serializable {
        services.node.reads.read_barrier().await?;
    }
    guard::wait_for_index(&services.calls).await?;
    let (calls, read) = (&services.calls, read_action(&request));
    let (caller, access) = StreamAccess::authorize(calls, &metadata.credentials(), read).await?;
    let demand = Demand::new(&metadata, caller.as_ref(), Some(read), Call::Read);
    let meters = metering::admit(calls, demand).await?;
    Ok((caller, meters, access))
}

/// The chunks of a range. Each waits for its memory, and is then read as a disk job.
fn chunks(services: &Services, request: &pb::RangeRequest) -> Result<Chunks, RpcError> {
    /// Large values may follow many small ones, so the count of keys does not limit a chunk.
    const CHUNK_BYTES_MAX: usize = 32 << 20;
    let (memory, disk_reads) =
        (services.node.local.memory().clone(), services.node.disk_reads.clone());
    let usual_bytes = services.config.max_request_bytes;
    let bytes_max = (memory.largest_request() / 4).min(CHUNK_BYTES_MAX);
    let range = services.reader.range_stream(request, usual_bytes, bytes_max);
    let range = range.map_err(|error| services.node.failures.read_error(error))?;
    let next = move |mut range: operations::RangeStream| {
        let (memory, disk_reads) = (memory.clone(), disk_reads.clone());
        async move {
            let deadline = tokio::time::Instant::now() + disk_reads.timeout();
            // The records and their encoded form exist together.
            let reading = memory.wait_for(Use::Reads, 2 * bytes_max, deadline).await?;
            let read = move || {
                let chunk = range.next().transpose()?.map(|Chunk { response, is_last }| {
                    let held = memory.take(Use::Answers, response.body.len());
                    (counted(response.body, held), is_last.then_some(response.revision))
                });
                drop(reading);
                Ok(chunk.map(|chunk| (chunk, range)))
            };
            disk_reads.run_in_time(read).await
        }
    };
    Ok(stream::try_unfold(range, next).boxed())
}

impl RangeStream {
    pub(super) fn open(
        services: &Arc<Services>,
        metadata: &Metadata,
        message: Bytes,
    ) -> Result<Self, RpcError> {
        let request: pb::RangeRequest = decode(message)?;
        check::range_stream(&request).map_err(|rejection| RpcError::from(&rejection))?;
        let authorization = authorize_stream(services.clone(), metadata.clone(), request.clone());
        let state = State::Waiting(request, Box::pin(authorization));
        Ok(RangeStream { services: services.clone(), state, body: Bytes::new() })
    }

    /// Returns the head of a chunk's message. Its body follows without being copied.
    fn frame(&mut self, body: Bytes, revision: Option<i64>) -> Bytes {
        let header = revision.map_or(HeaderKind::None, |revision| HeaderKind::Full { revision });
        let header = self.services.encode_header(header);
        self.body = body;
        let inner = header.len() + self.body.len();
        let outer = 1 + encoded_len_varint(inner as u64) + inner;
        let mut frame = Vec::with_capacity(FRAME_PREFIX_BYTES + outer - self.body.len());
        frame.extend_from_slice(&frame_prefix(outer));
        frame.push(RANGE_RESPONSE);
        encode_varint(inner as u64, &mut frame);
        frame.extend_from_slice(&header);
        frame.into()
    }
}

impl MessageStream for RangeStream {
    fn poll_messages(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Bytes, RpcError>>> {
        if !self.body.is_empty() {
            return Poll::Ready(Some(Ok(std::mem::take(&mut self.body))));
        }
        loop {
            match &mut self.state {
                State::Waiting(request, authorization) => {
                    let result = std::task::ready!(authorization.as_mut().poll(context))
                        .and_then(|caller| Ok((chunks(&self.services, request)?, caller)));
                    match result {
                        Ok((stream, caller)) => {
                            self.state = State::Reading(std::mem::take(request), stream, caller);
                        }
                        Err(error) => {
                            self.state = State::Done;
                            return Poll::Ready(Some(Err(error)));
                        }
                    }
                }
                State::Reading(request, stream, (caller, meters, access)) => {
                    if let Err(error) = access.check(&self.services.calls, [read_action(request)]) {
                        self.state = State::Done;
                        return Poll::Ready(Some(Err(error)));
                    }
                    let next = match std::task::ready!(stream.poll_next_unpin(context)) {
                        None => {
                            let caller = caller.take();
                            guard::check_auth_revision(&self.services.calls, caller.as_ref())
                                .err()
                                .map(Err)
                        }
                        Some(Ok((body, revision))) => {
                            meters.add(&self.services.calls, body.len() as u64);
                            Some(Ok(self.frame(body, revision)))
                        }
                        Some(Err(error)) => Some(Err(error)),
                    };
                    return Poll::Ready(next);
                }
                State::Done => return Poll::Ready(None),
            }
        }
    }
}

/// Encodes a request that the server itself creates.
pub(super) fn encoded(message: &impl Message) -> Bytes {
    message.encode_to_vec().into()
}
