//! Clusters with members of etcd and of our server: a cluster is migrated from one to the other, member by member,
//! while a client writes.
//!
//! The steps are the same in both directions: a new member joins as a learner, is promoted, becomes the leader, and the
//! old members are removed. After each step all voters have the same hash of all keys. At the end all acknowledged
//! writes exist.
//!
//! Needs etcd 3.7.4, 3.7.5 and an older release.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use retcd_api::etcdserverpb::auth_client::AuthClient;
use retcd_api::etcdserverpb::cluster_client::ClusterClient;
use retcd_api::etcdserverpb::kv_client::KvClient;
use retcd_api::etcdserverpb::maintenance_client::MaintenanceClient;
use retcd_api::etcdserverpb::{
    AuthenticateRequest, CompactionRequest, HashKvRequest, MemberAddRequest, MemberListRequest,
    PutRequest, RangeRequest,
};
use retcd_client::{Put, Txn};
use retcd_testkit::fixture::{client_of, enable_auth, etcdctl_of};
use retcd_testkit::wait::{Deadline, ensure, until};
use retcd_testkit::{
    CLUSTER_TIMEOUT, Cluster, MemberPlan, Plan, Process, Server, TIMEOUT, http, newest_etcd,
    older_etcd, real_etcd, server_binary,
};
use tokio::task::JoinHandle;
use tonic::transport::Channel;
use tonic::{Response, Status};

use crate::fixture::is_ours;
use crate::server::calls::{make_leader, wait_for_key, with_timeout};

/// The number of writes that must succeed between two steps.
const WRITES_PER_STEP: usize = 20;
/// The prefix of the keys that are written once each.
const PREFIX: &str = "writes/";

/// An older etcd checks the permission for a transaction's range only at the client's member.
#[tokio::test]
async fn an_older_etcd_does_not_apply_a_transaction_that_was_denied() {
    let Some(older) = older_etcd() else { return };
    let plan = Plan::of(vec![MemberPlan::new(), MemberPlan::of(&older.join("etcd"))]);
    let mut cluster = Cluster::start(plan).await;
    let ours = etcdctl_of(&cluster, 0);
    cluster
        .until("etcd has published its URL", async |it| {
            ours.expect(&["member", "list"]).contains(&it.endpoint(1))
        })
        .await;
    let (_, ci) = enable_auth(&ours);
    let denied = ci.run_with_input(&["txn"], b"\nput ci/a 1\nget other\n\n\n");
    assert!(String::from_utf8_lossy(&denied.stderr).contains("permission denied"));
    let at_etcd = etcdctl_of(&cluster, 1).with_env("ETCDCTL_USER", "root:root-password");
    assert_eq!(at_etcd.expect(&["get", "ci/a"]), "");
}

/// etcd 3.5.1 grants a permission without keys. A member that rejected it would have a lower auth
/// revision, and etcd would drop that member's writes.
#[tokio::test]
async fn a_joining_member_replays_the_log_as_the_older_etcd_has_applied_it() {
    let Some(older) = older_etcd().filter(|_| is_ours()) else { return };
    let mut cluster = Cluster::start(Plan::of(vec![MemberPlan::of(&older.join("etcd"))])).await;
    let at_etcd = etcdctl_of(&cluster, 0);
    at_etcd.expect(&["role", "add", "odd"]);
    at_etcd.expect(&["role", "grant-permission", "odd", "read", "b", "a"]);
    let new = cluster.add(MemberPlan::new(), false).await;
    cluster.serving(new).await;
    at_etcd.expect(&["role", "grant-permission", "odd", "read", "c", "c"]);
    for _ in 0..2 {
        for line in [&["auth", "status"][..], &["role", "get", "odd"]] {
            assert_eq!(etcdctl_of(&cluster, new).expect(line), at_etcd.expect(line));
        }
        cluster.kill(new);
        cluster.start_again(new);
        cluster.serving(new).await;
    }
}

#[tokio::test]
async fn a_cluster_migrates_from_an_older_etcd_to_our_server() {
    let Some(etcd) = older_etcd().map(|dir| dir.join("etcd")) else { return };
    let ours = MemberPlan::of(&server_binary());
    let mut cluster = replace_members(MemberPlan::of(&etcd), ours).await;
    // Without older members, the cluster version rises.
    expect_cluster_version(&mut cluster, "3.7.0").await;
}

