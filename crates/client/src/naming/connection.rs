//! A connection to one endpoint of a service. It is ready from the server's SETTINGS frame until
//! its GOAWAY frame. tonic reports neither, so the socket is wrapped to find them.
//!
//! If tonic encrypts the connection itself, the socket sees no frames. Such a connection is ready
//! after the TLS handshake, and a GOAWAY shows only when tonic asks for a new socket.

use std::future::{Ready, ready};
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use hyper_util::rt::TokioIo;
use retcd_api::http2::frame::{HEAD_BYTES, Head, kind};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};
use tokio::sync::watch;
use tonic::transport::{Channel, Endpoint as Destination};
use tower_service::Service;

use crate::connection::dial::Dialer;
use crate::connection::end::End;
use crate::connection::io::Io;
use crate::error::{Failure, innermost};

#[derive(Debug, Clone)]
pub(super) struct Connection {
    pub(super) channel: Channel,
    phase: watch::Receiver<Phase>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Phase {
    Connecting,
    Ready,
    /// The connection accepts no new calls, for this reason.
    Closed(String),
}

impl Connection {
    /// Connects, and waits until the connection is ready.
    pub(super) async fn open(dialer: &Dialer, destination: &Destination) -> Result<Self, String> {
        let open = async {
            let is_encrypted = has_tls(destination).await;
            let io = if is_encrypted { dialer.dial_plain().await? } else { dialer.dial().await? };
            let (channel, shared) = start(io, destination, is_encrypted).await?;
            if is_encrypted {
                shared.enter(Phase::Ready);
            }
            let mut phase = shared.phase.subscribe();
            let _ = phase.wait_for(|phase| *phase != Phase::Connecting).await;
            if let Phase::Closed(reason) = &*phase.borrow() {
                return Err(End::new(reason));
            }
            Ok(Connection { channel, phase })
        };
        dialer
            .in_time(Box::pin(open))
            .await
            .map_err(|end| Failure::from(dialer.failure(end)).to_string())
    }

    pub(super) fn is_ready(&self) -> bool {
        *self.phase.borrow() == Phase::Ready
    }

    /// Waits until the connection accepts no new calls.
    pub(super) async fn closed(&mut self) {
        let _ = self.phase.wait_for(|phase| *phase != Phase::Ready).await;
    }
}

/// Lets tonic start its channel on `io`.
async fn start(
    io: Io,
    destination: &Destination,
    is_encrypted: bool,
) -> Result<(Channel, Arc<Shared>), End> {
    let shared = Arc::new(Shared { phase: watch::Sender::new(Phase::Connecting), is_encrypted });
    let socket = Socket { io, frames: Frames::default(), shared: shared.clone() };
    let connector = Connector { socket: Some(socket), shared: shared.clone() };
    let channel = destination.connect_with_connector(connector).await;
    Ok((channel.map_err(|error| End::new(innermost(&error)))?, shared))
}

/// Whether tonic encrypts connections to `destination`. It hides that setting, so this reads the
/// first byte that it writes to a pipe.
async fn has_tls(destination: &Destination) -> bool {
    const TLS_HANDSHAKE_RECORD: u8 = 22;
    let (near, mut far) = tokio::io::duplex(1);
    tokio::select! {
        first = far.read_u8() => first.is_ok_and(|first| first == TLS_HANDSHAKE_RECORD),
        _ = start(Box::new(near), destination, true) => false,
    }
}

/// The state that the socket and its connector update.
struct Shared {
    phase: watch::Sender<Phase>,
    /// Whether tonic uses TLS on the socket.
    is_encrypted: bool,
}

impl Shared {
    fn enter(&self, next: Phase) {
        self.phase.send_if_modified(|phase| {
            let is_open = !matches!(phase, Phase::Closed(_));
            if is_open {
                *phase = next;
            }
            is_open
        });
    }
}

/// Gives tonic one socket. tonic would otherwise redial in the path of a call.
struct Connector {
    socket: Option<Socket>,
    shared: Arc<Shared>,
}

impl Service<http::Uri> for Connector {
    type Response = TokioIo<Socket>;
    type Error = io::Error;
    type Future = Ready<io::Result<Self::Response>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: http::Uri) -> Self::Future {
        ready(self.socket.take().map(TokioIo::new).ok_or_else(|| {
            self.shared.enter(Phase::Closed(CLOSED.to_owned()));
            io::Error::other(CLOSED)
        }))
    }
}

