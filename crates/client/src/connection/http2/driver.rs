//! The task of a connection: moves bytes between the socket and the [`State`], and notices when the server is gone.

use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep};

use super::state::State;
use crate::connection::end::End;
use crate::connection::io::Io;
use crate::locking::lock;

/// Room for several frames.
const INPUT_BYTES: usize = 64 << 10;
/// A larger buffer is given back when it is empty.
const OUTPUT_BYTES_KEPT: usize = 64 << 10;

/// When the server is pinged: after `interval` without data from it. The connection ends when there is none for another
/// `timeout`.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Pings {
    pub(crate) interval: Duration,
    pub(crate) timeout: Duration,
    /// Also while no call is under way.
    pub(crate) without_calls: bool,
}

pub(super) struct Driver {
    io: Io,
    state: Arc<Mutex<State>>,
    input: Box<[u8]>,
    /// How much of the input is there.
    received: usize,
    output: Vec<u8>,
    /// How much of the output is sent.
    sent: usize,
    is_flushed: bool,
    /// Bytes that the socket has taken since the beginning.
    written: u64,
    /// Calls to be woken once the state is unlocked.
    woken: Vec<Waker>,
    pings: Pings,
    timer: Pin<Box<Sleep>>,
    last_input: Instant,
    pinged: Option<Instant>,
}

impl Driver {
    pub(super) fn new(io: Io, state: Arc<Mutex<State>>, pings: Pings) -> Self {
        Driver {
            io,
            state,
            input: vec![0; INPUT_BYTES].into(),
            received: 0,
            output: Vec::new(),
            sent: 0,
            is_flushed: true,
            written: 0,
            woken: Vec::new(),
            pings,
            timer: Box::pin(tokio::time::sleep(pings.interval)),
            last_input: Instant::now(),
            pinged: None,
        }
    }

    /// Does what can be done now.
    ///
    /// # Errors
    /// The connection is over.
    fn run(&mut self, context: &mut Context<'_>) -> Result<(), End> {
        loop {
            self.check_timer(context)?;
            let read = self.read(context)?;
            let written = self.write(context);
            let written = written.map_err(|error| End::of(&error))?;
            if lock(&self.state).is_over() && self.sent == self.output.len() {
                return Err(End::new("closed"));
            }
            if read.is_pending() && written.is_pending() {
                return Ok(());
            }
        }
    }

    fn read(&mut self, context: &mut Context<'_>) -> Result<Poll<()>, End> {
        let mut buffer = ReadBuf::new(&mut self.input[self.received..]);
        match Pin::new(&mut self.io).poll_read(context, &mut buffer) {
            Poll::Pending => return Ok(Poll::Pending),
            Poll::Ready(Err(error)) => return Err(End::of(&error)),
            Poll::Ready(Ok(())) => {}
        }
        let new = buffer.filled().len();
        let mut state = lock(&self.state);
        if new == 0 {
            return Err(state.closed_by_server(&self.input[..self.received]));
        }
        self.received += new;
        self.last_input = Instant::now();
        let taken = state.receive(&self.input[..self.received], &mut self.woken)?;
        drop(state);
        self.woken.drain(..).for_each(Waker::wake);
        self.input.copy_within(taken..self.received, 0);
        self.received -= taken;
        Ok(Poll::Ready(()))
    }

    /// Pending when there is nothing to write, or the socket takes nothing more.
    fn write(&mut self, context: &mut Context<'_>) -> io::Result<Poll<()>> {
        if self.sent == self.output.len() {
            self.output.clear();
            self.output.shrink_to(OUTPUT_BYTES_KEPT);
            self.sent = 0;
            if !lock(&self.state).take_output(&mut self.output, context.waker()) {
                if !self.is_flushed {
                    self.is_flushed = Pin::new(&mut self.io).poll_flush(context)?.is_ready();
                }
                return Ok(Poll::Pending);
            }
        }
        let rest = &self.output[self.sent..];
        let sent = match Pin::new(&mut self.io).poll_write(context, rest)? {
            Poll::Ready(0) => return Err(io::ErrorKind::WriteZero.into()),
            Poll::Ready(sent) => sent,
            Poll::Pending => return Ok(Poll::Pending),
        };
        self.sent += sent;
        self.written += sent as u64;
        self.is_flushed = false;
        Ok(Poll::Ready(()))
    }

    /// Pings the server when it is time, and finds out whether it has answered.
    fn check_timer(&mut self, context: &mut Context<'_>) -> Result<(), End> {
        while self.timer.as_mut().poll(context).is_ready() {
            let now = Instant::now();
            if self.pinged.take().is_some_and(|pinged| self.last_input < pinged) {
                return Err(End::new("keepalive ping failed to receive ACK within timeout"));
            }
            let due = self.last_input + self.pings.interval;
            let next = if due > now {
                due
            } else {
                let mut state = lock(&self.state);
                if state.has_calls() || self.pings.without_calls {
                    state.ping();
                    self.pinged = Some(now);
                    now + self.pings.timeout
                } else {
                    now + self.pings.interval
                }
            };
            self.timer.as_mut().reset(next);
        }
        Ok(())
    }

    fn end(&mut self, end: End) {
        lock(&self.state).end(end, self.written, &mut self.woken);
        self.woken.drain(..).for_each(Waker::wake);
    }
}

impl Future for Driver {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let Err(end) = self.run(context) else { return Poll::Pending };
        self.end(end);
        Poll::Ready(())
    }
}

/// A runtime that stops drops its tasks.
impl Drop for Driver {
    fn drop(&mut self) {
        self.end(End::new("the runtime of the connection has ended"));
    }
}
