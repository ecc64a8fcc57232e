//! A tour of the main features, on a cluster of three `etcd` processes.
//!
//! The steps share one history and no write is retried, so every revision is known.

use std::collections::BTreeMap;
use std::path::Path;

use retcd_api::etcdserverpb::StatusRequest;
use retcd_api::etcdserverpb::maintenance_client::MaintenanceClient;
use retcd_client::naming::{Endpoint, Endpoints, resolve};
use retcd_client::{Client, EventType, Get, Put, RpcError, Subscription, Watch};
use retcd_testkit::fixture::{assert_refused, client_of};
use retcd_testkit::wait::{in_time, within};
use retcd_testkit::{Cluster, MemberPlan, Plan, TIMEOUT, Tool, http};
use serde_json::json;

#[tokio::test]
async fn three_members_serve_clients_and_survive_a_killed_leader() {
    // On a busy host the default timeout could cause an election, which fails pending writes.
    let member = MemberPlan::of(Path::new(env!("CARGO_BIN_EXE_etcd")))
        .with_args(&["--election-timeout=3000"]);
    let mut cluster = Cluster::start(Plan::of(vec![member; 3])).await;
    let client = client_of(&cluster, 0);

    put_and_get(&cluster);
    watch_history_and_progress(&client).await;
    compact(&cluster, &client).await;
    revoke_and_expire_leases(&client).await;
    discover_a_service(&cluster, &client).await;
    call_the_json_gateway(&cluster);
    kill_the_leader(&mut cluster).await;
}

/// Revisions 2 and 3.
fn put_and_get(cluster: &Cluster) {
    assert_eq!(etcdctl(cluster, 0, "put fruit apple"), "OK\n");
    assert_eq!(etcdctl(cluster, 1, "put fruit pear"), "OK\n");
    for slot in cluster.slots() {
        assert_eq!(etcdctl(cluster, slot, "get fruit"), "fruit\npear\n");
        assert_eq!(etcdctl(cluster, slot, "get fruit --rev=2"), "fruit\napple\n");
    }
}

/// Revisions 4 and 5.
async fn watch_history_and_progress(client: &Client) {
    let mut watch = client.watch(Watch::key("fruit").from_revision(2)).await;
    expect_events(&mut watch, &["2: put fruit apple", "3: put fruit pear"]).await;
    client.put(Put::new("fruit", "plum")).await.unwrap();
    expect_events(&mut watch, &["4: put fruit plum"]).await;

    client.put(Put::new("color", "red")).await.unwrap();
    watch.request_progress();
    let progress = in_time(watch.next_or_progress()).await.unwrap();
    assert_eq!((progress.header.unwrap().revision, progress.events.len()), (5, 0));
}

async fn compact(cluster: &Cluster, client: &Client) {
    assert_eq!(etcdctl(cluster, 0, "compaction 3"), "compacted revision 3\n");
    assert_eq!(etcdctl(cluster, 0, "get fruit --rev=3"), "fruit\npear\n");
    assert_refused(client.range(Get::key("fruit").at(2)).await, &RpcError::Compacted);

    let mut watch = client.watch(Watch::key("fruit").from_revision(2)).await;
    assert_refused(in_time(watch.next()).await, &RpcError::Compacted);
    assert_eq!(watch.compact_revision(), 3);
}

/// Revisions 6 to 9.
async fn revoke_and_expire_leases(client: &Client) {
    let mut watch = client.watch(Watch::prefix("lease/").from_revision(6)).await;
    let long = client.grant_lease(600).await.unwrap().id;
    client.put(Put::new("lease/long", "a").lease(long)).await.unwrap();
    let short = client.grant_lease(5).await.unwrap().id;
    client.put(Put::new("lease/short", "b").lease(short)).await.unwrap();
    let events = ["6: put lease/long a", "7: put lease/short b", "8: delete lease/short"];
    expect_events(&mut watch, &events).await;

    assert_eq!(client.lease_keep_alive_once(long).await.unwrap().ttl, 600);
    client.lease_revoke(long).await.unwrap();
    expect_events(&mut watch, &["9: delete lease/long"]).await;
    assert_eq!(client.lease_leases().await.unwrap().leases, []);
}