#[tokio::test]
async fn logins_work_beside_an_older_etcd() {
    let Some(etcd) = older_etcd().filter(|_| is_ours()) else { return };
    let plans = vec![MemberPlan::of(&etcd.join("etcd")), MemberPlan::new()];
    let mut cluster = Cluster::start(Plan::of(plans)).await;
    expect_cluster_version(&mut cluster, "3.5.0").await;
    enable_auth(&etcdctl_of(&cluster, 0));
    let login = AuthenticateRequest { name: "ci".into(), password: "ci-password".into() };
    let token =
        AuthClient::new(cluster.channel(0)).authenticate(login).await.unwrap().into_inner().token;
    client_of(&cluster, 1).with_token(&token).unwrap().put(Put::new("ci/a", "")).await.unwrap();

    // Round robin would send each login to our server, and its token to etcd.
    let client = client_of(&cluster, 1).with_credentials("ci", "ci-password");
    client.set_endpoints([cluster.endpoint(1), cluster.endpoint(0)]).unwrap();
    client.put(Put::new("ci/b", "")).await.unwrap();
}

#[tokio::test]
async fn a_cluster_migrates_from_our_server_to_etcd() {
    let Some(etcd) = newest_etcd().map(|dir| dir.join("etcd")) else { return };
    replace_members(MemberPlan::of(&server_binary()), MemberPlan::of(&etcd)).await;
}

/// The others are members of etcd, and know nothing of it.
#[tokio::test]
async fn a_damaged_member_replaces_itself_among_members_of_etcd() {
    let Some(etcd) = real_etcd().map(|dir| dir.join("etcd")) else { return };
    let plans = [MemberPlan::of(&etcd), MemberPlan::of(&etcd), MemberPlan::of(&server_binary())];
    let mut cluster = Cluster::start(Plan::of(plans.to_vec())).await;
    let leader = cluster.leader().await;
    let mut kv = KvClient::new(cluster.channel(leader));
    let put = PutRequest { key: "key".into(), value: "value".into(), ..Default::default() };
    kv.put(put).await.expect("the cluster serves");
    cluster.stop(2).await;
    let database = cluster.data_dir(2).join("member/snap/db");
    let mut bytes = std::fs::read(&database).expect("it has a database");
    bytes[16] ^= 1;
    std::fs::write(&database, bytes).expect("it can be written");
    cluster.start_again(2);
    cluster.process(2).expect("this member has caught up", 2 * CLUSTER_TIMEOUT);
    let mut kv = KvClient::new(cluster.channel(2));
    let read = RangeRequest { key: "key".into(), serializable: true, ..Default::default() };
    let read = kv.range(read).await.expect("it serves").into_inner();
    assert_eq!(read.kvs[0].value, "value");
    // They would end if an answer said that they were removed.
    for slot in [0, 1] {
        let read = RangeRequest { key: "key".into(), ..Default::default() };
        KvClient::new(cluster.channel(slot)).range(read).await.expect("it still serves");
    }
}

/// Checks a rule of etcd: a server older than the cluster version must not join.
#[tokio::test]
async fn an_older_etcd_refuses_to_join_a_newer_cluster() {
    let Some(etcd) = older_etcd().map(|dir| dir.join("etcd")) else { return };
    let mut cluster = Cluster::start(Plan::new(1)).await;
    expect_cluster_version(&mut cluster, "3.7.0").await;
    let server = Server::new("older");
    let request = MemberAddRequest { peer_ur_ls: vec![server.peer.url()], is_learner: true };
    let added = with_timeout(ClusterClient::new(cluster.channel(0)).member_add(request)).await;
    added.expect("a cluster of one member accepts a learner");

    let members = format!("{},{}", cluster.flags(0).cluster_entry(), server.flags.cluster_entry());
    let mut command = server.flags.command(&etcd);
    command.args(["--initial-cluster", &members, "--initial-cluster-state", "existing"]);
    let mut process = Process::spawn(&mut command);
    process.expect("incompatible with current running cluster", CLUSTER_TIMEOUT);
    assert!(!process.wait(TIMEOUT).success());
}

