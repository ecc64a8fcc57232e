//! Faults of members and of the network between them cause no inconsistency.
//!
//! In each test, clients use a cluster while one kind of fault happens. Afterwards the cluster must work again, and
//! `retcd_checkers` checks the history of all operations and watches.
//!
//! A fault lasts `FAULT_SECONDS` (3 when not given). `ETCD_SERVER` names another server to test. At most two clusters
//! of these tests run at a time: a machine that is too busy would only show elections.

use std::time::{Duration, Instant};

use retcd_api::etcdserverpb::RangeRequest;
use retcd_client::Client;
use retcd_testkit::{
    CLUSTER_TIMEOUT, Cluster, Fault, HangingDisk, Load, MemberPlan, Plan, SLOW, TIMEOUT, Tool,
    Workload, binary, files_with, hanging_disk, skip,
};
use tokio::sync::Semaphore;

use crate::fixture::{is_ours, setting};

/// The number of clusters that run at the same time under `cargo test`. Under nextest each test is
/// a process, and a test group sets the limit.
static CLUSTERS: Semaphore = Semaphore::const_new(2);

/// The number of acknowledged writes that shows that a cluster works.
pub(crate) const WRITES: usize = 100;

/// How long a fault lasts.
fn fault_duration() -> Duration {
    Duration::from_secs(setting("FAULT_SECONDS", 3))
}

/// Waits for the duration of a fault.
async fn let_fault_last() {
    tokio::time::sleep(fault_duration()).await;
}

/// Members with a short election timeout, so that short faults cause elections.
pub(crate) fn plan(size: usize) -> Plan {
    Plan::new(size).with_args(&["--heartbeat-interval", "50", "--election-timeout", "500"])
}

fn member() -> MemberPlan {
    MemberPlan::new().with_args(&["--heartbeat-interval", "50", "--election-timeout", "500"])
}

/// Runs a workload on a cluster while `fault` happens, and checks its history. `fault` must leave all members running;
/// faults of the links are ended here.
pub(crate) async fn test_fault(
    name: &str,
    plan: Plan,
    fault: impl AsyncFnOnce(&mut Cluster, &Workload),
) {
    let _permit = CLUSTERS.acquire().await.expect("never closed");
    let begun = Instant::now();
    let mut cluster = Cluster::start(plan.with_links()).await;
    let requests_progress = has_correct_progress(&mut cluster).await;
    let workload = Workload::start(&cluster, Load { requests_progress, ..Load::default() });
    workload.wait_for_writes(WRITES).await;
    fault(&mut cluster, &workload).await;
    cluster.links().heal();
    cluster.leader().await;
    workload.wait_for_writes(WRITES).await;
    let report = workload.finish(&mut cluster).await;
    let violations = &report.violations;
    println!(
        "{name}: {} writes acknowledged, {} without an answer, {} reads, {} revisions, {} events \
         on {} streams, {} violations, {:.1} s",
        report.acknowledged_writes,
        report.unknown_writes,
        report.reads,
        report.revisions,
        report.watched_events,
        report.watch_sessions,
        violations.len(),
        begun.elapsed().as_secs_f64()
    );
    let first = &violations[..violations.len().min(10)];
    assert!(violations.is_empty(), "{name}: {} violations: {first:#?}", violations.len());
}

/// Before 3.5.8, etcd may send a progress notification ahead of earlier events.
async fn has_correct_progress(cluster: &mut Cluster) -> bool {
    let slot = cluster.slots()[0];
    let status = cluster.status(slot).await.expect("a fresh cluster serves");
    let mut numbers = status.version.split('.').map(|number| number.parse().unwrap_or(0));
    let version: [u32; 3] = std::array::from_fn(|_| numbers.next().unwrap_or(0));
    version >= [3, 5, 8]
}

async fn cut_off_leader(name: &str, fault: Fault) {
    test_fault(name, plan(3), async |cluster, workload| {
        let leader = cluster.leader().await;
        let others = cluster.others(&[leader]);
        cluster.links().between(&[leader], &others, fault);
        assert_ne!(cluster.leader_among(&others).await, leader);
        workload.wait_for_writes(WRITES).await;
        let_fault_last().await;
    })
    .await;
}

