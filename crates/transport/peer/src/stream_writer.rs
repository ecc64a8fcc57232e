//! The stream writer: sends Raft messages to a peer in a long-lived HTTP response.
//!
//! The sending thread encodes and writes messages itself, with one system call per batch and without waking a task. If the
//! socket is full, the rest is buffered, and the stream's task, [`run`], writes it when the socket is writable again. So a slow
//! peer delays only its own queue, and a fast peer costs no thread switch.

use std::borrow::Borrow;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::{Duration, Instant};

use bytes::{Buf, BytesMut};
use retcd_api::raftpb::Message;
use retcd_net::Stream;
use retcd_telemetry::metrics::registry::Counter;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{MissedTickBehavior, interval_at};

use super::outbox::Ticket;
use super::shared::{Peer, Shared};
use super::wire::stream_kind::StreamKind;
use super::wire::{append, chunked, frame};

/// Interval of link heartbeats: three fit into the reader's timeout. Latency delays them all equally, so it needs no allowance.
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(1_666);
/// Batch size: a write starts once this many bytes are encoded, even if more messages are queued.
const WRITE_BYTES: usize = 256 << 10;
/// A buffer that has grown larger than this is freed when it is empty.
const BUFFER_BYTES_KEPT: usize = 1 << 20;

#[derive(Debug)]
enum Encoder {
    Append(append::Encoder),
    Message,
}

impl Encoder {
    fn new(kind: StreamKind) -> Self {
        match kind {
            StreamKind::Append => Self::Append(append::Encoder::default()),
            StreamKind::Message => Self::Message,
        }
    }

    fn encode(&mut self, message: &Message, buffer: &mut BytesMut) {
        match self {
            Self::Append(encoder) => encoder.encode(message, buffer),
            Self::Message => frame::encode(message, buffer),
        }
    }

    fn encode_link_heartbeat(&self, buffer: &mut BytesMut) {
        match self {
            Self::Append(_) => append::Encoder::encode_link_heartbeat(buffer),
            Self::Message => frame::encode_link_heartbeat(buffer),
        }
    }
}

/// The connection of a stream. Any thread may write to it, under the lock of the stream's queue.
#[derive(Debug)]
pub(crate) struct Writer {
    socket: Stream,
    encoder: Encoder,
    /// Encoded bytes not yet written to the socket.
    unsent: BytesMut,
    /// The waker of the stream's task. Writes from any thread register it, so that the task resumes when the socket is writable.
    task: Waker,
    /// Since when pending data has made no progress; `None` if nothing is pending.
    stalled_since: Option<Instant>,
    /// A write error, which the stream's task returns at its next poll.
    failure: Option<io::Error>,
    sent_bytes: Arc<Counter>,
}

impl Writer {
    /// `head` is the response's status line and headers, which are written first.
    pub(crate) fn new(
        socket: Stream,
        kind: StreamKind,
        head: &[u8],
        sent_bytes: Arc<Counter>,
    ) -> Self {
        Self {
            socket,
            encoder: Encoder::new(kind),
            unsent: BytesMut::from(head),
            task: Waker::noop().clone(),
            stalled_since: None,
            failure: None,
            sent_bytes,
        }
    }

    /// Whether earlier messages wait for the socket, so that others have to queue.
    pub(crate) fn is_stalled(&self) -> bool {
        self.stalled_since.is_some()
    }

    /// The bytes that wait for the socket.
    pub(crate) fn unsent_bytes(&self) -> usize {
        self.unsent.len()
    }

    /// Writes messages until [`WRITE_BYTES`] are encoded. Those that are left in the iterator have to queue; the stream's
    /// task must be woken for them with [`continue_later`](Self::continue_later).
    pub(crate) fn write_batch(
        &mut self,
        messages: &mut impl Iterator<Item = impl Borrow<Message>>,
    ) {
        let encoder = &mut self.encoder;
        let bytes = chunked::encode(&mut self.unsent, |buffer| {
            while buffer.len() < WRITE_BYTES
                && let Some(message) = messages.next()
            {
                encoder.encode(message.borrow(), buffer);
            }
        });
        self.sent_bytes.add(bytes as u64);
        self.flush();
    }

    fn write_link_heartbeat(&mut self) {
        let encoder = &self.encoder;
        let bytes =
            chunked::encode(&mut self.unsent, |buffer| encoder.encode_link_heartbeat(buffer));
        self.sent_bytes.add(bytes as u64);
        self.flush();
    }

    /// Wakes the stream's task to write the queued messages.
    pub(crate) fn continue_later(&mut self) {
        self.stalled_since.get_or_insert_with(Instant::now);
        self.task.wake_by_ref();
    }

    /// Writes as much as the socket accepts, and records a stall or an error.
    fn flush(&mut self) {
        let before = self.unsent.len();
        match self.poll_flush() {
            Poll::Ready(Ok(())) => self.stalled_since = None,
            Poll::Ready(Err(error)) => {
                self.failure = Some(error);
                self.continue_later();
            }
            Poll::Pending if self.unsent.len() < before => {
                self.stalled_since = Some(Instant::now());
            }
            Poll::Pending => {
                self.stalled_since.get_or_insert_with(Instant::now);
            }
        }
    }

