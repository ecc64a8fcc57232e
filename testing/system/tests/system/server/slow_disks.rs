//! A member whose disk hangs answers the calls that do not need it, and fails the others in time.

use std::time::Duration;

use retcd_api::etcdserverpb::kv_client::KvClient;
use retcd_api::etcdserverpb::lease_client::LeaseClient;
use retcd_api::etcdserverpb::maintenance_client::MaintenanceClient;
use retcd_api::etcdserverpb::{AlarmRequest, LeaseTimeToLiveRequest, PutRequest, RangeRequest};
use retcd_client::Client;
use retcd_testkit::fixture::client_of;
use retcd_testkit::wait::{Deadline, in_time, within};
use retcd_testkit::{Cluster, HangingDisk, LeaseKeeper, MemberPlan, Plan, hanging_disk, skip};

use crate::fixture::is_ours;

#[test]
fn a_leader_answers_while_its_disk_hangs() {
    answers_while_its_disk_hangs(0, &[]);
}

#[test]
fn a_follower_answers_while_its_disk_hangs() {
    answers_while_its_disk_hangs(1, &[]);
}

#[test]
fn a_single_member_renews_leases_while_its_disk_hangs() {
    hanging_disk(|disk| {
        let test = async {
            let cluster = Cluster::start(Plan::new(1)).await;
            let keeper = LeaseKeeper::start(cluster.channel(0), 3, None);
            keeper.grant(1..2).await;
            // The put shares its connection, and so its thread, with the renewals.
            let mut kv = KvClient::new(cluster.channel(0));
            let hang = disk.hang();
            let written = tokio::spawn(async move { kv.put(put(0)).await });
            tokio::time::sleep(Duration::from_secs(5)).await;
            drop(hang);
            written.await.unwrap().unwrap();
            // Behind a revocation, if one was proposed.
            KvClient::new(cluster.channel(0)).put(put(1)).await.unwrap();
            assert_eq!(keeper.report().await.alive, 1);
        };
        tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(test);
    });
}

#[test]
fn a_single_member_reads_on_the_connection_of_a_put_that_hangs() {
    hanging_disk(|disk| {
        let test = async {
            let inline = [("RETCD_COMMIT_THREAD", "client".to_owned())];
            let mut cluster = Cluster::start(Plan::new(1).with_environment(&inline)).await;
            let mut kv = KvClient::new(cluster.channel(0));
            let revision = kv.put(put(0)).await.unwrap().into_inner().header.unwrap().revision;
            kv.put(put(1)).await.unwrap();
            // Now the first value is only in the database.
            cluster.restart(0).await;
            let mut kv = KvClient::new(cluster.channel(0));
            kv.put(put(2)).await.unwrap();

            let _hang = disk.hang();
            let error = in_time(kv.put(put(3))).await.unwrap_err();
            assert!(error.message().contains("timed out"), "{error}");
            // The stall is reported after as long as the put has waited, but by another timer.
            cluster
                .until("the stall is reported", async |cluster| {
                    cluster.status(0).await.unwrap().errors.concat().contains("not committed")
                })
                .await;
            let old =
                RangeRequest { key: "key".into(), revision, serializable: true, ..<_>::default() };
            assert_eq!(in_time(kv.range(old)).await.unwrap().get_ref().kvs[0].value, put(0).value);
        };
        tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(test);
    });
}

#[test]
fn a_single_member_is_unhealthy_if_the_write_of_its_commit_index_hangs() {
    if !is_ours() {
        return skip("etcd does not report stalled commits");
    }
    hanging_disk(|disk| {
        let test = async {
            let mut cluster = Cluster::start(Plan::new(1)).await;
            let mut kv = KvClient::new(cluster.channel(0));
            kv.put(put(0)).await.unwrap();
            let hang = disk.hang();
            // An idle member writes its commit index 100 ms after the put. While that write hangs,
            // the next put does not reach the Raft log.
            tokio::time::sleep(Duration::from_millis(500)).await;
            in_time(kv.put(put(1))).await.unwrap_err();

            // `etcdctl endpoint health` lists the alarms.
            let is_healthy = async |cluster: &Cluster| {
                let mut maintenance = MaintenanceClient::new(cluster.channel(0));
                maintenance.alarm(AlarmRequest::default()).await.is_ok()
            };
            cluster.until("the member is unhealthy", async |it| !is_healthy(it).await).await;
            drop(hang);
            cluster.until("the member is healthy", async |it| is_healthy(it).await).await;
        };
        tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(test);
    });
}

