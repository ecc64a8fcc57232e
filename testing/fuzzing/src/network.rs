//! What clients send.

use std::cell::Cell;
use std::io::Cursor;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, Method as HttpMethod, Request, Response, StatusCode};
use http_body_util::{BodyExt as _, Collected, Full};
use prost::Message as _;
use retcd_api::error::RpcError;
use retcd_api::etcdserverpb as pb;
use retcd_api::json::Method;
use retcd_gateway::{Answers, Limits, Requests, Services, Upgrade};
use retcd_http_server::grpc::{Body, MessageReader, Metadata, frame_prefix};
use retcd_http_server::memory_budget::MemoryBudget;
use retcd_http_server::received_message::{OnlyMessage, ReceivedMessage};
use retcd_http_server::{http1 as http1_server, http2 as http2_server};
use retcd_peer::wire::headers;
use tokio::runtime::{Builder, Runtime};
use tokio_util::sync::CancellationToken;

const MESSAGE_BYTES_MAX: usize = 1 << 16;

/// Messages of a call; the first byte is the size of the pieces in which they arrive.
pub(crate) fn grpc(input: &[u8]) -> bool {
    let Some((piece, input)) = input.split_first() else { return false };
    let read = |is_gzip| {
        let mut reader = MessageReader::new(MESSAGE_BYTES_MAX, is_gzip);
        for piece in input.chunks(usize::from(*piece).max(1)) {
            reader.push(Bytes::copy_from_slice(piece));
            while let Some(message) = reader.next_message()? {
                assert!(message.len() <= MESSAGE_BYTES_MAX);
            }
        }
        reader.finish()
    };
    let plain = read(false);
    read(true).is_ok() && plain.is_ok()
}

pub(crate) fn grpc_examples() -> Vec<Vec<u8>> {
    let put = put().encode_to_vec();
    let prefix = u32::try_from(put.len()).expect("it is short").to_be_bytes();
    let message = [&[0], &prefix[..], &put].concat();
    vec![[&[255], &message[..], &message].concat(), [&[3], &message[..]].concat()]
}

/// A whole connection.
pub(crate) fn http1(input: &[u8]) -> bool {
    run(http1_connection(input))
}

pub(crate) fn http1_examples() -> Vec<Vec<u8>> {
    let texts = [
        "POST /v3/kv/put HTTP/1.1\r\nHost: a\r\nContent-Length: 2\r\n\r\n{}GET / HTTP/1.1\r\nHost: a\r\n\r\n",
        "POST /a?b=c HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n4;x=y\r\ndata\r\n0\r\nT: x\r\n\r\n",
        "POST / HTTP/1.1\r\nHost: a\r\nExpect: 100-continue\r\nContent-Length: 3\r\n\r\nabcHEAD / HTTP/1.0\r\n\r\n",
        "GET /readyz?exclude=a%20b+c&verbose HTTP/1.1\r\nHost: a\r\n\r\n\
         GET /metrics HTTP/1.1\r\nHost: a\r\nAccept-Encoding: br, gzip;q=0\r\n\r\n",
        "GET / HTTP/1.1\r\nHost: a\r\ntraceparent: 00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01\r\n\
         grpc-timeout: 5S\r\nAuthorization: Bearer a.1\r\nX-Server-From: 2\r\nX-PeerURLs: http://a:1\r\n\
         X-Server-Version: 3.5.1\r\nX-Min-Cluster-Version: 3.0.0\r\nX-Etcd-Cluster-ID: 1\r\n\r\n",
    ];
    texts.map(Vec::from).to_vec()
}

/// A whole connection without its preface.
pub(crate) fn http2(input: &[u8]) -> bool {
    run(http2_connection(input))
}

// Frame types of HTTP/2.
pub(crate) const DATA: u8 = 0;
pub(crate) const HEADERS: u8 = 1;
pub(crate) const RESET: u8 = 3;
pub(crate) const SETTINGS: u8 = 4;
pub(crate) const PING: u8 = 6;
pub(crate) const WINDOW_UPDATE: u8 = 8;
pub(crate) const CONTINUATION: u8 = 9;

pub(crate) fn frame(kind: u8, flags: u8, stream: u8, body: &[u8]) -> Vec<u8> {
    let len = u8::try_from(body.len()).expect("it is short");
    [&[0, 0, len, kind, flags, 0, 0, 0, stream], body].concat()
}

