//! The outbox of a peer: chooses a channel for each message, and queues messages that cannot be sent yet.
//!
//! ```text
//!   MsgSnap ─► snapshot sender        MsgApp ─► the first that is up of: append stream, message stream, pipeline
//!                                     others ─► the first that is up of: message stream, pipeline
//! ```
//!
//! [`Outbox::send`] runs on the thread that has called Raft. It takes one short lock, under which it writes to the stream's
//! socket. If the socket is full, messages are queued for the stream's task. For the other channels the background runtime
//! calls [`Outbox::notify`], which wakes their tasks.
//!
//! Messages are dropped when a queue overflows or its stream breaks. The next `notify` returns the loss, to be reported to Raft.

use std::collections::VecDeque;
use std::io;
use std::ops::AddAssign;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use parking_lot::Mutex;
use retcd_api::raftpb::{EntryType, Message, MessageType};
use tokio::sync::Notify;

use super::stream_writer::Writer;
use super::wire::stream_kind::StreamKind;

/// Maximum number of queued messages per stream: about what a busy leader sends in a few heartbeat intervals.
const STREAM_MESSAGES_MAX: usize = 4096;
/// Maximum queued bytes per channel. A peer this far behind is better served by Raft's own flow control.
const QUEUE_BYTES_MAX: usize = 64 << 20;
/// Maximum number of queued messages for the pipeline, which is used only until the streams are open.
const PIPELINE_MESSAGES_MAX: usize = 64;

/// Proposals that wait for the pipeline are merged into messages of up to this size.
const MERGED_BYTES_MAX: usize = 1 << 20;
/// Memory of a message besides its payloads.
const MESSAGE_OVERHEAD_BYTES: usize = 128;

/// The queues to one peer.
#[derive(Debug)]
pub(crate) struct Outbox {
    append: StreamQueue,
    message: StreamQueue,
    pipeline: Mutex<Queue>,
    /// The snapshot that waits to be sent; Raft asks for one at a time.
    snapshot: Mutex<Option<Message>>,
    /// Wakes a worker of the pipeline.
    pub pipeline_ready: Notify,
    /// Wakes the snapshot sender.
    pub snapshot_ready: Notify,
    /// Messages were lost, and Raft was not told yet.
    has_loss: AtomicBool,
    /// Messages that overflowed since the last [`notify`](Self::notify).
    overflowed: AtomicU64,
}

impl Outbox {
    pub(crate) fn new() -> Self {
        Self {
            append: StreamQueue::default(),
            message: StreamQueue::default(),
            pipeline: Mutex::default(),
            snapshot: Mutex::default(),
            pipeline_ready: Notify::new(),
            snapshot_ready: Notify::new(),
            has_loss: AtomicBool::new(false),
            overflowed: AtomicU64::new(0),
        }
    }

    /// Sends messages of one kind over the best open channel. Returns true if the background runtime must call [`notify`](Self::notify).
    pub(crate) fn send(&self, kind: MessageKind, messages: &mut [Message]) -> bool {
        let overflowed = match kind {
            MessageKind::Snapshot => {
                *self.snapshot.lock() = messages.last_mut().map(std::mem::take);
                return true;
            }
            MessageKind::Append => {
                self.append.send(messages).or_else(|| self.message.send(messages))
            }
            MessageKind::Other => self.message.send(messages),
        };
        if overflowed == Some(0) {
            return false;
        }
        let overflowed = overflowed.unwrap_or_else(|| {
            let mut pipeline = self.pipeline.lock();
            let messages = messages.iter_mut().map(std::mem::take);
            messages.map(|message| u64::from(!pipeline.push_for_pipeline(message))).sum()
        });
        if overflowed > 0 {
            self.overflowed.fetch_add(overflowed, Ordering::Relaxed);
            self.note_loss();
        }
        true
    }

    /// Wakes the pipeline workers and the snapshot sender if they have work. Returns the losses since the last call. Called on
    /// the background runtime.
    pub(crate) fn notify(&self) -> Losses {
        for _ in 0..self.pipeline.lock().messages.len() {
            self.pipeline_ready.notify_one();
        }
        if self.snapshot.lock().is_some() {
            self.snapshot_ready.notify_one();
        }
        Losses {
            has_loss: self.has_loss.swap(false, Ordering::Relaxed),
            overflowed: self.overflowed.swap(0, Ordering::Relaxed),
        }
    }