#[test]
fn a_leader_whose_disk_hangs_hands_over_and_forwards_renewals() {
    if !is_ours() {
        return skip("an etcd leader with a hung disk does not learn that it was replaced");
    }
    hanging_disk(|disk| {
        let test = async {
            let mut cluster = start_with_leader(three_members(&disk), 0).await;
            let keeper = LeaseKeeper::start(cluster.channel(0), 5, None);
            keeper.grant(1..2).await;
            let _hang = disk.hang();
            client_of(&cluster, 1).put(put(0)).await.unwrap();
            cluster
                .until("the former leader knows its successor", async |cluster| {
                    let former = cluster.id(0);
                    cluster.status(0).await.is_ok_and(|status| {
                        let is_reported =
                            status.errors.iter().any(|error| error.contains("disk stalls"));
                        is_reported && ![0, former].contains(&status.leader)
                    })
                })
                .await;

            // Reads fail long before the request timeout of 7 s, for longer than the lease's TTL.
            let (mut kv, end) =
                (KvClient::new(cluster.channel(0)), Deadline::after(Duration::from_secs(7)));
            while !end.has_passed() {
                let read = kv.range(RangeRequest { key: "key".into(), ..RangeRequest::default() });
                let error = within(Duration::from_secs(6), "a read", read).await.unwrap_err();
                assert_eq!(error.code(), tonic::Code::Unavailable);
            }
            let mut leases = LeaseClient::new(cluster.channel(1));
            let lease =
                leases.lease_time_to_live(LeaseTimeToLiveRequest { id: 1, keys: false }).await;
            assert!(lease.unwrap().get_ref().ttl >= 0, "the lease has expired");
        };
        tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(test);
    });
}

/// The disk is that of member 0.
pub(crate) fn answers_while_its_disk_hangs(leader: usize, environment: &[(&str, String)]) {
    if !is_ours() {
        return skip("members of etcd wait for their own disk");
    }
    hanging_disk(|disk| {
        // After that long a leader would give way.
        let plan = three_members(&disk).with_args(&["--election-timeout", "5000"]);
        let test = async {
            let mut cluster = start_with_leader(plan.with_environment(environment), leader).await;
            let client = client_of(&cluster, 0);
            // A member offloads no write before its 16th sync.
            for _ in 0..20 {
                client.put(put(0)).await.unwrap();
            }

            let hang = disk.hang();
            for number in 1..=10 {
                if let Err(error) = client.put(put(number)).await {
                    panic!("put {number} needs only a quorum: {error}\n{}", cluster.last_lines());
                }
                assert_eq!(value(&client).await, put(number).value);
            }
            drop(hang);

            cluster.kill(0);
            cluster.start_again(0);
            cluster.leader().await;
            assert_eq!(value(&client).await, put(10).value);
        };
        tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(test);
    });
}

/// Only member 0 is on `disk`.
fn three_members(disk: &HangingDisk<'_>) -> Plan {
    let elsewhere = |slot: usize| disk.elsewhere().join(slot.to_string()).display().to_string();
    let member = |slot| match slot {
        0 => MemberPlan::new(),
        slot => MemberPlan::new().with_args(&["--data-dir", &elsewhere(slot)]),
    };
    Plan::of((0..3).map(member).collect())
}

async fn start_with_leader(plan: Plan, leader: usize) -> Cluster {
    let mut cluster = Cluster::start(plan).await;
    let first = cluster.leader().await;
    client_of(&cluster, first).move_leader(cluster.id(leader)).await.unwrap();
    assert_eq!(cluster.leader().await, leader);
    cluster
}

fn put(number: usize) -> PutRequest {
    PutRequest { key: "key".into(), value: number.to_string().into(), ..PutRequest::default() }
}

async fn value(client: &Client) -> bytes::Bytes {
    let read = RangeRequest { key: "key".into(), ..RangeRequest::default() };
    client.range(read).await.expect("a read needs no disk").kvs.remove(0).value
}
