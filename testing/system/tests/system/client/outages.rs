//! Calls, watches and leases while members are down, hang or restart.

use std::path::Path;
use std::time::Duration;

use retcd_api::error::RpcError;
use retcd_api::etcdserverpb::{RangeRequest, WatchCreateRequest, WatchResponse};
use retcd_client::{CachedMirror, Error, Get, Watch, Watcher};
use retcd_testkit::{Port, Relay};

use crate::client::fixture::{TIMEOUT, client_of, in_time, member, test_each_server};
use crate::fixture::put;

/// The values of the next events, until there are `count`.
async fn values(watcher: &mut Watcher, count: usize) -> Vec<String> {
    let mut values = Vec::new();
    while values.len() < count {
        let reply: WatchResponse =
            tokio::time::timeout(TIMEOUT, watcher.next()).await.expect("an event").unwrap();
        let texts = reply.events.into_iter().filter_map(|event| event.kv);
        values.extend(texts.map(|kv| String::from_utf8(kv.value.into()).unwrap()));
    }
    values
}

test_each_server!(dead_endpoints_do_not_matter_while_one_lives);
async fn dead_endpoints_do_not_matter_while_one_lives(server: &Path) {
    let member = member(server);
    let dead = Port::reserve();
    let client = client_of(&[dead.address(), member.endpoint()]);
    for _ in 0..4 {
        client.put(put("key", "value")).await.unwrap();
    }
    let reply = client.range(Get::key("key")).await.unwrap();
    assert_eq!(reply.kvs[0].version, 4, "each write was done once");
}

test_each_server!(calls_that_come_together_share_one_connection);
async fn calls_that_come_together_share_one_connection(server: &Path) {
    let member = member(server);
    let proxy = Relay::start(&member.endpoint()).await;
    let client = client_of(&[proxy.endpoint()]);
    let mut calls = tokio::task::JoinSet::new();
    for _ in 0..100 {
        let client = client.clone();
        calls.spawn(async move { client.put(put("key", "value")).await });
    }
    for answer in calls.join_all().await {
        answer.unwrap();
    }
    assert_eq!(proxy.connections(), 1);
}

test_each_server!(blocking a_client_outlives_the_runtime_of_its_connection);
fn a_client_outlives_the_runtime_of_its_connection(server: &Path) {
    let member = member(server);
    let client = client_of(&[member.endpoint()]);
    for _ in 0..2 {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(client.put(put("key", "value"))).unwrap();
    }
}

test_each_server!(reads_wait_for_a_member_to_come_back);
async fn reads_wait_for_a_member_to_come_back(server: &Path) {
    let mut member = member(server);
    let client = client_of(&[member.endpoint()]);
    client.put(put("key", "value")).await.unwrap();
    member.crash_and_restart();
    let reply = client.range(Get::key("key")).await.unwrap();
    assert_eq!(reply.count, 1);
}

test_each_server!(a_member_that_hangs_costs_the_deadline);
async fn a_member_that_hangs_costs_the_deadline(server: &Path) {
    let mut member = member(server);
    let client = client_of(&[member.endpoint()]);
    client.put(put("key", "value")).await.unwrap();
    member.process().pause();
    let impatient = client.with_timeout(Duration::from_millis(200));
    // A signal takes a moment to stop all threads, and a call may be answered in it.
    let error = loop {
        let read = RangeRequest { key: "key".into(), ..Default::default() };
        if let Err(error) = impatient.range(read).await {
            break error;
        }
    };
    assert!(matches!(error, Error::DeadlineExceeded { .. }), "{error:?}");
    member.process().resume();
    client.range(Get::key("key")).await.unwrap();
}

test_each_server!(watches_survive_a_restart_without_loss_or_repetition);
async fn watches_survive_a_restart_without_loss_or_repetition(server: &Path) {
    let mut member = member(server);
    let client = client_of(&[member.endpoint()]);
    client.put(put("key", "1")).await.unwrap();
    let mut watcher = client.needing_leader().watcher();
    let from_start =
        WatchCreateRequest { key: "key".into(), start_revision: 2, ..Default::default() };
    watcher.create(from_start).await;
    client.put(put("key", "2")).await.unwrap();
    assert_eq!(values(&mut watcher, 2).await, ["1", "2"]);

    member.crash_and_restart();
    // Nothing polls the watch meanwhile.
    while client.put(put("key", "3")).await.is_err() {}
    client.put(put("key", "4")).await.unwrap();
    assert_eq!(values(&mut watcher, 2).await, ["3", "4"]);
}