const CLOSED: &str = "the server has closed the connection";

/// Finds the frame headers in the bytes from a server.
#[derive(Default)]
struct Frames {
    head: Vec<u8>,
    /// The remaining bytes of the current frame's body.
    skip: usize,
}

impl Frames {
    /// Consumes `input` up to the end of the next header, and returns the frame's type.
    fn next(&mut self, input: &mut &[u8]) -> Option<u8> {
        let skipped = self.skip.min(input.len());
        self.skip -= skipped;
        let rest = &input[skipped..];
        let (part, rest) = rest.split_at(rest.len().min(HEAD_BYTES - self.head.len()));
        self.head.extend_from_slice(part);
        *input = rest;
        let head = Head::parse(*self.head.first_chunk()?);
        self.head.clear();
        self.skip = head.body_len;
        Some(head.kind)
    }
}

struct Socket {
    io: Io,
    frames: Frames,
    shared: Arc<Shared>,
}

impl Socket {
    /// Closes the connection for new calls before tonic sees an error.
    fn checked<T>(&self, poll: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        if let Poll::Ready(Err(error)) = &poll {
            self.shared.enter(Phase::Closed(innermost(error)));
        }
        poll
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        self.shared.enter(Phase::Closed(CLOSED.to_owned()));
    }
}

impl AsyncRead for Socket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let start = buffer.filled().len();
        let poll = Pin::new(&mut self.io).poll_read(context, buffer);
        let mut input = &buffer.filled()[start..];
        if matches!(poll, Poll::Ready(Ok(()))) && input.is_empty() && buffer.remaining() > 0 {
            self.shared.enter(Phase::Closed(CLOSED.to_owned()));
        }
        if self.shared.is_encrypted {
            return self.checked(poll);
        }
        while let Some(kind) = self.frames.next(&mut input) {
            match kind {
                kind::SETTINGS => self.shared.enter(Phase::Ready),
                kind::GOAWAY => {
                    self.shared.enter(Phase::Closed("the server is closing".to_owned()));
                }
                _ => {}
            }
        }
        self.checked(poll)
    }
}

impl AsyncWrite for Socket {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let poll = Pin::new(&mut self.io).poll_write(context, bytes);
        self.checked(poll)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let poll = Pin::new(&mut self.io).poll_write_vectored(context, slices);
        self.checked(poll)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(context)
    }
}

/// For fuzzing: the types of the frames in what a service's server sends. Not part of the API.
#[doc(hidden)]
pub fn fuzz_frames(input: &[u8], piece_bytes: usize) -> Vec<u8> {
    let (mut frames, mut kinds) = (Frames::default(), Vec::new());
    for mut piece in input.chunks(piece_bytes) {
        kinds.extend(std::iter::from_fn(|| frames.next(&mut piece)));
    }
    kinds
}

#[cfg(test)]
mod tests {
    use retcd_api::http2::frame;

    use super::*;

    #[test]
    fn frames_are_found_wherever_the_input_is_split() {
        let sent = [(kind::SETTINGS, 0), (kind::DATA, 40), (kind::GOAWAY, 8)];
        let mut bytes = Vec::new();
        for (kind, len) in sent {
            frame::push(&mut bytes, kind, 0, 0, &vec![kind::GOAWAY; len]);
        }
        for size in 1..=bytes.len() {
            let (mut frames, mut found) = (Frames::default(), Vec::new());
            for mut input in bytes.chunks(size) {
                found.extend(std::iter::from_fn(|| frames.next(&mut input)));
            }
            assert_eq!(found, sent.map(|(kind, _)| kind), "{size}");
        }
    }
}