    /// The next message for the pipeline.
    pub(crate) fn pop_for_pipeline(&self) -> Option<Message> {
        self.pipeline.lock().pop()
    }

    pub(crate) fn take_snapshot(&self) -> Option<Message> {
        self.snapshot.lock().take()
    }

    pub(crate) fn stream(&self, kind: StreamKind) -> &StreamQueue {
        match kind {
            StreamKind::Append => &self.append,
            StreamKind::Message => &self.message,
        }
    }

    /// Whether the peer reads a stream of this kind.
    pub(crate) fn has_stream(&self, kind: StreamKind) -> bool {
        self.stream(kind).has_reader()
    }

    /// Records that messages may have been lost, for the next [`notify`](Self::notify).
    pub(crate) fn note_loss(&self) {
        self.has_loss.store(true, Ordering::Relaxed);
    }

    /// The number and size of queued messages, excluding a pending snapshot.
    pub(crate) fn waiting(&self) -> Waiting {
        let mut waiting = self.pipeline.lock().waiting();
        for kind in StreamKind::BOTH {
            waiting += self.stream(kind).waiting();
        }
        waiting
    }

    /// Ends both streams and drops all messages.
    pub(crate) fn close(&self) {
        for kind in StreamKind::BOTH {
            self.stream(kind).close();
        }
        self.pipeline.lock().clear();
        *self.snapshot.lock() = None;
    }
}

/// The class of a message, which determines its channel.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum MessageKind {
    Append,
    Other,
    Snapshot,
}

impl MessageKind {
    pub(crate) fn of(message: &Message) -> Self {
        match message.r#type() {
            MessageType::MsgApp => Self::Append,
            MessageType::MsgSnap => Self::Snapshot,
            _ => Self::Other,
        }
    }
}

/// Messages to a peer that were lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Losses {
    /// Whether any message was lost since the last [`Outbox::notify`].
    pub has_loss: bool,
    /// The number of messages dropped because a queue was full.
    pub overflowed: u64,
}

#[derive(Debug, Default)]
struct Queue {
    messages: VecDeque<Message>,
    bytes: usize,
}

/// Messages that were not sent yet, and their approximate bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Waiting {
    pub messages: usize,
    pub bytes: usize,
}

impl AddAssign for Waiting {
    fn add_assign(&mut self, other: Self) {
        self.messages += other.messages;
        self.bytes += other.bytes;
    }
}

impl Queue {
    fn waiting(&self) -> Waiting {
        Waiting { messages: self.messages.len(), bytes: self.bytes }
    }

    /// Returns false when the queue is full.
    fn push(&mut self, message: Message, messages_max: usize) -> bool {
        let bytes = cost(&message);
        let is_full = self.messages.len() >= messages_max
            || (!self.messages.is_empty() && self.bytes + bytes > QUEUE_BYTES_MAX);
        if !is_full {
            self.bytes += bytes;
            self.messages.push_back(message);
        }
        !is_full
    }

