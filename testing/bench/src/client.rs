//! A minimal gRPC client on the h2 crate.
//!
//! The client shares CPU cores with the server that it measures, so it must use as little CPU time as possible. It has
//! no retries, load balancing or deadlines. The [`Channel`] reuses the memory for encoding after a request was sent.

use std::future::poll_fn;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use h2::client::{ResponseFuture, SendRequest};
use h2::{RecvStream, SendStream};
use http::header::{CONTENT_TYPE, HeaderMap, HeaderValue, TE};
use http::{Request, StatusCode, Uri, Version};
use percent_encoding::percent_decode;
use prost::Message;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;

use crate::endpoint::Endpoint;

/// How much the server may send before the client has read it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Windows {
    stream_bytes: u32,
    connection_bytes: u32,
}

impl Windows {
    /// Larger than almost any response here, so that they do not limit the server.
    const LARGE: Windows = Windows { stream_bytes: 16 << 20, connection_bytes: 256 << 20 };
    /// HTTP/2's own.
    pub(crate) const DEFAULT: Windows = Windows { stream_bytes: 65_535, connection_bytes: 65_535 };
}

/// The size of the flag and length before each gRPC message.
const PREFIX_BYTES: usize = 5;

/// The gRPC methods that workloads call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Method {
    Range,
    RangeStream,
    Put,
    DeleteRange,
    Txn,
    Compact,
    Watch,
    LeaseGrant,
    LeaseRevoke,
    LeaseKeepAlive,
    Status,
    HashKv,
    Snapshot,
    Defragment,
    LeaseLeases,
    AuthEnable,
    Authenticate,
    UserAdd,
    UserList,
    UserGrantRole,
    RoleAdd,
    RoleGrantPermission,
    Lock,
    Unlock,
    MemberAdd,
    MemberRemove,
    MemberPromote,
    MoveLeader,
}

