//! Reads, leases and leadership with members that are far apart or slow to apply.
//!
//! A scenario returns what went wrong. Where a mutant of the server has the bug that the scenario is about, a second test shows that
//! the scenario finds it.

use std::time::{Duration, Instant};

use retcd_api::etcdserverpb::alarm_request::AlarmAction;
use retcd_api::etcdserverpb::auth_client::AuthClient;
use retcd_api::etcdserverpb::kv_client::KvClient;
use retcd_api::etcdserverpb::lease_client::LeaseClient;
use retcd_api::etcdserverpb::maintenance_client::MaintenanceClient;
use retcd_api::etcdserverpb::{
    AlarmRequest, AlarmType, AuthenticateRequest, LeaseGrantRequest, LeaseKeepAliveRequest,
    LeaseRevokeRequest, LeaseTimeToLiveRequest, PutRequest, RangeRequest,
};
use retcd_testkit::fixture::{client_of, enable_auth, etcdctl_of};
use retcd_testkit::wait::in_time;
use retcd_testkit::{
    Authority, Cluster, Fault, GrpcProxy, LeaseKeeper, MemberPlan, Plan, Process, Server, TIMEOUT,
    last_release, real_etcd, server_binary, skip,
};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tonic::transport::Channel;
use tonic::{Request, Status};

use crate::fixture::{is_ours, put, revision};
use crate::server::calls::make_leader;
use crate::server::{slow_transactions, tls_members};

/// Long enough that a busy test machine causes no election.
const PATIENT: [&str; 4] = ["--heartbeat-interval", "200", "--election-timeout", "2000"];
const TTL_SECS: u32 = 6;
const TTL: Duration = Duration::from_secs(TTL_SECS as u64);

fn with_mutant(plan: Plan, name: &str) -> Plan {
    plan.with_environment(&[("RETCD_MUTANT", name.to_owned())])
}

async fn start(plan: Plan, round_trip_ms: u64) -> Cluster {
    let cluster = Cluster::start(plan.with_args(&PATIENT).with_links()).await;
    cluster.links().set_round_trip(Duration::from_millis(round_trip_ms));
    cluster
}

fn with_mutual_tls(authority: &Authority, size: usize) -> Plan {
    authority.sign("peer", &["127.0.0.1"]);
    let flags = tls_members::flags(authority, "peer");
    Plan::of(vec![tls_members::plan(&server_binary(), &flags, &[]); size])
}

/// Switches authentication on, and returns the token of a user that may write under `ci/`.
async fn log_in(cluster: &Cluster) -> String {
    enable_auth(&etcdctl_of(cluster, 0));
    let login = AuthenticateRequest { name: "ci".into(), password: "ci-password".into() };
    AuthClient::new(cluster.channel(0)).authenticate(login).await.unwrap().into_inner().token
}

fn with_token<T>(message: T, token: Option<&String>) -> Request<T> {
    let mut request = Request::new(message);
    if let Some(token) = token {
        request.metadata_mut().insert("token", token.parse().unwrap());
    }
    request
}

async fn grant(channel: Channel, id: i64, ttl_secs: u32) {
    let grant = LeaseGrantRequest { id, ttl: ttl_secs.into() };
    LeaseClient::new(channel).lease_grant(grant).await.unwrap();
}

/// Sends renewals on one stream, and returns the id and TTL of each response.
async fn renew(channel: Channel, ids: &[i64]) -> Result<Vec<(i64, i64)>, Status> {
    let requests: Vec<_> = ids.iter().map(|&id| LeaseKeepAliveRequest { id }).collect();
    let stream = LeaseClient::new(channel).lease_keep_alive(tokio_stream::iter(requests)).await?;
    let (mut stream, mut responses) = (stream.into_inner(), Vec::new());
    while let Some(response) = stream.message().await? {
        responses.push((response.id, response.ttl));
    }
    Ok(responses)
}

async fn time_to_live(channel: Channel, id: i64) -> i64 {
    let request = LeaseTimeToLiveRequest { id, keys: false };
    LeaseClient::new(channel).lease_time_to_live(request).await.unwrap().into_inner().ttl
}

/// Starts one keeper at each of these members. The ids of the first one begin at 1.
async fn keep_leases(
    cluster: &Cluster,
    slots: &[usize],
    count: i64,
    token: Option<&String>,
) -> Vec<LeaseKeeper> {
    let mut keepers = Vec::new();
    for (number, slot) in (0..).zip(slots) {
        let keeper = LeaseKeeper::start(cluster.channel(*slot), TTL_SECS, token.cloned());
        keeper.grant(1 + number * count..1 + (number + 1) * count).await;
        keepers.push(keeper);
    }
    keepers
}

