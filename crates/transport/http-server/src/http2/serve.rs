//! The task of a connection: reads what is there, carries out all complete requests, and writes all answers that are
//! ready at once.

use std::cell::RefCell;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep};
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};

use super::connection::{Connection, Phase};
use super::frame::{self, kind};
use super::hpack::Fields;
use super::service::Service;
use super::wakeups::{STOP, Slot, SlotWaker, TIMER, Wakeups};
use crate::memory_budget::{MemoryBudget, Use};

/// What is read at once. One read may have hundreds of requests.
const INPUT_BYTES: usize = 64 << 10;
/// How often a connection reads and writes before others have their turn.
const ROUNDS_MAX: usize = 4;
/// The buffers of a thread are given back when one connection has made them larger.
const KEPT_BYTES_MAX: usize = 256 << 10;
/// How long a client may take to answer that it knows of the end.
const END_PATIENCE: Duration = Duration::from_millis(500);
/// Memory of an open stream, for the budget. Most have a running call.
const STREAM_BYTES: usize = 1 << 10;
/// The budget is updated in steps of this size.
const SLOTS_STEP: usize = 256;

pub struct Options {
    /// The largest number stands for no limit.
    pub streams_max: u32,
    /// Silence after which the client is asked whether it is still there; `None` never asks.
    pub keepalive_interval: Option<Duration>,
    pub keepalive_timeout: Duration,
    pub memory: Arc<MemoryBudget>,
}

/// Serves a connection whose client has sent the preface, until either side closes it. When `stop` is cancelled, the
/// running calls are the last ones.
pub fn serve<IO, S>(
    io: IO,
    service: S,
    options: Options,
    stop: CancellationToken,
) -> impl Future<Output = ()>
where
    IO: AsyncRead + AsyncWrite + Unpin,
    S: Service,
{
    let wakeups = Arc::<Wakeups>::default();
    // The first turn looks at the signal. From then on it wakes the task by itself.
    Waker::from(SlotWaker::new(STOP, &wakeups)).wake();
    Task {
        io,
        is_flushed: true,
        connection: Connection::new(service, options.streams_max, options.memory.clone(), &wakeups),
        partial: Vec::new(),
        timer: None,
        timer_waker: SlotWaker::new(TIMER, &wakeups),
        stop: Some(Box::pin(stop.cancelled_owned())),
        announced: None,
        wakeups,
        last_activity: Instant::now(),
        pinged: None,
        counted_slots: 0,
        options,
    }
}

/// Buffers that the connections of a thread need only while they work.
struct Buffers {
    input: Box<[u8]>,
    output: Vec<u8>,
    fields: Fields,
    woken: Vec<Slot>,
}

thread_local! {
    static BUFFERS: RefCell<Buffers> = RefCell::new(Buffers {
        input: vec![0; INPUT_BYTES + frame::HEAD_BYTES + frame::BODY_BYTES_MAX].into(),
        output: Vec::new(),
        fields: Fields::default(),
        woken: Vec::new(),
    });
}

struct Task<IO, S: Service> {
    io: IO,
    /// False while the TLS layer may hold records that the socket has not accepted. Only a write or a flush sends them.
    is_flushed: bool,
    connection: Connection<S>,
    /// The begin of a frame.
    partial: Vec<u8>,
    wakeups: Arc<Wakeups>,
    timer: Option<Pin<Box<Sleep>>>,
    timer_waker: Arc<SlotWaker>,
    /// `None` once it has happened.
    stop: Option<Pin<Box<WaitForCancellationFutureOwned>>>,
    /// When the end of the connection was announced.
    announced: Option<Instant>,
    /// When the client last sent something, or read from a full socket.
    last_activity: Instant,
    /// When the client was asked whether it is there.
    pinged: Option<Instant>,
    counted_slots: usize,
    options: Options,
}

impl<IO, S> Future for Task<IO, S>
where
    IO: AsyncRead + AsyncWrite + Unpin,
    S: Service,
{
    type Output = ();

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let task = self.get_mut();
        BUFFERS.with_borrow_mut(|buffers| {
            task.connection.borrow_buffers(&mut buffers.output, &mut buffers.fields);
            let polled = task.turn(context, buffers);
            task.connection.return_buffers(&mut buffers.output, &mut buffers.fields);
            if buffers.output.capacity() > KEPT_BYTES_MAX {
                buffers.output = Vec::new();
            }
            buffers.fields.shrink(KEPT_BYTES_MAX);
            // An error means that the client has gone.
            polled.map(drop)
        })
    }
}

