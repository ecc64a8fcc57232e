//! Invalid requests are refused with etcd's codes and messages, and change nothing.

use std::time::Duration;

use bytes::Bytes;
use retcd_api::error::{Code, RpcError};
use retcd_api::etcdserverpb::{CompactionRequest, DeleteRangeRequest, PutRequest, RangeRequest};
use retcd_client::{Client, Get, Txn};
use retcd_testkit::fixture::assert_refused;
use retcd_testkit::{Member, server_binary};
use tonic::transport::Endpoint;

use crate::fixture::put;
use crate::server::verbatim;

struct Fixture {
    client: Client,
    member: Member,
}

impl Fixture {
    /// A member with one key, at revision 2.
    async fn start() -> Self {
        let member = Member::start(&server_binary(), &[]);
        let client = Client::builder([member.endpoint()])
            .size_limits(64 << 20, 0)
            .build()
            .expect("the endpoint is well formed")
            .with_timeout(Duration::from_secs(10));
        client.put(put("key", "value")).await.expect("the member serves");
        Fixture { client, member }
    }

    /// Checks that the key has its value, and that there is no new revision.
    async fn assert_unchanged(&self) {
        let range = self.client.range(Get::key("key")).await;
        let range = range.expect("the member serves");
        assert_eq!(range.header.expect("every response has a header").revision, 2);
        assert_eq!(range.kvs[0].value, "value");
    }
}

fn range(revision: i64) -> RangeRequest {
    RangeRequest { key: "key".into(), revision, ..Default::default() }
}

#[tokio::test]
async fn requests_are_refused_with_etcds_errors() {
    let fixture = Fixture::start().await;
    let client = &fixture.client;
    assert_refused(client.put(put("", "v")).await, &RpcError::EmptyKey);
    assert_refused(client.range(RangeRequest::default()).await, &RpcError::EmptyKey);
    assert_refused(client.delete_range(DeleteRangeRequest::default()).await, &RpcError::EmptyKey);
    assert_refused(
        client.put(PutRequest { lease: 7, ..put("key", "v") }).await,
        &RpcError::LeaseNotFound,
    );
    assert_refused(
        client.put(PutRequest { ignore_value: true, ..put("key", "v") }).await,
        &RpcError::ValueProvided,
    );
    assert_refused(
        client.put(PutRequest { ignore_value: true, ..put("none", "") }).await,
        &RpcError::KeyNotFound,
    );
    let provided = PutRequest { ignore_lease: true, lease: 7, ..put("key", "v") };
    assert_refused(client.put(provided).await, &RpcError::LeaseProvided);
    assert_refused(client.range(range(3)).await, &RpcError::FutureRev);
    let future = CompactionRequest { revision: 3, physical: false };
    assert_refused(client.compact(future).await, &RpcError::FutureRev);
    assert_refused(client.lease_revoke(7).await, &RpcError::LeaseNotFound);
    assert_refused(client.grant_lease(9_000_000_001).await, &RpcError::LeaseTtlTooLarge);
    assert_refused(client.hash_kv(3).await, &RpcError::FutureRev);
    let twice = Txn::new().put(put("a", "1")).put(put("a", "2"));
    assert_refused(client.txn(twice.into_request()).await, &RpcError::DuplicateKey);
    let many = (0..129).fold(Txn::new(), |txn, _| txn.range(range(0)));
    assert_refused(client.txn(many.into_request()).await, &RpcError::TooManyOps);
    let sorted = RangeRequest { sort_order: 7, ..range(0) };
    assert_refused(client.range(sorted).await, &RpcError::InvalidSortOption);
    fixture.assert_unchanged().await;

    let compaction = CompactionRequest { revision: 2, physical: true };
    client.compact(compaction).await.expect("the current revision can be compacted");
    assert_refused(client.compact(compaction).await, &RpcError::Compacted);
    assert_refused(client.range(range(1)).await, &RpcError::Compacted);
    fixture.assert_unchanged().await;
}

#[tokio::test]
async fn large_requests_are_refused() {
    let fixture = Fixture::start().await;
    let large = |bytes: usize| PutRequest { value: vec![b'v'; bytes].into(), ..put("key", "") };
    assert_refused(fixture.client.put(large(1_572_864)).await, &RpcError::RequestTooLarge);
    let error = fixture.client.put(large(3 << 20)).await.expect_err("the transport has a limit");
    let refusal = error.rpc().expect("an error of the server").clone();
    assert_eq!(refusal.code(), Code::ResourceExhausted);
    assert!(refusal.message().starts_with("grpc: received message larger than max ("), "{refusal}");
    fixture.assert_unchanged().await;
}

#[tokio::test]
async fn malformed_messages_and_unknown_methods_are_refused() {
    let fixture = Fixture::start().await;
    for path in [
        "/etcdserverpb.KV/Put",
        "/etcdserverpb.KV/Range",
        "/etcdserverpb.KV/Txn",
        "/etcdserverpb.Lease/LeaseGrant",
    ] {
        // Field 1 has a length of 127, but only one byte.
        let status = call(&fixture.member, path, &[0x0a, 0x7f, b'k'])
            .await
            .expect_err("the message is malformed");
        assert_eq!(status.code(), tonic::Code::Internal, "{path}: {status}");
    }
    let status = call(&fixture.member, "/etcdserverpb.KV/Nope", &[])
        .await
        .expect_err("the method does not exist");
    assert_eq!(status.code(), tonic::Code::Unimplemented);
    assert_eq!(status.message(), "unknown method Nope for service etcdserverpb.KV");
    let status =
        call(&fixture.member, "/no.Such/Put", &[]).await.expect_err("the service does not exist");
    assert_eq!(status.message(), "unknown service no.Such");
    fixture.assert_unchanged().await;
}

/// A unary call with an already encoded message.
async fn call(member: &Member, path: &str, message: &[u8]) -> Result<Bytes, tonic::Status> {
    let endpoint = Endpoint::from_shared(format!("http://{}", member.endpoint())).expect("a URL");
    let channel = endpoint.connect().await.expect("it listens");
    verbatim::call(channel, path, tonic::Request::new(message.to_vec())).await
}
