//! Faults between two sockets that stand for members.

use std::time::{Duration, Instant};

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

use super::*;

const DEADLINE: Duration = Duration::from_secs(60);
/// How long a test waits to see that nothing arrives. On a slow machine a test may pass that should fail, but never
/// fail without a reason.
const QUIET: Duration = Duration::from_millis(200);

/// Two members: 0 connects to the proxy of 1.
struct Pair {
    links: Links,
    listener: TcpListener,
    proxy: Port,
    /// The port that member 0 advertises, and names in its requests. Nobody connects to it.
    own: Port,
}

impl Pair {
    async fn new() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let links = Links::new();
        let port = listener.local_addr().unwrap().port();
        let own = links.add_member(0, port);
        let proxy = links.add_member(1, port);
        Pair { links, listener, proxy, own }
    }

    async fn dial(&self) -> TcpStream {
        let mut socket = TcpStream::connect(("127.0.0.1", self.proxy.number())).await.unwrap();
        let head = format!("GET /raft HTTP/1.1\r\nX-PeerURLs: {}\r\n\r\n", self.own.url());
        socket.write_all(head.as_bytes()).await.unwrap();
        socket
    }

    async fn accept(&self) -> TcpStream {
        let (mut socket, _) = timeout(DEADLINE, self.listener.accept()).await.unwrap().unwrap();
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") {
            head.push(timeout(DEADLINE, socket.read_u8()).await.expect("in time").expect("a head"));
        }
        socket
    }

    /// Both ends of a new connection: that of member 0 and that of member 1.
    async fn connect(&self) -> (TcpStream, TcpStream) {
        let client = self.dial().await;
        (client, self.accept().await)
    }
}

async fn send(socket: &mut TcpStream, text: &str) {
    socket.write_all(text.as_bytes()).await.unwrap();
}

async fn expect(socket: &mut TcpStream, text: &str) {
    let mut received = vec![0; text.len()];
    timeout(DEADLINE, socket.read_exact(&mut received)).await.expect("in time").expect("a message");
    assert_eq!(String::from_utf8(received).unwrap(), text);
}

async fn expect_nothing(socket: &mut TcpStream) {
    let mut byte = [0];
    assert!(timeout(QUIET, socket.read(&mut byte)).await.is_err(), "something has arrived");
}

async fn expect_end(socket: &mut TcpStream) {
    let mut byte = [0];
    // A reset is an end, too.
    let read = timeout(DEADLINE, socket.read(&mut byte)).await.expect("in time").unwrap_or(0);
    assert_eq!(read, 0);
}

#[tokio::test]
async fn without_faults_bytes_and_the_end_arrive_in_both_directions() {
    let pair = Pair::new().await;
    let (mut client, mut server) = pair.connect().await;
    send(&mut client, "there").await;
    expect(&mut server, "there").await;
    send(&mut server, "back").await;
    expect(&mut client, "back").await;
    drop(client);
    expect_end(&mut server).await;
}

#[tokio::test]
async fn a_silent_direction_holds_bytes_back_and_the_other_works() {
    let pair = Pair::new().await;
    let (mut client, mut server) = pair.connect().await;
    pair.links.set(1, 0, Fault::Silent);
    send(&mut server, "held").await;
    send(&mut client, "not held").await;
    expect(&mut server, "not held").await;
    expect_nothing(&mut client).await;
    pair.links.heal();
    expect(&mut client, "held").await;
}

#[tokio::test]
async fn new_connections_hang_while_a_direction_is_silent() {
    let pair = Pair::new().await;
    pair.links.set(1, 0, Fault::Silent);
    let mut client = pair.dial().await;
    assert!(timeout(QUIET, pair.listener.accept()).await.is_err(), "no answer, no connection");
    send(&mut client, "early").await;
    let mut closed = pair.dial().await;
    closed.shutdown().await.unwrap();
    expect_end(&mut closed).await;
    pair.links.heal();
    let mut server = pair.accept().await;
    expect(&mut server, "early").await;
    assert!(
        timeout(QUIET, pair.listener.accept()).await.is_err(),
        "the member does not see a connection that was given up"
    );
}

#[tokio::test]
async fn refusing_closes_open_and_new_connections() {
    let pair = Pair::new().await;
    let (mut client, mut server) = pair.connect().await;
    pair.links.set(1, 0, Fault::Refused);
    expect_end(&mut client).await;
    expect_end(&mut server).await;
    expect_end(&mut pair.dial().await).await;
    pair.links.heal();
    pair.connect().await;
}

#[tokio::test]
async fn delayed_chunks_stay_in_order() {
    const COUNT: u32 = 10;
    let pair = Pair::new().await;
    let (mut client, mut server) = pair.connect().await;
    let delay = Duration::from_millis(100);
    pair.links.set(0, 1, Fault::Delayed { mean: delay, spread: Duration::ZERO });
    let begun = Instant::now();
    for number in 0..COUNT {
        send(&mut client, &format!("slow {number}")).await;
        send(&mut server, "quick").await;
        expect(&mut client, "quick").await;
    }
    for number in 0..COUNT {
        expect(&mut server, &format!("slow {number}")).await;
    }
    assert!(begun.elapsed() >= delay, "{:?}", begun.elapsed());
}

#[tokio::test]
async fn losing_every_chunk_closes_the_connection() {
    let pair = Pair::new().await;
    let (mut client, mut server) = pair.connect().await;
    pair.links.set(0, 1, Fault::Lossy { percent: 100 });
    send(&mut client, "lost").await;
    expect_end(&mut server).await;
    expect_end(&mut pair.dial().await).await;
}

#[tokio::test]
async fn requests_without_a_sender_get_one_connection_each_and_none_to_a_cut_member() {
    let pair = Pair::new().await;
    let mut unknown = TcpStream::connect(("127.0.0.1", pair.proxy.number())).await.unwrap();
    send(&mut unknown, "GET /version HTTP/1.1\r\n\r\n").await;
    let (mut server, _) = timeout(DEADLINE, pair.listener.accept()).await.unwrap().unwrap();
    expect(&mut server, "GET /version HTTP/1.1\r\nConnection: close\r\n\r\n").await;

    pair.links.set(0, 1, Fault::Silent);
    expect_end(&mut unknown).await;
    let mut unknown = TcpStream::connect(("127.0.0.1", pair.proxy.number())).await.unwrap();
    send(&mut unknown, "GET /version HTTP/1.1\r\n\r\n").await;
    expect_end(&mut unknown).await;
}

#[tokio::test]
async fn a_throttled_direction_takes_time_in_proportion_to_the_bytes() {
    let pair = Pair::new().await;
    let (mut client, mut server) = pair.connect().await;
    pair.links.set(0, 1, Fault::Throttled { bytes_per_second: 100_000 });
    let (text, begun) = ("x".repeat(30_000), Instant::now());
    send(&mut client, &text).await;
    expect(&mut server, &text).await;
    assert!(begun.elapsed() >= Duration::from_millis(290), "{:?}", begun.elapsed());
}
