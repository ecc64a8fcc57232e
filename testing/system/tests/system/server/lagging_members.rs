//! A member that needs entries older than the leader's log receives a database snapshot, also between etcd and our
//! server.

use retcd_api::etcdserverpb::kv_client::KvClient;
use retcd_api::etcdserverpb::{CompactionRequest, PutRequest};
use retcd_testkit::fixture::etcdctl_of;
use retcd_testkit::wait::Deadline;
use retcd_testkit::{CLUSTER_TIMEOUT, Cluster, MemberPlan, Plan, real_etcd};
use tokio::task::JoinSet;

use crate::server::calls::{hash_kv, make_leader};

/// Flags with which our members keep few log entries in memory.
pub(crate) const SHORT_LOG: [&str; 4] =
    ["--snapshot-catchup-entries", "20", "--snapshot-count", "100"];
/// More entries than a log with [`SHORT_LOG`] has.
const SHORT_LOG_WRITES: usize = 400;
/// More entries than the log of etcd 3.5, which always keeps 5000.
const ETCD_LOG_WRITES: usize = 5_500;
const WRITERS: usize = 16;

#[tokio::test]
async fn a_lagging_member_receives_a_snapshot() {
    let mut cluster = Cluster::start(Plan::new(3).with_args(&SHORT_LOG)).await;
    let leader = cluster.leader().await;
    let lagging = cluster.others(&[leader])[0];
    cluster.kill(lagging);
    put_many(&cluster, leader, SHORT_LOG_WRITES).await;
    cluster.start_again(lagging);
    cluster.process(lagging).expect("applied snapshot", CLUSTER_TIMEOUT);
    expect_equal(&mut cluster).await;

    // The snapshot is durable.
    cluster.restart(lagging).await;
    expect_equal(&mut cluster).await;
}

/// The leader keeps 16 MiB of entries in memory.
#[tokio::test]
async fn a_member_that_missed_many_megabytes_gets_the_entries_from_the_leaders_wal() {
    let third = real_etcd().map_or_else(MemberPlan::new, |dir| MemberPlan::of(&dir.join("etcd")));
    let plan = Plan::of(vec![MemberPlan::new(), MemberPlan::new(), third]);
    let mut cluster = Cluster::start(plan).await;
    for lagging in [1, 2] {
        make_leader(&mut cluster, 0).await;
        cluster.kill(lagging);
        let mut client = KvClient::new(cluster.channel(0));
        for key in 0..120_u8 {
            let (key, value) = (vec![1, key].into(), vec![key; 200_000].into());
            client.put(PutRequest { key, value, ..Default::default() }).await.unwrap();
        }
        cluster.start_again(lagging);
        cluster.leader().await;
        expect_equal(&mut cluster).await;
        assert!(!cluster.process(lagging).lines_after(0).concat().contains("applying snapshot"));
    }
}

#[tokio::test]
async fn a_member_that_catches_up_on_more_than_its_quota_compacts_in_time() {
    let mut cluster =
        Cluster::start(Plan::new(3).with_args(&["--quota-backend-bytes=67108864"])).await;
    let leader = cluster.leader().await;
    let lagging = cluster.others(&[leader])[0];
    cluster.kill(lagging);
    let mut client = KvClient::new(cluster.channel(leader));
    let put =
        PutRequest { key: "key".into(), value: vec![1; 500_000].into(), ..Default::default() };
    for _ in 0..240 {
        let revision = client.put(put.clone()).await.unwrap().into_inner().header.unwrap().revision;
        if revision % 16 == 0 {
            client.compact(CompactionRequest { revision, physical: true }).await.unwrap();
        }
    }
    cluster.start_again(lagging);
    cluster.leader().await;
    expect_equal(&mut cluster).await;
    assert_eq!(etcdctl_of(&cluster, lagging).expect(&["put", "key", "value"]), "OK\n");
}

/// The member is killed soon after it has logged one of these messages.
#[tokio::test]
async fn a_member_recovers_from_a_crash_while_it_receives_a_snapshot() {
    for message in ["receiving database", "applying snapshot", "applied snapshot"] {
        let mut cluster = Cluster::start(Plan::new(3).with_args(&SHORT_LOG)).await;
        let leader = cluster.leader().await;
        let lagging = cluster.others(&[leader])[0];
        cluster.kill(lagging);
        put_many(&cluster, leader, SHORT_LOG_WRITES).await;
        cluster.start_again(lagging);
        cluster.process(lagging).expect(message, CLUSTER_TIMEOUT);
        cluster.kill(lagging);
        cluster.start_again(lagging);
        cluster.leader().await;
        expect_equal(&mut cluster).await;
    }
}

#[tokio::test]
async fn etcd_and_our_server_send_each_other_snapshots() {
    let Some(dir) = real_etcd() else { return };
    let ours = MemberPlan::new().with_args(&SHORT_LOG);
    let theirs = MemberPlan::of(&dir.join("etcd")).with_args(&["--snapshot-count", "100"]);
    let mut cluster = Cluster::start(Plan::of(vec![ours, theirs.clone(), theirs])).await;

    make_leader(&mut cluster, 0).await;
    cluster.kill(1);
    put_many(&cluster, 0, SHORT_LOG_WRITES).await;
    cluster.start_again(1);
    cluster.process(1).expect("applied snapshot", CLUSTER_TIMEOUT);
    expect_equal(&mut cluster).await;
    assert_eq!(etcdctl_of(&cluster, 1).expect(&["put", "through", "etcd"]), "OK\n");

    make_leader(&mut cluster, 2).await;
    cluster.kill(0);
    put_many(&cluster, 2, ETCD_LOG_WRITES).await;
    cluster.start_again(0);
    cluster.process(0).expect("applied snapshot", CLUSTER_TIMEOUT);
    expect_equal(&mut cluster).await;
    assert_eq!(etcdctl_of(&cluster, 0).expect(&["put", "through", "ours"]), "OK\n");
}

/// Writes `count` entries. Repeats a put that fails because the leader changes.
async fn put_many(cluster: &Cluster, slot: usize, count: usize) {
    let mut writers = JoinSet::new();
    for writer in 0..WRITERS {
        let mut kv = KvClient::new(cluster.channel(slot));
        writers.spawn(async move {
            let deadline = Deadline::after(CLUSTER_TIMEOUT);
            for number in 0..count.div_ceil(WRITERS) {
                let key = format!("{writer}/{}", number % 50).into();
                let value = vec![b'v'; 200].into();
                let request = PutRequest { key, value, ..PutRequest::default() };
                while let Err(status) = kv.put(request.clone()).await {
                    deadline.retry(&format!("a put fails: {status}")).await;
                }
            }
        });
    }
    while let Some(writer) = writers.join_next().await {
        writer.unwrap();
    }
}

/// Checks that all members have the same keys with the same history.
pub(crate) async fn expect_equal(cluster: &mut Cluster) {
    cluster.leader().await;
    let hashes: Vec<_> =
        cluster.slots().into_iter().map(|slot| hash_kv(&etcdctl_of(cluster, slot))).collect();
    assert!(hashes.windows(2).all(|pair| pair[0] == pair[1]), "{hashes:?}");
}
