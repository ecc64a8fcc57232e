//! Members with a small memory limit: they refuse or delay work, and stay within the limit.

use std::ops::Range;
use std::time::Duration;

use prost::Message;
use retcd_api::etcdserverpb::kv_client::KvClient;
use retcd_api::etcdserverpb::lease_client::LeaseClient;
use retcd_api::etcdserverpb::request_op::Request::{RequestPut, RequestRange};
use retcd_api::etcdserverpb::watch_client::WatchClient;
use retcd_api::etcdserverpb::watch_request::RequestUnion::CreateRequest;
use retcd_api::etcdserverpb::{self as pb};
use retcd_client::Get;
use retcd_testkit::fixture::{assert_status, etcdctl_of};
use retcd_testkit::wait::Deadline;
use retcd_testkit::{
    CLUSTER_TIMEOUT, Cluster, Fault, MemberPlan, Plan, http, real_etcd, server_binary,
};
use tokio::task::JoinSet;
use tonic::transport::Channel;
use tonic::{Code, Status};

use super::lagging_members::SHORT_LOG;
use crate::fixture::anonymous_bytes;

const KEY_BYTES: u64 = 20;
const KEYS_PER_TXN: u64 = 125;
const SMALLEST_LIMIT: &str = "--memory-limit-bytes=67108864";
const SMALL_LIMIT: &str = "--memory-limit-bytes=134217728";
const INDEX: &str = "retcd_memory_used_bytes{share=\"index\"}";

fn key(number: u64) -> bytes::Bytes {
    format!("k/{number:018}").into()
}

fn put(number: u64, value_bytes: usize) -> pb::PutRequest {
    pb::PutRequest { key: key(number), value: vec![7; value_bytes].into(), ..Default::default() }
}

fn delete(keys: Range<u64>) -> pb::DeleteRangeRequest {
    pb::DeleteRangeRequest { key: key(keys.start), range_end: key(keys.end), prev_kv: false }
}

fn txn(puts: impl Iterator<Item = pb::PutRequest>) -> pb::TxnRequest {
    let success = puts.map(|put| pb::RequestOp { request: Some(RequestPut(put)) }).collect();
    pb::TxnRequest { success, ..Default::default() }
}

/// Adds keys until a write is refused. Returns their number and the refusal.
async fn fill(client: &mut KvClient<Channel>, lease: i64) -> (u64, Status) {
    let mut count = 0;
    loop {
        let put = |number| pb::PutRequest { lease, ..put(number, 10) };
        match client.txn(txn((count..count + KEYS_PER_TXN).map(put))).await {
            Ok(_) => count += KEYS_PER_TXN,
            Err(status) => return (count, status),
        }
        assert!(count < 1_000_000, "no write is refused");
    }
}

#[tokio::test]
async fn the_formula_of_the_sizing_page_gives_the_number_of_keys() {
    const KEYS: u64 = 300_000;
    let page = include_str!("../../../../../docs/deploy/sizing.md");
    assert!(page.contains("limit = 64 MiB + 4/3 × index"));
    assert!(page.contains("index = keys × (160 + key length)"));
    let limit = (64 << 20) + KEYS * (160 + KEY_BYTES) * 4 / 3;
    let plan = Plan::new(1).with_args(&[&format!("--memory-limit-bytes={limit}")]);
    let mut cluster = Cluster::start(plan).await;
    let (count, refusal) = fill(&mut KvClient::new(cluster.channel(0)), 0).await;
    assert!((KEYS..=KEYS + KEYS_PER_TXN).contains(&count), "{count} keys: {refusal}");
    assert!(anonymous_bytes(cluster.process(0)) < limit / 8 * 7);

    let too_many = KvClient::new(cluster.channel(0)).delete_range(delete(0..count)).await;
    assert!(too_many.unwrap_err().message().contains("delete at most"));

    let index_bytes = http::metric(&cluster.endpoint(0), INDEX);
    cluster.restart(0).await;
    etcdctl_of(&cluster, 0).expect(&["defrag", "--command-timeout=60s"]);
    assert_eq!(http::metric(&cluster.endpoint(0), INDEX), index_bytes);
    assert!(anonymous_bytes(cluster.process(0)) < limit / 8 * 7);
}

#[tokio::test]
async fn every_member_refuses_keys_that_the_smallest_voter_cannot_hold() {
    let small = MemberPlan::new().with_args(&[SMALLEST_LIMIT]);
    let mut cluster =
        Cluster::start(Plan::of(vec![MemberPlan::new(), MemberPlan::new(), small])).await;
    let limit = "retcd_memory_limit_bytes{share=\"index\"}";
    cluster
        .until("the limit is known", async |it| http::metric(&it.endpoint(0), limit) == 8 << 20)
        .await;
    let mut client = KvClient::new(cluster.channel(0));
    let (count, refusal) = fill(&mut client, 0).await;
    assert_eq!(refusal.code(), Code::ResourceExhausted);
    assert!(refusal.message().contains("memory limit of 67 MB"), "{refusal}");
    let doctor = etcdctl_of(&cluster, 0).run(&["doctor", "--no-hashes"]);
    assert!(String::from_utf8_lossy(&doctor.stdout).contains("of the memory that"), "{doctor:?}");

    client.put(put(0, 10)).await.unwrap();
    let deleted = client.delete_range(delete(0..count / 4)).await.unwrap().into_inner();
    assert_status(client.put(put(count, 10)).await, Code::ResourceExhausted, refusal.message());
    let revision =
        client.put(put(count - 1, 10)).await.unwrap().into_inner().header.unwrap().revision;
    assert!(revision > deleted.header.unwrap().revision);
    client.compact(pb::CompactionRequest { revision, physical: true }).await.unwrap();
    client.put(put(count, 10)).await.unwrap();
}

