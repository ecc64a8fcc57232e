//! Tests of whole connections: with the client of the crate `h2`, and with frames that no good client sends.

mod back_pressure;
mod memory;
mod stream_ends;

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use h2::client::SendRequest;
use http::{HeaderMap, Request, StatusCode};
use http_body_util::BodyExt as _;
use retcd_api::error::{Code, RpcError};
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufWriter, DuplexStream};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use super::connection::{CONNECTION_WINDOW, Connection, Phase, STREAM_WINDOW};
use super::frame::{self, ErrorCode, HEAD_BYTES, Head, PREFACE, flag, kind, setting};
use super::wakeups::Wakeups;
use super::{Call, Fields, Input, Options, Reading, RequestBody, Response, Service, serve};
use crate::grpc::{Body, MessageReader, MessageStream};
use crate::memory_budget::MemoryBudget;
use crate::received_message::{OnlyMessage, ReceivedMessage};

const MESSAGE_BYTES_MAX: usize = 4 << 20;
const TIMEOUT: Duration = Duration::from_secs(20);

/// A gRPC message of `len` bytes, of which these are the first.
fn grpc(start: &[u8], len: usize) -> Bytes {
    [&crate::grpc::frame_prefix(len)[..], start].concat().into()
}

/// Answers by the path: `/echo` the message, `/frames` the stream of messages, `/pieces` an endless message in pieces that
/// fill the first window of a connection, `/never` nothing, all others by HTTP. `/ending` is like
/// `/frames`, with an error about to end it.
struct Echo {
    /// Calls that have begun and not ended.
    running: Arc<AtomicUsize>,
    memory: Arc<MemoryBudget>,
}

impl Echo {
    fn new(running: Arc<AtomicUsize>) -> Self {
        Echo { running, memory: Arc::new(MemoryBudget::new(1 << 30)) }
    }
}

impl Service for Echo {
    type Head = (String, Option<Duration>);

    fn head(&self, fields: &Fields) -> Self::Head {
        let value = |wanted: &str| {
            let field = fields.iter().find(|(name, _)| *name == wanted.as_bytes());
            field.map(|(_, value)| String::from_utf8_lossy(value).into_owned())
        };
        let timeout = value("grpc-timeout").map(|text| text.trim_end_matches('m').parse().unwrap());
        (value(":path").unwrap(), timeout.map(Duration::from_millis))
    }

    fn reading(&self, (path, _): &Self::Head) -> Reading {
        if path == "/echo" || path == "/never" { Reading::Message } else { Reading::Stream }
    }

    fn timeout(&self, (_, timeout): &Self::Head) -> Option<Duration> {
        *timeout
    }

    fn whole_message(&self, body: &[u8]) -> Option<ReceivedMessage> {
        ReceivedMessage::small(body, MESSAGE_BYTES_MAX)
    }

    fn collect_message(&self, _: &Self::Head) -> OnlyMessage {
        let reader = MessageReader::new(MESSAGE_BYTES_MAX, false);
        OnlyMessage::new(reader, self.memory.clone())
    }

    fn call(&self, (path, _): &Self::Head, input: Input) -> Call {
        let path = path.clone();
        let running = Running::new(&self.running);
        Box::pin(async move {
            match (path.as_str(), input) {
                ("/never", _) => std::future::pending().await,
                (_, Input::Message(Err(error))) => Response::Failed(error),
                (_, Input::Message(Ok(message))) => {
                    // Others go first, so that answers leave in another order than requests came.
                    if message.bytes.len().is_multiple_of(2) {
                        tokio::task::yield_now().await;
                    }
                    let head = grpc(&message.bytes[..0], message.bytes.len());
                    Response::Grpc(Body::Message { head, rest: message.bytes.clone() })
                }
                ("/frames" | "/ending", Input::Stream(body)) => {
                    let frames = Frames { body, is_ending: path == "/ending", _running: running };
                    Response::Grpc(Body::Stream(Box::new(frames)))
                }
                ("/pieces", _) => {
                    let piece = || Ok(Bytes::from_static(&[1; 65_535 / 5]));
                    Response::Grpc(Body::Large(Box::pin(futures_util::stream::repeat_with(piece))))
                }
                ("/early", _) => Response::Http(http::Response::new(Body::Empty)),
                (_, Input::Stream(body)) => {
                    let Ok(body) = body.collect().await else { std::future::pending().await };
                    let text = format!("{path} has {} bytes", body.to_bytes().len());
                    let response = http::Response::builder().status(StatusCode::ACCEPTED);
                    Response::Http(response.body(Body::Plain(text.into())).unwrap())
                }
            }
        })
    }
}

