//! What makes the library pleasant: streams, typed values, a prefix in memory, calls that block, serialized requests.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use retcd_client::concurrency::{Election, Session};
use retcd_client::{CachedMirror, Delete, Get, KeyValue, Put, Txn, Watch, blocking, json, key};
use tokio_stream::StreamExt;

use crate::client::fixture::{client, in_time, member, test_each_server};

test_each_server!(whatever_goes_on_is_a_stream);
async fn whatever_goes_on_is_a_stream(server: &Path) {
    let member = member(server);
    let client = client(&member);
    for number in 0..5 {
        client.put(Put::new(format!("k/{number}"), number.to_string())).await.unwrap();
    }
    let mut replies = client.watch(Watch::prefix("k/").from_revision(1)).await;
    let mut seen = 0;
    while seen < 5 {
        let reply = in_time("the events", StreamExt::next(&mut replies)).await;
        seen += reply.unwrap().unwrap().events.len();
    }
    assert_eq!(seen, 5);

    let pages = client.range_pages(Get::prefix("k/").limit(2));
    let sizes = pages.map(|page| page.unwrap().kvs.len());
    assert_eq!(in_time("the pages", sizes.collect::<Vec<_>>()).await, [2, 2, 1]);

    let lease = client.grant_lease(Duration::from_secs(30)).await.unwrap();
    assert_eq!(lease.ttl, Duration::from_secs(30));
    let mut renewals = client.lease_keep_alive(lease.id);
    let renewal = in_time("a renewal", StreamExt::next(&mut renewals)).await;
    assert_eq!(renewal.unwrap().unwrap().ttl, 30);
    client.lease_revoke(lease.id).await.unwrap();
    assert!(
        in_time("the end", StreamExt::next(&mut client.lease_keep_alive(lease.id))).await.is_none()
    );

    let session = Session::start(&client).await.unwrap();
    let election = Election::new(&session, "e");
    let leadership = election.campaign("a").await.unwrap();
    let leaders = election.observe().take(1).map(|leader| leader.unwrap().value);
    assert_eq!(in_time("the leader", leaders.collect::<Vec<_>>()).await, ["a"]);
    leadership.resign().await.unwrap();
}

test_each_server!(values_are_read_written_and_watched_as_types);
async fn values_are_read_written_and_watched_as_types(server: &Path) {
    let member = member(server);
    let client = client(&member);
    let limits = BTreeMap::from([("reads".to_owned(), 7_u32)]);
    assert_eq!(client.get_json::<BTreeMap<String, u32>>("limits/a").await.unwrap(), None);
    client.put_json("limits/a", &limits).await.unwrap();
    client.put(Put::new("limits/b", "{")).await.unwrap();
    client.delete_range(Delete::key("limits/a")).await.unwrap();

    let wrong = client.get_json::<BTreeMap<String, u32>>("limits/b").await.unwrap_err();
    assert!(matches!(&wrong, json::Error::Value { key, .. } if key == "limits/b"), "{wrong}");
    let watch = Watch::prefix("limits/").from_revision(1);
    let mut changes = client.watch_json::<BTreeMap<String, u32>>(watch);
    let mut next = async || in_time("a change", changes.next()).await;
    assert_eq!(next().await.unwrap().value, Some(limits));
    assert_eq!(next().await.unwrap_err(), wrong);
    let deleted = next().await.unwrap();
    assert_eq!((&deleted.key[..], deleted.value), (&b"limits/a"[..], None));
}

test_each_server!(a_prefix_in_memory_follows_across_a_restart_and_a_compaction);
async fn a_prefix_in_memory_follows_across_a_restart_and_a_compaction(server: &Path) {
    let mut member = member(server);
    let client = client(&member);
    client.put(Put::new("c/a", "1")).await.unwrap();
    let cache = CachedMirror::start(&client, "c/").await.unwrap();
    assert_eq!(cache.get_json::<u32>("c/a").unwrap(), Some(1));
    let mut changes = cache.changes();

    member.crash_and_restart();
    while client.put(Put::new("c/b", "2")).await.is_err() {}
    let written = client.put(Put::new("elsewhere", "")).await.unwrap().header.unwrap().revision;
    in_time("the cache", cache.reached(written)).await;
    assert_eq!((cache.len(), cache.get("c/b").unwrap().value), (2, "2".into()));
    let change = in_time("a change", changes.next()).await;
    assert_eq!(change.key, "c/b");

    client.delete_range(Delete::prefix("c/")).await.unwrap();
    for _ in 0..2 {
        assert_eq!(in_time("a deletion", changes.next()).await.kv, None);
    }
    assert!(cache.is_empty() && cache.error().is_none());
}

test_each_server!(blocking calls_may_block_their_thread);
fn calls_may_block_their_thread(server: &Path) {
    let member = member(server);
    let client = blocking::Client::connect([member.endpoint()]).unwrap();
    client.put(Put::new("k", "1")).unwrap();
    let txn = Txn::new().when(key("k").value_is("1")).put(Put::new("k", "2"));
    assert!(client.txn(txn.clone()).unwrap().succeeded);
    assert!(!client.txn(txn).unwrap().succeeded);
    assert_eq!(client.range(Get::key("k")).unwrap().kvs[0].value, "2");
    let changes = client.watch(Watch::key("k").from_revision(1));
    let values = changes.flat_map(|reply| reply.unwrap().events).filter_map(|event| event.kv);
    assert_eq!(values.take(2).map(|kv| kv.value).collect::<Vec<_>>(), ["1", "2"]);
    let session = client.wait(Session::start(&client)).unwrap();
    client.wait(session.close()).unwrap();
}

#[test]
fn requests_and_messages_can_be_serialized() {
    let put = Put::new("k", "v").lease(7).prev_kv();
    let text = serde_json::to_string(&put).unwrap();
    assert_eq!(serde_json::from_str::<Put>(&text).unwrap(), put);
    let kv = KeyValue { key: "k".into(), mod_revision: 9, ..KeyValue::default() };
    let text = serde_json::to_string(&kv).unwrap();
    assert_eq!(serde_json::from_str::<KeyValue>(&text).unwrap(), kv);
}
