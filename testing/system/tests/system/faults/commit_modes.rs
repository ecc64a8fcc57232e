//! Faults in each commit mode. Other tests leave the mode to the speed of the disk; these force it.

use retcd_testkit::{Cluster, Fault, http, skip};

use crate::faults::cluster::{WRITES, plan, test_fault};
use crate::fixture::is_ours;
use crate::server::slow_disks::answers_while_its_disk_hangs;

#[tokio::test]
async fn inline() {
    survives_faults(1, "client", &["background", "slow_disk"]).await;
}

#[tokio::test]
async fn inline_proposal() {
    survives_faults(3, "client", &[]).await;
}

#[tokio::test]
async fn background() {
    survives_faults(3, "background", &["client"]).await;
}

#[tokio::test]
async fn commit_thread() {
    survives_faults(3, "commit", &["client", "background"]).await;
}

#[tokio::test]
async fn slow_disk() {
    survives_faults(3, "slow_disk", &["client", "background"]).await;
}

#[tokio::test]
async fn log_threads() {
    survives_faults(3, "log", &[]).await;
}

#[tokio::test]
async fn log_threads_of_a_sole_voter() {
    survives_faults(1, "log", &[]).await;
}

#[test]
fn the_disk_hangs_under_the_log_threads() {
    answers_while_its_disk_hangs(0, &forcing("log"));
}

#[test]
fn the_disk_hangs_after_an_inline_proposal() {
    answers_while_its_disk_hangs(0, &forcing("client"));
}

#[test]
fn the_disk_hangs_under_the_background_thread() {
    answers_while_its_disk_hangs(1, &forcing("background"));
}

#[test]
fn the_disk_hangs_under_the_commit_thread() {
    answers_while_its_disk_hangs(0, &forcing("commit"));
}

fn forcing(thread: &str) -> [(&'static str, String); 1] {
    [("RETCD_COMMIT_THREAD", thread.to_owned())]
}

/// Isolates the leader and kills all members, while `thread` takes turns and the `unused` threads take none.
async fn survives_faults(size: usize, thread: &str, unused: &[&str]) {
    if !is_ours() || !cfg!(debug_assertions) {
        return skip("only a debug build of retcd can force a commit mode");
    }
    let turns = |cluster: &Cluster, thread: &str| -> i64 {
        let name = format!("retcd_commit_turns_total{{thread=\"{thread}\"}}");
        cluster.slots().into_iter().map(|slot| http::metric(&cluster.endpoint(slot), &name)).sum()
    };
    let plan = plan(size).with_environment(&forcing(thread));
    test_fault(thread, plan, async |cluster, workload| {
        let leader = cluster.leader().await;
        let others = cluster.others(&[leader]);
        if !others.is_empty() {
            cluster.links().between(&[leader], &others, Fault::Silent);
            cluster.leader_among(&others).await;
            workload.wait_for_writes(WRITES).await;
            cluster.links().heal();
        }
        workload.wait_for_writes(3 * WRITES).await;
        assert!(turns(cluster, thread) > 0, "the {thread} thread has taken no turn");
        for thread in unused {
            assert_eq!(turns(cluster, thread), 0, "the {thread} thread has taken turns");
        }
        cluster.slots().into_iter().for_each(|slot| cluster.kill(slot));
        cluster.slots().into_iter().for_each(|slot| cluster.start_again(slot));
    })
    .await;
}
