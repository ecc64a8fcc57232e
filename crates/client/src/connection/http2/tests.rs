//! Tests of whole connections, with the server of the crate `h2` and with servers that are none.

use std::time::Duration;

use bytes::Bytes;
use h2::server::SendResponse;
use http::{HeaderMap, HeaderName, HeaderValue, Response};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use super::*;
use crate::error::Failure;

const PATIENT: Pings = Pings {
    interval: Duration::from_secs(60),
    timeout: Duration::from_secs(60),
    without_calls: false,
};
const TIMEOUT: Duration = Duration::from_secs(30);

/// A connection whose pipe holds so many bytes in each direction.
fn connect(pipe_bytes: usize, pings: Pings) -> (std::sync::Arc<Connection>, DuplexStream) {
    let (client, server) = tokio::io::duplex(pipe_bytes);
    (Connection::start(Box::new(client), false, "server:1", pings), server)
}

async fn call(connection: &std::sync::Arc<Connection>, message: &[u8]) -> Result<Bytes, Failure> {
    let request = Request {
        path: "/echo",
        metadata: &Metadata::default(),
        message: &Encoded(message),
        is_complete: true,
        reading: Reading::Whole { size_max: 64 << 20 },
        failover: Failover::Never,
    };
    let calling = async { connection.open(request).await?.end().await };
    tokio::time::timeout(TIMEOUT, calling).await.expect("the call ends")
}

/// Answers each request with itself, a part at a time as the client has room.
async fn echo(mut request: h2::RecvStream, mut respond: SendResponse<Bytes>) {
    let head = Response::builder().header("content-type", "application/grpc");
    let mut body = respond.send_response(head.body(()).unwrap(), false).unwrap();
    while let Some(data) = request.data().await {
        let data = data.unwrap();
        request.flow_control().release_capacity(data.len()).unwrap();
        body.send_data(data, false).unwrap();
    }
    let status = (HeaderName::from_static("grpc-status"), HeaderValue::from_static("0"));
    body.send_trailers(HeaderMap::from_iter([status])).unwrap();
}

#[tokio::test]
async fn messages_of_any_size_pass_narrow_windows_and_pipes() {
    let (connection, server) = connect(5_000, PATIENT);
    tokio::spawn(async move {
        let mut builder = h2::server::Builder::new();
        builder.initial_window_size(300).max_concurrent_streams(3);
        let mut server = builder.handshake(server).await.unwrap();
        while let Some(Ok((request, respond))) = server.accept().await {
            tokio::spawn(echo(request.into_body(), respond));
        }
    });
    // Before, the limit of streams is not known.
    connection.settled().await.unwrap();
    let mut calls = JoinSet::new();
    for size in [0, 1, 290, 295, 300, 5_000, 16_384, 100_000, 1_000_000] {
        let connection = connection.clone();
        calls.spawn(async move {
            let message: Vec<u8> = (0..size).map(|place| (place % 251) as u8).collect();
            assert_eq!(call(&connection, &message).await.unwrap(), message, "{size} bytes");
        });
    }
    calls.join_all().await;
}

#[tokio::test]
async fn calls_that_wait_for_a_stream_get_one_although_others_give_up() {
    let (connection, server) = connect(50_000, PATIENT);
    tokio::spawn(async move {
        let mut server =
            h2::server::Builder::new().max_concurrent_streams(4).handshake(server).await.unwrap();
        while let Some(Ok((request, respond))) = server.accept().await {
            tokio::spawn(echo(request.into_body(), respond));
        }
    });
    connection.settled().await.unwrap();
    let (mut calls, mut given_up) = (JoinSet::new(), Vec::new());
    for number in 0..200 {
        let connection = connection.clone();
        let calling = async move { call(&connection, b"x").await.unwrap() };
        let task = calls.spawn(calling);
        if number % 10 < 7 {
            given_up.push(task);
        }
    }
    // Now each has a stream, or waits for one.
    tokio::task::yield_now().await;
    given_up.iter().for_each(tokio::task::AbortHandle::abort);
    let mut answered = 0;
    while let Some(ended) = calls.join_next().await {
        answered += usize::from(ended.is_ok_and(|answer| answer == "x"));
    }
    assert!(answered >= 60, "{answered}");
}

#[tokio::test]
async fn a_dropped_call_is_cancelled_at_the_server() {
    let (connection, server) = connect(50_000, PATIENT);
    let (sender, mut reasons) = mpsc::unbounded_channel();
    tokio::spawn(async move {
        let mut server = h2::server::handshake(server).await.unwrap();
        while let Some(Ok((_, mut respond))) = server.accept().await {
            let sender = sender.clone();
            tokio::spawn(async move {
                let reset = std::future::poll_fn(|context| respond.poll_reset(context)).await;
                sender.send(reset.unwrap()).unwrap();
            });
        }
    });
    let calling = call(&connection, b"never answered");
    tokio::time::timeout(Duration::from_millis(50), calling).await.unwrap_err();
    assert_eq!(reasons.recv().await, Some(h2::Reason::CANCEL));
}

#[tokio::test]
async fn a_server_that_speaks_something_else_is_named_with_what_it_speaks() {
    for (answer, expected) in [
        (&b"HTTP/1.1 400 Bad Request\r\n\r\n"[..], "the server speaks HTTP/1"),
        (b"\x15\x03\x03\x00\x02\x02\x46", "the server wants TLS"),
        (b"220 mail.example.com ready\r\n", "the server does not speak HTTP/2"),
    ] {
        let (connection, mut server) = connect(50_000, PATIENT);
        let serving = async {
            server.write_all(answer).await.unwrap();
            server.shutdown().await.unwrap();
        };
        let (answered, ()) = tokio::join!(call(&connection, b""), serving);
        let Err(Failure::Unsent(text)) = answered else { panic!("{answered:?}") };
        assert_eq!(text, expected);
    }
}

#[tokio::test]
async fn a_server_that_answers_no_pings_is_given_up() {
    let (interval, timeout) = (Duration::from_millis(50), Duration::from_millis(50));
    let (connection, mut server) =
        connect(50_000, Pings { interval, timeout, without_calls: false });
    let silence = async {
        let mut received = Vec::new();
        server.read_to_end(&mut received).await.unwrap();
        received
    };
    let (answered, received) = tokio::join!(call(&connection, b"x"), silence);
    let Err(Failure::Lost(text)) = answered else { panic!("{answered:?}") };
    assert!(text.contains("keepalive"), "{text}");
    assert!(received.ends_with(&[0; 8]), "a ping is the last that was sent");
}

#[tokio::test]
async fn what_was_never_given_to_the_socket_is_certainly_unsent() {
    // The pipe is full before the second request.
    let (connection, mut server) = connect(200, PATIENT);
    let (first, second) = (call(&connection, &[1; 1_000]), call(&connection, b"second"));
    let closing = async {
        // Enough to know that the first one is on its way.
        server.read_exact(&mut [0; 150]).await.unwrap();
        drop(server);
    };
    let (first, second, ()) = tokio::join!(first, second, closing);
    assert!(matches!(first, Err(Failure::Lost(_))), "{first:?}");
    assert!(matches!(second, Err(Failure::Unsent(_))), "{second:?}");
}
