//! Clusters, and what their faults do to clients.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use retcd::client::{Consistency, Get, Put};
use retcd::{Cluster, Config, Error, Member};
use retcd_testkit::TIMEOUT;
use retcd_testkit::wait::{ensure, equal, in_time, until};

use crate::{hangs, value};

async fn start(size: usize) -> Cluster {
    in_time(Cluster::start(size)).await.unwrap()
}

fn another<'a>(cluster: &'a Cluster, than: &Member) -> &'a Member {
    cluster.members().iter().find(|member| member.name() != than.name()).unwrap()
}

#[tokio::test]
async fn a_minority_neither_writes_nor_reads_stale_values() {
    let cluster = start(5).await;
    let old = cluster.leader().await.unwrap();
    let follower = another(&cluster, old);
    old.client().put(Put::new("a", "1")).await.unwrap();
    cluster.partition([old, follower]);
    let new = cluster.leader().await.unwrap();
    assert!(![old.name(), follower.name()].contains(&new.name()));
    new.client().put(Put::new("a", "2")).await.unwrap();
    let client = old.client();
    assert!(hangs(client.range(Get::key("a"))).await);
    assert!(hangs(client.put(Put::new("b", "1"))).await);
    assert_eq!(client.range(Get::key("a").serializable()).await.unwrap().kvs[0].value, "1");
    cluster.heal();
    assert_eq!(value(&follower.client(), "a").await.unwrap(), "2");
}

#[tokio::test]
async fn a_leader_that_is_paused_or_whose_disk_hangs_is_replaced() {
    let cluster = start(3).await;
    let paused = cluster.leader().await.unwrap();
    paused.pause().await;
    let slow = cluster.leader().await.unwrap();
    assert_ne!(slow.name(), paused.name());
    slow.client().put(Put::new("a", "1")).await.unwrap();
    paused.resume();
    assert_eq!(value(&paused.client(), "a").await.unwrap(), "1");

    let slow = cluster.leader().await.unwrap();
    slow.slow_disk(Duration::MAX);
    // Whether it is answered depends on how soon the next term begins, which has to be written.
    let client = slow.client();
    tokio::spawn(async move { client.put(Put::new("a", "2")).await });
    until(TIMEOUT, async || {
        ensure(cluster.leader().await.unwrap().name() != slow.name(), "the leader stays")
    })
    .await;
}

#[tokio::test]
async fn the_clock_ends_a_lease_on_all_members() {
    let cluster = start(3).await;
    let client = cluster.client();
    let lease = client.grant_lease(Duration::from_secs(600)).await.unwrap().id;
    client.put(Put::new("a", "1").lease(lease)).await.unwrap();
    cluster.leader().await.unwrap().kill().await;
    // A busy machine may cause another election, which gives the lease its time again.
    until(TIMEOUT, async || {
        cluster.advance_clock(Duration::from_secs(601)).await.unwrap();
        equal(&value(&client, "a").await, &None)
    })
    .await;
}

#[tokio::test]
async fn a_cluster_on_disk_starts_again() {
    let dir = tempfile::tempdir().unwrap();
    let configs = || ["a", "b", "c"].map(|name| Config::at(dir.path().join(name)).name(name));
    let cluster = in_time(Cluster::start_with(configs())).await.unwrap();
    cluster.client().put(Put::new("a", "1")).await.unwrap();
    drop(cluster);
    let cluster = in_time(Cluster::start_with(configs())).await.unwrap();
    assert_eq!(value(&cluster.client(), "a").await.unwrap(), "1");
    assert_eq!(cluster.client().members(Consistency::Linearizable).await.unwrap().members.len(), 3);
}

#[tokio::test]
async fn a_member_that_lags_far_gets_the_database() {
    let config = Config::in_memory()
        .snapshot_count(20)
        .snapshot_catchup_entries(5)
        .backend_batch_interval(Duration::from_millis(10));
    let cluster = in_time(Cluster::start_with(vec![config; 3])).await.unwrap();
    let leader = cluster.leader().await.unwrap();
    let (lagging, client) = (another(&cluster, leader), leader.client());
    lagging.kill().await;
    for number in 0..500 {
        client.put(Put::new("a", number.to_string())).await.unwrap();
    }
    for _ in 0..2 {
        in_time(lagging.restart()).await.unwrap();
        assert_eq!(value(&lagging.client(), "a").await.unwrap(), "499");
    }
}

