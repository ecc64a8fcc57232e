//! Snapshot transfer: Raft's snapshot message with the database file after it.
//!
//! ```text
//! POST /raft/snapshot        length: u64 | raftpb.Message (MsgSnap) | the bbolt file, to the end of the body
//! ```
//!
//! etcd members send and receive databases this way. A retcd member first gets an [offer](super::database_offer).
//!
//! Neither side has more than a few pieces in memory: a bounded queue ([`Chunks`](super::Chunks)) passes them between
//! the connection and the thread that reads or writes the file. The receiver steps the message into Raft when the file
//! is durable.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use http::header::{HeaderMap, HeaderName, HeaderValue};
use http_body::{Body, Frame};
use hyper::body::Incoming;
use retcd_api::raftpb::{Message, MessageType};
use retcd_config::logging;
use retcd_net::http_connection as connection;
use tokio::sync::oneshot;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::callbacks::{Encoding, IncomingSnapshot, OutgoingSnapshot};
use super::chunks::{ChunkSender, Chunks, chunks};
use super::database_offer;
use super::pipeline::{self, Error};
use super::shared::{Peer, Refusal, Shared};
use super::wire::frame::{self, Item, SNAPSHOT_HEAD_BYTES_MAX};

/// How long either side may make no progress; allows for a busy disk. Any byte counts as progress, so latency does not matter.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);
/// How long the receiver may take to make the file durable after its last byte. Far longer than any round trip.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(60);
/// The timeout grows by a second for this many bytes: a receiver may convert the file, and cannot
/// report its progress.
const CONVERTED_BYTES_PER_SECOND: u64 = 4 << 20;

/// The length of the database, so that the receiver can check its free space. etcd neither sends nor reads this header.
const BYTES_HEADER: HeaderName = HeaderName::from_static("x-snapshot-bytes");

/// Index of the state that a snapshot message carries.
pub fn snapshot_index(message: &Message) -> u64 {
    let metadata = message.snapshot.as_ref().and_then(|snapshot| snapshot.metadata.as_ref());
    metadata.map_or(0, |metadata| metadata.index)
}

/// Sends the snapshots for one peer, one after the other, until it is removed or the transport stops.
pub(crate) async fn run_sender(shared: Arc<Shared>, peer: Arc<Peer>) {
    loop {
        let Some(message) = peer.outbox.take_snapshot() else {
            peer.outbox.snapshot_ready.notified().await;
            continue;
        };
        let id = format!("{:x}", peer.id);
        let in_flight = shared.metrics.network_snapshot_send_inflights_total.with([&id]);
        in_flight.increment();
        let sent = send(&shared, &peer, &id, message).await;
        in_flight.decrement();
        if let Err(error) = &sent {
            peer.note_send_failure("sendMsgSnap", "post", error);
            peer.metrics.send_failures.increment();
            shared.metrics.network_snapshot_send_failures.with([&id]).increment();
            if matches!(error, SendError::Post(Error::Removed(_))) {
                shared.inbox().local_removed();
            }
            shared.inbox().report_unreachable(peer.id);
        }
        shared.inbox().report_snapshot(peer.id, sent.is_ok());
    }
}