pub(crate) fn http2_examples() -> Vec<Vec<u8>> {
    // POST, http and the path /; then the content type, which enters the table, and a packed text.
    let call = b"\x83\x86\x84\x5f\x10application/grpc\x40\x8c\xf1\xe3\xc2\xe5\xf2\x3a\x6b\xa0\xab\x90\xf4\xff\x01x";
    let other = b"\x82\x87\x84\x0f\x0d\x015";
    vec![
        [
            frame(SETTINGS, 0, 0, &[0, 4, 0, 0, 0, 9]),
            frame(HEADERS, 4, 1, call),
            frame(DATA, 1, 1, b"\0\0\0\0\x03abc"),
            frame(WINDOW_UPDATE, 0, 1, &[0, 0, 1, 0]),
            frame(HEADERS, 0x2d, 3, b"\x06\0\0\0\0\0\x83\x86\x84\xbf\xbe\0\0\0\0\0\0"),
        ]
        .concat(),
        [
            frame(SETTINGS, 0, 0, &[0, 1, 0, 0, 0, 0]),
            frame(HEADERS, 0, 1, &other[..4]),
            frame(CONTINUATION, 4, 1, &other[4..]),
            frame(DATA, 8, 1, b"\x02abc\0\0"),
            frame(PING, 0, 0, b"12345678"),
            frame(DATA, 1, 1, b"de"),
            frame(RESET, 0, 1, &[0, 0, 0, 8]),
        ]
        .concat(),
    ]
}

/// Serves a connection of which this is all input. Whether it had a request.
async fn http1_connection(input: &[u8]) -> bool {
    let has_request = Cell::new(false);
    let service = |request| {
        has_request.set(true);
        answer(request)
    };
    let io = tokio::io::join(Cursor::new(input.to_vec()), tokio::io::sink());
    http1_server::serve(io, Bytes::new(), service, &CancellationToken::new()).await;
    has_request.get()
}

/// Serves an HTTP/2 connection of which this is all input after the preface. Whether it had a request.
async fn http2_connection(input: &[u8]) -> bool {
    let has_request = Arc::new(AtomicBool::new(false));
    let io = tokio::io::join(Cursor::new(input.to_vec()), tokio::io::sink());
    let options = http2_server::Options {
        streams_max: u32::MAX,
        keepalive_interval: None,
        keepalive_timeout: Duration::ZERO,
        memory: Arc::new(MemoryBudget::new(MESSAGE_BYTES_MAX)),
    };
    let service = Echo { has_request: has_request.clone(), memory: options.memory.clone() };
    http2_server::serve(io, service, options, CancellationToken::new()).await;
    has_request.load(Ordering::Relaxed)
}

/// Answers calls of gRPC with their message, and other requests with their body.
struct Echo {
    has_request: Arc<AtomicBool>,
    memory: Arc<MemoryBudget>,
}

impl http2_server::Service for Echo {
    type Head = Option<Metadata>;

    fn head(&self, fields: &http2_server::Fields) -> Self::Head {
        let is_grpc = fields.iter().any(|(_, value)| value == b"application/grpc");
        Metadata::new(fields.iter(), None).ok().filter(|_| is_grpc)
    }

    fn reading(&self, head: &Self::Head) -> http2_server::Reading {
        if head.is_some() { http2_server::Reading::Message } else { http2_server::Reading::Stream }
    }

    fn timeout(&self, head: &Self::Head) -> Option<Duration> {
        head.as_ref().and_then(|metadata| metadata.timeout)
    }

    fn whole_message(&self, body: &[u8]) -> Option<ReceivedMessage> {
        ReceivedMessage::small(body, MESSAGE_BYTES_MAX)
    }

    fn collect_message(&self, head: &Self::Head) -> OnlyMessage {
        let is_gzip = head.as_ref().is_some_and(|metadata| metadata.is_gzip);
        OnlyMessage::new(MessageReader::new(MESSAGE_BYTES_MAX, is_gzip), self.memory.clone())
    }

    fn call(&self, _: &Self::Head, input: http2_server::Input) -> http2_server::Call {
        self.has_request.store(true, Ordering::Relaxed);
        Box::pin(async {
            match input {
                http2_server::Input::Message(Err(error)) => http2_server::Response::Failed(error),
                http2_server::Input::Message(Ok(message)) => {
                    let head = frame_prefix(message.bytes.len()).to_vec().into();
                    http2_server::Response::Grpc(Body::Message {
                        head,
                        rest: message.bytes.clone(),
                    })
                }
                http2_server::Input::Stream(body) => {
                    let body = body.collect().await.map_or_default(Collected::to_bytes);
                    http2_server::Response::Http(Response::new(Body::Plain(body)))
                }
            }
        })
    }
}

async fn answer(request: Request<impl http_body::Body>) -> Response<Full<Bytes>> {
    let (head, body) = request.into_parts();
    let _ = (headers::check(&head.headers, 1), headers::sender(&head.headers));
    crate::admin::answer(&Request::from_parts(head.clone(), ())).await;
    let _ = Metadata::of_headers(&head.headers).map(|metadata| metadata.credentials());
    // Others leave the body to the connection.
    let body = if head.method == HttpMethod::GET {
        Bytes::new()
    } else {
        body.collect().await.map_or_default(Collected::to_bytes)
    };
    Response::new(Full::new(body))
}