async fn check_kept(keepers: &[LeaseKeeper]) -> Result<(), String> {
    for keeper in keepers {
        let kept = keeper.report().await;
        if kept.alive < kept.granted || kept.error.is_some() {
            return Err(format!(
                "{} of {} leases live: {:?}",
                kept.alive, kept.granted, kept.error
            ));
        }
    }
    Ok(())
}

/// Keeps so many leases on one stream to the leader, and as many on one to a follower.
async fn leases_live(
    cluster: &Cluster,
    leader: usize,
    count: i64,
    token: Option<&String>,
) -> Result<(), String> {
    let keepers = keep_leases(cluster, &[leader, cluster.others(&[leader])[0]], count, token).await;
    sleep(TTL * 2).await;
    check_kept(&keepers).await
}

/// Reads at all members at once, several times. Each read must see the write before it.
async fn reads_are_answered(cluster: &Cluster, token: Option<&String>) -> Result<(), String> {
    for _ in 0..3 {
        let write = with_token(put("ci/key", ""), token);
        let written = KvClient::new(cluster.channel(0)).put(write).await.unwrap();
        let written = revision(written.into_inner().header);
        let mut reads = JoinSet::new();
        for slot in cluster.slots() {
            let read =
                with_token(RangeRequest { key: "ci/key".into(), ..Default::default() }, token);
            let mut client = KvClient::new(cluster.channel(slot));
            reads.spawn(async move { client.range(read).await });
        }
        for read in reads.join_all().await {
            let read = read.map_err(|status| status.to_string())?;
            assert!(revision(read.into_inner().header) >= written);
        }
    }
    Ok(())
}

#[tokio::test]
async fn members_2_ms_apart_serve_reads_and_thousands_of_leases() {
    let mut cluster = start(Plan::new(3), 2).await;
    reads_are_answered(&cluster, None).await.unwrap();
    let leader = cluster.leader().await;
    leases_live(&cluster, leader, 2000, None).await.unwrap();
}

#[tokio::test]
async fn members_50_ms_apart_do_so_with_mutual_tls_and_users() {
    let authority = Authority::new();
    let mut cluster = start(with_mutual_tls(&authority, 3), 50).await;
    let leader = cluster.leader().await;
    let token = log_in(&cluster).await;
    reads_are_answered(&cluster, Some(&token)).await.unwrap();
    leases_live(&cluster, leader, 2000, Some(&token)).await.unwrap();
}

#[tokio::test]
async fn five_members_300_ms_apart_do_so_with_mutual_tls() {
    let authority = Authority::new();
    let mut cluster = start(with_mutual_tls(&authority, 5), 300).await;
    reads_are_answered(&cluster, None).await.unwrap();
    let leader = cluster.leader().await;
    leases_live(&cluster, leader, 2000, None).await.unwrap();
}

#[tokio::test]
#[cfg_attr(not(debug_assertions), ignore = "a release build has no injected bugs")]
async fn a_stream_that_renews_one_lease_at_a_time_is_found() {
    if is_ours() {
        let mut cluster = start(with_mutant(Plan::new(3), "RenewOneAtATime"), 50).await;
        let leader = cluster.leader().await;
        leases_live(&cluster, leader, 300, None).await.unwrap_err();
    }
}

#[tokio::test]
async fn a_follower_renews_at_a_leader_that_takes_one_lease_per_request() {
    for leader in [real_etcd(), last_release()].into_iter().flatten() {
        let members =
            vec![MemberPlan::of(&leader.join("etcd")), MemberPlan::new(), MemberPlan::new()];
        let mut cluster = start(Plan::of(members), 50).await;
        make_leader(&mut cluster, 0).await;
        let keepers = keep_leases(&cluster, &[1], 300, None).await;
        sleep(TTL * 2).await;
        check_kept(&keepers).await.unwrap();
        // And the other way around.
        make_leader(&mut cluster, 1).await;
        let responses = renew(cluster.channel(0), &[1, -1]).await.unwrap();
        assert_eq!(responses, [(1, TTL_SECS.into()), (-1, 0)]);
    }
}

