//! Which calls are sent again when their answer is lost (a proxy drops the answers), or when they were refused unseen.

use std::path::Path;
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use retcd_api::etcdserverpb::DeleteRangeRequest;
use retcd_client::{Client, Delete, Error, Get, Put, Txn, key};
use retcd_testkit::{Relay, RelayMode, skip};
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, TcpStream};

use crate::client::fixture::{
    client, client_of, in_time, member, test_each_server, until_count, value,
};

/// The number of times a key was written.
async fn version(client: &Client, name: &str) -> i64 {
    let reply = client.range(Get::key(name.to_owned())).await.unwrap();
    reply.kvs.first().map_or(0, |kv| kv.version)
}

/// Releases 3.5.0 to 3.5.4 of etcd panic when the client of a transaction that only reads goes away during it.
fn dies_of_cancelled_transactions(server: &Path) -> bool {
    let version = crate::client::fixture::version(server);
    version.strip_prefix("3.5.").is_some_and(|patch| matches!(patch.parse(), Ok(0..=4)))
}

/// Makes a call whose answer is dropped. `is_done` waits until the server has carried it out, over another connection;
/// only then this one breaks.
fn with_lost_answer<'a, T: 'a>(
    proxy: &'a Relay,
    call: impl Future<Output = T> + 'a,
    is_done: impl Future<Output = ()> + 'a,
) -> Pin<Box<dyn Future<Output = T> + 'a>> {
    proxy.set(RelayMode::DropReplies);
    let breaking = async move {
        is_done.await;
        proxy.set(RelayMode::Pass);
        proxy.cut();
    };
    let both = Box::pin(async move { tokio::join!(call, breaking).0 });
    Box::pin(in_time("a call whose answer was lost must end", both))
}

test_each_server!(a_write_is_never_sent_twice);
async fn a_write_is_never_sent_twice(server: &Path) {
    let member = member(server);
    let direct = client(&member);
    let proxy = Relay::start(&member.endpoint()).await;
    let client = client_of(&[proxy.endpoint()]);
    client.put(Put::new("warm", "up")).await.unwrap();

    let put = client.put(Put::new("a", "1"));
    let error = with_lost_answer(&proxy, put, until_count(&direct, "a", 1)).await.unwrap_err();
    assert!(matches!(error, Error::ConnectionLost(_)), "{error:?}");
    assert!(error.may_have_happened());

    // A request is sent only on a ready connection, so a read reconnects first.
    assert_eq!(version(&client, "b").await, 0);
    let txn = Txn::new().when(key("b").is_absent()).put(Put::new("b", "1"));
    let error = with_lost_answer(&proxy, client.txn(txn), until_count(&direct, "b", 1)).await;
    assert!(error.unwrap_err().may_have_happened());

    assert_eq!(version(&client, "warm").await, 1);
    let delete = client.delete_range(Delete::key("warm"));
    let error = with_lost_answer(&proxy, delete, until_count(&direct, "warm", 0)).await;
    assert!(error.unwrap_err().may_have_happened());

    // The client still works, and sends nothing else.
    client.put(Put::new("warm", "again")).await.unwrap();
    assert_eq!(version(&client, "a").await, 1);
    assert_eq!(version(&client, "b").await, 1);
    assert_eq!(version(&client, "warm").await, 1);
}

test_each_server!(a_read_is_sent_again);
async fn a_read_is_sent_again(server: &Path) {
    let member = member(server);
    let direct = client(&member);
    let proxy = Relay::start(&member.endpoint()).await;
    let client = client_of(&[proxy.endpoint()]);
    client.put(Put::new("a", "1")).await.unwrap();

    // A read leaves no trace at the server, so a write on the same connection shows that both have been carried out.
    let read = async {
        let (read, write) =
            tokio::join!(client.range(Get::key("a")), client.put(Put::new("b", "1")));
        assert!(write.unwrap_err().may_have_happened());
        read
    };
    let reply = with_lost_answer(&proxy, read, until_count(&direct, "b", 1)).await.unwrap();
    assert_eq!(reply.kvs[0].value, "1");

    if dies_of_cancelled_transactions(server) {
        return skip("this server ends when a transaction that only reads is cancelled");
    }
    let read_only = Txn::new().range(Get::key("a"));
    let read = async {
        let (read, _) = tokio::join!(client.txn(read_only), client.put(Put::new("c", "1")));
        read
    };
    let reply = with_lost_answer(&proxy, read, until_count(&direct, "c", 1)).await.unwrap();
    assert_eq!(reply.responses.len(), 1);
}

test_each_server!(a_write_that_was_not_sent_waits_for_a_connection);
async fn a_write_that_was_not_sent_waits_for_a_connection(server: &Path) {
    let member = member(server);
    let proxy = Relay::start(&member.endpoint()).await;
    let client = client_of(&[proxy.endpoint()]);
    client.put(Put::new("a", "1")).await.unwrap();
    // The connection breaks while nothing is under way. The next write must neither fail nor be done twice.
    for round in 2..12 {
        let before = proxy.connections();
        proxy.cut();
        let put = client.put(Put::new("a", round.to_string()));
        match in_time("a put", put).await {
            Ok(_) => assert!(proxy.connections() > before),
            // It was sent on the dying connection, so it may have arrived.
            Err(error) => assert!(error.may_have_happened(), "{error:?}"),
        }
    }
    let last = value(&client, "a").await.parse::<i64>().unwrap();
    assert!(version(&client, "a").await <= last);
}