#[derive(Debug, thiserror::Error)]
enum SendError {
    #[error("open the database: {0}")]
    Open(#[source] io::Error),
    #[error(transparent)]
    Post(#[from] Error),
}

async fn send(shared: &Shared, peer: &Peer, id: &str, message: Message) -> Result<(), SendError> {
    let started = Instant::now();
    let mut transfer = Transfer { to: id.to_owned(), index: snapshot_index(&message), bytes: 0 };
    let sent = deliver(shared, peer, message, &mut transfer).await;
    let Transfer { index, bytes, .. } = transfer;
    let size = logging::size(bytes);
    if let Err(SendError::Post(error)) = &sent {
        tracing::warn!(
            snapshot_index = index,
            remote_peer_id = id,
            bytes,
            size,
            %error,
            "failed to send database snapshot"
        );
    }
    sent?;
    peer.status.activate();
    shared.metrics.network_snapshot_send_success.with([id]).increment();
    let durations = &shared.metrics.network_snapshot_send_total_duration_seconds;
    durations.with([id]).observe_duration(started.elapsed());
    tracing::info!(
        snapshot_index = index,
        remote_peer_id = id,
        bytes,
        size,
        "sent database snapshot"
    );
    Ok(())
}

/// Offers the peer a database to fetch, and sends one if the peer cannot fetch it.
async fn deliver(
    shared: &Shared,
    peer: &Peer,
    message: Message,
    transfer: &mut Transfer,
) -> Result<(), SendError> {
    let encoding = match &shared.callbacks().database_files {
        Some(files) => database_offer::offer(shared, &**files, peer, &message, transfer).await?,
        None => Some(Encoding::Bbolt),
    };
    let Some(encoding) = encoding else { return Ok(()) };
    let opened = shared.callbacks().snapshot_source.open(message, encoding).await;
    let snapshot = opened.map_err(SendError::Open)?;
    let bytes = snapshot.bytes;
    transfer.log_start(snapshot_index(&snapshot.message), bytes, shared.identity.member);
    post(shared, peer, snapshot).await?;
    peer.metrics.sent_bytes.add(bytes);
    Ok(())
}

/// An outgoing database transfer, for logging.
pub(crate) struct Transfer {
    to: String,
    index: u64,
    /// The size of the database; 0 until it is opened.
    bytes: u64,
}

impl Transfer {
    /// Logs the start of a transfer, unless it was already logged. `source` is the member that has the database.
    pub(crate) fn log_start(&mut self, index: u64, bytes: u64, source: u64) {
        if (self.index, self.bytes) == (index, bytes) {
            return;
        }
        (self.index, self.bytes) = (index, bytes);
        tracing::info!(
            snapshot_index = index,
            remote_peer_id = self.to,
            bytes,
            size = logging::size(bytes),
            source_member_id = %format!("{source:x}"),
            "sending database snapshot"
        );
    }
}

async fn post(shared: &Shared, peer: &Peer, snapshot: OutgoingSnapshot) -> Result<(), Error> {
    const OCTETS: HeaderValue = HeaderValue::from_static("application/octet-stream");
    let url = peer.urls.pick();
    let mut head = BytesMut::new();
    frame::encode(&snapshot.message, &mut head);
    let sent = CancellationToken::new();
    let body =
        SnapshotBody { head: Some(head.freeze()), chunks: snapshot.chunks, sent: sent.clone() };
    let answer = async {
        let mut connection = pipeline::dial(shared, &url, STALL_TIMEOUT).await?;
        let mut request = pipeline::post_request(shared, "/raft/snapshot", OCTETS, Box::pin(body));
        request.headers_mut().insert(BYTES_HEADER, snapshot.bytes.into());
        connection.call(request).await
    };
    let limit = ANSWER_TIMEOUT + Duration::from_secs(snapshot.bytes / CONVERTED_BYTES_PER_SECOND);
    let too_late = async {
        sent.cancelled().await;
        tokio::time::sleep(limit).await;
    };
    let answer = tokio::select! {
        answer = answer => answer,
        () = too_late => Err(connection::Error::Timeout(limit)),
    };
    let result =
        answer.map_err(Error::from).and_then(|answer| pipeline::check_answer(&url, &answer, true));
    result.inspect_err(|_| peer.urls.avoid(&url))
}

/// The body of a snapshot request.
struct SnapshotBody {
    head: Option<Bytes>,
    chunks: Chunks,
    /// Cancelled at the end of the body, which starts [`ANSWER_TIMEOUT`].
    sent: CancellationToken,
}

impl Body for SnapshotBody {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, io::Error>>> {
        if let Some(head) = self.head.take() {
            return Poll::Ready(Some(Ok(Frame::data(head))));
        }
        let chunk = std::task::ready!(self.chunks.poll_next(context));
        if matches!(chunk, Ok(None)) {
            self.sent.cancel();
        }
        Poll::Ready(chunk.transpose().map(|chunk| chunk.map(Frame::data)))
    }
}

/// Why a received snapshot was not accepted.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReceiveError {
    #[error("failed to decode raft message ({0})")]
    Decode(String),
    #[error("wrong raft message type")]
    WrongType,
    #[error("failed to save KV snapshot ({0})")]
    Save(#[source] io::Error),
    #[error(transparent)]
    Refused(#[from] Refusal),
}

/// Receives a snapshot from the body of a request.
///
/// Runs in its own task: the request's future is dropped when the connection breaks, but the file write must end cleanly.
pub(crate) async fn receive(
    shared: &Arc<Shared>,
    headers: &HeaderMap,
    body: Incoming,
) -> Result<(), ReceiveError> {
    let bytes = headers.get(BYTES_HEADER).and_then(|value| value.to_str().ok()?.parse().ok());
    let (result, received) = oneshot::channel();
    let stop = shared.stopped().clone();
    let task = {
        let shared = shared.clone();
        async move {
            // The receiver is gone if the connection broke.
            let _ = result.send(take(&shared, bytes, PieceReader { body }).await);
        }
    };
    shared.spawn(&stop, task);
    let stopping = |_| Err(ReceiveError::Save(io::Error::other("the member stops")));
    received.await.unwrap_or_else(stopping)
}

async fn take(
    shared: &Shared,
    bytes: Option<u64>,
    mut body: PieceReader,
) -> Result<(), ReceiveError> {
    let (message, rest) = read_head(&mut body).await.inspect_err(|_| {
        shared
            .metrics
            .network_snapshot_receive_failures
            .with(["UNKNOWN_SNAPSHOT_SENDER"])
            .increment();
    })?;
    let transfer = IncomingTransfer::begin(shared, &message);
    let (sender, chunks) = chunks();
    let incoming = IncomingSnapshot { message: message.clone(), bytes, chunks };
    let callbacks = shared.callbacks();
    let saved = callbacks.snapshot_receiver.receive(incoming);
    match tokio::join!(forward(rest, &mut body, sender), saved) {
        (bytes, Ok(())) => transfer.saved(message, bytes),
        (_, Err(error)) => Err(transfer.failed(error)),
    }
}

/// Reads the snapshot message that precedes the database. Also returns any database bytes that were read past it.
async fn read_head(body: &mut PieceReader) -> Result<(Message, Bytes), ReceiveError> {
    let failed = |error: &dyn std::fmt::Display| ReceiveError::Decode(error.to_string());
    let mut buffer = BytesMut::new();
    loop {
        match frame::decode(&mut buffer, SNAPSHOT_HEAD_BYTES_MAX).map_err(|error| failed(&error))? {
            Some(Item::Message(message)) if message.r#type() == MessageType::MsgSnap => {
                return Ok((message, buffer.freeze()));
            }
            Some(_) => return Err(ReceiveError::WrongType),
            None => {}
        }
        match body.next().await {
            Some(Ok(piece)) => buffer.extend_from_slice(&piece),
            Some(Err(error)) => return Err(failed(&error)),
            None => return Err(failed(&frame::Error::Truncated)),
        }
    }
}

/// An incoming database transfer, for logging and metrics.
pub(crate) struct IncomingTransfer<'a> {
    shared: &'a Shared,
    started: Instant,
    local_member_id: String,
    sender_id: String,
    index: u64,
}

impl<'a> IncomingTransfer<'a> {
    pub(crate) fn begin(shared: &'a Shared, message: &Message) -> Self {
        let local_member_id = format!("{:x}", shared.identity.member);
        let (sender_id, index) = (format!("{:x}", message.from), snapshot_index(message));
        shared.metrics.network_snapshot_receive_inflights_total.with([&sender_id]).increment();
        tracing::info!(
            local_member_id,
            remote_snapshot_sender_id = sender_id,
            incoming_snapshot_index = index,
            "receiving database snapshot"
        );
        IncomingTransfer { shared, started: Instant::now(), local_member_id, sender_id, index }
    }

