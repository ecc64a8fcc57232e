//! Calls over a connection, as the rest of the library makes them.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};

use bytes::{BufMut, Bytes};
use prost::Message;

use super::driver::{Driver, Pings};
use super::fields::Metadata;
use super::incoming::HEAD_BYTES;
use super::state::{Activity, Opened, State};
use crate::connection::io::Io;
use crate::error::Failure;

/// One or more messages in gRPC's frames.
pub(crate) trait Payload: Sync {
    /// In bytes, with frames.
    fn size(&self) -> usize;
    fn write(&self, output: &mut Vec<u8>);
}

/// The head of a frame. Larger messages were refused before.
fn write_head(output: &mut Vec<u8>, len: usize) {
    output.put_u8(0);
    output.put_u32(len as u32);
}

impl<M: Message> Payload for M {
    fn size(&self) -> usize {
        HEAD_BYTES + self.encoded_len()
    }

    fn write(&self, output: &mut Vec<u8>) {
        write_head(output, self.encoded_len());
        self.encode(output).expect("a vector has room for everything");
    }
}

/// A message that is encoded already.
pub(crate) struct Encoded<'a>(pub(crate) &'a [u8]);

impl Payload for Encoded<'_> {
    fn size(&self) -> usize {
        HEAD_BYTES + self.0.len()
    }

    fn write(&self, output: &mut Vec<u8>) {
        write_head(output, self.0.len());
        output.put_slice(self.0);
    }
}

/// Any number of messages, with which a request begins that is a stream.
pub(crate) struct First<'a, M>(pub(crate) &'a [M]);

impl<M: Message> Payload for First<'_, M> {
    fn size(&self) -> usize {
        self.0.iter().map(Payload::size).sum()
    }

    fn write(&self, output: &mut Vec<u8>) {
        self.0.iter().for_each(|message| message.write(output));
    }
}

/// How a response is read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reading {
    /// It is one message.
    Whole { size_max: usize },
    /// Message by message.
    Messages { size_max: usize },
    /// As it comes: messages with their frames, cut anywhere.
    Pieces,
}

/// Whether a call may be ended at an unhealthy member, because its caller retries it at another.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Failover {
    Never,
    UntilAnswered,
    /// The same for a call that goes through Raft.
    Proposal,
    /// At any time. Silence is normal on such a stream, so its member is probed periodically.
    Watch,
}

pub(crate) struct Request<'a> {
    /// `/package.Service/Method`
    pub(crate) path: &'static str,
    pub(crate) metadata: &'a Metadata,
    pub(crate) message: &'a dyn Payload,
    /// No messages follow.
    pub(crate) is_complete: bool,
    pub(crate) reading: Reading,
    pub(crate) failover: Failover,
}

/// An open connection. It closes once this is dropped and the last call has ended.
#[derive(Debug)]
pub(crate) struct Connection {
    state: Arc<Mutex<State>>,
}

impl Connection {
    /// Begins to speak HTTP/2, in a task of its own.
    pub(crate) fn start(io: Io, is_encrypted: bool, authority: &str, pings: Pings) -> Arc<Self> {
        let state = Arc::new(Mutex::new(State::new(is_encrypted, authority)));
        tokio::spawn(Driver::new(io, state.clone(), pings));
        Arc::new(Connection { state })
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits until the server has sent its settings.
    ///
    /// # Errors
    /// Why the connection has ended before.
    pub(crate) async fn settled(&self) -> Result<(), String> {
        poll_fn(|context| self.lock().poll_settled(context.waker())).await
    }

    /// Whether new calls can begin.
    pub(crate) fn is_open(&self) -> bool {
        self.lock().is_open()
    }

    /// Begins a call.
    pub(crate) async fn open(self: &Arc<Self>, request: Request<'_>) -> Result<Call, Failure> {
        let opened = self.lock().open(&request);
        let id = match opened {
            Opened::Stream(id) => id,
            Opened::Closed(failure) => return Err(failure),
            // Boxed, since it is rare and all calls would have room for it.
            Opened::Full => Box::pin(self.open_later(&request)).await?,
        };
        Ok(Call { id, connection: self.clone(), is_over: false })
    }

    /// Waits for a stream. A call that gives up leaves its turn to another one.
    async fn open_later(&self, request: &Request<'_>) -> Result<u32, Failure> {
        let room = self.lock().room();
        loop {
            // Register before checking, to avoid a lost wake-up.
            let mut notified = pin!(room.notified());
            notified.as_mut().enable();
            let opened = self.lock().open(request);
            match opened {
                Opened::Stream(id) => return Ok(id),
                Opened::Closed(failure) => return Err(failure),
                Opened::Full => notified.await,
            }
        }
    }
}

/// For the balancer's monitor.
impl Connection {
    /// Waits until the connection accepts no more calls, and returns the reason.
    pub(crate) async fn closed(&self) -> String {
        poll_fn(|context| self.lock().poll_closed(context.waker())).await
    }

    /// The stream ID of the next call.
    pub(crate) fn next_id(&self) -> u32 {
        self.lock().next_id()
    }

    /// Waits until the call with this stream ID has started.
    pub(crate) async fn opened(&self, id: u32) {
        poll_fn(|context| self.lock().poll_opened(id, context.waker())).await;
    }

    /// Summarizes the calls whose stream IDs are below `end`.
    pub(crate) fn take_activity(&self, end: u32) -> Activity {
        self.lock().take_activity(end)
    }

    pub(crate) fn has_calls(&self) -> bool {
        self.lock().has_calls()
    }

    pub(crate) fn has_responded(&self) -> bool {
        self.lock().monitored.has_responded
    }

    pub(crate) fn received_bytes(&self) -> u64 {
        self.lock().monitored.received_bytes
    }

    /// Fails calls that allow it. `is_selected` also gets a call's stream ID, and whether its
    /// response has started.
    pub(crate) fn fail_over(&self, is_selected: impl Fn(Failover, u32, bool) -> bool) {
        let woken = self.lock().fail_over(is_selected);
        woken.into_iter().for_each(Waker::wake);
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.lock().abandon();
    }
}

/// A call that has begun. Dropping it cancels it.
#[derive(Debug)]
pub(crate) struct Call {
    connection: Arc<Connection>,
    id: u32,
    /// The connection has forgotten it.
    is_over: bool,
}

impl Call {
    /// Waits for the end, and returns the only message.
    pub(crate) async fn end(mut self) -> Result<Bytes, Failure> {
        let end = poll_fn(|context| self.connection.lock().poll_end(self.id, context)).await;
        self.is_over = true;
        end
    }

    /// Waits until the server has begun to answer.
    pub(crate) async fn head(&self) -> Result<(), Failure> {
        poll_fn(|context| self.connection.lock().poll_head(self.id, context)).await
    }

    /// Sends a further message. Nobody waits for that: what was read shows whether the call goes on.
    pub(crate) fn send(&self, message: &impl Message) {
        self.connection.lock().add(self.id, |output| message.write(output));
    }

    /// The next message, or piece; `None` after the last one.
    pub(crate) fn poll_message(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Result<Option<Bytes>, Failure>> {
        self.connection.lock().poll_message(self.id, context)
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        if !self.is_over {
            self.connection.lock().remove(self.id);
        }
    }
}