/// JSON of a request; the first byte chooses the route. The same bytes are then taken for a response message.
pub(crate) fn json(input: &[u8]) -> bool {
    let Some((choice, input)) = input.split_first() else { return false };
    let routes = retcd_gateway::routes();
    let route = routes[usize::from(*choice) % routes.len()];
    let method = Method::from_path(route.method).expect("every route has a method");
    let _ = method.response(input, &mut Vec::new());
    let request = Request::post(format!("/v3/{}", route.path));
    let request = request.body(Full::new(Bytes::copy_from_slice(input))).expect("it is valid");
    let response = run(retcd_gateway::handle(request, &Silent, LIMITS));
    response.status() == StatusCode::OK
}

pub(crate) fn json_examples() -> Vec<Vec<u8>> {
    let bodies = [
        ("kv/put", r#"{"key":"a2V5","value":"dg==","lease":"7","prev_kv":true}"#),
        (
            "kv/txn",
            r#"{"compare":[{"result":"EQUAL","target":"VERSION","key":"aw==","version":"1"}],
                "success":[{"requestPut":{"key":"aw==","value":"dg=="}}],
                "failure":[{"request_txn":{"success":[{"request_range":{"key":"aw==","limit":1e2}}]}}]}"#,
        ),
        ("watch", r#"{"create_request":{"key":"aw==","start_revision":1}}{"progress_request":{}}"#),
        ("lease/grant", r#"{"ID":"1","TTL":"60"}"#),
    ];
    let example = |(path, body): (&str, &str)| {
        let choice = retcd_gateway::routes().iter().position(|route| route.path == path);
        let choice = choice.and_then(|choice| u8::try_from(choice).ok()).expect("it is a route");
        [&[choice], body.as_bytes()].concat()
    };
    bodies.map(example).to_vec()
}

/// What follows the handshake of a WebSocket connection.
pub(crate) fn websocket(input: &[u8]) -> bool {
    let handshake = Request::get("/v3/watch")
        .header("connection", "upgrade")
        .header("upgrade", "websocket")
        .header("sec-websocket-version", "13")
        .header("sec-websocket-key", "dGhlIHNhbXBsZSBub25jZQ==")
        .body(());
    let upgrade = Upgrade::new(&handshake.expect("it is valid")).expect("it is valid");
    let io = tokio::io::join(Cursor::new(input.to_vec()), tokio::io::sink());
    run(upgrade.serve(io, &Silent, LIMITS));
    true
}

pub(crate) fn websocket_examples() -> Vec<Vec<u8>> {
    // The mask is zero.
    let frame = |first: u8, payload: &[u8]| {
        let len = u8::try_from(payload.len()).expect("it is short");
        [&[first, 0x80 | len, 0, 0, 0, 0], payload].concat()
    };
    let watch = br#"{"create_request":{"key":"aw=="}}"#;
    vec![
        [frame(0x81, watch), frame(0x89, b"ping"), frame(0x88, b"\x03\xe8")].concat(),
        [frame(1, &watch[..9]), frame(0x8a, b""), frame(0x80, &watch[9..])].concat(),
    ]
}

pub(crate) fn put() -> pb::PutRequest {
    pb::PutRequest { key: "key".into(), value: "value".into(), lease: 7, ..Default::default() }
}

const LIMITS: Limits = Limits::new(MESSAGE_BYTES_MAX);

/// Runs what waits for nothing but its input.
fn run<T>(work: impl Future<Output = T>) -> T {
    thread_local! {
        static RUNTIME: Runtime =
            Builder::new_current_thread().enable_time().build().expect("threads may have runtimes");
    }
    RUNTIME.with(|runtime| runtime.block_on(work))
}

/// Services that answer each request with an empty message.
struct Silent;

/// The answers to a stream of requests, or to the only request.
enum Answered {
    Stream(Requests),
    Once(Option<Bytes>),
}

impl Services for Silent {
    async fn unary(
        &self,
        _: &'static str,
        _: HeaderMap,
        _: Bytes,
    ) -> Result<retcd_gateway::Message, RpcError> {
        Ok(retcd_gateway::Message { first: Bytes::new(), rest: None })
    }

    fn server_stream(
        &self,
        _: &'static str,
        _: HeaderMap,
        _: Bytes,
    ) -> Result<Box<dyn Answers>, RpcError> {
        Ok(Box::new(Answered::Once(Some(Bytes::new()))))
    }

    fn bidi_stream(
        &self,
        _: &'static str,
        _: HeaderMap,
        requests: Requests,
    ) -> Result<Box<dyn Answers>, RpcError> {
        Ok(Box::new(Answered::Stream(requests)))
    }
}

impl Answers for Answered {
    fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Bytes, RpcError>>> {
        match self {
            Answered::Stream(requests) => {
                requests.poll_next(context).map(|next| Some(next?.map(|_| Bytes::new())))
            }
            Answered::Once(answer) => Poll::Ready(answer.take().map(Ok)),
        }
    }
}