    /// Like [`push`](Self::push). Raft never repeats a forwarded proposal, so its loss costs a client
    /// a timeout. Proposals are therefore merged, and have the higher limit of a stream's queue.
    fn push_for_pipeline(&mut self, mut message: Message) -> bool {
        if !is_mergeable(&message) {
            return self.push(message, PIPELINE_MESSAGES_MAX);
        }
        let bytes = cost(&message);
        let last = self.messages.iter_mut().rfind(|it| it.r#type() == MessageType::MsgProp);
        // `log_term` is the term in which the sender has accepted the proposals.
        let Some(last) = last.filter(|last| {
            is_mergeable(last)
                && (last.from, last.log_term) == (message.from, message.log_term)
                && cost(last) + bytes <= MERGED_BYTES_MAX
                && self.bytes + bytes <= QUEUE_BYTES_MAX
        }) else {
            return self.push(message, STREAM_MESSAGES_MAX);
        };
        last.entries.append(&mut message.entries);
        self.bytes += bytes - cost(&message);
        true
    }

    fn pop(&mut self) -> Option<Message> {
        let message = self.messages.pop_front()?;
        self.bytes -= cost(&message);
        Some(message)
    }

    fn clear(&mut self) {
        *self = Self::default();
    }
}

/// Whether the message is a proposal without a membership change.
fn is_mergeable(message: &Message) -> bool {
    message.r#type() == MessageType::MsgProp
        && message.entries.iter().all(|entry| entry.r#type() == EntryType::EntryNormal)
}

/// The approximate memory of a message.
fn cost(message: &Message) -> usize {
    let entries = message.entries.iter().map(|entry| MESSAGE_OVERHEAD_BYTES / 2 + entry.data.len());
    MESSAGE_OVERHEAD_BYTES + message.context.len() + entries.sum::<usize>()
}

/// A stream and its queue. It accepts messages only while the peer reads the stream.
#[derive(Debug, Default)]
pub(crate) struct StreamQueue {
    state: Mutex<StreamState>,
}

#[derive(Debug, Default)]
struct StreamState {
    /// The stream of the current reader.
    open: Option<OpenStream>,
    last_ticket: u64,
}

#[derive(Debug)]
struct OpenStream {
    ticket: Ticket,
    writer: Writer,
    /// Messages not yet passed to the writer, because the socket or the last batch was full.
    queue: Queue,
}

/// Identifies one connection of a stream, so that the task of a replaced connection cannot affect its successor.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Ticket(u64);

impl StreamQueue {
    /// Attaches a new connection and ends the current one. Returns the new ticket, and whether a connection was replaced.
    pub(crate) fn attach(&self, writer: Writer) -> (Ticket, bool) {
        let mut state = self.state.lock();
        state.last_ticket += 1;
        let ticket = Ticket(state.last_ticket);
        let open = OpenStream { ticket, writer, queue: Queue::default() };
        let replaced = state.open.replace(open);
        drop(state);
        let replaces = replaced.is_some();
        if let Some(replaced) = replaced {
            replaced.writer.end();
        }
        (ticket, replaces)
    }

    /// Detaches the connection of `ticket`. Returns false if it was already replaced or closed.
    pub(crate) fn detach(&self, ticket: Ticket) -> bool {
        let ended = self.state.lock().open.take_if(|open| open.ticket == ticket);
        ended.is_some()
    }

    /// Writes queued messages when the socket is writable. Ready when the connection of `ticket` has ended. Polled by the stream's task.
    pub(crate) fn poll(&self, context: &mut Context<'_>, ticket: Ticket) -> Poll<io::Result<()>> {
        match self.state.lock().of(ticket) {
            Some(open) => open.poll(context),
            None => Poll::Ready(Ok(())),
        }
    }

    /// Sends a link heartbeat unless the writer is stalled.
    ///
    /// # Errors
    /// The socket has accepted no data for `limit`.
    pub(crate) fn check(&self, ticket: Ticket, limit: Duration) -> io::Result<()> {
        self.state.lock().of(ticket).map_or(Ok(()), |open| open.writer.check(limit))
    }

    /// Sends messages. Returns how many overflowed the queue, or `None` without a reader.
    pub(crate) fn send(&self, messages: &mut [Message]) -> Option<u64> {
        self.state.lock().open.as_mut().map(|open| open.send(messages))
    }

    fn has_reader(&self) -> bool {
        self.state.lock().open.is_some()
    }

    fn waiting(&self) -> Waiting {
        let state = self.state.lock();
        let Some(open) = &state.open else { return Waiting::default() };
        let Waiting { messages, bytes } = open.queue.waiting();
        Waiting { messages, bytes: bytes + open.writer.unsent_bytes() }
    }

    fn close(&self) {
        let open = self.state.lock().open.take();
        if let Some(open) = open {
            open.writer.end();
        }
    }
}

impl StreamState {
    fn of(&mut self, ticket: Ticket) -> Option<&mut OpenStream> {
        self.open.as_mut().filter(|open| open.ticket == ticket)
    }
}

impl OpenStream {
    fn send(&mut self, messages: &mut [Message]) -> u64 {
        let mut messages = messages.iter_mut();
        if !self.writer.is_stalled() {
            self.writer.write_batch(&mut messages);
        }
        let overflowed = messages
            .map(|message| {
                u64::from(!self.queue.push(std::mem::take(message), STREAM_MESSAGES_MAX))
            })
            .sum();
        self.continue_later();
        overflowed
    }

    fn poll(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if let Poll::Ready(ended) = self.writer.poll(context) {
            return Poll::Ready(ended);
        }
        if !self.queue.messages.is_empty() && !self.writer.is_stalled() {
            self.writer.write_batch(&mut std::iter::from_fn(|| self.queue.pop()));
            self.continue_later();
        }
        Poll::Pending
    }

    /// Wakes the stream's task if messages remain. A thread writes only one batch at a time, so that none holds the lock for long.
    fn continue_later(&mut self) {
        if !self.queue.messages.is_empty() && !self.writer.is_stalled() {
            self.writer.continue_later();
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;
    use retcd_api::raftpb::Entry;
    use retcd_net::Stream;
    use tokio::io::AsyncReadExt;
    use tokio::net::UnixStream;

    use super::*;
    use crate::wire::chunked;
    use crate::wire::frame::{self, Item, MESSAGE_BYTES_MAX};

    fn message(kind: MessageType) -> Message {
        Message { r#type: kind.into(), to: 2, from: 1, ..Message::default() }
    }

    fn heartbeat(index: u64, bytes: usize) -> Message {
        let context = vec![7; bytes].into();
        Message { index, context, ..message(MessageType::MsgHeartbeat) }
    }

    fn send(outbox: &Outbox, message: Message) -> bool {
        outbox.send(MessageKind::of(&message), &mut [message])
    }

    /// Opens a stream. Returns the peer's end.
    fn open(outbox: &Outbox, kind: StreamKind) -> (Ticket, UnixStream) {
        let (ours, theirs) = UnixStream::pair().unwrap();
        let writer = Writer::new(Stream::Unix(ours), kind, b"", <_>::default());
        (outbox.stream(kind).attach(writer).0, theirs)
    }

    /// Reads messages until one has this index. Returns the indexes of all.
    async fn read_until(socket: &mut UnixStream, last: u64) -> Vec<u64> {
        let decoder = retcd_http_server::http1::body::Decoder::ChunkSize;
        let (mut decoder, mut buffer) = (chunked::InPlace::new(decoder), BytesMut::new());
        let mut indexes = Vec::new();
        while indexes.last() != Some(&last) {
            let before = buffer.len();
            assert!(socket.read_buf(&mut buffer).await.unwrap() > 0, "{indexes:?}");
            decoder.decode(&mut buffer, before).unwrap();
            while let Some(item) = frame::decode(&mut buffer, MESSAGE_BYTES_MAX).unwrap() {
                let Item::Message(message) = item else { continue };
                indexes.push(message.index);
            }
        }
        indexes
    }

    fn run(test: impl Future<Output = ()>) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        runtime.unwrap().block_on(test);
    }

    #[test]
    fn messages_take_the_best_open_channel() {
        run(async {
            let outbox = Outbox::new();
            assert!(send(&outbox, message(MessageType::MsgApp)));
            assert_eq!(outbox.pop_for_pipeline(), Some(message(MessageType::MsgApp)));

            let (_, mut others) = open(&outbox, StreamKind::Message);
            let append = Message { index: 1, ..message(MessageType::MsgApp) };
            assert!(!send(&outbox, append.clone()), "no task has to be woken");
            assert!(!send(&outbox, heartbeat(2, 0)));
            assert_eq!(read_until(&mut others, 2).await, [1, 2]);

            let (_, mut appends) = open(&outbox, StreamKind::Append);
            assert!(!send(&outbox, append));
            assert!(!send(&outbox, heartbeat(3, 0)));
            assert!(send(&outbox, message(MessageType::MsgSnap)));
            assert_eq!(read_until(&mut others, 3).await, [3]);
            let mut chunk = [0; 11];
            appends.read_exact(&mut chunk).await.unwrap();
            assert!(chunk.ends_with(b"\r\n\x02"), "a whole message");
            assert_eq!(outbox.take_snapshot(), Some(message(MessageType::MsgSnap)));
            assert_eq!(outbox.pop_for_pipeline(), None);
            assert_eq!(outbox.waiting(), Waiting::default());
            assert_eq!(outbox.notify(), Losses { has_loss: false, overflowed: 0 });
        });
    }

    #[test]
    fn a_full_pipeline_drops_and_reports() {
        let outbox = Outbox::new();
        for _ in 0..PIPELINE_MESSAGES_MAX + 3 {
            send(&outbox, message(MessageType::MsgHeartbeat));
        }
        assert_eq!(outbox.notify(), Losses { has_loss: true, overflowed: 3 });
        assert_eq!(outbox.notify(), Losses { has_loss: false, overflowed: 0 });
        assert_eq!(std::iter::from_fn(|| outbox.pop_for_pipeline()).count(), PIPELINE_MESSAGES_MAX);
    }

    #[test]
    fn a_burst_of_proposals_is_not_lost_before_the_stream_opens() {
        let outbox = Outbox::new();
        for index in 0..3000 {
            send(&outbox, message(MessageType::MsgAppResp));
            let entries = vec![Entry { index, data: vec![0; 1000].into(), ..Entry::default() }];
            let log_term = 1 + index / 2500;
            send(&outbox, Message { entries, log_term, ..message(MessageType::MsgProp) });
        }
        let messages: Vec<_> = std::iter::from_fn(|| outbox.pop_for_pipeline()).collect();
        assert!(messages.iter().all(|message| cost(message) <= MERGED_BYTES_MAX));
        let sent = messages.iter().flat_map(|it| it.entries.iter().map(|e| (e.index, it.log_term)));
        assert!(sent.eq((0..3000).map(|index| (index, 1 + index / 2500))));
        assert_eq!(messages.iter().filter(|message| is_mergeable(message)).count(), 4);
        assert_eq!(outbox.waiting(), Waiting::default());
    }

    #[test]
    fn messages_queued_for_a_full_socket_arrive_in_order() {
        run(async {
            let outbox = Outbox::new();
            let (ticket, mut peer) = open(&outbox, StreamKind::Message);
            let mut messages: Vec<_> = (1..=100).map(|index| heartbeat(index, 20_000)).collect();
            assert!(!outbox.send(MessageKind::Other, &mut messages));
            for index in 101..=200 {
                assert!(!send(&outbox, heartbeat(index, 20_000)));
            }
            let waiting = outbox.waiting();
            assert!(waiting.messages > 150 && waiting.bytes > 3_000_000, "{waiting:?}");

            let queue = outbox.stream(StreamKind::Message);
            let task = std::future::poll_fn(|context| queue.poll(context, ticket));
            let reader = async {
                assert_eq!(read_until(&mut peer, 200).await, (1..=200).collect::<Vec<_>>());
                assert_eq!(outbox.waiting(), Waiting::default());
                assert!(!send(&outbox, heartbeat(201, 0)));
                assert_eq!(read_until(&mut peer, 201).await, [201]);
                drop(peer);
            };
            let (ended, ()) = tokio::join!(task, reader);
            ended.unwrap();
            assert!(queue.detach(ticket));
        });
    }

    #[test]
    fn the_queue_of_a_peer_that_does_not_read_is_bounded() {
        run(async {
            let outbox = Outbox::new();
            let (ticket, _peer) = open(&outbox, StreamKind::Message);
            let queue = outbox.stream(StreamKind::Message);
            queue.check(ticket, Duration::ZERO).unwrap();
            for index in 0..100 {
                send(&outbox, heartbeat(index, 1 << 20));
            }
            let Losses { has_loss, overflowed } = outbox.notify();
            assert!(has_loss && (30..40).contains(&overflowed), "{overflowed}");
            assert!(outbox.waiting().bytes <= QUEUE_BYTES_MAX + (2 << 20));
            queue.check(ticket, Duration::from_secs(3600)).unwrap();
            let stalled = queue.check(ticket, Duration::ZERO).unwrap_err();
            assert_eq!(stalled.kind(), io::ErrorKind::TimedOut);

            let (ticket, _peer) = open(&outbox, StreamKind::Message);
            send(&outbox, heartbeat(0, 2 * QUEUE_BYTES_MAX));
            assert_eq!(outbox.notify().overflowed, 0, "a single large message passes");
            for index in 0..=STREAM_MESSAGES_MAX as u64 {
                send(&outbox, heartbeat(index, 0));
            }
            assert_eq!(outbox.notify().overflowed, 1);
            assert!(queue.detach(ticket));
        });
    }

    #[test]
    fn a_new_reader_ends_the_old_one() {
        run(async {
            let outbox = Outbox::new();
            let queue = outbox.stream(StreamKind::Message);
            let (old, mut old_peer) = open(&outbox, StreamKind::Message);
            let (new, mut new_peer) = open(&outbox, StreamKind::Message);
            let mut end = Vec::new();
            old_peer.read_to_end(&mut end).await.unwrap();
            assert_eq!(end, chunked::END);
            std::future::poll_fn(|context| queue.poll(context, old)).await.unwrap();
            assert!(!queue.detach(old));
            send(&outbox, heartbeat(1, 0));
            assert_eq!(read_until(&mut new_peer, 1).await, [1]);
            assert!(queue.detach(new));
            assert!(!outbox.has_stream(StreamKind::Message));
        });
    }
}
