//! Calls over WebSocket, for browsers, which cannot keep a request body open.
//!
//! Each message of the client is a part of the request body, and each line of the response is a message to the client.
//! The response is the same as over HTTP: a stream, a single object or an error. Then the connection is closed.
//! Browsers cannot set headers either, so the token is in `Sec-WebSocket-Protocol: Bearer, TOKEN`, to which the server
//! responds with `Bearer`, or in a cookie named `token`. All this is as in etcd's gateway, except for the close frame,
//! which etcd does not send.

mod frames;

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use futures_util::stream::TryCollect;
use futures_util::{FutureExt, TryStreamExt};
use http::header::{
    AUTHORIZATION, CONNECTION, COOKIE, SEC_WEBSOCKET_ACCEPT, SEC_WEBSOCKET_KEY,
    SEC_WEBSOCKET_PROTOCOL, SEC_WEBSOCKET_VERSION, UPGRADE,
};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Response, StatusCode, Version};
use http_body::Frame;
use sha1::{Digest, Sha1};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::mpsc;

use crate::call::{self, Limits, Services};
use crate::requests::json_bytes_max;
use crate::response::{Body, Large, Lines};
use frames::{CloseCode, FrameReader, Incoming};

/// Hashed with the client's key, it proves that the server supports WebSocket (RFC 6455 §1.3).
const GUID: &[u8] = b"258EAFA5-E914-47DA-95CA-C5AB0DC85B11";
/// The number of messages that are queued for the call. When the queue is full, no more are read from the client.
const QUEUE_LENGTH: usize = 1;
/// How long a client may take to read what is left in the socket at the end: 4 MiB at 16 KiB/s.
const LINGER_TIMEOUT: Duration = Duration::from_secs(256);

/// A valid WebSocket handshake.
#[derive(Debug)]
pub struct Upgrade {
    /// The request for [`call::handle`]: the path, and the token if there is one.
    request: Request<()>,
    accept: HeaderValue,
    is_bearer: bool,
}

/// Whether a request is a WebSocket handshake, valid or not.
pub fn is_upgrade<B>(request: &Request<B>) -> bool {
    request.version() == Version::HTTP_11
        && has_token(request.headers(), &CONNECTION, "upgrade")
        && has_token(request.headers(), &UPGRADE, "websocket")
}

impl Upgrade {
    /// Checks a handshake.
    ///
    /// # Errors
    /// The status with which to [refuse] an invalid one.
    pub fn new<B>(request: &Request<B>) -> Result<Self, StatusCode> {
        let headers = request.headers();
        if request.method() != Method::GET {
            return Err(StatusCode::METHOD_NOT_ALLOWED);
        }
        let key = headers.get(SEC_WEBSOCKET_KEY).map_or_default(HeaderValue::as_bytes);
        let is_key = BASE64_STANDARD.decode(key).is_ok_and(|nonce| nonce.len() == 16);
        if !is_key || !has_token(headers, &SEC_WEBSOCKET_VERSION, "13") {
            return Err(StatusCode::BAD_REQUEST);
        }
        let mut call = Request::new(());
        *call.method_mut() = Method::POST;
        *call.uri_mut() = request.uri().clone();
        if let Some(token) = authorization(headers) {
            call.headers_mut().insert(AUTHORIZATION, token);
        }
        let protocol = headers.get(SEC_WEBSOCKET_PROTOCOL);
        let is_bearer = protocol.is_some_and(|value| value.as_bytes().starts_with(b"Bearer"));
        Ok(Self { request: call, accept: accept(key), is_bearer })
    }

    /// The response to the handshake. After it, the connection is for [`serve`](Self::serve).
    pub fn response(&self) -> Response<Bytes> {
        let mut response = Response::new(Bytes::new());
        *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
        let headers = response.headers_mut();
        headers.insert(CONNECTION, HeaderValue::from_static("Upgrade"));
        headers.insert(UPGRADE, HeaderValue::from_static("websocket"));
        headers.insert(SEC_WEBSOCKET_ACCEPT, self.accept.clone());
        if self.is_bearer {
            headers.insert(SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static("Bearer"));
        }
        response
    }