#[tokio::test]
async fn isolated_leader() {
    cut_off_leader("isolated leader", Fault::Silent).await;
}

#[tokio::test]
async fn leader_whose_connections_are_refused() {
    cut_off_leader("refused leader", Fault::Refused).await;
}

#[tokio::test]
async fn leader_in_a_minority() {
    test_fault("majority split", plan(5), async |cluster, workload| {
        let leader = cluster.leader().await;
        let followers = cluster.others(&[leader]);
        let (follower, majority) = followers.split_first().expect("five members");
        cluster.links().between(&[leader, *follower], majority, Fault::Silent);
        cluster.leader_among(majority).await;
        workload.wait_for_writes(WRITES).await;
        let_fault_last().await;
    })
    .await;
}

#[tokio::test]
async fn follower_that_cannot_send() {
    test_fault("follower cannot send", plan(3), async |cluster, workload| {
        let leader = cluster.leader().await;
        let follower = cluster.others(&[leader])[0];
        cluster.links().set(follower, leader, Fault::Silent);
        workload.wait_for_writes(WRITES).await;
        let_fault_last().await;
    })
    .await;
}

#[tokio::test]
async fn leader_that_cannot_receive() {
    test_fault("leader cannot receive", plan(3), async |cluster, workload| {
        let leader = cluster.leader().await;
        let others = cluster.others(&[leader]);
        for &other in &others {
            cluster.links().set(other, leader, Fault::Silent);
        }
        cluster.leader_among(&others).await;
        workload.wait_for_writes(WRITES).await;
        let_fault_last().await;
    })
    .await;
}

#[tokio::test]
async fn partition_bridged_by_one_member() {
    test_fault("bridge", plan(5), async |cluster, _| {
        let leader = cluster.leader().await;
        // The leader is in one of the halves; the bridge is a follower.
        let others = cluster.others(&[leader]);
        cluster.links().between(&[leader, others[0]], &[others[1], others[2]], Fault::Silent);
        let_fault_last().await;
    })
    .await;
}

#[tokio::test]
async fn packet_loss() {
    test_fault("50 % loss", plan(3), async |cluster, _| {
        cluster.links().among(&cluster.slots(), Fault::Lossy { percent: 50 });
        let_fault_last().await;
    })
    .await;
}

#[tokio::test]
async fn slow_links() {
    test_fault("75±50 ms delay", plan(3), async |cluster, workload| {
        cluster.links().among(&cluster.slots(), SLOW);
        let_fault_last().await;
        workload.wait_for_writes(1).await;
    })
    .await;
}

#[tokio::test]
async fn paused_leader() {
    test_fault("paused leader", plan(3), async |cluster, workload| {
        let leader = cluster.leader().await;
        cluster.pause(leader);
        let others = cluster.others(&[leader]);
        cluster.leader_among(&others).await;
        workload.wait_for_writes(WRITES).await;
        let_fault_last().await;
        cluster.resume(leader);
    })
    .await;
}

/// Linearizable reads need no disk, once the member has applied all that is committed.
#[test]
fn disks_that_hang() {
    on_hanging_disk("hanging disks", 3, async |cluster, workload, disk| {
        let _hang = workload.pause_writes(|| disk.hang()).await;
        let_fault_last().await;
        for slot in cluster.slots() {
            let client = Client::builder([cluster.endpoint(slot)]).build().expect("a client");
            let read = RangeRequest { key: "key".into(), ..RangeRequest::default() };
            client.with_timeout(TIMEOUT).range(read).await.expect("a read needs no disk");
        }
    });
}

#[test]
fn leader_whose_disk_hangs() {
    on_hanging_disk("leader's disk hangs", 1, async |cluster, workload, disk| {
        let leader = cluster.leader().await;
        if leader != 0 {
            let client = Client::builder([cluster.endpoint(leader)]).build().expect("a client");
            client.move_leader(cluster.id(0)).await.expect("the leadership can be moved");
            assert_eq!(cluster.leader().await, 0);
        }
        let _hang = disk.hang();
        let others = cluster.others(&[0]);
        while cluster.leader_among(&others).await == 0 {}
        workload.wait_for_writes(WRITES).await;
        let_fault_last().await;
    });
}