impl Method {
    const PATHS: [(Method, &'static str); 28] = [
        (Method::Range, "/etcdserverpb.KV/Range"),
        (Method::RangeStream, "/etcdserverpb.KV/RangeStream"),
        (Method::Put, "/etcdserverpb.KV/Put"),
        (Method::DeleteRange, "/etcdserverpb.KV/DeleteRange"),
        (Method::Txn, "/etcdserverpb.KV/Txn"),
        (Method::Compact, "/etcdserverpb.KV/Compact"),
        (Method::Watch, "/etcdserverpb.Watch/Watch"),
        (Method::LeaseGrant, "/etcdserverpb.Lease/LeaseGrant"),
        (Method::LeaseRevoke, "/etcdserverpb.Lease/LeaseRevoke"),
        (Method::LeaseKeepAlive, "/etcdserverpb.Lease/LeaseKeepAlive"),
        (Method::Status, "/etcdserverpb.Maintenance/Status"),
        (Method::HashKv, "/etcdserverpb.Maintenance/HashKV"),
        (Method::Snapshot, "/etcdserverpb.Maintenance/Snapshot"),
        (Method::Defragment, "/etcdserverpb.Maintenance/Defragment"),
        (Method::LeaseLeases, "/etcdserverpb.Lease/LeaseLeases"),
        (Method::AuthEnable, "/etcdserverpb.Auth/AuthEnable"),
        (Method::Authenticate, "/etcdserverpb.Auth/Authenticate"),
        (Method::UserAdd, "/etcdserverpb.Auth/UserAdd"),
        (Method::UserList, "/etcdserverpb.Auth/UserList"),
        (Method::UserGrantRole, "/etcdserverpb.Auth/UserGrantRole"),
        (Method::RoleAdd, "/etcdserverpb.Auth/RoleAdd"),
        (Method::RoleGrantPermission, "/etcdserverpb.Auth/RoleGrantPermission"),
        (Method::Lock, "/v3lockpb.Lock/Lock"),
        (Method::Unlock, "/v3lockpb.Lock/Unlock"),
        (Method::MemberAdd, "/etcdserverpb.Cluster/MemberAdd"),
        (Method::MemberRemove, "/etcdserverpb.Cluster/MemberRemove"),
        (Method::MemberPromote, "/etcdserverpb.Cluster/MemberPromote"),
        (Method::MoveLeader, "/etcdserverpb.Maintenance/MoveLeader"),
    ];
}

/// The error of a call, or a response that the workload does not expect.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CallError {
    #[error("the server answered with status {code}: {message}")]
    Status { code: u32, message: String },
    #[error("unexpected response: {0}")]
    Unexpected(String),
    #[error("cannot connect to {endpoint}")]
    Connect { endpoint: String, source: std::io::Error },
    #[error("the connection failed")]
    Transport(#[from] h2::Error),
    #[error("the server answered with HTTP status {0}")]
    Http(StatusCode),
    #[error("the server ended the stream")]
    Ended,
    #[error("a message that cannot be decoded")]
    Decode(#[from] prost::DecodeError),
    #[error("unexpected compressed message")]
    Compressed,
    #[error("{0:?} is not an address of the form host:port")]
    Address(String),
}

impl CallError {
    /// Whether the server has responded, so that the next call on the connection may succeed.
    pub(crate) fn is_response(&self) -> bool {
        matches!(self, CallError::Status { .. } | CallError::Unexpected(_))
    }
}

/// A connection with the buffer of one client. Clones share the connection, but not the buffer.
#[derive(Clone)]
pub(crate) struct Channel {
    sender: SendRequest<Bytes>,
    uris: Arc<[Uri]>,
    /// `grpc-timeout` of each call.
    timeout: Option<HeaderValue>,
    requires_leader: bool,
    token: Option<HeaderValue>,
    buffer: BytesMut,
}

impl Channel {
    /// Connects, and spawns a task for the connection.
    pub(crate) async fn connect(endpoint: &Endpoint) -> Result<Channel, CallError> {
        Channel::connect_with(endpoint, Windows::LARGE).await
    }

    pub(crate) async fn connect_with(
        endpoint: &Endpoint,
        windows: Windows,
    ) -> Result<Channel, CallError> {
        let address = &endpoint.address;
        let scheme = if endpoint.tls.is_some() { "https" } else { "http" };
        let uris: Result<Arc<[Uri]>, _> = Method::PATHS
            .iter()
            .map(|(_, path)| format!("{scheme}://{address}{path}").parse())
            .collect();
        let uris = uris.map_err(|_| CallError::Address(address.clone()))?;
        let refused = |source| CallError::Connect { endpoint: address.clone(), source };
        let socket = TcpStream::connect(address).await.map_err(refused)?;
        // Nagle's algorithm would delay calls by the server's delayed acknowledgement, 40 ms.
        socket.set_nodelay(true).map_err(refused)?;
        let sender = match &endpoint.tls {
            Some(tls) => {
                // Boxed, so that the state of TLS does not enlarge the future of every caller.
                let socket = Box::pin(tls.handshake(address, socket)).await.map_err(refused)?;
                Box::pin(start_http2(socket, windows)).await?
            }
            None => start_http2(socket, windows).await?,
        };
        Ok(Channel {
            sender,
            uris,
            timeout: None,
            requires_leader: false,
            token: None,
            buffer: BytesMut::new(),
        })
    }

    /// Tells the server how long the caller of each further call waits. The caller has to end the call by itself.
    pub(crate) fn set_timeout(&mut self, timeout: Duration) {
        let text = format!("{}m", timeout.as_millis().min(99_999_999));
        self.timeout = Some(text.try_into().expect("digits are valid in a header"));
    }

    /// Has the server end the streams of further calls when its cluster has no leader.
    pub(crate) fn require_leader(&mut self) {
        self.requires_leader = true;
    }

    /// Sends an authentication token with each further call.
    pub(crate) fn set_token(&mut self, token: HeaderValue) {
        self.token = Some(token);
    }

    /// Makes a unary call, and returns the encoded response.
    pub(crate) async fn call(
        &mut self,
        method: Method,
        message: &impl Message,
    ) -> Result<Bytes, CallError> {
        let mut response = None;
        self.call_streaming(method, message, |message| {
            response = Some(message);
            Ok(())
        })
        .await?;
        response.ok_or(CallError::Ended)
    }

    /// Makes a call with one request, and passes on each encoded response.
    pub(crate) async fn call_streaming(
        &mut self,
        method: Method,
        message: &impl Message,
        mut receive: impl FnMut(Bytes) -> Result<(), CallError>,
    ) -> Result<(), CallError> {
        let mut body = self.receive(method, message).await?;
        let mut messages = Messages::default();
        while let Some(chunk) = body.data().await {
            let chunk = chunk?;
            body.flow_control().release_capacity(chunk.len())?;
            messages.push(chunk);
            while let Some(message) = messages.pop()? {
                receive(message)?;
            }
        }
        let trailers = body.trailers().await?;
        check_status(trailers.as_ref().ok_or(CallError::Ended)?)
    }

    /// Makes a unary call, and returns the response's body to be read by the caller.
    pub(crate) async fn receive(
        &mut self,
        method: Method,
        message: &impl Message,
    ) -> Result<RecvStream, CallError> {
        let (response, mut send) = self.open(method).await?;
        send.send_data(frame(&mut self.buffer, message), true)?;
        body_of(response).await
    }

    /// Makes a unary call, and returns the decoded response.
    pub(crate) async fn call_decoded<A: Message + Default>(
        &mut self,
        method: Method,
        message: &impl Message,
    ) -> Result<A, CallError> {
        Ok(A::decode(self.call(method, message).await?)?)
    }

    /// Opens a bidirectional stream.
    pub(crate) async fn stream(&mut self, method: Method) -> Result<Stream, CallError> {
        let (response, send) = self.open(method).await?;
        Ok(Stream {
            send,
            receive: Receive::Opening(response),
            messages: Messages::default(),
            buffer: BytesMut::new(),
        })
    }

    async fn open(
        &mut self,
        method: Method,
    ) -> Result<(ResponseFuture, SendStream<Bytes>), CallError> {
        poll_fn(|context| self.sender.poll_ready(context)).await?;
        let mut request = Request::new(());
        *request.method_mut() = http::Method::POST;
        *request.version_mut() = Version::HTTP_2;
        request.uri_mut().clone_from(&self.uris[method as usize]);
        let headers = request.headers_mut();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
        headers.insert(TE, HeaderValue::from_static("trailers"));
        if let Some(timeout) = &self.timeout {
            headers.insert("grpc-timeout", timeout.clone());
        }
        if self.requires_leader {
            headers.insert("hasleader", HeaderValue::from_static("true"));
        }
        if let Some(token) = &self.token {
            headers.insert("token", token.clone());
        }
        Ok(self.sender.send_request(request, false)?)
    }
}

/// Makes one call on a new connection.
pub(crate) fn call<A: Message + Default>(
    endpoint: &Endpoint,
    method: Method,
    request: &impl Message,
) -> anyhow::Result<A> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    Ok(runtime.block_on(async {
        Channel::connect(endpoint).await?.call_decoded(method, request).await
    })?)
}

async fn start_http2(
    socket: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    windows: Windows,
) -> Result<SendRequest<Bytes>, h2::Error> {
    let (sender, connection) = h2::client::Builder::new()
        .enable_push(false)
        .initial_window_size(windows.stream_bytes)
        .initial_connection_window_size(windows.connection_bytes)
        // Answers may come after their calls were cancelled, any number of them.
        .max_local_error_reset_streams(None)
        .handshake(socket)
        .await?;
    // If the connection fails, so do its calls, which report the error.
    tokio::spawn(connection);
    Ok(sender)
}

enum Receive {
    /// Servers may send the headers only with the first message, so requests are sent before they arrive.
    Opening(ResponseFuture),
    Open(RecvStream),
}

/// An open stream of requests and responses.
pub(crate) struct Stream {
    send: SendStream<Bytes>,
    receive: Receive,
    messages: Messages,
    buffer: BytesMut,
}

impl Stream {
    pub(crate) fn send(&mut self, message: &impl Message) -> Result<(), CallError> {
        Ok(self.send.send_data(frame(&mut self.buffer, message), false)?)
    }

