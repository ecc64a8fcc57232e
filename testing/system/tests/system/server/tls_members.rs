//! TLS between members: clusters of our server, and mixed ones with the release of etcd that `ETCD_REAL` names.

use std::path::Path;

use retcd_api::etcdserverpb::kv_client::KvClient;
use retcd_api::etcdserverpb::lease_client::LeaseClient;
use retcd_api::etcdserverpb::maintenance_client::MaintenanceClient;
use retcd_api::etcdserverpb::{
    HashKvRequest, LeaseGrantRequest, LeaseKeepAliveRequest, PutRequest,
};
use retcd_testkit::wait::{ensure, until};
use retcd_testkit::{
    Authority, CLUSTER_TIMEOUT, Cluster, MemberPlan, Plan, Process, Server, TIMEOUT, real_etcd,
    server_binary,
};
use tokio_stream::StreamExt as _;

const LOOPBACK: &[&str] = &["127.0.0.1", "localhost"];

/// Flags for mutual authentication between members.
pub(crate) fn flags(authority: &Authority, name: &str) -> Vec<String> {
    let (cert, key) = (format!("{name}.crt"), format!("{name}.key"));
    [("peer-cert-file", &*cert), ("peer-key-file", &key), ("peer-trusted-ca-file", "ca.crt")]
        .into_iter()
        .map(|(flag, file)| format!("--{flag}={}", authority.file(file)))
        .chain(["--peer-client-cert-auth".to_owned()])
        .collect()
}

pub(crate) fn plan(binary: &Path, flags: &[String], more: &[&str]) -> MemberPlan {
    let flags: Vec<&str> = flags.iter().map(String::as_str).chain(more.iter().copied()).collect();
    MemberPlan::of(binary).with_peer_tls(&flags)
}

async fn put(cluster: &Cluster, slot: usize, key: &str) {
    let put = PutRequest { key: key.to_owned().into(), ..PutRequest::default() };
    KvClient::new(cluster.channel(slot)).put(put).await.unwrap();
}

/// Waits until all members have the same keys at the same revision.
async fn expect_equal(cluster: &mut Cluster) {
    until(CLUSTER_TIMEOUT, async || {
        let mut hashes = Vec::new();
        for slot in cluster.slots() {
            let mut maintenance = MaintenanceClient::new(cluster.channel(slot));
            let hash = maintenance.hash_kv(HashKvRequest::default());
            let hash = hash.await.map(|answer| {
                let answer = answer.into_inner();
                (answer.hash, answer.header.map(|header| header.revision))
            });
            hashes.push(hash.ok());
        }
        let are_equal = hashes[0].is_some() && hashes.iter().all(|hash| *hash == hashes[0]);
        ensure(are_equal, &format!("{hashes:?}\n{}", cluster.last_lines()))
    })
    .await;
}

/// Tests a cluster with writes, a lease renewed at a follower, a member that needs a snapshot, and a new leader.
async fn test_cluster(cluster: &mut Cluster) {
    let leader = cluster.leader().await;
    for key in 0..20 {
        put(cluster, cluster.slots()[key % cluster.slots().len()], &format!("a{key}")).await;
    }
    expect_equal(cluster).await;

    let follower = cluster.others(&[leader])[0];
    let mut leases = LeaseClient::new(cluster.channel(follower));
    let lease = LeaseGrantRequest { ttl: 60, id: 7 };
    leases.lease_grant(lease).await.unwrap();
    let renewal = tokio_stream::once(LeaseKeepAliveRequest { id: 7 });
    let mut renewed = leases.lease_keep_alive(renewal).await.unwrap().into_inner();
    assert_eq!(
        renewed.next().await.unwrap().unwrap().ttl,
        60,
        "the follower forwards it to the leader"
    );

    cluster.kill(follower);
    let rest = cluster.others(&[follower]);
    cluster.leader_among(&rest).await;
    for key in 0..200 {
        put(cluster, leader, &format!("b{key}")).await;
    }
    cluster.start_again(follower);
    cluster.leader().await;
    expect_equal(cluster).await;

    cluster.kill(leader);
    let rest = cluster.others(&[leader]);
    cluster.leader_among(&rest).await;
    put(cluster, follower, "c").await;
    cluster.start_again(leader);
    cluster.leader().await;
    expect_equal(cluster).await;
}

/// Flags with which members keep few log entries, so that a restarted one needs a snapshot.
const SHORT_LOG: &[&str] = &["--snapshot-count=50", "--snapshot-catchup-entries=10"];

#[tokio::test]
async fn a_cluster_works_with_peer_tls() {
    let authority = Authority::new();
    authority.sign("peer", LOOPBACK);
    let member = plan(&server_binary(), &flags(&authority, "peer"), SHORT_LOG);
    let mut cluster = Cluster::start(Plan::of(vec![member.clone(); 3])).await;
    test_cluster(&mut cluster).await;
    cluster.add(member, false).await;
    expect_equal(&mut cluster).await;
}

#[tokio::test]
async fn a_cluster_works_with_peer_auto_tls() {
    let member = plan(&server_binary(), &["--peer-auto-tls".to_owned()], SHORT_LOG);
    let mut cluster = Cluster::start(Plan::of(vec![member; 3])).await;
    test_cluster(&mut cluster).await;
    assert!(cluster.data_dir(0).join("fixtures/peer/key.pem").exists());
}

