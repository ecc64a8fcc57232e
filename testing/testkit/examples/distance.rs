//! Benchmark of three members that are far apart: leases on one stream, and the failover after the leader is killed.
//!
//! `cargo run -p retcd-testkit --example distance -- ROUNDS SERVER...` measures the servers in turns, with their default
//! timeouts.
#![allow(clippy::print_stdout, reason = "it prints its results")]

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use retcd_api::etcdserverpb::PutRequest;
use retcd_api::etcdserverpb::kv_client::KvClient;
use retcd_testkit::{Cluster, LeaseKeeper, Plan};
use tokio::task::JoinSet;
use tokio::time::sleep;

const LEASES: i64 = 10_000;
const TTL_SECS: u32 = 5;

#[tokio::main(flavor = "current_thread")]
async fn main() {
    let mut args = std::env::args().skip(1);
    let rounds = args.next().and_then(|text| text.parse().ok()).expect("usage: ROUNDS SERVER...");
    let servers: Vec<PathBuf> = args.map(PathBuf::from).collect();
    for at_leader in [true, false] {
        for server in &servers {
            keep_leases(server, at_leader).await;
        }
    }
    for round_trip in [100, 200, 300].map(Duration::from_millis) {
        let mut results = vec![Vec::new(); servers.len()];
        for _ in 0..rounds {
            for (server, results) in servers.iter().zip(&mut results) {
                results.push(fail_over(server, round_trip).await);
            }
        }
        for (server, mut results) in servers.iter().zip(results) {
            results.sort_unstable();
            let (median, worst) = (results[rounds / 2].0, results[rounds - 1].0);
            let terms: Vec<u64> = results.iter().map(|(_, terms)| *terms).collect();
            let server = server.display();
            println!(
                "failover, {round_trip:?}: median {median:.2?}, worst {worst:.2?}, terms {terms:?}: {server}"
            );
        }
    }
}

async fn start(server: &Path, round_trip: Duration) -> Cluster {
    let cluster = Cluster::start(Plan::three_of(server).with_links()).await;
    cluster.links().set_round_trip(round_trip);
    cluster
}

async fn keep_leases(server: &Path, at_leader: bool) {
    let mut cluster = start(server, Duration::from_millis(50)).await;
    let slot = (cluster.leader().await + usize::from(!at_leader)) % 3;
    let keeper = LeaseKeeper::start(cluster.channel(slot), TTL_SECS, None);
    keeper.grant(1..LEASES + 1).await;
    sleep(Duration::from_secs(6 * u64::from(TTL_SECS))).await;
    let kept = keeper.report().await;
    let percentile = |percent: usize| kept.latencies[kept.latencies.len() * percent / 100];
    println!(
        "leases at the {}: {} of {} alive, renewal p50 {:.0?}, p99 {:.0?}: {}",
        if at_leader { "leader" } else { "follower" },
        kept.alive,
        kept.granted,
        percentile(50),
        percentile(99),
        server.display()
    );
}

/// The time from the kill to the first acknowledged put, and the number of new terms.
async fn fail_over(server: &Path, round_trip: Duration) -> (Duration, u64) {
    let mut cluster = start(server, round_trip).await;
    // Until the members have measured the new round-trip time.
    sleep(Duration::from_secs(5)).await;
    let leader = cluster.leader().await;
    let followers = cluster.others(&[leader]);
    let term = cluster.status(leader).await.expect("the leader serves").raft_term;
    cluster.kill(leader);
    let killed = Instant::now();
    // A new put every 20 ms, since those that went to the old leader may wait for their timeout.
    let mut puts = JoinSet::new();
    for (number, slot) in (0..1000).zip(followers.iter().cycle()) {
        let mut client = KvClient::new(cluster.channel(*slot));
        puts.spawn(async move {
            sleep(Duration::from_millis(20) * number).await;
            client.put(PutRequest { key: "key".into(), ..Default::default() }).await.ok()
        });
    }
    // The end of the streams takes half a round trip, and the refusal of a new connection a whole one.
    sleep(round_trip * 3 / 2).await;
    cluster.links().close_port(leader);
    loop {
        let put = puts.join_next().await.expect("a put succeeds").expect("a put does not panic");
        if let Some(header) = put.and_then(|response| response.into_inner().header) {
            return (killed.elapsed(), header.raft_term - term);
        }
    }
}