    /// The next message.
    ///
    /// # Errors
    /// [`CallError::Status`] when the call fails, and [`CallError::Ended`] when the server ends the stream, which no
    /// workload expects.
    pub(crate) async fn next(&mut self) -> Result<Bytes, CallError> {
        loop {
            if let Some(message) = self.messages.pop()? {
                return Ok(message);
            }
            let body = match &mut self.receive {
                Receive::Opening(response) => {
                    self.receive = Receive::Open(body_of(response).await?);
                    continue;
                }
                Receive::Open(body) => body,
            };
            let Some(chunk) = body.data().await else {
                if let Some(trailers) = body.trailers().await? {
                    check_status(&trailers)?;
                }
                return Err(CallError::Ended);
            };
            let chunk = chunk?;
            body.flow_control().release_capacity(chunk.len())?;
            self.messages.push(chunk);
        }
    }
}

async fn body_of(
    response: impl Future<Output = Result<http::Response<RecvStream>, h2::Error>>,
) -> Result<RecvStream, CallError> {
    let (head, body) = response.await?.into_parts();
    if head.status != StatusCode::OK {
        return Err(CallError::Http(head.status));
    }
    // A response without messages has its status in the headers.
    if head.headers.contains_key("grpc-status") {
        check_status(&head.headers)?;
    }
    Ok(body)
}

fn check_status(headers: &HeaderMap) -> Result<(), CallError> {
    let status = headers.get("grpc-status").ok_or(CallError::Ended)?;
    if status == "0" {
        return Ok(());
    }
    let code = status.to_str().ok().and_then(|text| text.parse().ok()).unwrap_or(2);
    let message = headers
        .get("grpc-message")
        .map_or_default(|text| percent_decode(text.as_bytes()).decode_utf8_lossy());
    Err(CallError::Status { code, message: message.into_owned() })
}

/// Encodes a message with its prefix into `buffer`, whose memory is reused after earlier messages were sent.
pub(crate) fn frame(buffer: &mut BytesMut, message: &impl Message) -> Bytes {
    let len = message.encoded_len();
    buffer.reserve(PREFIX_BYTES + len);
    buffer.put_u8(0);
    buffer.put_u32(u32::try_from(len).expect("requests are much smaller than 4 GiB"));
    message.encode(buffer).expect("the encoded length was reserved");
    buffer.split().freeze()
}

/// Splits the data of a stream into gRPC messages. A chunk may contain several messages, or a part of one.
#[derive(Default)]
pub(crate) struct Messages {
    /// The rest of the last chunk. Messages within one chunk are not copied.
    chunk: Bytes,
    /// All unread data, if a message spans several chunks.
    joined: BytesMut,
}

impl Messages {
    pub(crate) fn push(&mut self, chunk: Bytes) {
        if self.joined.is_empty() && self.chunk.is_empty() {
            self.chunk = chunk;
            return;
        }
        if !self.chunk.is_empty() {
            // Reserve memory for the whole message at once, by the length in its prefix.
            self.joined.reserve(
                message_len(&self.chunk).unwrap_or(0).max(self.chunk.len()) + PREFIX_BYTES,
            );
            self.joined.extend_from_slice(&self.chunk);
            self.chunk.clear();
        }
        self.joined.extend_from_slice(&chunk);
    }