    /// On `Pending`, the stream's task is woken later, not the caller. `Pending` means that the socket is full, or that the
    /// calling task has used up its cooperative scheduling budget in tokio.
    fn poll_flush(&mut self) -> Poll<io::Result<()>> {
        let mut context = Context::from_waker(&self.task);
        while !self.unsent.is_empty() {
            let written =
                ready!(Pin::new(&mut self.socket).poll_write(&mut context, &self.unsent))?;
            if written == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            if written < self.unsent.len() {
                self.unsent.advance(written);
            } else if self.unsent.capacity() > BUFFER_BYTES_KEPT {
                self.unsent = BytesMut::new();
            } else {
                // Unlike `advance`, this lets the next message use the same memory.
                self.unsent.clear();
            }
        }
        // The TLS layer may still have buffered records.
        Pin::new(&mut self.socket).poll_flush(&mut context)
    }

    /// Resumes writing when the socket is writable. Ready when the connection has ended. Polled by the stream's task.
    pub(crate) fn poll(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.task.clone_from(context.waker());
        if let Some(failure) = self.failure.take() {
            return Poll::Ready(Err(failure));
        }
        // The peer sends nothing more, but it may close the connection.
        let mut ignored = [0; 64];
        loop {
            let mut buffer = ReadBuf::new(&mut ignored);
            match Pin::new(&mut self.socket).poll_read(context, &mut buffer) {
                Poll::Ready(Ok(())) if buffer.filled().is_empty() => return Poll::Ready(Ok(())),
                Poll::Ready(Ok(())) => {}
                Poll::Ready(Err(error)) => return Poll::Ready(Err(error)),
                Poll::Pending => break,
            }
        }
        if !self.unsent.is_empty() || self.is_stalled() {
            self.flush();
        }
        Poll::Pending
    }

    /// Sends a link heartbeat to keep the stream open, unless the writer is stalled.
    ///
    /// # Errors
    /// The socket has accepted no data for `limit`.
    pub(crate) fn check(&mut self, limit: Duration) -> io::Result<()> {
        match self.stalled_since {
            Some(since) if since.elapsed() >= limit => {
                Err(io::Error::new(io::ErrorKind::TimedOut, "the peer takes no data"))
            }
            Some(_) => Ok(()),
            None => {
                self.write_link_heartbeat();
                Ok(())
            }
        }
    }

    /// Terminates the response cleanly unless the socket is stalled, and wakes the stream's task so that it exits.
    pub(crate) fn end(mut self) {
        if !self.is_stalled() {
            self.unsent.extend_from_slice(chunked::END);
            self.flush();
        }
        self.task.wake();
    }
}

/// Attaches a stream that a peer has opened to the peer's outbox, and serves it until the connection ends or the peer reopens the stream.
///
/// # Errors
/// A socket error, or the socket has accepted no data for the write timeout.
pub(crate) async fn run(
    shared: &Shared,
    peer: &Peer,
    kind: StreamKind,
    socket: Stream,
    head: &[u8],
) -> io::Result<()> {
    let stream = OpenStream::attach(shared, peer, kind, socket, head);
    let queue = peer.outbox.stream(kind);
    let start = tokio::time::Instant::now() + HEARTBEAT_INTERVAL;
    let mut heartbeat = interval_at(start, HEARTBEAT_INTERVAL);
    heartbeat.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            biased;
            ended = std::future::poll_fn(|context| queue.poll(context, stream.ticket)) => return ended,
            _ = heartbeat.tick() => queue.check(stream.ticket, shared.settings.write_timeout)?,
        }
    }
}

/// A guard that detaches the stream from the outbox when its task returns or is cancelled.
struct OpenStream<'a> {
    shared: &'a Shared,
    peer: &'a Peer,
    kind: StreamKind,
    ticket: Ticket,
}

impl<'a> OpenStream<'a> {
    fn attach(
        shared: &'a Shared,
        peer: &'a Peer,
        kind: StreamKind,
        socket: Stream,
        head: &[u8],
    ) -> Self {
        let writer = Writer::new(socket, kind, head, peer.metrics.sent_bytes.clone());
        let (ticket, replaces) = peer.outbox.stream(kind).attach(writer);
        if replaces {
            peer.pool.clear();
            log(shared, peer, kind, "closed TCP streaming connection with remote peer");
            shared.note_loss(peer);
        }
        peer.status.activate();
        tracing::info!(
            stream_writer_type = kind.name(),
            local_member_id = %format!("{:x}", shared.identity.member),
            remote_peer_id = %format!("{:x}", peer.id),
            "established TCP streaming connection with remote peer"
        );
        Self { shared, peer, kind, ticket }
    }
}

impl Drop for OpenStream<'_> {
    /// Reports a loss: queued messages are dropped, and those already written to the socket may not have arrived.
    fn drop(&mut self) {
        let Self { shared, peer, kind, ticket } = *self;
        if peer.outbox.stream(kind).detach(ticket) {
            log(shared, peer, kind, "lost TCP streaming connection with remote peer");
            peer.pool.clear();
            peer.metrics.send_failures.increment();
            peer.status.deactivate(kind.name(), "write", &"the connection has ended");
            shared.note_loss(peer);
        }
    }
}

fn log(shared: &Shared, peer: &Peer, kind: StreamKind, text: &str) {
    tracing::warn!(
        stream_writer_type = kind.name(),
        local_member_id = %format!("{:x}", shared.identity.member),
        remote_peer_id = %format!("{:x}", peer.id),
        "{text}"
    );
}
