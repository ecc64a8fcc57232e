//! Tests of a whole connection over an in-memory pipe.

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use http::{Request, Response, StatusCode};
use http_body::{Body, Frame, SizeHint};
use http_body_util::BodyExt as _;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, ReadHalf, WriteHalf, duplex};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use super::serve;
use super::wire::RequestBody;

/// The capacity of the pipe, beyond which its writer waits.
const PIPE_BYTES: usize = 4096;
const TIMEOUT: Duration = Duration::from_secs(60);

/// The number of running calls and streams.
#[derive(Clone, Default)]
struct RunningCalls(Arc<AtomicUsize>);

/// Counts as running until it is dropped.
struct RunningCall(RunningCalls);

impl RunningCalls {
    fn begin(&self) -> RunningCall {
        self.0.fetch_add(1, Relaxed);
        RunningCall(self.clone())
    }

    async fn wait_for(&self, count: usize) {
        let reached = async {
            while self.0.load(Relaxed) != count {
                tokio::task::yield_now().await;
            }
        };
        within(reached).await;
    }
}

impl Drop for RunningCall {
    fn drop(&mut self) {
        (self.0).0.fetch_sub(1, Relaxed);
    }
}

async fn within<T>(outcome: impl Future<Output = T>) -> T {
    tokio::time::timeout(TIMEOUT, outcome).await.expect("it ends in time")
}

/// Response bodies of the service below.
enum Answer {
    Whole(Bytes),
    /// Returns each piece of the request body. After its end the response ends, or stays open if `waits`.
    Echo {
        request: RequestBody<DuplexStream>,
        waits: bool,
        _running: RunningCall,
    },
    /// An endless response, with a count of the pieces that were read from it.
    Endless {
        pieces: Arc<AtomicUsize>,
        _running: RunningCall,
    },
}

impl Body for Answer {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        match &mut *self {
            Answer::Whole(data) if data.is_empty() => Poll::Ready(None),
            Answer::Whole(data) => Poll::Ready(Some(Ok(Frame::data(std::mem::take(data))))),
            Answer::Echo { request, waits, .. } => {
                match std::task::ready!(Pin::new(request).poll_frame(context)) {
                    Some(Ok(frame)) => Poll::Ready(Some(Ok(frame))),
                    Some(Err(_)) => Poll::Ready(Some(Ok(Frame::data("broken".into())))),
                    None if *waits => Poll::Pending,
                    None => Poll::Ready(None),
                }
            }
            Answer::Endless { pieces, .. } => {
                pieces.fetch_add(1, Relaxed);
                Poll::Ready(Some(Ok(Frame::data(vec![b'x'; 1024].into()))))
            }
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Answer::Whole(data) => SizeHint::with_exact(data.len() as u64),
            _ => SizeHint::default(),
        }
    }
}

#[derive(Clone, Default)]
struct Service {
    running: RunningCalls,
    endless_pieces: Arc<AtomicUsize>,
}

impl Service {
    async fn call(self, request: Request<RequestBody<DuplexStream>>) -> Response<Answer> {
        let running_call = self.running.begin();
        let mut response = Response::new(Answer::Whole("here".into()));
        let (head, body) = request.into_parts();
        match head.uri.path() {
            "/body" => {
                let body = body.collect().await;
                let body =
                    body.map_or(Bytes::from_static(b"broken"), http_body_util::Collected::to_bytes);
                *response.body_mut() = Answer::Whole(body);
            }
            "/echo" | "/watch" => {
                let waits = head.uri.path() == "/watch";
                *response.body_mut() =
                    Answer::Echo { request: body, waits, _running: running_call };
            }
            "/endless" => {
                *response.body_mut() =
                    Answer::Endless { pieces: self.endless_pieces, _running: running_call };
            }
            "/never" => {
                drop(body);
                std::future::pending::<()>().await;
            }
            "/upgrade" => *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS,
            _ => {}
        }
        response
    }
}

struct Client {
    read: ReadHalf<DuplexStream>,
    write: Option<WriteHalf<DuplexStream>>,
    service: Service,
    stop: CancellationToken,
    server: JoinHandle<Option<(DuplexStream, Bytes)>>,
}