    pub(crate) fn pop(&mut self) -> Result<Option<Bytes>, CallError> {
        let unread = if self.joined.is_empty() { &self.chunk[..] } else { &self.joined[..] };
        let Some(len) = message_len(unread) else { return Ok(None) };
        if unread[0] != 0 {
            return Err(CallError::Compressed);
        }
        if unread.len() < PREFIX_BYTES + len {
            return Ok(None);
        }
        if self.joined.is_empty() {
            self.chunk.advance(PREFIX_BYTES);
            Ok(Some(self.chunk.split_to(len)))
        } else {
            self.joined.advance(PREFIX_BYTES);
            Ok(Some(self.joined.split_to(len).freeze()))
        }
    }
}

fn message_len(unread: &[u8]) -> Option<usize> {
    let prefix = unread.first_chunk::<PREFIX_BYTES>()?;
    Some(u32::from_be_bytes([prefix[1], prefix[2], prefix[3], prefix[4]]) as usize)
}

#[cfg(test)]
mod tests {
    use retcd_api::etcdserverpb::PutRequest;

    use super::*;

    fn framed(messages: &[&str]) -> Bytes {
        let mut buffer = BytesMut::new();
        let mut out = BytesMut::new();
        for message in messages {
            let put = PutRequest {
                value: Bytes::copy_from_slice(message.as_bytes()),
                ..PutRequest::default()
            };
            out.extend_from_slice(&frame(&mut buffer, &put));
        }
        out.freeze()
    }

    fn values(chunks: &[Bytes]) -> Vec<String> {
        let mut messages = Messages::default();
        let mut out = Vec::new();
        for chunk in chunks {
            messages.push(chunk.clone());
            while let Some(message) = messages.pop().unwrap() {
                let put = PutRequest::decode(message).unwrap();
                out.push(String::from_utf8(put.value.to_vec()).unwrap());
            }
        }
        out
    }

    #[test]
    fn messages_are_found_for_any_size_of_chunks() {
        let whole = framed(&["one", "", "three, which is longer"]);
        let expected = values(std::slice::from_ref(&whole));
        assert_eq!(expected, ["one", "", "three, which is longer"]);
        for size in 1..whole.len() {
            let chunks: Vec<_> = whole.chunks(size).map(Bytes::copy_from_slice).collect();
            assert_eq!(values(&chunks), expected, "in chunks of {size}");
        }
    }

    #[test]
    fn a_compressed_message_is_an_error() {
        let mut messages = Messages::default();
        messages.push(Bytes::from_static(&[1, 0, 0, 0, 0]));
        assert!(matches!(messages.pop(), Err(CallError::Compressed)));
    }

    #[test]
    fn paths_are_in_the_order_of_methods() {
        for (index, (method, _)) in Method::PATHS.iter().enumerate() {
            assert_eq!(*method as usize, index);
        }
    }
}
