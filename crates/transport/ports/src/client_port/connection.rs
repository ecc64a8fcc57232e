//! Client connections: HTTP/2 for gRPC, HTTP/1.1 for the JSON gateway and the admin endpoints, detected by the first
//! bytes.
//!
//! A connection that is upgraded to a WebSocket is served here to its end, so that a graceful shutdown waits for it.
//! There is no gRPC over HTTP/1.1: as in etcd, such a request is routed like any other HTTP request.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{self, Poll};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use retcd_api::http2::frame::PREFACE as HTTP2_PREFACE;
use retcd_http_server::http1;
use retcd_http_server::http2;
use retcd_http_server::stall_timeout::STALL_TIMEOUT;
use retcd_net::http_connection::WriteGuard;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};
use tokio_util::sync::CancellationToken;

use super::backend::{self, Backend};
use super::http2_service::{ClientService, Context};
use crate::listeners::Scope;

/// How long a client may take to send its first bytes.
const FIRST_BYTES_TIMEOUT: Duration = Duration::from_secs(300);

/// The rest of a connection, until the client closes it, or until the member stops and the running calls have ended.
pub(super) type Serving = Pin<Box<dyn Future<Output = ()> + Send>>;

/// Finds out what the client speaks. `None` when there is nothing to serve.
pub(super) async fn begin<IO, B: Backend>(
    io: IO,
    context: Context<B>,
    stop: CancellationToken,
) -> Option<Serving>
where
    IO: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let sniffed = tokio::time::timeout(FIRST_BYTES_TIMEOUT, sniff(io));
    let sniffed = stop.run_until_cancelled(sniffed).await?.ok()?.ok()?;
    if sniffed.head[..] == HTTP2_PREFACE[..] {
        let options = http2::Options {
            streams_max: context.settings.streams_max,
            keepalive_interval: context.settings.keepalive_interval,
            keepalive_timeout: context.settings.keepalive_timeout,
            memory: context.backend.memory().clone(),
        };
        let service = ClientService(Arc::new(context));
        Some(Box::pin(http2::serve(sniffed.io, service, options, stop)))
    } else if context.settings.scope != Scope::Grpc {
        Some(Box::pin(serve_http1(sniffed, context, stop)))
    } else {
        None
    }
}

async fn serve_http1<IO, B: Backend>(
    Rewound { head, io }: Rewound<IO>,
    Context { backend, settings, client }: Context<B>,
    stop: CancellationToken,
) where
    IO: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let upgrade = Mutex::new(None);
    let service = |request| backend::http(&backend, request, &client, &settings, &upgrade);
    let memory = backend.memory().clone();
    let io = WriteGuard::conditional(io, STALL_TIMEOUT, move || memory.needs_unread_memory());
    let upgraded = http1::serve(io, head, service, &stop).await;
    let (Some((io, head)), Some(upgrade)) = (upgraded, upgrade.into_inner()) else { return };
    let io = Rewound { head, io };
    Box::pin(backend.websocket(upgrade, io, &client, &settings)).await;
}

/// Reads the first bytes, until they differ from the HTTP/2 preface or are all of it.
async fn sniff<IO: AsyncRead + Unpin>(mut io: IO) -> std::io::Result<Rewound<IO>> {
    let mut head = [0; HTTP2_PREFACE.len()];
    let mut len = 0;
    while len < head.len() && head[..len] == HTTP2_PREFACE[..len] {
        match io.read(&mut head[len..]).await? {
            0 => break,
            read => len += read,
        }
    }
    Ok(Rewound { head: Bytes::copy_from_slice(&head[..len]), io })
}

/// A connection whose first bytes were read already; reading returns them again.
struct Rewound<IO> {
    head: Bytes,
    io: IO,
}

impl<IO: AsyncRead + Unpin> AsyncRead for Rewound<IO> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut task::Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<std::io::Result<()>> {
        if !self.head.is_empty() {
            let len = self.head.len().min(buffer.remaining());
            buffer.put_slice(&self.head.split_to(len));
            return Poll::Ready(Ok(()));
        }
        Pin::new(&mut self.io).poll_read(context, buffer)
    }
}

impl<IO: AsyncWrite + Unpin> AsyncWrite for Rewound<IO> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut task::Context<'_>,
        data: &[u8],
    ) -> Poll<std::io::Result<usize>> {
        Pin::new(&mut self.io).poll_write(context, data)
    }

    fn poll_flush(
        mut self: Pin<&mut Self>,
        context: &mut task::Context<'_>,
    ) -> Poll<std::io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(context)
    }

    fn poll_shutdown(
        mut self: Pin<&mut Self>,
        context: &mut task::Context<'_>,
    ) -> Poll<std::io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(context)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut task::Context<'_>,
        parts: &[std::io::IoSlice<'_>],
    ) -> Poll<std::io::Result<usize>> {
        Pin::new(&mut self.io).poll_write_vectored(context, parts)
    }
}