impl Client {
    fn connect() -> Self {
        let (here, there) = duplex(PIPE_BYTES);
        let (service, stop) = (Service::default(), CancellationToken::new());
        let server = tokio::spawn({
            let (service, stop) = (service.clone(), stop.clone());
            async move {
                let call = move |request| service.clone().call(request);
                serve(there, Bytes::new(), call, &stop).await
            }
        });
        let (read, write) = tokio::io::split(here);
        Client { read, write: Some(write), service, stop, server }
    }

    async fn send(&mut self, text: &str) {
        let write = self.write.as_mut().expect("the client still sends");
        within(write.write_all(text.as_bytes())).await.expect("the server reads");
    }

    /// Reads until the received text ends with `end`.
    async fn until(&mut self, end: &str) -> String {
        let mut text = Vec::new();
        while !text.ends_with(end.as_bytes()) {
            let byte = within(self.read.read_u8()).await;
            let so_far = String::from_utf8_lossy(&text);
            text.push(byte.unwrap_or_else(|_| panic!("{end:?} does not come: {so_far}")));
        }
        String::from_utf8(text).expect("answers are text")
    }

    /// Reads until the server closes the connection.
    async fn rest(&mut self) -> String {
        let mut text = String::new();
        within(self.read.read_to_string(&mut text)).await.expect("answers are text");
        text
    }

    /// Half-closes the connection: the client sends no more, but still reads.
    async fn end(&mut self) {
        self.write.as_mut().expect("the client still sends").shutdown().await.expect("a pipe");
    }
}

const GET: &str = "GET / HTTP/1.1\r\nHost: h\r\n\r\n";

#[tokio::test]
async fn requests_may_be_pipelined_and_cut_anywhere() {
    let mut client = Client::connect();
    client.send(GET).await;
    let first = client.until("\r\n\r\nhere").await;
    assert!(first.starts_with("HTTP/1.1 200 OK\r\n") && first.contains("Content-Length: 4\r\n"));
    assert!(!first.contains("Connection"), "{first}");
    // Three pipelined requests, the last one cut within its body.
    client
        .send(&format!("{GET}POST /body HTTP/1.1\r\nHost: h\r\nContent-Length: 3\r\n\r\nabc"))
        .await;
    client.send("POST /body HTTP/1.1\r\nHost: h\r\nContent-Length: 3\r\n\r\nd").await;
    client.until("here").await;
    client.until("abc").await;
    client.send("ef").await;
    client.until("def").await;
    // A head byte by byte.
    for byte in GET.split_inclusive("") {
        client.send(byte).await;
    }
    client.until("here").await;
    client.end().await;
    assert_eq!(client.rest().await, "");
    assert!(within(&mut client.server).await.unwrap().is_none());
}

#[tokio::test]
async fn a_chunked_body_is_streamed_in_both_directions() {
    let mut client = Client::connect();
    client.send("POST /echo HTTP/1.1\r\nHost: h\r\nTransfer-Encoding: chunked\r\n\r\n").await;
    client.send("3\r\none\r\n").await;
    let head = client.until("\r\n3\r\none\r\n").await;
    assert!(head.contains("Transfer-Encoding: chunked\r\n") && !head.contains("Content-Length"));
    for (sent, received) in [("A;x\r\n0123", "4\r\n0123\r\n"), ("456789\r\n", "6\r\n456789\r\n")] {
        client.send(sent).await;
        client.until(received).await;
    }
    client.send("0\r\nTrailer: x\r\n\r\n").await;
    client.until("0\r\n\r\n").await;
    client.send(GET).await;
    client.until("here").await;
}

#[tokio::test]
async fn a_stream_is_dropped_when_its_client_disconnects() {
    for half in [true, false] {
        let mut client = Client::connect();
        client.send("POST /watch HTTP/1.1\r\nHost: h\r\nContent-Length: 2\r\n\r\nhi").await;
        client.until("2\r\nhi\r\n").await;
        client.service.running.wait_for(1).await;
        let running = client.service.running.clone();
        if half {
            client.end().await;
            running.wait_for(0).await;
            assert_eq!(client.rest().await, "", "a stream that is cut has no end");
        } else {
            drop((client.read, client.write));
            running.wait_for(0).await;
        }
        assert!(within(&mut client.server).await.unwrap().is_none());
    }
}