    /// Makes the call and transfers its messages, until it ends or the client disconnects.
    pub async fn serve<IO>(self, io: IO, services: &(impl Services + Sync), limits: Limits)
    where
        IO: AsyncRead + AsyncWrite + Unpin,
    {
        let (sender, receiver) = mpsc::channel(QUEUE_LENGTH);
        let request = self.request.map(|()| Messages { receiver, needs_newline: false });
        let mut socket = Socket { io, frames: FrameReader::new(json_bytes_max(limits)) };
        let mut call = Call::Starting(Box::pin(call::handle(request, services, limits)));
        // An error means that the client has disconnected.
        let _ = transfer(&mut socket, &mut call, sender).await;
    }
}

/// The response to an invalid handshake.
pub fn refuse(status: StatusCode) -> Response<Bytes> {
    let reason = status.canonical_reason().unwrap_or_default();
    let mut response = Response::new(Bytes::from(format!("{reason}\n")));
    *response.status_mut() = status;
    response.headers_mut().insert(SEC_WEBSOCKET_VERSION, HeaderValue::from_static("13"));
    response
}

/// Transfers messages in both directions, which do not wait for each other, except that nothing is read while a write
/// is blocked.
async fn transfer<IO, F>(
    socket: &mut Socket<IO>,
    call: &mut Call<F>,
    sender: mpsc::Sender<Bytes>,
) -> std::io::Result<()>
where
    IO: AsyncRead + AsyncWrite + Unpin,
    F: Future<Output = Response<Body>>,
{
    // A message that does not fit into the queue yet. No other one is read before.
    let mut pending: Option<Bytes> = None;
    loop {
        tokio::select! {
            message = std::future::poll_fn(|context| call.poll_message(context)) => match message {
                Some(message) => socket.write(&frames::text(&message)).await?,
                None => return socket.close().await,
            },
            permit = sender.reserve(), if pending.is_some() => {
                let message = pending.take().expect("the permit is for this message");
                // If the call reads no more requests, the message is dropped.
                if let Ok(permit) = permit {
                    permit.send(message);
                }
            },
            incoming = socket.read(), if pending.is_none() => match incoming? {
                Ok(Incoming::Message(message)) => pending = Some(message),
                Ok(Incoming::Ping(payload)) => socket.write(&frames::pong(&payload)).await?,
                Ok(Incoming::Pong) => {}
                Ok(Incoming::Close) => {
                    return socket.write(&frames::close(CloseCode::Normal)).await;
                }
                Err(code) => return socket.write(&frames::close(code)).await,
            },
        }
    }
}

/// A WebSocket connection.
struct Socket<IO> {
    io: IO,
    frames: FrameReader,
}

impl<IO: AsyncRead + AsyncWrite + Unpin> Socket<IO> {
    /// Reads the next message or control frame. Cancel safe: dropping the future loses no bytes.
    async fn read(&mut self) -> std::io::Result<Result<Incoming, CloseCode>> {
        loop {
            match self.frames.next() {
                Ok(Some(incoming)) => return Ok(Ok(incoming)),
                Err(code) => return Ok(Err(code)),
                Ok(None) => {}
            }
            if self.io.read_buf(self.frames.buffer()).await? == 0 {
                return Err(std::io::ErrorKind::UnexpectedEof.into());
            }
        }
    }

    /// Closes the connection after a complete response. The socket stays open until the client has
    /// seen that: a ping to a closed socket causes a reset, which discards the undelivered data.
    async fn close(&mut self) -> std::io::Result<()> {
        self.write(&frames::close(CloseCode::Normal)).await?;
        self.io.shutdown().await?;
        let until_closed = async {
            while !matches!(self.read().await?, Ok(Incoming::Close) | Err(_)) {}
            Ok(())
        };
        tokio::time::timeout(LINGER_TIMEOUT, until_closed).await?
    }

