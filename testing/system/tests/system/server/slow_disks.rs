//! What a majority has synced is answered, although the disk of the member that was asked has not done its part.

use std::time::Duration;

use retcd_api::etcdserverpb::kv_client::KvClient;
use retcd_api::etcdserverpb::{PutRequest, RangeRequest};
use retcd_client::Client;
use retcd_testkit::{Cluster, LeaseKeeper, MemberPlan, Plan, TIMEOUT, hanging_disk, skip};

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

/// The disk is that of member 0.
pub(crate) fn answers_while_its_disk_hangs(leader: usize, environment: &[(&str, String)]) {
    if !is_ours() {
        return skip("members of etcd wait for their own disk");
    }
    hanging_disk(|disk| {
        let elsewhere = |slot: usize| disk.elsewhere().join(slot.to_string()).display().to_string();
        let member = |slot| match slot {
            0 => MemberPlan::new(),
            slot => MemberPlan::new().with_args(&["--data-dir", &elsewhere(slot)]),
        };
        // After that long a leader would give way.
        let plan =
            Plan::of((0..3).map(member).collect()).with_args(&["--election-timeout", "5000"]);
        let test = async {
            let mut cluster = Cluster::start(plan.with_environment(environment)).await;
            let client = |cluster: &Cluster, slot| {
                Client::builder([cluster.endpoint(slot)]).build().unwrap().with_timeout(TIMEOUT)
            };
            let first = cluster.leader().await;
            client(&cluster, first).move_leader(cluster.id(leader)).await.unwrap();
            assert_eq!(cluster.leader().await, leader);
            let client = client(&cluster, 0);
            // A member offloads no write before its 16th sync.
            for _ in 0..20 {
                client.put(put(0)).await.unwrap();
            }

            let hang = disk.hang();
            for number in 1..=10 {
                client.put(put(number)).await.expect("a put needs only a majority");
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

fn put(number: usize) -> PutRequest {
    PutRequest { key: "key".into(), value: number.to_string().into(), ..PutRequest::default() }
}

async fn value(client: &Client) -> bytes::Bytes {
    let read = RangeRequest { key: "key".into(), ..RangeRequest::default() };
    client.range(read).await.expect("a read needs no disk").kvs.remove(0).value
}