#[tokio::test]
async fn a_call_is_dropped_when_its_client_disconnects() {
    // The call does not read its body. The unread rest must not hide the disconnect.
    for body in
        ["", "Content-Length: 5\r\n\r\nhello", "Transfer-Encoding: chunked\r\n\r\n1\r\nx\r\n"]
    {
        let mut client = Client::connect();
        let end = if body.is_empty() { "\r\n" } else { "" };
        client.send(&format!("POST /never HTTP/1.1\r\nHost: h\r\n{body}{end}")).await;
        client.service.running.wait_for(1).await;
        client.end().await;
        client.service.running.wait_for(0).await;
        assert_eq!(client.rest().await, "", "{body}");
    }
}

#[tokio::test]
async fn an_incomplete_request_gets_no_response() {
    for text in ["GET / HTT", "POST /body HTTP/1.1\r\nHost: h\r\nContent-Length: 5\r\n\r\nhell"] {
        let mut client = Client::connect();
        client.send(text).await;
        client.end().await;
        let answer = client.rest().await;
        // The call may still respond to the error of its incomplete body.
        assert!(answer.is_empty() || answer.ends_with("broken"), "{answer}");
        assert!(within(&mut client.server).await.unwrap().is_none());
    }
}

#[tokio::test]
async fn continue_is_sent_only_if_the_body_is_read() {
    let expect = "Host: h\r\nExpect: 100-continue\r\nContent-Length: 3\r\n\r\n";
    let mut client = Client::connect();
    client.send(&format!("POST /body HTTP/1.1\r\n{expect}")).await;
    assert_eq!(client.until("\r\n\r\n").await, "HTTP/1.1 100 Continue\r\n\r\n");
    client.send("abc").await;
    let answer = client.until("abc").await;
    assert!(answer.starts_with("HTTP/1.1 200 OK"), "{answer}");
    // If the body arrives without waiting, no interim response is sent.
    client.send(&format!("POST /body HTTP/1.1\r\n{expect}def")).await;
    assert!(client.until("def").await.starts_with("HTTP/1.1 200 OK"));
    client.send(&format!("POST / HTTP/1.1\r\n{expect}")).await;
    let answer = client.rest().await;
    assert!(answer.contains("Connection: close\r\n") && answer.ends_with("here"), "{answer}");
}

/// Like TLS, `BufWriter` accepts data while the socket is full.
#[tokio::test]
async fn a_buffered_continue_is_flushed_when_the_socket_drains() {
    let (mut here, there) = duplex(4);
    tokio::spawn(async move {
        let head =
            "POST / HTTP/1.1\r\nHost: h\r\nExpect: 100-continue\r\nContent-Length: 3\r\n\r\n";
        let call = |request: Request<RequestBody<_>>| async {
            let _ = request.into_body().collect().await;
            Response::new(Answer::Whole(Bytes::new()))
        };
        serve(tokio::io::BufWriter::new(there), head.into(), call, &CancellationToken::new()).await;
    });
    let mut interim = [0; 25];
    within(here.read_exact(&mut interim)).await.unwrap();
    assert_eq!(&interim, b"HTTP/1.1 100 Continue\r\n\r\n");
}

#[tokio::test]
async fn a_short_rest_of_a_body_is_discarded_to_keep_the_connection() {
    let mut client = Client::connect();
    client.send("POST / HTTP/1.1\r\nHost: h\r\nContent-Length: 6\r\n\r\nabc").await;
    client.until("here").await;
    client.send(&format!("def{GET}")).await;
    client.until("here").await;
    // A long body is not read: the connection is closed instead.
    client.send("POST / HTTP/1.1\r\nHost: h\r\nContent-Length: 1073741824\r\n\r\n").await;
    client.until("here").await;
    let mut write = client.write.take().expect("the client sends");
    let sending = tokio::spawn(async move {
        let piece = [0; 1024];
        while write.write_all(&piece).await.is_ok() {}
    });
    assert_eq!(client.rest().await, "");
    within(sending).await.unwrap();
}