struct Running(Arc<AtomicUsize>);

impl Running {
    fn new(count: &Arc<AtomicUsize>) -> Self {
        count.fetch_add(1, Ordering::Relaxed);
        Running(count.clone())
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

struct Frames {
    body: RequestBody,
    is_ending: bool,
    _running: Running,
}

impl MessageStream for Frames {
    fn poll_messages(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Bytes, RpcError>>> {
        let data = self.body.poll_data(context);
        data.map(|data| data.map(|data| data.map_err(|_| RpcError::ContextCanceled)))
    }

    fn poll_ending(&mut self, _: &mut Context<'_>) -> Poll<()> {
        if self.is_ending { Poll::Ready(()) } else { Poll::Pending }
    }
}

fn options() -> Options {
    Options {
        streams_max: u32::MAX,
        keepalive_interval: None,
        keepalive_timeout: TIMEOUT,
        memory: Arc::new(MemoryBudget::new(1 << 30)),
    }
}

struct Served {
    io: DuplexStream,
    running: Arc<AtomicUsize>,
    stop: CancellationToken,
    memory: Arc<MemoryBudget>,
}

fn start(options: Options) -> Served {
    let (io, mut server) = tokio::io::duplex(100_000);
    let running = Arc::<AtomicUsize>::default();
    let (service, stop) = (Echo::new(running.clone()), CancellationToken::new());
    let memory = options.memory.clone();
    let until = stop.clone();
    tokio::spawn(async move {
        server.read_exact(&mut [0; PREFACE.len()]).await.unwrap();
        serve(server, service, options, until).await;
    });
    Served { io, running, stop, memory }
}

async fn connect(io: DuplexStream, window: u32) -> SendRequest<Bytes> {
    let mut builder = h2::client::Builder::new();
    // The client of `h2` bounds small frames that it has not looked at by the window of the connection.
    builder.initial_window_size(window).initial_connection_window_size(1 << 20);
    let (client, connection) = builder.handshake(io).await.unwrap();
    tokio::spawn(connection);
    client
}

struct Answer {
    status: StatusCode,
    data: Vec<u8>,
    fields: HeaderMap,
}

async fn call(
    mut client: SendRequest<Bytes>,
    path: &str,
    timeout: Option<&str>,
    parts: Vec<Bytes>,
) -> Result<Answer, h2::Error> {
    let mut request = Request::post(format!("http://a{path}"));
    if let Some(timeout) = timeout {
        request = request.header("grpc-timeout", timeout);
    }
    std::future::poll_fn(|context| client.poll_ready(context)).await?;
    let (response, mut send) = client.send_request(request.body(()).unwrap(), parts.is_empty())?;
    let last = parts.len().saturating_sub(1);
    for (place, part) in parts.into_iter().enumerate() {
        send.send_data(part, place == last)?;
    }
    let (head, mut body) = response.await?.into_parts();
    let mut answer = Answer { status: head.status, data: Vec::new(), fields: head.headers };
    while let Some(data) = body.data().await {
        let data = data?;
        body.flow_control().release_capacity(data.len())?;
        answer.data.extend_from_slice(&data);
    }
    answer.fields.extend(body.trailers().await?.unwrap_or_default());
    Ok(answer)
}

fn message(bytes: usize, fill: u8) -> Bytes {
    grpc(&vec![fill; bytes], bytes)
}

#[tokio::test]
async fn calls_of_all_sizes_are_answered_through_windows_of_all_sizes() {
    for window in [100, 65_535, 1 << 20] {
        let server = start(options());
        let client = connect(server.io, window).await;
        let mut calls = JoinSet::new();
        let mut seed = 7_usize;
        for number in 0..200 {
            seed = seed
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1_442_695_040_888_963_407);
            let client = client.clone();
            let largest = [10, 1_000, 300_000][(seed >> 33) % 3].min(window as usize * 10);
            let sent = message((seed >> 40) % largest, number as u8);
            let path = if number % 5 == 0 { "/frames" } else { "/echo" };
            calls.spawn(async move {
                let cut = sent.len() / 3;
                let parts = vec![sent.slice(..cut), sent.slice(cut..)];
                let answer = call(client, path, None, parts).await.unwrap();
                assert!(answer.data == sent, "{} of {} bytes", answer.data.len(), sent.len());
                assert_eq!(answer.fields["grpc-status"], "0");
                assert_eq!(answer.fields["content-type"], "application/grpc");
            });
        }
        while let Some(call) = tokio::time::timeout(TIMEOUT, calls.join_next()).await.unwrap() {
            call.unwrap();
        }
        assert_eq!(server.running.load(Ordering::Relaxed), 0);
    }
}

/// Like TLS, `BufWriter` accepts data while the socket is full.
#[tokio::test]
async fn a_buffered_response_is_flushed_when_the_socket_drains() {
    let (io, mut server) = tokio::io::duplex(100);
    tokio::spawn(async move {
        server.read_exact(&mut [0; PREFACE.len()]).await.unwrap();
        let service = Echo::new(Arc::default());
        serve(BufWriter::new(server), service, options(), CancellationToken::new()).await;
    });
    let sent = message(4_000, 1);
    let answer = call(connect(io, 65_535).await, "/echo", None, vec![sent.clone()]);
    assert_eq!(tokio::time::timeout(TIMEOUT, answer).await.unwrap().unwrap().data, sent);
}

#[tokio::test]
async fn other_requests_are_answered_by_http() {
    let server = start(options());
    let client = connect(server.io, 65_535).await;
    let answer = call(client.clone(), "/a", None, vec![vec![0; 3 << 20].into()]).await.unwrap();
    assert_eq!(answer.status, StatusCode::ACCEPTED);
    assert_eq!(answer.data, b"/a has 3145728 bytes");
    assert_eq!(call(client, "/b", None, Vec::new()).await.unwrap().data, b"/b has 0 bytes");
}

#[tokio::test]
async fn a_call_ends_with_its_deadline_or_its_client() {
    let server = start(options());
    let client = connect(server.io, 65_535).await;
    for path in ["/never", "/frames"] {
        let call = call(client.clone(), path, Some("50m"), vec![message(1, 0), Bytes::new()]);
        let is_over = path == "/frames";
        let answer = tokio::time::timeout(TIMEOUT, call).await.unwrap().unwrap();
        let expected = if is_over { "0" } else { "4" };
        assert_eq!(answer.fields["grpc-status"], expected, "{path}");
    }
    let waiting = tokio::spawn(call(client.clone(), "/never", None, vec![message(1, 0)]));
    while server.running.load(Ordering::Relaxed) == 0 {
        tokio::task::yield_now().await;
    }
    waiting.abort();
    while server.running.load(Ordering::Relaxed) > 0 {
        tokio::task::yield_now().await;
    }
}

#[tokio::test]
async fn a_stopped_connection_lets_its_calls_end() {
    let server = start(options());
    let mut client = connect(server.io, 65_535).await;
    let request = Request::post("http://a/frames").body(()).unwrap();
    let (response, mut send) = client.send_request(request, false).unwrap();
    let mut body = response.await.unwrap().into_body();
    server.stop.cancel();
    while std::future::poll_fn(|context| client.poll_ready(context)).await.is_ok() {
        tokio::task::yield_now().await;
    }
    send.send_data(message(5, 1), true).unwrap();
    assert_eq!(body.data().await.unwrap().unwrap(), message(5, 1));
    assert_eq!(body.trailers().await.unwrap().unwrap()["grpc-status"], "0");
}

#[tokio::test]
async fn a_silent_client_is_asked_and_then_given_up() {
    let keepalive_timeout = Duration::from_millis(50);
    let keepalive_interval = Some(keepalive_timeout);
    let mut server = start(Options { keepalive_interval, keepalive_timeout, ..options() });
    let settings = frame::head(0, kind::SETTINGS, 0, 0);
    server.io.write_all(&[PREFACE, &settings].concat()).await.unwrap();
    let mut received = Vec::new();
    let end = server.io.read_to_end(&mut received);
    tokio::time::timeout(TIMEOUT, end).await.unwrap().unwrap();
    assert_eq!(frames(&received).last().unwrap().0.kind, kind::PING);
}

/// A connection without a socket, whose client has sent its settings.
struct Raw {
    connection: Connection<Echo>,
    running: Arc<AtomicUsize>,
}

impl Raw {
    fn new(streams_max: u32) -> Self {
        Raw::with_memory(streams_max, Arc::new(MemoryBudget::new(1 << 30)))
    }

    fn with_memory(streams_max: u32, memory: Arc<MemoryBudget>) -> Self {
        let running = Arc::<AtomicUsize>::default();
        let service = Echo { running: running.clone(), memory: memory.clone() };
        let connection = Connection::new(service, streams_max, memory, &Arc::<Wakeups>::default());
        let mut raw = Raw { connection, running };
        raw.send(&frame::head(0, kind::SETTINGS, 0, 0));
        raw
    }

    /// Sends frames, and returns those of the server.
    fn send(&mut self, input: &[u8]) -> Vec<(Head, Vec<u8>)> {
        self.connection.receive(input);
        self.connection.send();
        self.read()
    }

    fn read(&mut self) -> Vec<(Head, Vec<u8>)> {
        let slices = self.connection.output.slices();
        let output: Vec<u8> = slices.iter().flat_map(|slice| slice.iter().copied()).collect();
        self.connection.output.advance(output.len());
        frames(&output)
    }

    /// The code with which the connection ended.
    fn end(&mut self, input: &[u8]) -> Option<u32> {
        let last = self.send(input).pop()?;
        let is_end = last.0.kind == kind::GOAWAY && self.connection.phase == Phase::Closed;
        is_end.then(|| u32::from_be_bytes(*last.1[4..].first_chunk().unwrap()))
    }
}

fn frames(mut bytes: &[u8]) -> Vec<(Head, Vec<u8>)> {
    let mut frames = Vec::new();
    while let Some((head, rest)) = bytes.split_first_chunk::<HEAD_BYTES>() {
        let head = Head::parse(*head);
        let (body, rest) = rest.split_at(head.body_len);
        frames.push((head, body.to_vec()));
        bytes = rest;
    }
    frames
}

fn framed(kind: u8, flags: u8, stream: u32, body: &[u8]) -> Vec<u8> {
    let mut output = Vec::new();
    frame::push(&mut output, kind, flags, stream, body);
    output
}

/// The fields of a request to this path.
fn request(path: &str) -> Vec<u8> {
    [&[0x83, 0x86, 0x04, path.len() as u8], path.as_bytes()].concat()
}

fn open(stream: u32, path: &str) -> Vec<u8> {
    framed(kind::HEADERS, flag::END_HEADERS, stream, &request(path))
}

#[test]
fn streams_without_end_are_refused() {
    let mut raw = Raw::new(10);
    for stream in (1..2_000).step_by(2) {
        let answer = raw.send(&open(stream, "/frames"));
        let reset = answer.iter().find(|(head, _)| head.kind == kind::RST_STREAM);
        let code = reset.map(|(_, body)| body[3]);
        assert_eq!(code, (stream > 20).then_some(ErrorCode::RefusedStream as u8));
    }
    assert_eq!(raw.running.load(Ordering::Relaxed), 10);
    assert_eq!(raw.connection.stream_slots(), 10);
}

#[test]
fn requests_on_their_way_are_served_when_the_end_is_announced() {
    let mut raw = Raw::new(u32::MAX);
    raw.read();
    raw.connection.announce_end();
    let announced = raw.read();
    let last_stream = |frame: &(Head, Vec<u8>)| {
        assert_eq!(frame.0.kind, kind::GOAWAY);
        u32::from_be_bytes(*frame.1.first_chunk().unwrap())
    };
    assert_eq!(last_stream(&announced[0]), u32::MAX >> 1);
    raw.send(&open(1, "/never"));
    assert_eq!(raw.connection.streams.len(), 1);
    let (ping, body) = &announced[1];
    assert_eq!(ping.kind, kind::PING);
    assert_eq!(last_stream(&raw.send(&framed(kind::PING, flag::ACK, 0, body))[0]), 1);
    raw.send(&open(3, "/never"));
    assert_eq!(raw.connection.streams.len(), 1);
}

#[test]
fn cancelled_calls_leave_nothing() {
    let mut raw = Raw::new(u32::MAX);
    for stream in (1..20_000).step_by(2) {
        let cancelled = framed(kind::RST_STREAM, 0, stream, &[0, 0, 0, 8]);
        raw.send(&[open(stream, "/frames"), cancelled].concat());
    }
    assert_eq!((raw.running.load(Ordering::Relaxed), raw.connection.stream_slots()), (0, 1));
    assert_eq!(raw.connection.phase, Phase::Open);
}

#[test]
fn header_fields_without_end_end_the_connection() {
    let calm = Some(ErrorCode::EnhanceYourCalm as u32);
    for part in [&b""[..], &[0; frame::BODY_BYTES_MAX]] {
        let mut raw = Raw::new(10);
        raw.send(&framed(kind::HEADERS, 0, 1, b""));
        let more = framed(kind::CONTINUATION, 0, 1, part);
        let end = (0..2_000).find_map(|_| raw.end(&more));
        assert_eq!(end, calm);
    }
    // One entry of 4,000 bytes, again and again.
    let entry = [&[0x40, 1, b'a', 0x7f, 0xa1, 0x1e][..], &[b'v'; 4_000]].concat();
    let mut raw = Raw::new(10);
    raw.send(&framed(kind::HEADERS, flag::END_HEADERS, 1, &[request("/echo"), entry].concat()));
    let huge = framed(kind::HEADERS, flag::END_HEADERS, 3, &[0xbe; frame::BODY_BYTES_MAX]);
    assert_eq!(raw.end(&huge), Some(ErrorCode::Compression as u32));
}

#[test]
fn a_client_that_reads_no_answers_is_disconnected() {
    let pings = framed(kind::PING, 0, 0, &[0; 8]).repeat(1_000);
    let settings = frame::head(0, kind::SETTINGS, 0, 0).repeat(1_000);
    for flood in [pings, settings] {
        let mut raw = Raw::new(10);
        let rounds = (0..1_000).take_while(|_| {
            raw.connection.receive(&flood);
            raw.connection.phase == Phase::Open
        });
        assert!(rounds.count() < 200);
        assert!(raw.connection.output.len() < 2 << 20);
        assert_eq!(raw.read().pop().unwrap().0.kind, kind::GOAWAY);
    }
}

#[test]
fn a_whole_response_waits_for_the_end_of_its_request() {
    let mut raw = Raw::new(10);
    assert!(raw.send(&[open(1, "/early"), open(3, "/early")].concat()).is_empty());
    let answer = raw.send(&framed(kind::DATA, flag::END_STREAM, 1, b"x"));
    assert_eq!(answer.iter().map(|(head, _)| head.stream).collect::<Vec<_>>(), [1]);
    raw.connection.now += Duration::from_secs(1);
    raw.connection.expire();
    let kinds: Vec<_> = raw.read().iter().map(|(head, _)| (head.stream, head.kind)).collect();
    assert_eq!(kinds, [(3, kind::HEADERS), (3, kind::RST_STREAM)]);
}

#[test]
fn a_response_that_has_waited_is_sent_with_its_body() {
    let mut raw = Raw::new(10);
    raw.send(&open(1, "/never"));
    let slot = raw.connection.streams.find(1).unwrap();
    let response = http::Response::new(Body::Plain("no such page".into()));
    raw.connection.respond(slot, Response::Http(response));
    assert!(raw.read().is_empty());
    raw.connection.now += Duration::from_secs(1);
    raw.connection.expire();
    raw.connection.send();
    let sent = raw.read();
    let body: Vec<u8> = sent[1..].iter().flat_map(|(_, body)| body.clone()).collect();
    assert_eq!(body, b"no such page");
    let last = &sent.last().unwrap().0;
    assert!(last.kind == kind::DATA && last.has(flag::END_STREAM));
}

#[test]
fn an_answered_request_may_still_end() {
    const NOTHING: [u8; 0] = [];
    let mut raw = Raw::new(10);
    let compressed = b"\x01\0\0\0\x01x";
    let data = |flags, stream, body| framed(kind::DATA, flags, stream, body);
    let kinds = |frames: Vec<(Head, Vec<u8>)>| -> Vec<u8> {
        frames.iter().map(|(head, _)| head.kind).collect()
    };
    for stream in [1, 3] {
        let request = [open(stream, "/echo"), data(0, stream, compressed)].concat();
        assert_eq!(kinds(raw.send(&request)), [kind::HEADERS]);
        assert_eq!(kinds(raw.send(&data(0, stream, b"more"))), NOTHING);
    }
    assert_eq!(kinds(raw.send(&data(flag::END_STREAM, 1, b""))), NOTHING);
    raw.connection.now += Duration::from_secs(1);
    raw.connection.expire();
    let resets: Vec<_> = raw.read().iter().map(|(head, _)| (head.stream, head.kind)).collect();
    assert_eq!(resets, [(3, kind::RST_STREAM)]);
    assert_eq!(kinds(raw.send(&data(0, 3, b"more"))), NOTHING);
    assert_eq!(raw.connection.phase, Phase::Open);
}

#[test]
fn a_response_waits_for_its_window() {
    let mut raw = Raw::new(10);
    let mut settings = Vec::new();
    frame::push_settings(&mut settings, &[(setting::INITIAL_WINDOW_SIZE, 3)]);
    raw.send(&settings);
    let sent = message(20_000, 5);
    let mut data = open(1, "/frames");
    data.extend(framed(kind::DATA, 0, 1, &sent[..10_000]));
    data.extend(framed(kind::DATA, flag::END_STREAM, 1, &sent[10_000..]));
    let received = |frames: &[(Head, Vec<u8>)]| -> Vec<u8> {
        frames
            .iter()
            .filter(|(head, _)| head.kind == kind::DATA)
            .flat_map(|f| f.1.clone())
            .collect()
    };
    let mut all = received(&raw.send(&data));
    assert_eq!(all.len(), 3);
    for room in [1, 10, 20_000] {
        all.extend(received(&raw.send(&framed(
            kind::WINDOW_UPDATE,
            0,
            1,
            &u32::to_be_bytes(room),
        ))));
        assert_eq!(all.len(), sent.len().min(all.len()));
    }
    assert!(all == sent);
}

#[test]
fn no_status_follows_a_part_of_a_message() {
    let mut raw = Raw::new(10);
    let sent = raw.send(&open(1, "/pieces"));
    assert_eq!(sent.iter().map(|(_, data)| data.len()).max(), Some(65_535 / 5));
    let slot = raw.connection.streams.find(1).unwrap();
    raw.connection.set_deadline(slot, Duration::from_millis(1));
    raw.connection.now += Duration::from_secs(1);
    raw.connection.expire();
    let last = raw.read();
    let reset = (ErrorCode::Cancel as u32).to_be_bytes().to_vec();
    assert_eq!(
        last.iter().map(|(head, data)| (head.kind, data.clone())).collect::<Vec<_>>(),
        [(kind::RST_STREAM, reset)]
    );
}

#[test]
fn a_call_that_does_not_read_stops_its_client_alone() {
    let mut raw = Raw::new(10);
    let mut settings = Vec::new();
    frame::push_settings(&mut settings, &[(setting::INITIAL_WINDOW_SIZE, 0)]);
    raw.send(&settings);
    raw.send(&open(1, "/frames"));
    let part = framed(kind::DATA, 0, 1, &[0; frame::BODY_BYTES_MAX]);
    let mut sent = 0;
    let is_reset = |frames: &[(Head, Vec<u8>)]| frames.iter().any(|f| f.0.kind == kind::RST_STREAM);
    while !is_reset(&raw.send(&part)) {
        sent += frame::BODY_BYTES_MAX as i64;
        assert!(sent < CONNECTION_WINDOW);
    }
    // What its first poll has taken is room again.
    assert!((STREAM_WINDOW..=2 * STREAM_WINDOW).contains(&sent), "{sent}");
    let answer = raw.send(&[open(3, "/echo"), framed(kind::DATA, 1, 3, &message(1, 0))].concat());
    assert!(answer.iter().any(|(head, _)| head.stream == 3 && head.kind == kind::HEADERS));
}

#[test]
fn no_input_ends_more_than_its_connection() {
    // Any bytes, and frames of all kinds whose parts fit together at times.
    let mut seed = 1_u64;
    let mut random = |below: usize| {
        seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (seed >> 33) as usize % below
    };
    let mut kinds_refused = [false; 11];
    for _ in 0..3_000 {
        let mut raw = Raw::new(5);
        for _ in 0..30 {
            let kind = random(11) as u8;
            let stream = random(9) as u32;
            let mut body = match random(4) {
                0 => request(["/echo", "/frames", "/never", "/http"][random(4)]),
                1 => vec![0; [0, 4, 5, 6, 8][random(5)]],
                2 => message(random(20), 0).to_vec(),
                _ => (0..random(30)).map(|_| random(256) as u8).collect(),
            };
            if random(5) == 0 && !body.is_empty() {
                let place = random(body.len());
                body[place] = random(256) as u8;
            }
            raw.send(&framed(kind, random(64) as u8, stream, &body));
            if raw.connection.phase == Phase::Closed {
                kinds_refused[usize::from(kind)] = true;
                break;
            }
        }
        let running = raw.running.clone();
        drop(raw);
        assert_eq!(running.load(Ordering::Relaxed), 0);
    }
    assert!(kinds_refused[..10].iter().all(|is_refused| *is_refused), "{kinds_refused:?}");
}

#[tokio::test]
async fn the_memory_of_many_streams_is_counted() {
    let mut server = start(options());
    let mut input = [PREFACE, &frame::head(0, kind::SETTINGS, 0, 0)].concat();
    (1..2_000).step_by(2).for_each(|stream| input.extend(open(stream, "/never")));
    server.io.write_all(&input).await.unwrap();
    let held = || server.memory.held(crate::memory_budget::Use::Requests);
    while held() < 700 << 10 {
        tokio::task::yield_now().await;
    }
    drop(server.io);
    while held() > 0 {
        tokio::task::yield_now().await;
    }
}

#[test]
fn an_error_keeps_its_text() {
    let mut raw = Raw::new(10);
    let text = "x".repeat(20_000);
    raw.send(&open(1, "/never"));
    let slot = raw.connection.streams.find(1).unwrap();
    raw.connection.respond(slot, Response::Failed(RpcError::other(Code::Internal, text)));
    let kinds: Vec<u8> = raw.read().iter().map(|(head, _)| head.kind).collect();
    assert_eq!(kinds, [kind::HEADERS, kind::CONTINUATION]);
}