#[tokio::test]
async fn a_damaged_member_replaces_itself_within_the_process() {
    let cluster = start(3).await;
    let leader = cluster.leader().await.unwrap();
    let member = another(&cluster, leader);
    let (client, old_id) = (leader.client(), member.id().unwrap());
    let large = "a value to damage ".repeat(1000);
    let first = client.put(Put::new("a", large.clone())).await.unwrap().header.unwrap().revision;
    client.put(Put::new("a", "2")).await.unwrap();
    assert_eq!(value(&member.client(), "a").await.unwrap(), "2");
    // From now on only the file has the first value.
    in_time(member.restart()).await.unwrap();
    assert_eq!(value(&member.client(), "a").await.unwrap(), "2");

    let database = member.data_dir().join("member/snap/db");
    let content = std::fs::read(&database).unwrap();
    let middle =
        content.windows(18).position(|bytes| bytes == b"a value to damage ").unwrap() + 9000;
    let file = std::fs::File::options().write(true).open(database).unwrap();
    std::os::unix::fs::FileExt::write_all_at(&file, b"XXXX", middle as u64).unwrap();

    let (client, old) = (member.client(), || Get::key("a").at(first));
    let reply = until(TIMEOUT, async || client.range(old()).await).await;
    assert_eq!(reply.kvs[0].value, large);
    assert_ne!(member.id().unwrap(), old_id);
}

#[tokio::test]
async fn nothing_acknowledged_is_lost_to_any_fault() {
    let cluster = start(3).await;
    let is_over = Arc::new(AtomicBool::new(false));
    let writers = cluster.members().iter().map(|member| {
        let (client, name, is_over) = (
            member.client().with_timeout(Duration::from_millis(300)),
            member.name().to_owned(),
            is_over.clone(),
        );
        tokio::spawn(async move {
            let mut acknowledged = Vec::new();
            for key in (0..).map(|number| format!("{name}/{number}")) {
                if is_over.load(Ordering::Relaxed) {
                    break;
                }
                if client.put(Put::new(key.clone(), "")).await.is_ok() {
                    acknowledged.push(key);
                }
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
            acknowledged
        })
    });
    let writers: Vec<_> = writers.collect();
    for round in 0..10 {
        let leader = cluster.leader().await.unwrap();
        match round % 5 {
            0 => cluster.partition([leader]),
            1 => leader.pause().await,
            2 => leader.kill().await,
            3 => leader.fail_disk(),
            _ => in_time(leader.stop()).await.unwrap(),
        }
        until(TIMEOUT, async || {
            ensure(cluster.leader().await.unwrap().name() != leader.name(), "the leader stays")
        })
        .await;
        cluster.heal();
        in_time(leader.restart()).await.unwrap();
        value(&leader.client(), "caught up").await;
    }
    is_over.store(true, Ordering::Relaxed);
    let mut acknowledged = Vec::new();
    for writer in writers {
        acknowledged.extend(writer.await.unwrap());
    }
    assert!(!acknowledged.is_empty());
    for member in cluster.members() {
        let kvs = member.client().range(Get::prefix("member-")).await.unwrap().kvs;
        let is_stored =
            |key: &String| kvs.binary_search_by(|kv| kv.key[..].cmp(key.as_bytes())).is_ok();
        assert!(acknowledged.iter().all(is_stored), "{member:?}");
    }
}

#[tokio::test]
async fn what_makes_no_cluster_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let config = Config::in_memory;
    for configs in
        [vec![], vec![config().name("a"); 2], vec![config().join(["http://127.0.0.1:1"])]]
    {
        assert!(matches!(Cluster::start_with(configs).await, Err(Error::Config(_))));
    }
    let same_dir = in_time(Cluster::start_with(vec![Config::at(dir.path().join("data")); 3])).await;
    assert!(matches!(same_dir, Err(Error::Start(_))), "{same_dir:?}");
}

#[tokio::test]
async fn only_clients_without_a_socket_learn_of_in_process_urls() {
    let configs = [Config::in_memory().on_free_port(), Config::in_memory()];
    let cluster = in_time(Cluster::start_with(configs)).await.unwrap();
    let remote = retcd::client::Client::builder(cluster.endpoints()).build().unwrap();
    in_time(remote.sync_endpoints()).await.unwrap();
    assert_eq!(remote.endpoints(), cluster.endpoints());

    let local = cluster.client();
    in_time(local.sync_endpoints()).await.unwrap();
    assert_eq!(local.endpoints().len(), 2);
}