#[tokio::test]
async fn responses_keep_their_order_when_some_leases_are_gone() {
    let cluster = start(Plan::new(3), 50).await;
    for id in [1, 2, 3] {
        grant(cluster.channel(0), id, 600).await;
    }
    LeaseClient::new(cluster.channel(0)).lease_revoke(LeaseRevokeRequest { id: 2 }).await.unwrap();
    let ids = [1, 2, 9, 3].repeat(5000);
    let expected = [(1, 600), (2, 0), (9, 0), (3, 600)].repeat(5000);
    for slot in cluster.slots() {
        assert_eq!(in_time(renew(cluster.channel(slot), &ids)).await.unwrap(), expected);
    }
}

#[tokio::test]
async fn an_expired_lease_is_not_reported_as_gone_before_its_revocation() {
    if !is_ours() {
        return skip("etcd does not guarantee this");
    }
    let mut cluster = start(Plan::new(3), 2).await;
    let leader = cluster.leader().await;
    let follower = cluster.others(&[leader])[0];
    grant(cluster.channel(leader), 1, TTL_SECS).await;
    grant(cluster.channel(leader), 257, 600).await;
    // Under this alarm revocations are rejected.
    let (action, alarm) = (AlarmAction::Activate.into(), AlarmType::Corrupt.into());
    let alarm = AlarmRequest { action, alarm, member_id: 7 };
    MaintenanceClient::new(cluster.channel(leader)).alarm(alarm).await.unwrap();
    cluster
        .until("the lease has expired", async |cluster| {
            time_to_live(cluster.channel(leader), 1).await == 0
        })
        .await;
    // The remaining time is rounded down.
    sleep(Duration::from_secs(1)).await;
    let early = timeout(Duration::from_secs(2), renew(cluster.channel(follower), &[1])).await;
    assert!(early.is_err(), "{early:?}");
    for slot in [leader, follower] {
        assert_eq!(time_to_live(cluster.channel(slot), 1).await, 0);
    }
    // Clients of a proxy share its streams, and must not wait behind that renewal. These ids share one.
    let proxy = GrpcProxy::start(&server_binary(), &[cluster.endpoint(follower)], &[]);
    let proxy =
        Channel::from_shared(format!("http://{}", proxy.endpoint())).unwrap().connect_lazy();
    assert!(timeout(Duration::from_secs(1), renew(proxy.clone(), &[1])).await.is_err());
    let healthy = timeout(Duration::from_secs(3), renew(proxy, &[257])).await;
    assert_eq!(healthy.unwrap().unwrap(), [(257, 600)]);
    // It does come back.
    make_leader(&mut cluster, follower).await;
    assert_eq!(renew(cluster.channel(leader), &[1]).await.unwrap(), [(1, TTL_SECS.into())]);
}

/// Has the leader apply a transaction that takes longer than a lease lives. Meanwhile leases are renewed at the
/// leader and at a follower, with authentication, and while keys are being attached to them.
async fn slow_applies_do_no_harm(plan: Plan) -> Result<(), String> {
    let plan = plan.with_args(&["--max-txn-ops", "100000", "--max-request-bytes", "10000000"]);
    let mut cluster = start(plan, 2).await;
    let leader = cluster.leader().await;
    let client = client_of(&cluster, leader);
    slow_transactions::add_keys(&client).await;
    let mut fastest = Duration::MAX;
    for _ in 0..5 {
        let began = Instant::now();
        client.txn(slow_transactions::with_ranges(4)).await.unwrap();
        fastest = fastest.min(began.elapsed() / 4);
    }
    let ranges = usize::try_from(TTL.as_micros() * 2 / fastest.as_micros()).unwrap();
    let term = cluster.status(leader).await.unwrap().raft_term;
    let token = log_in(&cluster).await;
    let follower = cluster.others(&[leader])[0];
    let keepers = keep_leases(&cluster, &[leader, follower], 10, Some(&token)).await;

    let mut calls = JoinSet::new();
    let slow = with_token(slow_transactions::with_ranges(ranges), Some(&token));
    let mut kv = KvClient::new(cluster.channel(leader));
    calls.spawn(async move { kv.txn(slow).await.map(drop) });
    let began = Instant::now();
    while began.elapsed() < TTL * 3 / 2 {
        sleep(Duration::from_millis(200)).await;
        let attach = with_token(PutRequest { lease: 1, ..put("ci/lock", "") }, Some(&token));
        let mut kv = KvClient::new(cluster.channel(follower));
        calls.spawn(async move { kv.put(attach).await.map(drop) });
        // A read must not block the thread that has the leader's stream.
        let read = RangeRequest { key: "ci/lock".into(), serializable: true, ..Default::default() };
        let mut kv = KvClient::new(cluster.channel(leader));
        let read = timeout(TTL / 2, kv.range(with_token(read, Some(&token)))).await;
        read.map_err(|_| "a serializable read waits for the apply")?.unwrap();
    }
    let read =
        || with_token(RangeRequest { key: "ci/lock".into(), ..Default::default() }, Some(&token));
    let mut kv = KvClient::new(cluster.channel(leader));
    let applied = async {
        loop {
            if let Ok(response) = kv.range(read()).await {
                break response.into_inner().header.unwrap();
            }
        }
    };
    if timeout(TIMEOUT * 4, applied).await.unwrap().raft_term != term {
        return Err("the leader was deposed".to_owned());
    }
    check_kept(&keepers).await
}

