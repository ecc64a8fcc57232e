//! Alerts that older clients understand.
//!
//! rustls sends the alerts of TLS 1.3. Two of them say something else to an older client: a missing certificate is a
//! `handshake_failure` in TLS 1.2, and clients of TLS 1.1 have to learn that their version is the cause. Alerts of these
//! versions are not encrypted at that point, so the record can be replaced on its way out.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_util::sync::CancellationToken;

use super::revocation::Admission;
use crate::Stream;

/// A fatal alert: type, version and length of the record, level, and description.
const CERTIFICATE_REQUIRED: &[u8] = &[21, 3, 3, 0, 2, 2, 116];
const HANDSHAKE_FAILURE: &[u8] = &[21, 3, 3, 0, 2, 2, 40];
const PROTOCOL_VERSION: &[u8] = &[21, 3, 3, 0, 2, 2, 70];

/// What encrypted records are read from and written to.
#[derive(Debug)]
pub struct Records {
    stream: Stream,
    /// None before the first bytes of the other side.
    is_outdated: Option<bool>,
    /// Set after the handshake, if there is a revocation list.
    pub(super) admission: Option<Arc<Admission>>,
}

impl Records {
    pub(super) fn new(stream: Stream) -> Self {
        Records { stream, is_outdated: None, admission: None }
    }

    /// Waits until the other side has closed a TCP connection, and nothing is left to read.
    pub(super) async fn closed(&self) {
        match &self.stream {
            Stream::Tcp(stream) if stream.peek(&mut [0]).await.unwrap_or(0) == 0 => {}
            _ => std::future::pending().await,
        }
    }

    pub(crate) fn revoked(&self) -> Option<CancellationToken> {
        self.admission.as_ref().map(|admission| admission.revoked.clone())
    }
}

/// Whether these bytes begin with a record whose client knows TLS 1.1 at most. After five bytes of the record and four of the
/// message follows the newest version that it knows.
fn is_outdated(hello: &[u8]) -> bool {
    matches!(hello, [22, _, _, _, _, 1, _, _, _, 3, 0..=2, ..])
}

impl AsyncRead for Records {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.admission.as_ref().map_or(Ok(()), |it| it.check_read(cx))?;
        let before = buf.filled().len();
        let polled = Pin::new(&mut self.stream).poll_read(cx, buf);
        let read = &buf.filled()[before..];
        if self.is_outdated.is_none() && !read.is_empty() {
            self.is_outdated = Some(is_outdated(read));
        }
        polled
    }
}

impl AsyncWrite for Records {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.admission.as_ref().map_or(Ok(()), |it| it.check_write(cx))?;
        let buf = match buf {
            CERTIFICATE_REQUIRED => HANDSHAKE_FAILURE,
            HANDSHAKE_FAILURE if self.is_outdated == Some(true) => PROTOCOL_VERSION,
            buf => buf,
        };
        Pin::new(&mut self.stream).poll_write(cx, buf)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.admission.as_ref().map_or(Ok(()), |it| it.check_write(cx))?;
        match bufs {
            // An alert comes alone: whatever was sent before it has been answered.
            [buf] => self.poll_write(cx, buf),
            bufs => Pin::new(&mut self.stream).poll_write_vectored(cx, bufs),
        }
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