test_each_server!(a_write_with_an_oversized_response_may_have_happened);
async fn a_write_with_an_oversized_response_may_have_happened(server: &Path) {
    let member = member(server);
    let client = Client::builder([member.endpoint()]).size_limits(2000, 1000).build().unwrap();
    let unsent = client.put(Put::new("k", "x".repeat(3000))).await.unwrap_err();
    assert!(!unsent.may_have_happened(), "{unsent}");

    client.put(Put::new("k", "x".repeat(1500))).await.unwrap();
    let delete = DeleteRangeRequest { key: "k".into(), prev_kv: true, ..<_>::default() };
    let error = client.delete_range(delete).await.unwrap_err();
    assert_eq!(version(&client, "k").await, 0);
    assert!(error.may_have_happened(), "{error}");
}

test_each_server!(errors_say_whether_a_write_may_have_happened);
async fn errors_say_whether_a_write_may_have_happened(server: &Path) {
    let member = member(server);
    let direct = client(&member);
    let mut proxy = Relay::start(&member.endpoint()).await;
    let client = client_of(&[proxy.endpoint()]);
    let (certain, unknown) = (AtomicU64::new(0), AtomicU64::new(0));
    let writing = async {
        for _ in 0..200 {
            match client.put(Put::new("counter", "")).await {
                Ok(_) => certain.fetch_add(1, Ordering::Relaxed),
                Err(error) if error.may_have_happened() => unknown.fetch_add(1, Ordering::Relaxed),
                Err(error) => panic!("nothing else can go wrong here: {error:?}"),
            };
        }
    };
    let breaking = async {
        let mut rounds = 0;
        loop {
            rounds += 1;
            let before = version(&direct, "counter").await;
            // A connection that has served no call would be redialed only after a pause.
            while version(&direct, "counter").await < before + 3 {}
            if rounds % 2 == 0 {
                proxy.set(RelayMode::DropReplies);
                let before = version(&direct, "counter").await;
                // A write arrives without an answer; or none can, because the writer waits for one.
                let next = async { while version(&direct, "counter").await == before {} };
                let _ = tokio::time::timeout(Duration::from_millis(50), next).await;
            }
            let connections = proxy.connections();
            proxy.set(RelayMode::Pass);
            proxy.cut();
            proxy.until_more_than(connections).await;
        }
    };
    let writing = async {
        tokio::select! {
            () = writing => {}
            () = breaking => unreachable!("the loop has no end"),
        }
    };
    in_time("all writes must end", Box::pin(writing)).await;
    let written = u64::try_from(version(&direct, "counter").await).unwrap();
    let (certain, unknown) = (certain.into_inner(), unknown.into_inner());
    assert!(
        (certain..=certain + unknown).contains(&written),
        "{written} writes, where {certain} are certain and {unknown} are not"
    );
    assert!(unknown > 0, "the proxy has dropped no answer");
}

/// Answers each request on a connection with an empty message, after refusing so many.
async fn answer(stream: TcpStream, mut refused: usize) {
    let mut connection = h2::server::handshake(stream).await.unwrap();
    while let Some(request) = connection.accept().await {
        let Ok((_request, mut respond)) = request else { return };
        if refused > 0 {
            refused -= 1;
            respond.send_reset(h2::Reason::REFUSED_STREAM);
            continue;
        }
        let head = http::Response::builder().header("content-type", "application/grpc");
        let mut body = respond.send_response(head.body(()).unwrap(), false).unwrap();
        body.send_data(Bytes::from_static(&[0; 5]), false).unwrap();
        let status = http::HeaderMap::from_iter([(
            http::HeaderName::from_static("grpc-status"),
            http::HeaderValue::from_static("0"),
        )]);
        body.send_trailers(status).unwrap();
    }
}

/// Proxies and servers that stop refuse requests unseen. Then a write can be sent again without harm.
#[tokio::test]
async fn a_write_that_the_server_never_looked_at_is_sent_again() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoint = listener.local_addr().unwrap().to_string();
    let serving = tokio::spawn(async move {
        // Settings, and the word that no request was looked at, before the connection closes.
        let goaway = [&[0, 0, 0, 4, 0, 0, 0, 0, 0][..], &[0, 0, 8, 7, 0, 0, 0, 0, 0], &[0; 8]];
        let (mut stream, _) = listener.accept().await.unwrap();
        stream.write_all(&goaway.concat()).await.unwrap();
        stream.shutdown().await.unwrap();
        let (next, _) = listener.accept().await.unwrap();
        answer(next, 1).await;
    });
    let client = client_of(&[endpoint]);
    in_time("the put must succeed", client.put(Put::new("key", "value"))).await.unwrap();
    serving.abort();
}