/// Migrates a cluster of three members to one member of the other kind. Returns the cluster.
async fn replace_members(before: MemberPlan, after: MemberPlan) -> Cluster {
    let mut cluster = Cluster::start(Plan::of(vec![before; 3])).await;
    let old = cluster.slots();
    let writer = Writer::start(&cluster, &old);
    writer.wait_for_writes().await;
    expect_equal(&cluster, &old).await;

    let new = cluster.add(after, true).await;
    wait_for_key(&cluster, new, &writer.last_key()).await;
    writer.wait_for_writes().await;
    cluster.promote(new).await;
    cluster.leader().await;
    writer.set_targets(&cluster, &cluster.slots());
    writer.wait_for_writes().await;
    expect_equal(&cluster, &cluster.slots()).await;

    make_leader(&mut cluster, new).await;
    writer.wait_for_writes().await;
    expect_equal(&cluster, &cluster.slots()).await;
    compact(&cluster, new).await;
    writer.wait_for_writes().await;
    expect_equal(&cluster, &cluster.slots()).await;

    for slot in old {
        let rest = cluster.others(&[slot]);
        writer.set_targets(&cluster, &rest);
        cluster.remove(slot).await;
        cluster.leader().await;
        writer.wait_for_writes().await;
        expect_equal(&cluster, &rest).await;
    }
    let acknowledged = writer.finish().await;
    expect_only_member(&cluster, new).await;
    expect_keys(&cluster, new, &acknowledged).await;
    cluster.restart(new).await;
    expect_keys(&cluster, new, &acknowledged).await;
    cluster
}

/// A client that writes one key after the other, and changes to the next member when a call fails.
struct Writer {
    shared: Arc<Shared>,
    task: JoinHandle<BTreeSet<String>>,
}

struct Shared {
    targets: Mutex<Vec<Channel>>,
    is_over: AtomicBool,
    acknowledged: AtomicUsize,
    last_key: Mutex<String>,
}

impl Shared {
    fn target(&self, number: usize) -> Channel {
        let targets = self.targets.lock().unwrap_or_else(PoisonError::into_inner);
        targets[number % targets.len()].clone()
    }
}

impl Writer {
    fn start(cluster: &Cluster, slots: &[usize]) -> Self {
        let shared = Arc::new(Shared {
            targets: Mutex::new(channels(cluster, slots)),
            is_over: AtomicBool::new(false),
            acknowledged: AtomicUsize::new(0),
            last_key: Mutex::default(),
        });
        Writer { task: tokio::spawn(write(shared.clone())), shared }
    }

    /// Changes the members that it writes to.
    fn set_targets(&self, cluster: &Cluster, slots: &[usize]) {
        *self.shared.targets.lock().unwrap_or_else(PoisonError::into_inner) =
            channels(cluster, slots);
    }

    /// Waits until [`WRITES_PER_STEP`] more writes are acknowledged.
    async fn wait_for_writes(&self) {
        let goal = self.shared.acknowledged.load(Ordering::Relaxed) + WRITES_PER_STEP;
        until(CLUSTER_TIMEOUT, async || {
            let count = self.shared.acknowledged.load(Ordering::Relaxed);
            ensure(count >= goal, &format!("only {count} of {goal} writes are acknowledged"))
        })
        .await;
    }