    async fn write(&mut self, frame: &[u8]) -> std::io::Result<()> {
        self.io.write_all(frame).await?;
        self.io.flush().await
    }
}

/// The state of a call.
enum Call<F> {
    /// Waits for the HTTP response.
    Starting(Pin<Box<F>>),
    /// Collects a large response, since a message begins with its length.
    Large(TryCollect<Box<Large>, Vec<Bytes>>),
    Lines(Box<Lines>),
    Over,
}

impl<F: Future<Output = Response<Body>>> Call<F> {
    fn poll_message(&mut self, context: &mut Context<'_>) -> Poll<Option<Bytes>> {
        loop {
            match self {
                Call::Starting(response) => {
                    match ready!(response.as_mut().poll(context)).into_body() {
                        Body::Whole(message) => {
                            *self = Call::Over;
                            return Poll::Ready(Some(message));
                        }
                        Body::Large(text) => *self = Call::Large(text.try_collect()),
                        Body::Lines(lines) => *self = Call::Lines(lines),
                    }
                }
                Call::Large(pieces) => {
                    let pieces = ready!(pieces.poll_unpin(context));
                    *self = Call::Over;
                    return Poll::Ready(pieces.ok().map(|text| text.concat().into()));
                }
                Call::Lines(lines) => {
                    let line = ready!(lines.poll_line(context));
                    if line.is_none() {
                        *self = Call::Over;
                    }
                    // Without the newline: a message has a length.
                    return Poll::Ready(line.map(|line| line.slice(..line.len() - 1)));
                }
                Call::Over => return Poll::Ready(None),
            }
        }
    }
}

/// The client's messages as an HTTP body, separated by newlines.
struct Messages {
    receiver: mpsc::Receiver<Bytes>,
    needs_newline: bool,
}

impl http_body::Body for Messages {
    type Data = Bytes;
    type Error = std::convert::Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        if std::mem::take(&mut self.needs_newline) {
            return Poll::Ready(Some(Ok(Frame::data(Bytes::from_static(b"\n")))));
        }
        let message = ready!(self.receiver.poll_recv(context));
        self.needs_newline = message.is_some();
        Poll::Ready(message.map(|message| Ok(Frame::data(message))))
    }
}

/// Whether a header, which is a comma-separated list, has this token.
fn has_token(headers: &HeaderMap, name: &HeaderName, token: &str) -> bool {
    let values = headers.get_all(name).iter().filter_map(|value| value.to_str().ok());
    values.flat_map(|value| value.split(',')).any(|word| word.trim().eq_ignore_ascii_case(token))
}

/// The `Authorization` header for the call, from the cookie or protocol in which a browser sends the token.
fn authorization(headers: &HeaderMap) -> Option<HeaderValue> {
    let text = |name: HeaderName| headers.get(name).and_then(|value| value.to_str().ok());
    let cookie = text(COOKIE).and_then(|cookies| {
        cookies.split(';').find_map(|cookie| cookie.trim().strip_prefix("token="))
    });
    let protocol = || text(SEC_WEBSOCKET_PROTOCOL)?.split_once("Bearer,").map(|(_, token)| token);
    match cookie.or_else(protocol) {
        Some(token) => HeaderValue::from_str(&format!("Bearer {}", token.trim())).ok(),
        // Other programs can set the header itself.
        None => headers.get(AUTHORIZATION).cloned(),
    }
}

fn accept(key: &[u8]) -> HeaderValue {
    let hash = Sha1::new().chain_update(key).chain_update(GUID).finalize();
    HeaderValue::from_str(&BASE64_STANDARD.encode(hash)).expect("base64 is ASCII")
}

#[cfg(test)]
mod tests;
