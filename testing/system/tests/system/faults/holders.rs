//! A lock has one holder and an election one leader, whatever happens to the members.
//!
//! In each round, clients contend for some names while one fault happens. They give calls up and repeat them at another
//! member; some lose their leases.
//!
//! `ROUNDS` sets the number of rounds (6 when not given).

use std::time::Duration;

use retcd_checkers::Rng;
use retcd_testkit::{Cluster, Fault, HolderReport, Holders, Plan};

use crate::fixture::setting;

/// How often names are taken before and after a fault.
const HOLDS: usize = 8;

#[tokio::test]
async fn there_is_one_holder_at_a_time() {
    let rounds: usize = setting("ROUNDS", 6);
    let short_timeout = ["--heartbeat-interval", "50", "--election-timeout", "500"];
    let mut cluster = Cluster::start(Plan::new(3).with_args(&short_timeout).with_links()).await;
    let mut dice = Rng::random();
    let (mut holds, mut repeats, mut writes) = (0, 0, 0);
    for round in 0..rounds {
        let leader = cluster.leader().await;
        // The followers more often: they can lag behind.
        let victim = if dice.one_in(3) { leader } else { cluster.others(&[leader])[dice.index(2)] };
        let holders = Holders::start(&cluster).await;
        holders.wait_for_holds(HOLDS).await;
        let fault = break_and_repair(&mut cluster, victim, round, &mut dice).await;
        cluster.leader().await;
        holders.wait_for_holds(HOLDS).await;
        let report = holders.finish(&cluster).await;
        let role = if victim == leader { "leader" } else { "follower" };
        println!(
            "round {}, {role} {fault}: {} holds, {} calls repeated, {} guarded writes",
            round + 1,
            report.holds,
            report.repeats,
            report.guarded_writes
        );
        let HolderReport { violations, never_first, queues, .. } = &report;
        if !violations.is_empty() || !never_first.is_empty() {
            for event in queues {
                println!("{event:?}");
            }
            panic!("{violations:#?}, never first: {never_first:#?}");
        }
        holds += report.holds;
        repeats += report.repeats;
        writes += report.guarded_writes;
    }
    assert!(holds >= 2 * HOLDS * rounds && repeats > 0 && writes > 0, "the clients have worked");
}

/// Returns what has happened.
async fn break_and_repair(
    cluster: &mut Cluster,
    victim: usize,
    round: usize,
    dice: &mut Rng,
) -> &'static str {
    let time = Duration::from_millis(700 + dice.below(2000));
    let others = cluster.others(&[victim]);
    match round % 6 {
        0 | 3 => {
            cluster.pause(victim);
            tokio::time::sleep(time).await;
            cluster.resume(victim);
            "paused"
        }
        1 => {
            cluster.links().between(&[victim], &others, Fault::Silent);
            tokio::time::sleep(time).await;
            cluster.links().heal();
            "cut off"
        }
        2 => {
            cluster.kill(victim);
            tokio::time::sleep(time).await;
            cluster.start_again(victim);
            "killed"
        }
        4 => {
            cluster.links().between(&[victim], &others, Fault::Refused);
            tokio::time::sleep(time).await;
            cluster.links().heal();
            "refused"
        }
        _ => {
            cluster.restart(victim).await;
            "restarted"
        }
    }
}