#[tokio::test]
async fn a_slow_apply_delays_neither_heartbeats_nor_renewals() {
    slow_applies_do_no_harm(Plan::new(3)).await.unwrap();
}

#[test]
fn a_lock_of_the_store_on_the_thread_of_the_heartbeats_is_found() {
    if !(is_ours() && cfg!(debug_assertions)) {
        return skip("only a debug build of retcd has injected bugs");
    }
    let server = Server::new("default");
    let mut command = server.single_member(&server_binary());
    let mut process = Process::spawn(command.env("RETCD_MUTANT", "MetadataWaitsForStore"));
    assert!(!process.wait(TIMEOUT).success());
    let log = String::from_utf8_lossy(&process.stderr()).into_owned();
    assert!(log.contains("must not wait for the store's lock"), "{log}");
}

/// A firewall begins to reject the connections of an etcd leader, which goes on renewing a lease. The lease must outlive the last
/// renewal.
async fn lease_outlives_etcd_leader(plan: Plan) -> Result<(), String> {
    let mut cluster = start(plan, 2).await;
    make_leader(&mut cluster, 0).await;
    // A leader checks its quorum once in an election timeout, from its election on. It stays longest if it is cut off just after that.
    grant(cluster.channel(0), 1, 3).await;
    sleep(Duration::from_millis(300)).await;
    cluster.links().close_port(0);
    cluster.links().between(&[0], &[1, 2], Fault::Refused);
    let mut promised = Instant::now();
    loop {
        let sent = Instant::now();
        match timeout(Duration::from_secs(1), renew(cluster.channel(0), &[1])).await {
            Ok(Ok(responses)) if responses == [(1, 3)] => promised = sent + Duration::from_secs(3),
            _ => break,
        }
        sleep(Duration::from_millis(50)).await;
    }
    cluster.leader_among(&[1, 2]).await;
    cluster
        .until("the lease has ended", async |cluster| time_to_live(cluster.channel(1), 1).await < 0)
        .await;
    match promised.checked_duration_since(Instant::now()) {
        Some(early) => Err(format!("the lease has ended {early:?} early")),
        None => Ok(()),
    }
}

fn led_by_etcd() -> Option<Plan> {
    if !is_ours() {
        skip("the followers must be retcd");
        return None;
    }
    let etcd = MemberPlan::of(&real_etcd()?.join("etcd"));
    Some(Plan::of(vec![etcd, MemberPlan::new(), MemberPlan::new()]))
}

#[tokio::test]
async fn a_lease_outlives_the_last_renewal_of_an_etcd_leader() {
    let Some(plan) = led_by_etcd() else { return };
    lease_outlives_etcd_leader(plan).await.unwrap();
}

#[tokio::test]
#[cfg_attr(not(debug_assertions), ignore = "a release build has no injected bugs")]
async fn followers_that_replace_an_etcd_leader_early_are_found() {
    let Some(plan) = led_by_etcd() else { return };
    // The bug shows only if the old leader stays for long, which depends on the moment of the cut.
    for _ in 0..10 {
        if lease_outlives_etcd_leader(with_mutant(plan.clone(), "TrustEtcdLeader")).await.is_err() {
            return;
        }
    }
    panic!("no lease has ended early");
}

#[tokio::test]
async fn a_distant_member_that_has_lost_its_data_does_not_bootstrap_again() {
    let mut cluster = start(Plan::new(3), 300).await;
    cluster.kill(0);
    std::fs::remove_dir_all(cluster.data_dir(0)).unwrap();
    cluster.start_again(0);
    assert!(!cluster.process(0).wait(TIMEOUT).success());
    assert!(cluster.process(0).last_lines(5).contains("has already been bootstrapped"));
}
