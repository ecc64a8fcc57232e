//! The task of a connection: reads requests, calls the service and writes the responses.

use std::fmt::Display;
use std::io::{self, Write as _};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use http::{Method, Request, Response, StatusCode, Version};
use http_body::Body;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::{Instant, timeout, timeout_at};
use tokio_util::sync::CancellationToken;

use super::head::{self, BodyFraming, Head};
use super::wire::{RequestBody, Wire};

/// How long a client may take to send a head, from its first byte.
const HEAD_TIMEOUT: Duration = Duration::from_secs(300);
/// How long to wait for the rest of an unused request body, and for the client to close its side of a closed
/// connection.
const LINGER_TIMEOUT: Duration = Duration::from_secs(1);
/// Larger pieces of a response are written directly instead of being copied into the output buffer.
const JOINED_BYTES_MAX: usize = 16 << 10;
/// The output buffer is written when it reaches this size.
pub(super) const WRITTEN_BYTES: usize = 64 << 10;

/// Serves requests until either side closes the connection. When the client disconnects, its running call is dropped.
///
/// `read`: input that was read from `io` already. After `stop` is cancelled, the running request is the last one. After
/// a response with the status 101, returns the connection with its unused input, for the upgraded protocol.
pub async fn serve<IO, S, F, B>(
    io: IO,
    read: Bytes,
    service: S,
    stop: &CancellationToken,
) -> Option<(IO, Bytes)>
where
    IO: AsyncRead + AsyncWrite + Unpin,
    S: Fn(Request<RequestBody<IO>>) -> F,
    F: Future<Output = Response<B>>,
    B: Body<Data = Bytes, Error: Display> + Unpin,
{
    let connection = Connection { wire: Arc::new(Mutex::new(Wire::new(io, read))) };
    let end = connection.run(service, stop).await;
    // An error means that the client has disconnected.
    match end.unwrap_or(End::Disconnected) {
        End::Disconnected => None,
        End::Closed => {
            let _ = connection.shut_down().await;
            None
        }
        End::LingeringClose => {
            connection.close_lingering().await;
            None
        }
        End::Upgraded => {
            let wire = Arc::try_unwrap(connection.wire).ok()?;
            Some(wire.into_inner().into_parts())
        }
    }
}

/// How serving a connection ended.
enum End {
    Disconnected,
    /// No request or response is unfinished.
    Closed,
    /// The client may still be sending: see [`Connection::close_lingering`].
    LingeringClose,
    Upgraded,
}

struct Connection<IO> {
    wire: Arc<Mutex<Wire<IO>>>,
}

impl<IO: AsyncRead + AsyncWrite + Unpin> Connection<IO> {
    async fn run<S, F, B>(&self, service: S, stop: &CancellationToken) -> io::Result<End>
    where
        S: Fn(Request<RequestBody<IO>>) -> F,
        F: Future<Output = Response<B>>,
        B: Body<Data = Bytes, Error: Display> + Unpin,
    {
        loop {
            let head = match self.next_head(stop).await? {
                Ok(Some(head)) => head,
                Ok(None) => return Ok(End::Closed),
                Err(refusal) => {
                    let mut out = Vec::new();
                    head::write_refusal(&mut out, &refusal);
                    self.write(&out).await?;
                    return Ok(End::LingeringClose);
                }
            };
            let Head { request, is_persistent, .. } = head;
            let info = RequestInfo {
                version: request.version(),
                is_head: request.method() == Method::HEAD,
                is_persistent,
            };
            let request = request.map(|()| RequestBody(self.wire.clone()));
            // Boxed, to free the memory of the call before its response is streamed, which for a watch takes long.
            let response = self.until_disconnected(Box::pin(service(request))).await?;
            if let Some(end) = self.answer(&info, response, stop).await? {
                return Ok(end);
            }
        }
    }