#[tokio::test]
async fn etcd_and_our_server_form_a_cluster_with_peer_tls() {
    let Some(etcd) = real_etcd() else { return };
    let authority = Authority::new();
    authority.sign("peer", LOOPBACK);
    let flags = flags(&authority, "peer");
    let theirs = plan(&etcd.join("etcd"), &flags, &["--snapshot-count=50"]);
    let ours = plan(&server_binary(), &flags, SHORT_LOG);
    let mut cluster = Cluster::start(Plan::of(vec![theirs.clone(), ours, theirs])).await;
    test_cluster(&mut cluster).await;
}

#[tokio::test]
async fn peer_certificates_are_renewed_without_a_restart() {
    let authority = Authority::new();
    authority.sign("peer", LOOPBACK);
    let member = plan(&server_binary(), &flags(&authority, "peer"), &[]);
    let mut cluster = Cluster::start(Plan::of(vec![member; 3])).await;
    authority.sign("peer", LOOPBACK);
    let leader = cluster.leader().await;
    cluster.restart(leader).await;
    put(&cluster, leader, "a").await;
    expect_equal(&mut cluster).await;
}

/// Checks that a cluster refuses a member with these flags, and logs the reason.
async fn expect_rejected(
    authority: &Authority,
    flags_of_other: &[String],
    extra: &[&str],
    reason: &str,
) {
    let member = plan(&server_binary(), &flags(authority, "peer"), extra);
    let mut cluster = Cluster::start(Plan::of(vec![member])).await;
    let mut server = Server::new("m9");
    server.flags.set_peer_url(&server.peer.https_url());
    let mut command = server.flags.command(&server_binary());
    let others = format!("m0={},{}", cluster.peer_url(0), server.flags.cluster_entry());
    command.args(["--initial-cluster", &others, "--initial-cluster-state", "existing"]);
    let mut process = Process::spawn(command.args(flags_of_other));
    assert!(!process.wait(TIMEOUT).success(), "it cannot read the membership");
    let line = cluster.process(0).expect("rejected connection on peer endpoint", TIMEOUT);
    assert!(line.contains(reason), "{line}");
}

#[tokio::test]
async fn members_with_unknown_certificates_are_refused() {
    let (authority, other) = (Authority::new(), Authority::new());
    authority.sign("peer", LOOPBACK);
    other.sign("peer", LOOPBACK);
    let mut foreign = flags(&other, "peer");
    foreign[2] = format!("--peer-trusted-ca-file={}", authority.file("ca.crt"));
    let unknown = "certificate signed by unknown authority";
    expect_rejected(&authority, &foreign, &[], unknown).await;
    // A self-signed certificate is refused, too.
    let self_made = ["--peer-auto-tls".to_owned()];
    expect_rejected(&authority, &self_made, &[], "tls: failed to verify certificate").await;
}

#[tokio::test]
async fn a_common_name_can_be_required() {
    let authority = Authority::new();
    authority.sign("peer", LOOPBACK);
    authority.sign("other", LOOPBACK);
    let other = flags(&authority, "other");
    let reason = "client certificate authentication failed";
    expect_rejected(&authority, &other, &["--peer-cert-allowed-cn=peer"], reason).await;
}

#[tokio::test]
async fn peer_certificates_must_match_the_address() {
    let authority = Authority::new();
    authority.sign("peer", LOOPBACK);
    authority.sign("elsewhere", &["10.0.0.1"]);
    let elsewhere = flags(&authority, "elsewhere");
    let reason = "x509: certificate is valid for 10.0.0.1, not 127.0.0.1";
    expect_rejected(&authority, &elsewhere, &[], reason).await;
}

#[tokio::test]
async fn revoked_peer_certificates_are_refused() {
    let authority = Authority::new();
    authority.sign("peer", LOOPBACK);
    let serial = authority.sign("revoked", LOOPBACK);
    authority.revoke(&[serial]);
    let crl = format!("--peer-crl-file={}", authority.file("crl"));
    let reason = format!("transport: certificate serial {serial:02x} revoked");
    expect_rejected(&authority, &flags(&authority, "revoked"), &[&crl], &reason).await;
}

#[tokio::test]
async fn a_revoked_member_loses_its_connections_in_both_directions() {
    let authority = Authority::new();
    authority.sign("peer", LOOPBACK);
    let serial = authority.sign("revoked", LOOPBACK);
    authority.revoke(&[]);
    let crl = format!("--peer-crl-file={}", authority.file("crl"));
    let member = plan(&server_binary(), &flags(&authority, "peer"), &[&crl]);
    let revoked = plan(&server_binary(), &flags(&authority, "revoked"), &[]);
    let mut cluster = Cluster::start(Plan::of(vec![member.clone(), member, revoked])).await;
    cluster.leader().await;
    authority.revoke(&[serial]);
    let metric = |it: &Cluster, name| retcd_testkit::http::metric(&it.endpoint(2), name);
    cluster.until("it has no leader", async |it| metric(it, "etcd_server_has_leader") == 0).await;
    let leader = cluster.leader_among(&[0, 1]).await;
    put(&cluster, leader, "later").await;
    // The others keep dialling it.
    cluster.process(leader).expect(&format!("certificate serial {serial:02x} revoked"), TIMEOUT);
    assert_eq!(metric(&cluster, "etcd_debugging_mvcc_keys_total"), 0);
}