#[tokio::test]
async fn large_puts_beyond_the_request_budget_wait_and_are_served() {
    let cluster = Cluster::start(Plan::new(1).with_args(&[SMALL_LIMIT])).await;
    let (channel, mut puts) = (cluster.channel(0), JoinSet::new());
    for number in 0..50 {
        let mut client = KvClient::new(channel.clone());
        puts.spawn(async move { client.put(put(number, 1_000_000)).await.unwrap() });
    }
    puts.join_all().await;
}

#[tokio::test]
async fn a_member_without_memory_for_two_indexes_installs_a_snapshot() {
    // The full cache leaves no memory for a second index.
    let flags = [SMALLEST_LIMIT, "--experimental-value-cache-bytes=100000000"];
    let mut cluster =
        Cluster::start(Plan::new(3).with_args(&SHORT_LOG).with_args(&flags).with_links()).await;
    let leader = cluster.leader().await;
    let lagging = cluster.others(&[leader])[0];
    let mut client = KvClient::new(cluster.channel(leader));
    for number in 0..200 {
        client.put(put(number, 100_000)).await.unwrap();
    }
    cluster.serving(lagging).await;
    cluster.links().between(&[lagging], &cluster.others(&[lagging]), Fault::Refused);
    for number in 200..600 {
        client.put(put(number, 10)).await.unwrap();
    }
    cluster.links().heal();
    cluster.process(lagging).expect("applied snapshot", CLUSTER_TIMEOUT);
    cluster.serving(lagging).await;
    let all = pb::RangeRequest::from(Get::range(key(0), key(600)).count_only());
    let response = KvClient::new(cluster.channel(lagging)).range(all).await.unwrap();
    assert_eq!(response.into_inner().count, 600);
}

#[tokio::test]
async fn deleting_all_keys_at_once_does_not_enlarge_the_index() {
    let cluster = Cluster::start(Plan::new(1).with_args(&[SMALLEST_LIMIT])).await;
    let (count, _) = fill(&mut KvClient::new(cluster.channel(0)), 0).await;
    let index_bytes = http::metric(&cluster.endpoint(0), INDEX);
    let mut deletes = JoinSet::new();
    for first in (0..count).step_by(2500) {
        let mut client = KvClient::new(cluster.channel(0));
        deletes.spawn(async move { client.delete_range(delete(first..first + 2500)).await });
    }
    let deleted = deletes.join_all().await.into_iter().map(|it| it.unwrap().into_inner().deleted);
    assert_eq!(deleted.sum::<i64>().cast_unsigned(), count);
    assert_eq!(http::metric(&cluster.endpoint(0), INDEX), index_bytes);
}

#[tokio::test]
async fn a_lease_gets_no_more_keys_than_its_expiry_can_delete() {
    let cluster = Cluster::start(Plan::new(1).with_args(&[SMALL_LIMIT])).await;
    let (mut client, mut leases) =
        (KvClient::new(cluster.channel(0)), LeaseClient::new(cluster.channel(0)));
    leases.lease_grant(pb::LeaseGrantRequest { ttl: 600, id: 7 }).await.unwrap();
    let (count, refusal) = fill(&mut client, 7).await;
    assert!(refusal.message().contains("the largest lease"), "{refusal}");
    client.put(pb::PutRequest { lease: 7, ..put(0, 10) }).await.unwrap();
    leases.lease_revoke(pb::LeaseRevokeRequest { id: 7 }).await.unwrap();
    client.put(put(count, 10)).await.unwrap();
}