    /// The next request. `None`: there will be no more.
    async fn next_head(
        &self,
        stop: &CancellationToken,
    ) -> io::Result<Result<Option<Head>, head::Refusal>> {
        assert_eq!(Arc::strong_count(&self.wire), 1, "a body is dropped with its call");
        let mut deadline = None;
        loop {
            match self.wire.lock().take_head() {
                Ok(None) => {}
                outcome => return Ok(outcome),
            }
            let is_idle = !self.wire.lock().has_input();
            let fill = std::future::poll_fn(|context| self.wire.lock().poll_fill(context));
            let read = if is_idle {
                match stop.run_until_cancelled(fill).await {
                    Some(read) => read?,
                    None => return Ok(Ok(None)),
                }
            } else {
                let deadline = *deadline.get_or_insert_with(|| Instant::now() + HEAD_TIMEOUT);
                let read = stop.run_until_cancelled(timeout_at(deadline, fill)).await;
                let Some(Ok(read)) = read else { return Ok(Ok(None)) };
                read?
            };
            if read == 0 {
                return Ok(Ok(None));
            }
        }
    }

    /// Writes a response. Returns how the connection ends, if this was its last request.
    async fn answer<B>(
        &self,
        info: &RequestInfo,
        response: Response<B>,
        stop: &CancellationToken,
    ) -> io::Result<Option<End>>
    where
        B: Body<Data = Bytes, Error: Display> + Unpin,
    {
        let (parts, body) = response.into_parts();
        let is_upgrade = parts.status == StatusCode::SWITCHING_PROTOCOLS;
        let framing = info.framing(is_upgrade, &body);
        let is_kept_alive = info.is_persistent
            && framing != BodyFraming::UntilClose
            && !stop.is_cancelled()
            && !self.wire.lock().awaits_continue();
        self.wire.lock().begin_response();
        let connection = match (is_upgrade, is_kept_alive, info.version) {
            (false, false, _) => Some("close"),
            (false, true, Version::HTTP_10) => Some("keep-alive"),
            _ => None,
        };
        let mut out = Vec::with_capacity(512);
        head::write(&mut out, info.version, &parts, framing, connection);
        drop(parts);
        if is_upgrade {
            self.write(&out).await?;
            return Ok(Some(End::Upgraded));
        }
        if info.is_head {
            self.write(&out).await?;
        } else {
            self.write_body(out, body, framing).await?;
        }
        let is_over = self.wire.lock().is_body_finished();
        if is_over {
            return Ok((!is_kept_alive).then_some(End::Closed));
        }
        if is_kept_alive && self.discard_rest().await {
            Ok(None)
        } else {
            Ok(Some(End::LingeringClose))
        }
    }

    /// Writes the output buffer `out` and then the body. Flushes the buffer before it waits for more of the body.
    async fn write_body<B>(
        &self,
        mut out: Vec<u8>,
        mut body: B,
        framing: BodyFraming,
    ) -> io::Result<()>
    where
        B: Body<Data = Bytes, Error: Display> + Unpin,
    {
        loop {
            let has_output = !out.is_empty();
            let next =
                std::future::poll_fn(|context| self.poll_next(&mut body, has_output, context));
            match next.await? {
                Next::Data(data) => {
                    let is_chunk = framing == BodyFraming::Chunked;
                    if is_chunk {
                        let _ = write!(out, "{:x}\r\n", data.len());
                    }
                    if data.len() > JOINED_BYTES_MAX {
                        self.write(&out).await?;
                        self.write(&data).await?;
                        out.clear();
                    } else {
                        out.extend_from_slice(&data);
                    }
                    if is_chunk {
                        out.extend_from_slice(b"\r\n");
                    }
                    if out.len() >= WRITTEN_BYTES {
                        self.write(&out).await?;
                        out.clear();
                    }
                }
                Next::Pending => {
                    self.write(&out).await?;
                    out = Vec::new();
                }
                Next::End => {
                    if framing == BodyFraming::Chunked {
                        out.extend_from_slice(b"0\r\n\r\n");
                    }
                    return self.write(&out).await;
                }
            }
        }
    }