    /// The key of the last acknowledged write.
    fn last_key(&self) -> String {
        self.shared.last_key.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Stops, and returns the keys of all acknowledged writes.
    async fn finish(self) -> BTreeSet<String> {
        self.shared.is_over.store(true, Ordering::Relaxed);
        self.task.await.expect("the writer does not panic")
    }
}

fn channels(cluster: &Cluster, slots: &[usize]) -> Vec<Channel> {
    slots.iter().map(|&slot| cluster.channel(slot)).collect()
}

async fn write(shared: Arc<Shared>) -> BTreeSet<String> {
    let mut acknowledged = BTreeSet::new();
    let mut target = 0;
    for number in 0_u64.. {
        if shared.is_over.load(Ordering::Relaxed) {
            break;
        }
        // A new key, and one that is overwritten, so that there is a history to compact.
        let key = format!("{PREFIX}{number}");
        let put = |key: &str| Put::new(key, format!("value {number}"));
        let request = Txn::new().put(put(&key)).put(put("shared")).into_request();
        match with_timeout(KvClient::new(shared.target(target)).txn(request)).await {
            Ok(_) => {
                shared.last_key.lock().unwrap_or_else(PoisonError::into_inner).clone_from(&key);
                acknowledged.insert(key);
                shared.acknowledged.fetch_add(1, Ordering::Relaxed);
            }
            // The write may have been applied or not. The next one uses another key.
            Err(_) => target += 1,
        }
        // Leave time to the members on a small machine.
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
    acknowledged
}

/// Repeats a call until it succeeds.
async fn retry<T, C>(what: &str, mut call: impl FnMut() -> C) -> T
where
    C: Future<Output = Result<Response<T>, Status>>,
{
    until(CLUSTER_TIMEOUT, async || {
        with_timeout(call()).await.map_err(|status| format!("cannot {what}: {status}"))
    })
    .await
}

/// Compacts the older half of the history.
async fn compact(cluster: &Cluster, slot: usize) {
    let revision = revision(cluster, slot).await / 2;
    retry("compact", || {
        let mut kv = KvClient::new(cluster.channel(slot));
        async move {
            let request = CompactionRequest { revision, physical: false };
            match kv.compact(request).await {
                // An earlier attempt was committed, but its response was lost.
                Err(status) if status.message().contains("has been compacted") => {
                    Ok(Response::new(retcd_api::etcdserverpb::CompactionResponse::default()))
                }
                other => other,
            }
        }
    })
    .await;
}

/// The current revision.
async fn revision(cluster: &Cluster, slot: usize) -> i64 {
    let response = retry("read", || {
        let mut kv = KvClient::new(cluster.channel(slot));
        async move { kv.range(RangeRequest { key: "any".into(), ..RangeRequest::default() }).await }
    });
    response.await.header.expect("responses have a header").revision
}

/// Waits until these members have compacted the same history, and checks that their hashes of all keys are equal at the
/// current revision. Before that, hashes cannot be compared.
async fn expect_equal(cluster: &Cluster, slots: &[usize]) {
    let revision = revision(cluster, slots[0]).await;
    let deadline = Deadline::after(CLUSTER_TIMEOUT);
    loop {
        let mut hashes = Vec::new();
        for &slot in slots {
            let response = retry("hash", || {
                let mut maintenance = MaintenanceClient::new(cluster.channel(slot));
                async move { maintenance.hash_kv(HashKvRequest { revision }).await }
            });
            let response = response.await;
            hashes.push((response.compact_revision, response.hash));
        }
        let are_comparable = hashes.iter().all(|(compacted, _)| *compacted == hashes[0].0);
        if are_comparable {
            let is_equal = hashes.iter().all(|hash| *hash == hashes[0]);
            assert!(
                is_equal,
                "at {revision}, members {slots:?}: {hashes:?}\n{}",
                cluster.last_lines()
            );
            return;
        }
        deadline.retry(&format!("not all of {slots:?} compact: {hashes:?}")).await;
    }
}

/// Checks that this is the only member.
async fn expect_only_member(cluster: &Cluster, slot: usize) {
    let list = retry("list members", || {
        let mut members = ClusterClient::new(cluster.channel(slot));
        async move { members.member_list(MemberListRequest { linearizable: true }).await }
    });
    let ids: Vec<u64> = list.await.members.iter().map(|member| member.id).collect();
    assert_eq!(ids, [cluster.id(slot)]);
}

/// Checks that all these keys exist with their values.
async fn expect_keys(cluster: &Cluster, slot: usize, keys: &BTreeSet<String>) {
    assert!(keys.len() >= WRITES_PER_STEP, "{} keys", keys.len());
    let response = retry("read all", || {
        let mut kv = KvClient::new(cluster.channel(slot));
        let range_end = PREFIX.replace('/', "0").into();
        let request = RangeRequest { key: PREFIX.into(), range_end, ..RangeRequest::default() };
        async move { kv.range(request).await }
    });
    let response = response.await;
    let found: BTreeSet<String> = response
        .kvs
        .iter()
        .map(|pair| {
            let key = String::from_utf8_lossy(&pair.key).into_owned();
            let number = key.strip_prefix(PREFIX).expect("the range has this prefix");
            assert_eq!(pair.value, format!("value {number}"));
            key
        })
        .collect();
    let lost: Vec<&String> = keys.difference(&found).collect();
    assert!(lost.is_empty(), "acknowledged writes are lost: {lost:?}");
}

/// Waits until the cluster has this version.
async fn expect_cluster_version(cluster: &mut Cluster, version: &str) {
    let slot = cluster.leader().await;
    until(CLUSTER_TIMEOUT, async || {
        let body = http::get(&cluster.endpoint(slot), "/version").body;
        ensure(body.contains(&format!("\"etcdcluster\":\"{version}\"")), &body)
    })
    .await;
}