#[tokio::test]
async fn small_requests_with_a_large_effect_are_refused_with_the_cause() {
    let cluster = Cluster::start(Plan::new(1).with_args(&[SMALLEST_LIMIT])).await;
    let mut client = KvClient::new(cluster.channel(0));
    for number in 0..40 {
        client.put(put(number, 1_000_000)).await.unwrap();
    }
    let touch = |number| pb::PutRequest { ignore_value: true, ..put(number, 0) };
    client.txn(txn((0..4).map(touch))).await.unwrap();
    let refusal = client.txn(txn((0..40).map(touch))).await.unwrap_err();
    assert!(refusal.message().contains("ignore_value"), "{refusal}");

    let compare = vec![pb::Compare::default(); 500_000];
    let nested =
        pb::request_op::Request::RequestTxn(pb::TxnRequest { compare, ..Default::default() });
    let success = vec![pb::RequestOp { request: Some(nested) }];
    let refusal = client.txn(pb::TxnRequest { success, ..Default::default() }).await.unwrap_err();
    assert_eq!(refusal.code(), Code::ResourceExhausted);

    let mut watches = WatchClient::new(cluster.channel(0));
    let mut watch = async |start_revision| {
        let (key, range_end, prev_kv) = (key(0), key(40), true);
        let create = pb::WatchCreateRequest {
            key,
            range_end,
            start_revision,
            prev_kv,
            ..Default::default()
        };
        let request = pb::WatchRequest { request_union: Some(CreateRequest(create)) };
        let mut stream = watches.watch(tokio_stream::iter([request])).await.unwrap().into_inner();
        assert!(stream.message().await.unwrap().unwrap().created);
        stream
    };
    let synced = watch(0).await;
    let deleted = client.delete_range(delete(0..40)).await.unwrap().into_inner();
    let revision = deleted.header.unwrap().revision;
    for mut stream in [synced, watch(revision).await] {
        let response = stream.message().await.unwrap().unwrap();
        assert_eq!((response.canceled, response.compact_revision), (true, revision + 1));
        assert!(response.cancel_reason.contains("memory limit"), "{response:?}");
    }
}

#[tokio::test]
async fn all_losers_of_a_compare_and_swap_get_the_large_value() {
    let cluster = Cluster::start(Plan::new(1).with_args(&[SMALL_LIMIT])).await;
    let mut client = KvClient::new(cluster.channel(0));
    client.put(put(0, 1_000_000)).await.unwrap();
    let get = pb::RangeRequest { key: key(0), ..Default::default() };
    let create = pb::TxnRequest {
        compare: vec![pb::Compare { key: key(0), ..Default::default() }],
        failure: vec![pb::RequestOp { request: Some(RequestRange(get)) }],
        ..txn([put(0, 1)].into_iter())
    };
    let mut losers = JoinSet::new();
    for _ in 0..100 {
        let (mut client, create) = (client.clone(), create.clone());
        losers.spawn(async move { client.txn(create).await.unwrap().get_ref().encoded_len() });
    }
    assert!(losers.join_all().await.into_iter().all(|bytes| bytes > 1_000_000));
}

#[tokio::test]
async fn a_delete_counts_the_length_of_its_own_keys() {
    let cluster = Cluster::start(Plan::new(1).with_args(&[SMALL_LIMIT])).await;
    let mut client = KvClient::new(cluster.channel(0));
    for first in (0..10_000).step_by(100) {
        client.txn(txn((first..first + 100).map(|number| put(number, 1)))).await.unwrap();
    }
    for number in 10_000..10_200 {
        let key = [&key(number)[..], &vec![0; 100_000]].concat().into();
        client.put(pb::PutRequest { key, ..Default::default() }).await.unwrap();
    }
    let refusal = client.delete_range(delete(10_000..10_200)).await.unwrap_err();
    assert!(refusal.message().contains("delete at most"), "{refusal}");
    client.delete_range(delete(0..10_100)).await.unwrap();
}

#[tokio::test]
async fn a_json_request_with_too_many_values_is_refused() {
    let cluster = Cluster::start(Plan::new(1).with_args(&[SMALL_LIMIT])).await;
    let body = format!(r#"{{"compare":[{}{{}}]}}"#, "{},".repeat(100_000));
    let refusal = http::post(&cluster.endpoint(0), "/v3/kv/txn", &body).json();
    assert!(refusal["message"].as_str().unwrap().contains("JSON values"), "{refusal}");
}

#[tokio::test]
async fn a_conversion_does_not_hold_the_log_of_etcd() {
    const PUTS: u64 = 200;
    let Some(etcd) = real_etcd() else { return };
    let mut cluster = Cluster::start(Plan::of(vec![MemberPlan::of(&etcd.join("etcd"))])).await;
    let mut client = KvClient::new(cluster.channel(0));
    for number in 0..PUTS {
        client.put(put(number, 1_000_000)).await.unwrap();
    }
    let members = cluster.members(0).await.unwrap();
    cluster.kill(0);

    cluster.start_again_with(0, MemberPlan::of(&server_binary()).with_args(&[SMALL_LIMIT]));
    let (mut peak, deadline) = (0, Deadline::after(CLUSTER_TIMEOUT));
    while !String::from_utf8_lossy(&cluster.process(0).stderr()).contains("restarting local member")
    {
        deadline.check(&cluster.last_lines());
        peak = anonymous_bytes(cluster.process(0)).max(peak);
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    cluster.leader().await;
    assert!((1..PUTS * 1_000_000 / 2).contains(&peak), "{peak} bytes");
    let deleted = KvClient::new(cluster.channel(0)).delete_range(delete(0..PUTS)).await.unwrap();
    assert_eq!(deleted.into_inner().deleted.cast_unsigned(), PUTS);
    assert_eq!(cluster.members(0).await.unwrap(), members);
}