    pub(crate) fn failed(self, error: io::Error) -> ReceiveError {
        tracing::warn!(
            local_member_id = self.local_member_id,
            remote_snapshot_sender_id = self.sender_id,
            incoming_snapshot_index = self.index,
            %error,
            "failed to save incoming database snapshot"
        );
        self.shared.metrics.network_snapshot_receive_failures.with([&self.sender_id]).increment();
        ReceiveError::Save(error)
    }

    /// Steps the snapshot message into Raft and records the result. The database must be durable.
    pub(crate) fn saved(self, message: Message, bytes: u64) -> Result<(), ReceiveError> {
        let (metrics, from) = (&self.shared.metrics, [self.sender_id.as_str()]);
        metrics.network_peer_received_bytes_total.with(from).add(bytes);
        tracing::info!(
            local_member_id = self.local_member_id,
            remote_snapshot_sender_id = self.sender_id,
            incoming_snapshot_index = snapshot_index(&message),
            incoming_snapshot_size_bytes = bytes,
            incoming_snapshot_size = logging::size(bytes),
            download_took = %logging::took(self.started.elapsed()),
            "received and saved database snapshot"
        );
        let stepped = self.shared.step_received(message);
        stepped
            .inspect_err(|_| metrics.network_snapshot_receive_failures.with(from).increment())?;
        self.shared.inbox().stepped();
        metrics.network_snapshot_receive_success.with(from).increment();
        let durations = &metrics.network_snapshot_receive_total_duration_seconds;
        durations.with(from).observe_duration(self.started.elapsed());
        Ok(())
    }
}

impl Drop for IncomingTransfer<'_> {
    fn drop(&mut self) {
        let in_flight = &self.shared.metrics.network_snapshot_receive_inflights_total;
        in_flight.with([&self.sender_id]).decrement();
    }
}