#[tokio::test]
async fn output_for_a_client_that_does_not_read_is_bounded() {
    let mut client = Client::connect();
    client.send("GET /endless HTTP/1.1\r\nHost: h\r\n\r\n").await;
    let endless_pieces = client.service.endless_pieces.clone();
    let settled = async {
        let mut last = 0;
        let mut turns_without_more = 0;
        while turns_without_more < 1000 {
            tokio::task::yield_now().await;
            let pieces = endless_pieces.load(Relaxed);
            turns_without_more =
                if pieces == last && pieces > 0 { turns_without_more + 1 } else { 0 };
            last = pieces;
        }
        last
    };
    let pieces = within(settled).await;
    assert!(pieces * 1024 <= 2 * super::connection::WRITTEN_BYTES, "{pieces} KiB are buffered");
    let mut piece = vec![0; 64 << 10];
    for _ in 0..10 {
        within(client.read.read_exact(&mut piece)).await.unwrap();
    }
    client.service.running.wait_for(1).await;
    drop((client.read, client.write));
    client.service.running.wait_for(0).await;
}

#[tokio::test]
async fn head_requests_and_http_1_0_have_their_own_body_framing() {
    let mut client = Client::connect();
    client.send(&format!("HEAD / HTTP/1.1\r\nHost: h\r\n\r\n{GET}")).await;
    let head = client.until("\r\n\r\n").await;
    assert!(head.contains("Content-Length: 4\r\n"), "{head}");
    assert!(client.until("here").await.starts_with("HTTP/1.1 200 OK"));
    client.send("GET / HTTP/1.0\r\nConnection: keep-alive\r\n\r\n").await;
    let head = client.until("here").await;
    assert!(head.starts_with("HTTP/1.0 200 OK") && head.contains("Connection: keep-alive\r\n"));
    client
        .send("POST /echo HTTP/1.0\r\nConnection: keep-alive\r\nContent-Length: 2\r\n\r\nhi")
        .await;
    let rest = client.rest().await;
    assert!(rest.ends_with("Connection: close\r\n\r\nhi") && !rest.contains("chunked"), "{rest}");
    let mut client = Client::connect();
    client.send("GET / HTTP/1.1\r\nHost: h\r\nConnection: close\r\n\r\n").await;
    assert!(client.rest().await.contains("Connection: close\r\n"));
}

#[tokio::test]
async fn a_malformed_request_is_refused_and_the_connection_closed() {
    let mut client = Client::connect();
    client.send(&format!("{GET}\x16\x03\x01\r\n\r\n")).await;
    client.until("here").await;
    let refusal = client.rest().await;
    assert!(refusal.starts_with("HTTP/1.1 400 Bad Request\r\n"), "{refusal}");
    assert!(
        refusal.contains("Connection: close\r\n") && refusal.ends_with("\r\n\r\n400 Bad Request")
    );
    let mut client = Client::connect();
    client
        .send("POST /body HTTP/1.1\r\nHost: h\r\nTransfer-Encoding: chunked\r\n\r\nnonsense\r\n")
        .await;
    assert!(client.rest().await.ends_with("broken"));
}

#[tokio::test]
async fn shutdown_finishes_the_running_call_and_starts_no_other() {
    let mut client = Client::connect();
    client.send(GET).await;
    client.until("here").await;
    client.stop.cancel();
    assert_eq!(client.rest().await, "");

    let mut client = Client::connect();
    client.send("POST /body HTTP/1.1\r\nHost: h\r\nContent-Length: 3\r\n\r\nab").await;
    client.service.running.wait_for(1).await;
    client.stop.cancel();
    client.send(&format!("c{GET}")).await;
    let answer = client.rest().await;
    assert!(answer.contains("Connection: close\r\n") && answer.ends_with("abc"), "{answer}");
}

#[tokio::test]
async fn an_upgrade_returns_the_connection_with_its_unused_input() {
    let mut client = Client::connect();
    client.send("GET /upgrade HTTP/1.1\r\nHost: h\r\n\r\nother").await;
    let head = client.until("\r\n\r\n").await;
    assert!(head.starts_with("HTTP/1.1 101 ") && !head.contains("Content-Length"), "{head}");
    let (mut io, read) = within(&mut client.server).await.unwrap().expect("the connection");
    assert_eq!(&read[..], b"other");
    io.write_all(b"words").await.unwrap();
    client.until("words").await;
}