/// Revisions 10 and 11. The registered gRPC service is the third member.
async fn discover_a_service(cluster: &Cluster, client: &Client) {
    let service = Endpoints::new(client, "service").unwrap();
    let endpoint = Endpoint::new(cluster.endpoint(2));
    let lease = client.grant_lease(600).await.unwrap().id;
    service.add("service/a", endpoint.clone(), lease.0).await.unwrap();
    assert_eq!(service.list().await.unwrap(), BTreeMap::from([("service/a".to_owned(), endpoint)]));

    let resolved = resolve(client, "etcd:///service").await.unwrap();
    let mut stub = MaintenanceClient::new(resolved.channel());
    let status = in_time(stub.status(StatusRequest {})).await.unwrap().into_inner();
    assert_eq!(status.header.unwrap().member_id, cluster.id(2));

    client.lease_revoke(lease).await.unwrap();
    let mut endpoints = resolved.endpoints();
    in_time(endpoints.wait_for(BTreeMap::is_empty)).await.unwrap();
}

/// Revision 12. The key `foo` and the value `bar` are in base64.
fn call_the_json_gateway(cluster: &Cluster) {
    let put = http::post(&cluster.endpoint(1), "/v3/kv/put", r#"{"key":"Zm9v","value":"YmFy"}"#);
    assert_eq!(put.json()["header"]["revision"], "12", "{put:?}");
    let range = http::post(&cluster.endpoint(2), "/v3/kv/range", r#"{"key":"Zm9v"}"#);
    let expected = json!([{
        "key": "Zm9v",
        "value": "YmFy",
        "create_revision": "12",
        "mod_revision": "12",
        "version": "1",
    }]);
    assert_eq!(range.json()["kvs"], expected, "{range:?}");
}

/// Revisions 13 and 14.
async fn kill_the_leader(cluster: &mut Cluster) {
    let leader = cluster.leader().await;
    let followers = cluster.others(&[leader]);
    let [at_leader, at_follower] = [leader, followers[0]].map(|slot| client_of(cluster, slot));
    let request = || Watch::prefix("kill/").from_revision(13);
    let mut interrupted = at_leader.watch(request()).await;
    let mut surviving = at_follower.watch(request()).await;
    at_leader.put(Put::new("kill/before", "1")).await.unwrap();
    for watch in [&mut interrupted, &mut surviving] {
        expect_events(watch, &["13: put kill/before 1"]).await;
    }

    cluster.kill(leader);
    cluster.leader_among(&followers).await;
    at_follower.put(Put::new("kill/after", "2")).await.unwrap();
    expect_events(&mut surviving, &["14: put kill/after 2"]).await;

    // The former leader catches up, and its watch resumes without a gap or a duplicate.
    cluster.start_again(leader);
    cluster.leader().await;
    expect_events(&mut interrupted, &["14: put kill/after 2"]).await;
    let all = "color\nred\nfoo\nbar\nfruit\nplum\nkill/after\n2\nkill/before\n1\n";
    for slot in cluster.slots() {
        assert_eq!(etcdctl(cluster, slot, "get a --from-key"), all, "member {slot}");
    }
}

/// Runs a command line at one member, and returns its output.
fn etcdctl(cluster: &Cluster, slot: usize, line: &str) -> String {
    Tool::new(Path::new(env!("CARGO_BIN_EXE_etcdctl")), &cluster.endpoint(slot))
        .with_env("ETCDCTL_DIAL_TIMEOUT", "30s")
        .with_env("ETCDCTL_COMMAND_TIMEOUT", "30s")
        .expect(&line.split(' ').collect::<Vec<_>>())
}

/// Asserts the next events of a watch, however they are split into responses.
async fn expect_events(watch: &mut Subscription, expected: &[&str]) {
    let mut events = Vec::new();
    while events.len() < expected.len() {
        let state = format!("{events:?} instead of {expected:?}");
        for event in within(TIMEOUT, &state, watch.next()).await.unwrap().events {
            let kv = event.kv.as_ref().unwrap();
            let (key, value) = (kv.key.escape_ascii(), kv.value.escape_ascii());
            events.push(match event.r#type() {
                EventType::Put => format!("{}: put {key} {value}", kv.mod_revision),
                EventType::Delete => format!("{}: delete {key}", kv.mod_revision),
            });
        }
    }
    assert_eq!(events, expected);
}
