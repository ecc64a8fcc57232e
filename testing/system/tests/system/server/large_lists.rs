//! Large lists: they cost the server no memory of their size, and their answers are whole however slowly they are read.

use std::time::Duration;

use bytes::Bytes;
use h2::RecvStream;
use h2::client::{ResponseFuture, SendRequest};
use http::Request;
use prost::Message;
use retcd_api::error::Code;
use retcd_api::etcdserverpb as pb;
use retcd_api::etcdserverpb::request_op::Request::RequestRange;
use retcd_client::Client;
use retcd_testkit::http::post;
use retcd_testkit::{Member, server_binary};

use crate::fixture::anonymous_bytes;

const KEYS: usize = 40;
const VALUE_BYTES: usize = 1_000_000;

/// A member with a list of 40 MB.
async fn member() -> (Member, Client) {
    let member = Member::start(&server_binary(), &[]);
    let client =
        Client::builder([member.endpoint()]).build().unwrap().with_timeout(Duration::from_secs(30));
    write_all(&client, 0).await;
    (member, client)
}

async fn write_all(client: &Client, round: u8) {
    for key in 0..KEYS {
        client.put(put(key, round)).await.unwrap();
    }
}

fn put(key: usize, round: u8) -> pb::PutRequest {
    let value = vec![round ^ u8::try_from(key).unwrap(); VALUE_BYTES].into();
    pb::PutRequest { key: format!("list/{key:02}").into(), value, ..Default::default() }
}

fn list() -> pb::RangeRequest {
    pb::RangeRequest { key: "list/".into(), range_end: "list0".into(), ..Default::default() }
}

fn framed(message: &impl Message) -> Bytes {
    let message = message.encode_to_vec();
    let len = u32::try_from(message.len()).unwrap().to_be_bytes();
    [&[0][..], &len, &message].concat().into()
}

async fn connect(member: &Member) -> SendRequest<Bytes> {
    let socket = tokio::net::TcpStream::connect(member.endpoint()).await.unwrap();
    let (sender, connection) = h2::client::handshake(socket).await.unwrap();
    tokio::spawn(connection);
    sender
}

async fn send(
    sender: SendRequest<Bytes>,
    member: &Member,
    range: &pb::RangeRequest,
) -> ResponseFuture {
    let uri = format!("http://{}/etcdserverpb.KV/Range", member.endpoint());
    let request = Request::post(uri).header("content-type", "application/grpc").body(()).unwrap();
    let (response, mut body) = sender.ready().await.unwrap().send_request(request, false).unwrap();
    body.send_data(framed(range), true).unwrap();
    response
}

/// Asks for the list over a connection of its own, and reads nothing of the answer but its head.
async fn open_list(member: &Member) -> RecvStream {
    send(connect(member).await, member, &list()).await.await.unwrap().into_body()
}

async fn read(mut body: RecvStream) -> pb::RangeResponse {
    let mut bytes = Vec::new();
    while let Some(chunk) = body.data().await {
        let chunk = chunk.unwrap();
        body.flow_control().release_capacity(chunk.len()).unwrap();
        bytes.extend_from_slice(&chunk);
    }
    assert_eq!(body.trailers().await.unwrap().unwrap()["grpc-status"], "0");
    let len = u32::from_be_bytes(bytes[1..5].try_into().unwrap()) as usize;
    assert_eq!(bytes.len(), 5 + len);
    pb::RangeResponse::decode(&bytes[5..]).unwrap()
}

fn assert_complete(answer: &pb::RangeResponse, round: u8) {
    assert_eq!(
        (answer.kvs.len(), answer.count, answer.more),
        (KEYS, i64::try_from(KEYS).unwrap(), false)
    );
    for (number, kv) in answer.kvs.iter().enumerate() {
        let expected = put(number, round);
        assert!(kv.key == expected.key && kv.value == expected.value, "key {number}");
    }
}

#[tokio::test]
async fn clients_that_do_not_read_hold_no_list() {
    let (mut member, client) = member().await;
    let before = anonymous_bytes(member.process());
    let mut lists = Vec::new();
    for _ in 0..30 {
        lists.push(open_list(&member).await);
    }
    // Each of them has its answer by now: 1,200 MB in all.
    let grown = anonymous_bytes(member.process()).saturating_sub(before) / 1_024_000;
    assert!(grown < 150, "30 lists of 40 MB take {grown} MB");
    assert_complete(&read(lists.pop().unwrap()).await, 0);
    client.put(put(0, 1)).await.unwrap();
}

#[tokio::test]
async fn uncached_gets_beyond_the_memory_budget_wait_and_are_served() {
    let flags = [
        "--experimental-request-memory-bytes=67108864",
        "--experimental-value-cache-bytes=1",
        // A request may then wait for a minute, which suffices on a busy host.
        "--election-timeout=30000",
    ];
    let member = Member::start(&server_binary(), &flags);
    let client =
        Client::builder([member.endpoint()]).build().unwrap().with_timeout(Duration::from_secs(90));
    write_all(&client, 0).await;
    // The client library would repeat a refused call.
    let (sender, mut gets) = (connect(&member).await, tokio::task::JoinSet::new());
    for number in 0..200 {
        let pb::PutRequest { key, value, .. } = put(number % KEYS, 0);
        let request = pb::RangeRequest { key, ..Default::default() };
        let response = send(sender.clone(), &member, &request).await;
        gets.spawn(async move {
            let answer = read(response.await.unwrap().into_body()).await;
            assert!(answer.kvs[0].value == value, "get {number}");
        });
    }
    gets.join_all().await;
}

#[tokio::test]
async fn a_list_is_of_one_revision_though_it_is_overwritten_and_compacted() {
    let (member, client) = member().await;
    let body = open_list(&member).await;
    write_all(&client, 1).await;
    let revision = client.range(list_one()).await.unwrap().header.unwrap().revision;
    client.compact(pb::CompactionRequest { revision, physical: false }).await.unwrap();
    assert_complete(&read(body).await, 0);
    assert_complete(&read(open_list(&member).await).await, 1);
}

fn list_one() -> pb::RangeRequest {
    pb::RangeRequest { key: "list/00".into(), keys_only: true, ..Default::default() }
}

#[tokio::test]
async fn an_answer_above_two_gibibytes_is_refused() {
    let (_member, client) = member().await;
    let range = pb::RequestOp { request: Some(RequestRange(list())) };
    let txn = pb::TxnRequest { success: vec![range; 60], ..Default::default() };
    let error = client.txn(txn).await.unwrap_err();
    let refusal = error.rpc().unwrap();
    assert_eq!(refusal.code(), Code::ResourceExhausted, "{refusal:?}");
    assert!(refusal.message().contains("larger than max"), "{}", refusal.message());
    client.put(put(0, 1)).await.unwrap();
}

#[tokio::test]
async fn the_json_gateway_writes_a_large_list_in_pieces() {
    let (member, _client) = member().await;
    let body = r#"{"key":"bGlzdC8=","range_end":"bGlzdDA="}"#;
    let response = post(&member.endpoint(), "/v3/kv/range", body);
    assert_eq!(response.status, 200);
    let answer = response.json();
    assert_eq!(answer["count"], KEYS.to_string());
    let kvs = answer["kvs"].as_array().unwrap();
    assert_eq!(kvs.len(), KEYS);
    assert!(
        kvs.iter().all(|kv| kv["value"].as_str().unwrap().len() == VALUE_BYTES.div_ceil(3) * 4)
    );
}
