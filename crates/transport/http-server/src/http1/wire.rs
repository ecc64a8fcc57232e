//! The socket of a connection with its input buffer.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::{Bytes, BytesMut};
use http_body::{Frame, SizeHint};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::body::{Decoder, Part};
use super::head::{self, Head, Refusal};

/// The size of one read, into the stack of the thread.
const READ_BYTES: usize = 16 << 10;
/// How much of an unused request body is read to keep the connection open. For a longer one it is closed.
const DISCARDED_BYTES_MAX: usize = 256 << 10;
/// How much of the next requests is read while one is being answered.
const PIPELINED_BYTES_MAX: usize = 64 << 10;
const CONTINUE: &[u8] = b"HTTP/1.1 100 Continue\r\n\r\n";

pub(super) struct Wire<IO> {
    io: IO,
    /// Input that is not used yet. Allocates no memory while it is empty.
    buffer: BytesMut,
    /// How much of `buffer` was searched for the end of a head.
    scanned: usize,
    /// The position in the body of the current request.
    body: Decoder,
    /// The unsent rest of the interim response that the client waits for before it sends the body.
    interim: &'static [u8],
    /// False while the TLS layer may still hold the interim response.
    is_interim_flushed: bool,
    discarded: usize,
}

impl<IO: AsyncRead + AsyncWrite + Unpin> Wire<IO> {
    /// `read`: input that was read from `io` already.
    pub(super) fn new(io: IO, read: Bytes) -> Self {
        Wire {
            io,
            buffer: read.into(),
            scanned: 0,
            body: Decoder::NONE,
            interim: &[],
            is_interim_flushed: true,
            discarded: 0,
        }
    }

    pub(super) fn into_parts(self) -> (IO, Bytes) {
        (self.io, self.buffer.freeze())
    }

    /// Whether there is unused input: the start of the next request.
    pub(super) fn has_input(&self) -> bool {
        !self.buffer.is_empty()
    }

    /// The next head, if it is complete. The following reads return its body.
    pub(super) fn take_head(&mut self) -> Result<Option<Head>, Refusal> {
        let Some(head) = head::take(&mut self.buffer, &mut self.scanned)? else {
            return Ok(None);
        };
        self.release_empty_buffer();
        self.body = head.body;
        self.interim = if head.awaits_continue { CONTINUE } else { &[] };
        self.discarded = 0;
        Ok(Some(head))
    }

    /// Whether the whole body of the current request was read.
    pub(super) fn is_body_finished(&self) -> bool {
        self.body.is_finished()
    }

    /// Whether the client still waits for `100 Continue` before it sends the body.
    pub(super) fn awaits_continue(&self) -> bool {
        self.interim.len() == CONTINUE.len() && !self.body.is_finished()
    }

    /// Called before the response is written: an interim response can no longer be sent.
    pub(super) fn begin_response(&mut self) {
        if self.awaits_continue() {
            self.interim = &[];
        }
    }

    /// The next piece of the body. Sends `100 Continue` first, if the client waits for it.
    fn poll_body(&mut self, context: &mut Context<'_>) -> Poll<Option<io::Result<Bytes>>> {
        loop {
            match self.body.take(&mut self.buffer) {
                Ok(Part::Data(data)) => {
                    self.release_empty_buffer();
                    return Poll::Ready(Some(Ok(data)));
                }
                Ok(Part::End) => {
                    self.release_empty_buffer();
                    return Poll::Ready(None);
                }
                Ok(Part::Incomplete) => {}
                Err(_) => return Poll::Ready(Some(Err(io::ErrorKind::InvalidData.into()))),
            }
            while !self.interim.is_empty() {
                let written = ready!(Pin::new(&mut self.io).poll_write(context, self.interim))?;
                if written == 0 {
                    return Poll::Ready(Some(Err(io::ErrorKind::WriteZero.into())));
                }
                self.interim = &self.interim[written..];
                self.is_interim_flushed = false;
            }
            if !self.is_interim_flushed {
                ready!(Pin::new(&mut self.io).poll_flush(context))?;
                self.is_interim_flushed = true;
            }
            if ready!(self.poll_fill(context))? == 0 {
                self.body = Decoder::Broken;
                return Poll::Ready(Some(Err(io::ErrorKind::UnexpectedEof.into())));
            }
        }
    }

    /// Reads and discards the rest of the body. Returns whether its end was reached.
    pub(super) fn poll_discard(&mut self, context: &mut Context<'_>) -> Poll<bool> {
        while self.discarded < DISCARDED_BYTES_MAX {
            match ready!(self.poll_body(context)) {
                Some(Ok(data)) => self.discarded += data.len(),
                Some(Err(_)) => return Poll::Ready(false),
                None => return Poll::Ready(true),
            }
        }
        Poll::Ready(false)
    }

    /// Ready when the client has disconnected. `is_body_in_use`: the call may still read the body.
    ///
    /// Behind an unread body or a long pipelined request, a disconnect is detected only by the next write.
    pub(super) fn poll_disconnected(
        &mut self,
        context: &mut Context<'_>,
        is_body_in_use: bool,
    ) -> Poll<()> {
        if !self.body.is_finished() {
            if is_body_in_use || self.awaits_continue() || self.discarded >= DISCARDED_BYTES_MAX {
                return Poll::Pending;
            }
            if !ready!(self.poll_discard(context)) {
                let is_disconnected = self.body == Decoder::Broken;
                return if is_disconnected { Poll::Ready(()) } else { Poll::Pending };
            }
        }
        while self.buffer.len() < PIPELINED_BYTES_MAX {
            if let Ok(0) | Err(_) = ready!(self.poll_fill(context)) {
                return Poll::Ready(());
            }
        }
        Poll::Pending
    }

    /// Reads available input into the buffer. Returns its size; 0 means that the client has closed its direction.
    pub(super) fn poll_fill(&mut self, context: &mut Context<'_>) -> Poll<io::Result<usize>> {
        let mut space = [std::mem::MaybeUninit::uninit(); READ_BYTES];
        let mut space = ReadBuf::uninit(&mut space);
        ready!(Pin::new(&mut self.io).poll_read(context, &mut space))?;
        self.buffer.extend_from_slice(space.filled());
        Poll::Ready(Ok(space.filled().len()))
    }

    pub(super) fn poll_write(
        &mut self,
        context: &mut Context<'_>,
        data: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write(context, data)
    }

    pub(super) fn poll_flush(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(context)
    }

    pub(super) fn poll_shutdown(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(context)
    }

    /// Discards all input. Ready when the client has closed its direction.
    pub(super) fn poll_discard_input(&mut self, context: &mut Context<'_>) -> Poll<()> {
        loop {
            self.buffer.clear();
            if !matches!(ready!(self.poll_fill(context)), Ok(1..)) {
                return Poll::Ready(());
            }
        }
    }

    fn release_empty_buffer(&mut self) {
        if self.buffer.is_empty() {
            self.buffer = BytesMut::new();
        }
    }
}

/// The body of a request, read from the connection on demand.
pub struct RequestBody<IO>(pub(super) Arc<Mutex<Wire<IO>>>);

impl<IO: AsyncRead + AsyncWrite + Unpin> http_body::Body for RequestBody<IO> {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        let data = ready!(self.0.lock().poll_body(context));
        Poll::Ready(data.map(|data| data.map(Frame::data)))
    }

    fn is_end_stream(&self) -> bool {
        self.0.lock().is_body_finished()
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::default()
    }
}
