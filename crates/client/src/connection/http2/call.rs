//! Calls over a connection, as the rest of the library makes them.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use prost::Message;

use super::driver::{Driver, Pings};
use super::request::{Failover, Payload, Request};
use super::state::{Activity, Opened, State};
use crate::connection::end::End;
use crate::connection::io::Io;
use crate::error::Failure;
use crate::locking::lock;

/// An open connection. It closes once this is dropped and the last call has ended.
#[derive(Debug)]
pub(crate) struct Connection {
    state: Arc<Mutex<State>>,
    /// The ID of the server, once the balancer has found it healthy and has asked it.
    pub(crate) member: OnceLock<u64>,
}

impl Connection {
    /// Begins to speak HTTP/2, in a task of its own.
    pub(crate) fn start(io: Io, is_encrypted: bool, authority: &str, pings: Pings) -> Arc<Self> {
        let state = Arc::new(Mutex::new(State::new(is_encrypted, authority)));
        tokio::spawn(Driver::new(io, state.clone(), pings));
        Arc::new(Connection { state, member: OnceLock::new() })
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }

    /// Waits until the server has sent its settings.
    ///
    /// # Errors
    /// Why the connection has ended before.
    pub(crate) async fn settled(&self) -> Result<(), End> {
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