    fn poll_next<B>(
        &self,
        body: &mut B,
        has_output: bool,
        context: &mut Context<'_>,
    ) -> Poll<io::Result<Next>>
    where
        B: Body<Data = Bytes, Error: Display> + Unpin,
    {
        loop {
            match Pin::new(&mut *body).poll_frame(context) {
                Poll::Ready(Some(Ok(frame))) => match frame.into_data() {
                    Ok(data) if !data.is_empty() => return Poll::Ready(Ok(Next::Data(data))),
                    // An empty chunk would end the body, and trailers are not supported.
                    _ => {}
                },
                Poll::Ready(Some(Err(error))) => {
                    return Poll::Ready(Err(io::Error::other(error.to_string())));
                }
                Poll::Ready(None) => return Poll::Ready(Ok(Next::End)),
                Poll::Pending if has_output => return Poll::Ready(Ok(Next::Pending)),
                Poll::Pending => return self.poll_disconnected(context).map(Err),
            }
        }
    }

    /// Runs a call until it ends or its client disconnects.
    async fn until_disconnected<T>(
        &self,
        mut call: Pin<Box<impl Future<Output = T>>>,
    ) -> io::Result<T> {
        std::future::poll_fn(|context| match call.as_mut().poll(context) {
            Poll::Ready(outcome) => Poll::Ready(Ok(outcome)),
            Poll::Pending => self.poll_disconnected(context).map(Err),
        })
        .await
    }

    fn poll_disconnected(&self, context: &mut Context<'_>) -> Poll<io::Error> {
        let is_body_in_use = Arc::strong_count(&self.wire) > 1;
        ready!(self.wire.lock().poll_disconnected(context, is_body_in_use));
        Poll::Ready(io::ErrorKind::ConnectionAborted.into())
    }

    /// Discards the rest of the request body, so that the next request can follow. Returns whether its end was reached.
    async fn discard_rest(&self) -> bool {
        let rest = std::future::poll_fn(|context| self.wire.lock().poll_discard(context));
        timeout(LINGER_TIMEOUT, rest).await.unwrap_or(false)
    }

    async fn write(&self, mut data: &[u8]) -> io::Result<()> {
        while !data.is_empty() {
            let write = std::future::poll_fn(|context| self.wire.lock().poll_write(context, data));
            match write.await? {
                0 => return Err(io::ErrorKind::WriteZero.into()),
                written => data = &data[written..],
            }
        }
        std::future::poll_fn(|context| self.wire.lock().poll_flush(context)).await
    }

    async fn shut_down(&self) -> io::Result<()> {
        std::future::poll_fn(|context| self.wire.lock().poll_shutdown(context)).await
    }

    /// Closes this side and discards input for a while. If the client sent into a connection that is closed entirely,
    /// the reset that it gets could discard the response before it is read.
    async fn close_lingering(&self) {
        if self.shut_down().await.is_ok() {
            let discard =
                std::future::poll_fn(|context| self.wire.lock().poll_discard_input(context));
            let _ = timeout(LINGER_TIMEOUT, pin!(discard)).await;
        }
    }
}

/// The properties of a request that determine the format of its response.
struct RequestInfo {
    version: Version,
    is_head: bool,
    is_persistent: bool,
}

impl RequestInfo {
    fn framing(&self, is_upgrade: bool, body: &impl Body) -> BodyFraming {
        match body.size_hint().exact() {
            _ if is_upgrade => BodyFraming::NoBody,
            Some(length) => BodyFraming::Length(length),
            None if self.version == Version::HTTP_10 => BodyFraming::UntilClose,
            None => BodyFraming::Chunked,
        }
    }
}

/// The next part of a response body.
enum Next {
    Data(Bytes),
    /// Not available yet.
    Pending,
    End,
}