impl<IO, S> Task<IO, S>
where
    IO: AsyncRead + AsyncWrite + Unpin,
    S: Service,
{
    fn turn(&mut self, context: &mut Context<'_>, buffers: &mut Buffers) -> Poll<io::Result<()>> {
        for _ in 0..ROUNDS_MAX {
            self.connection.now = Instant::now();
            let has_read = self.read(context, &mut buffers.input)?;
            self.run_woken(context, &mut buffers.woken);
            self.connection.send();
            let is_written = self.write(context)?;
            self.count_memory();
            if self.connection.is_over() {
                if !is_written && self.connection.phase == Phase::Draining {
                    return Poll::Pending;
                }
                return Pin::new(&mut self.io).poll_shutdown(context);
            }
            // What wakes a stream from here on wakes the task.
            if !(has_read || is_written && self.connection.has_more_to_send()) {
                self.arm_timer();
                return Poll::Pending;
            }
        }
        context.waker().wake_by_ref();
        Poll::Pending
    }

    /// Reads once, and takes all whole frames. Returns whether there was something.
    fn read(&mut self, context: &mut Context<'_>, input: &mut [u8]) -> io::Result<bool> {
        if self.connection.is_over() {
            return Ok(false);
        }
        let kept = self.partial.len();
        let mut buffer = ReadBuf::new(&mut input[kept..]);
        match Pin::new(&mut self.io).poll_read(context, &mut buffer) {
            Poll::Pending => return Ok(false),
            Poll::Ready(read) => read?,
        }
        let end = kept + buffer.filled().len();
        if end == kept {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        input[..kept].copy_from_slice(&self.partial);
        self.last_activity = self.connection.now;
        self.pinged = None;
        let taken = self.connection.receive(&input[..end]);
        if taken == end {
            self.partial = Vec::new();
        } else {
            self.partial.clear();
            self.partial.extend_from_slice(&input[taken..end]);
        }
        Ok(true)
    }

    /// Lets the woken streams go on.
    fn run_woken(&mut self, context: &Context<'_>, woken: &mut Vec<Slot>) {
        woken.clear();
        self.wakeups.take(woken, context.waker());
        for &slot in &*woken {
            match slot {
                TIMER => self.run_timer(),
                STOP => self.poll_stop(),
                slot => self.connection.poll_stream(slot),
            }
        }
    }

    fn poll_stop(&mut self) {
        let Some(stop) = &mut self.stop else { return };
        let waker = Waker::from(SlotWaker::new(STOP, &self.wakeups));
        if stop.as_mut().poll(&mut Context::from_waker(&waker)).is_ready() {
            self.stop = None;
            self.connection.announce_end();
            self.announced = Some(self.connection.now);
        }
    }

    /// Writes what it can. Returns whether that was all.
    fn write(&mut self, context: &mut Context<'_>) -> io::Result<bool> {
        let output = &mut self.connection.output;
        if output.is_empty() && self.is_flushed {
            return Ok(true);
        }
        let was_blocked = !std::mem::replace(&mut self.is_flushed, false);
        while !output.is_empty() {
            let io = Pin::new(&mut self.io);
            let written = match output.only_slice() {
                Some(slice) => io.poll_write(context, slice),
                None => io.poll_write_vectored(context, &output.slices()),
            };
            match written {
                Poll::Pending => return Ok(false),
                Poll::Ready(Ok(0)) => return Err(io::ErrorKind::WriteZero.into()),
                Poll::Ready(written) => output.advance(written?),
            }
            if was_blocked {
                // A ping may still wait behind the data that the client is reading.
                (self.last_activity, self.pinged) = (self.connection.now, None);
            }
        }
        self.is_flushed = Pin::new(&mut self.io).poll_flush(context)?.is_ready();
        Ok(self.is_flushed)
    }

    fn count_memory(&mut self) {
        let slots = self.connection.stream_slots();
        if slots.abs_diff(self.counted_slots) >= SLOTS_STEP {
            let before = std::mem::replace(&mut self.counted_slots, slots);
            let bytes = |slots| slots * STREAM_BYTES;
            self.options.memory.change(Use::Requests, bytes(before), bytes(slots));
        }
    }

    /// When the client is asked whether it is there, or taken for gone.
    fn keepalive_due(&self) -> Option<Instant> {
        match self.pinged {
            Some(pinged) => pinged.checked_add(self.options.keepalive_timeout),
            None => self.last_activity.checked_add(self.options.keepalive_interval?),
        }
    }

    /// When the end begins even if the client does not answer.
    fn drain_due(&self) -> Option<Instant> {
        let is_waiting = self.connection.phase == Phase::Announced;
        self.announced.filter(|_| is_waiting)?.checked_add(END_PATIENCE)
    }

    /// Makes sure that the timer wakes the task for what is due next. It may come too early, but not too late.
    fn arm_timer(&mut self) {
        let Connection { next_deadline, stall_check, .. } = self.connection;
        let due = [next_deadline, stall_check, self.keepalive_due(), self.drain_due()];
        let due = due.into_iter().flatten().min();
        let Some(due) = due else { return };
        match &mut self.timer {
            Some(timer) if timer.deadline() <= due => return,
            Some(timer) => timer.as_mut().reset(due),
            None => self.timer = Some(Box::pin(tokio::time::sleep_until(due))),
        }
        self.run_timer();
    }

    fn run_timer(&mut self) {
        self.timer_waker.rearm();
        let waker = Waker::from(self.timer_waker.clone());
        let Some(timer) = &mut self.timer else { return };
        if timer.as_mut().poll(&mut Context::from_waker(&waker)).is_pending() {
            return;
        }
        self.timer = None;
        self.connection.expire();
        self.connection.end_stalled_calls();
        if self.drain_due().is_some_and(|due| due <= self.connection.now) {
            self.connection.drain();
        }
        if self.keepalive_due().is_some_and(|due| due <= self.connection.now) {
            if self.pinged.is_some() {
                self.connection.abandon();
            } else {
                self.pinged = Some(self.connection.now);
                frame::push(self.connection.output.tail(), kind::PING, 0, 0, b"are you?");
            }
        }
        // The task goes on, writes what has become of this, and sets the timer again.
        waker.wake();
    }
}

impl<IO, S: Service> Drop for Task<IO, S> {
    fn drop(&mut self) {
        let bytes = self.counted_slots * STREAM_BYTES;
        self.options.memory.change(Use::Requests, bytes, 0);
    }
}