/// The first members of the cluster have their files on a disk that can hang.
fn on_hanging_disk(
    name: &str,
    members: usize,
    fault: impl AsyncFnOnce(&mut Cluster, &Workload, &HangingDisk<'_>),
) {
    if !is_ours() {
        return skip("members of etcd send no heartbeats while their disk hangs");
    }
    hanging_disk(|disk| {
        let elsewhere = |slot: usize| disk.elsewhere().join(slot.to_string()).display().to_string();
        let member = |slot| match slot {
            slot if slot < members => member(),
            slot => member().with_args(&["--data-dir", &elsewhere(slot)]),
        };
        let plan = Plan::of((0..3).map(member).collect());
        let test = test_fault(name, plan, async |cluster, workload| {
            fault(cluster, workload, &disk).await;
        });
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        runtime.enable_all().build().expect("a runtime starts").block_on(test);
    });
}

#[tokio::test]
async fn rolling_restarts() {
    test_fault("rolling restarts", plan(3), async |cluster, workload| {
        let until = Instant::now() + fault_duration();
        while Instant::now() < until {
            for slot in cluster.slots() {
                cluster.restart(slot).await;
                workload.wait_for_writes(WRITES).await;
            }
        }
    })
    .await;
}

#[tokio::test]
async fn replaced_members() {
    test_fault("member replaced", plan(3), async |cluster, workload| {
        let leader = cluster.leader().await;
        let follower = cluster.others(&[leader])[0];
        for old in [follower, leader] {
            let new = cluster.replace(old, member()).await;
            workload.update_members(cluster);
            cluster.leader().await;
            assert!(cluster.slots().contains(&new) && !cluster.slots().contains(&old));
            workload.wait_for_writes(WRITES).await;
        }
    })
    .await;
}

/// Two members, an arbiter, two observers and a newcomer lose their disks in turn, and start again with the same command. Their
/// files are encrypted.
///
/// `LOST_DISKS` sets how many (6 when not given), `LOST_DISK_SECONDS` the time between two, and `BALLAST_MB` the size of the data.
#[tokio::test]
async fn members_of_all_kinds_that_lose_their_disks() {
    if !is_ours() {
        return skip("etcd has no --join");
    }
    let _permit = CLUSTERS.acquire().await.expect("never closed");
    let of_kind = |flag| MemberPlan::new().with_args(&[flag]);
    let first = vec![MemberPlan::new(), MemberPlan::new(), of_kind("--arbiter")];
    let key = format!("--encryption-key-command=echo {}", "5e".repeat(32));
    let mut cluster = Cluster::start(Plan::of(first).with_join().with_args(&[&key])).await;
    let etcdctl = Tool::new(&binary("etcdctl"), &cluster.endpoint(0));
    etcdctl.expect(&["user", "add", "secret-user:secret-password"]);
    etcdctl.expect(&["role", "add", "secret-role"]);
    let load = Load { writers: 8, watchers: 3, ..Load::default() };
    let mut workload = Workload::start(&cluster, load);
    workload.add_ballast(setting("BALLAST_MB", 1) * 1_000_000).await;
    for plan in [of_kind("--observer"), of_kind("--observer"), MemberPlan::new()] {
        let slot = cluster.join(plan.with_args(&[&key]));
        cluster.joined(slot).await;
    }
    workload.update_members(&cluster);
    let mut longest = Duration::ZERO;
    for round in 0..setting("LOST_DISKS", 6) {
        workload.wait_for_writes(WRITES).await;
        let (slot, began) = (round % cluster.slots().len(), Instant::now());
        let leads = cluster.leader().await == slot;
        cluster.destroy(slot);
        cluster.start_again(slot);
        cluster.joined(slot).await;
        longest = longest.max(began.elapsed());
        println!("member {slot} is back after {:.1?}; it was the leader: {leads}", began.elapsed());
        let members = cluster.members(slot).await.map(|members| members.len());
        assert!(members.is_none_or(|count| count == 6), "{members:?} members");
        let next = began + Duration::from_secs(setting("LOST_DISK_SECONDS", 0));
        tokio::time::sleep_until(next.into()).await;
    }
    let report = workload.finish(&mut cluster).await;
    println!("lost disks: back after at most {longest:.1?}, {report:?}");
    assert_eq!(report.violations, []);

    etcdctl.expect(&["put", "secret-key", "secret-value"]);
    etcdctl.expect(&["defrag", "--command-timeout=120s"]);
    for slot in cluster.slots() {
        cluster.kill(slot);
        // Also the hash of the password, and the author of every put.
        let secrets = ["secret-", "ballast/", "$2a$04$", "$2b$04$", "127.0.0.1"];
        assert_eq!(files_with(&cluster.data_dir(slot), &secrets), [""; 0]);
    }
}

#[tokio::test]
async fn killed_leaders() {
    test_fault("leader killed", plan(3), async |cluster, workload| {
        let until = Instant::now() + fault_duration();
        let mut kills = 0;
        while Instant::now() < until {
            let leader = cluster.leader().await;
            cluster.kill(leader);
            kills += 1;
            let others = cluster.others(&[leader]);
            assert_ne!(cluster.leader_among(&others).await, leader);
            workload.wait_for_writes(WRITES).await;
            cluster.start_again(leader);
            cluster.leader().await;
        }
        println!("leader killed: {kills} times");
    })
    .await;
}

#[tokio::test]
async fn all_members_killed_at_once() {
    test_fault("all killed", plan(3), async |cluster, workload| {
        let until = Instant::now() + fault_duration();
        while Instant::now() < until {
            for slot in cluster.slots() {
                cluster.kill(slot);
            }
            for slot in cluster.slots() {
                cluster.start_again(slot);
            }
            cluster.leader().await;
            workload.wait_for_writes(WRITES).await;
        }
    })
    .await;
}

#[tokio::test]
async fn learner_added_and_promoted() {
    test_fault("learner promoted", plan(3), async |cluster, workload| {
        let learner = cluster.add(member(), true).await;
        let status = cluster.status(learner).await.expect("a learner reports its status");
        assert!(status.is_learner, "{status:?}");
        workload.wait_for_writes(WRITES).await;
        cluster.promote(learner).await;
        let is_promoted = async |it: &mut Cluster| {
            !it.status(learner).await.is_ok_and(|status| status.is_learner)
        };
        cluster.until("the learner applies its promotion", is_promoted).await;
        workload.update_members(cluster);
        workload.wait_for_writes(WRITES).await;
    })
    .await;
}

/// A follower that needs entries older than the leader's log receives a database snapshot. Its watches must not lose
/// events.
#[tokio::test]
async fn follower_that_receives_a_snapshot() {
    if !is_ours() {
        return skip("etcd 3.5 always keeps 5000 entries in its log");
    }
    let short_log = ["--snapshot-count", "50", "--snapshot-catchup-entries", "10"];
    test_fault("database sent", plan(3).with_args(&short_log), async |cluster, workload| {
        let leader = cluster.leader().await;
        let follower = cluster.others(&[leader])[0];
        // Not `Silent`: entries sent during that fault arrive later, and no snapshot would be needed.
        cluster.links().between(&[follower], &cluster.others(&[follower]), Fault::Refused);
        workload.wait_for_writes(3 * WRITES).await;
        let_fault_last().await;
        cluster.links().heal();
        // Only once: after a snapshot, the leader keeps more of its log for 30 seconds, as etcd does.
        cluster.process(follower).expect("applied snapshot", CLUSTER_TIMEOUT);
    })
    .await;
}

#[tokio::test]
async fn distant_members_lose_their_leader() {
    for round_trip in [2, 50, 300].map(Duration::from_millis) {
        let name = format!("members {round_trip:?} apart");
        test_fault(&name, Plan::new(3), async |cluster, _| {
            cluster.links().set_round_trip(round_trip);
            let_fault_last().await;
            let leader = cluster.leader().await;
            cluster.kill(leader);
            cluster.leader_among(&cluster.others(&[leader])).await;
            cluster.start_again(leader);
            cluster.leader().await;
            cluster.links().set_round_trip(Duration::ZERO);
        })
        .await;
    }
}