/// Forwards `rest` and then the remaining body to `sender`. Returns the number of bytes read.
async fn forward(rest: Bytes, body: &mut PieceReader, sender: ChunkSender) -> u64 {
    let mut bytes = 0;
    let mut piece = Some(Ok(rest));
    loop {
        match piece {
            Some(Ok(data)) => {
                bytes += data.len() as u64;
                // The receiver may have failed; its result has the reason.
                if !data.is_empty() && sender.send(data).await.is_err() {
                    return bytes;
                }
            }
            Some(Err(error)) => {
                sender.fail(error).await;
                return bytes;
            }
            None => {
                let _ = sender.finish().await;
                return bytes;
            }
        }
        piece = body.next().await;
    }
}

/// Reads a body piece by piece, each within [`STALL_TIMEOUT`].
struct PieceReader {
    body: Incoming,
}

impl PieceReader {
    async fn next(&mut self) -> Option<io::Result<Bytes>> {
        loop {
            let body = &mut self.body;
            let frame = std::future::poll_fn(|context| Pin::new(&mut *body).poll_frame(context));
            match timeout(STALL_TIMEOUT, frame).await {
                Ok(None) => return None,
                Ok(Some(Ok(frame))) => {
                    if let Ok(data) = frame.into_data() {
                        return Some(Ok(data));
                    }
                }
                Ok(Some(Err(error))) => return Some(Err(io::Error::other(error))),
                Err(_) => {
                    let text = "the sender of the snapshot sends nothing";
                    return Some(Err(io::Error::new(io::ErrorKind::TimedOut, text)));
                }
            }
        }
    }
}