test_each_server!(an_awaited_watch_sees_the_next_write);
async fn an_awaited_watch_sees_the_next_write(server: &Path) {
    let member = member(server);
    let relay = Relay::start(&member.endpoint()).await;
    let (writer, client) = (client_of(&[member.endpoint()]), client_of(&[relay.endpoint()]));
    let mut watcher = client.watcher();
    for key in ["a", "b", "c", "d", "e"] {
        let mut watch = client.watch(Watch::key(key)).await;
        writer.put(put(key, "first")).await.unwrap();
        watcher.create(Watch::key(key)).await;
        writer.put(put(key, key)).await.unwrap();
        let event = &watch.next().await.unwrap().events[0];
        assert_eq!(event.kv.as_ref().unwrap().value, "first");
    }
    assert_eq!(values(&mut watcher, 5).await, ["a", "b", "c", "d", "e"]);

    let mut refused = client.watcher();
    let (key, range_end) = ("b".into(), "a".into());
    refused.create(WatchCreateRequest { key, range_end, ..Default::default() }).await;
    assert!(tokio_stream::StreamExt::next(&mut refused).await.unwrap().unwrap().canceled);
}

test_each_server!(watches_share_a_stream_until_they_are_canceled);
async fn watches_share_a_stream_until_they_are_canceled(server: &Path) {
    let member = member(server);
    let client = client_of(&[member.endpoint()]);
    let mut watcher = client.needing_leader().watcher();
    let history = |key: &'static str| WatchCreateRequest {
        key: key.into(),
        start_revision: 1,
        ..Default::default()
    };
    let a = watcher.create(history("a")).await;
    let b = watcher.create(history("b")).await;
    let empty = WatchCreateRequest { range_end: "a".into(), ..history("z") };
    watcher.create(empty).await;
    client.put(put("a", "1")).await.unwrap();
    client.put(put("b", "2")).await.unwrap();

    let mut refusals = Vec::new();
    let mut seen = Vec::new();
    while refusals.is_empty() || seen.len() < 2 {
        let reply =
            tokio::time::timeout(TIMEOUT, watcher.next()).await.expect("an answer").unwrap();
        refusals.extend(retcd_client::cancellation(&reply));
        seen.extend(reply.events.iter().map(|_| reply.watch_id));
    }
    assert_eq!(refusals, [Error::WatchRefused("mvcc: watcher range is empty".to_owned())]);
    seen.sort_unstable();
    assert_eq!(seen, [a, b]);

    watcher.cancel(a).await;
    client.put(put("a", "3")).await.unwrap();
    client.put(put("b", "4")).await.unwrap();
    assert_eq!(values(&mut watcher, 1).await, ["4"], "the watch of a is canceled");

    watcher.request_progress().await;
    let reply = tokio::time::timeout(TIMEOUT, watcher.next()).await.expect("progress").unwrap();
    assert!(retcd_client::is_progress_notify(&reply), "{reply:?}");
    assert_eq!(reply.header.unwrap().revision, 5);
}

test_each_server!(leases_are_kept_alive_across_a_restart);
async fn leases_are_kept_alive_across_a_restart(server: &Path) {
    let mut member = member(server);
    let client = client_of(&[member.endpoint()]);
    let lease = client.grant_lease(Duration::from_secs(30)).await.unwrap();
    let mut renewals = client.lease_keep_alive(lease.id);
    assert_eq!(renewals.next().await.unwrap().unwrap().ttl, 30);

    member.crash_and_restart();
    assert_eq!(client.lease_keep_alive_once(lease.id).await.unwrap().ttl, 30);
    client.lease_revoke(lease.id).await.unwrap();
    let expired = client.lease_keep_alive_once(lease.id).await.unwrap_err();
    assert_eq!(expired, Error::Rpc(RpcError::LeaseNotFound));
    assert_eq!(client.lease_keep_alive(lease.id).next().await.unwrap(), None);
}

test_each_server!(a_mirror_that_catches_up_has_the_revision_that_it_has_reached);
async fn a_mirror_that_catches_up_has_the_revision_that_it_has_reached(server: &Path) {
    let member = member(server);
    let client = client_of(&[member.endpoint()]);
    let mut quiet = client.watch(Watch::key("quiet")).await;
    in_time("a watch", quiet.created()).await.unwrap();
    // etcd sends history only every 100 ms. Old releases answer a progress request before that.
    for _ in 0..5 {
        let start = client.put(put("key", "")).await.unwrap().header.unwrap();
        let last = client.put(put("key", "")).await.unwrap().header.unwrap().revision;
        let mut watch = client.watch_after(Watch::key("key"), &start).with_reliable_progress();
        watch.request_progress();
        let reply = in_time("a response", watch.next_or_progress()).await.unwrap();
        assert_eq!(reply.events[0].kv.as_ref().unwrap().mod_revision, last);

        let mirror = CachedMirror::start(&client, "key").await.unwrap();
        client.put(put("key", "new")).await.unwrap();
        let other = client.put(put("other", "")).await.unwrap().header.unwrap();
        in_time("the revision", mirror.reached(other.revision)).await;
        assert_eq!(mirror.get("key").unwrap().value, "new");
    }
}
