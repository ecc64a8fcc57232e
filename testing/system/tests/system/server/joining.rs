//! Machines that join by themselves, take the place of members that are gone, and get the leadership that they ask for.

use retcd_api::etcdserverpb::alarm_request::AlarmAction;
use retcd_api::etcdserverpb::maintenance_client::MaintenanceClient;
use retcd_api::etcdserverpb::{AlarmRequest, AlarmType};
use retcd_client::Get;
use retcd_testkit::fixture::{client_of, etcdctl_of};
use retcd_testkit::{
    CLUSTER_TIMEOUT, Cluster, MemberPlan, Plan, Server, TIMEOUT, http, server_binary,
};

use crate::fixture::put;

const QUICK: &[&str] = &["--heartbeat-interval=50", "--election-timeout=500"];

async fn has_key(cluster: &Cluster, slot: usize) -> bool {
    client_of(cluster, slot).range(Get::key("key")).await.unwrap().count == 1
}

/// The names of the voters, sorted.
async fn voters(cluster: &Cluster, slot: usize) -> Vec<String> {
    let members = cluster.members(slot).await.expect("the cluster serves");
    let mut names: Vec<_> =
        members.into_iter().filter(|it| !it.is_learner).map(|it| it.name).collect();
    names.sort();
    names
}

/// The member that is down has the data.
#[tokio::test]
async fn empty_machines_found_no_cluster_while_one_address_is_silent() {
    let mut cluster = Cluster::start(Plan::new(3).with_join()).await;
    cluster.kill(2);
    lose_two_disks(&mut cluster);
    for slot in [0, 1] {
        cluster.process(slot).expect("a new cluster is bootstrapped only when", CLUSTER_TIMEOUT);
        assert!(!cluster.data_dir(slot).join("member/wal").exists());
    }

    let status = etcdctl_of(&cluster, 0).expect(&["endpoint", "status", "--command-timeout=20s"]);
    assert!(status.contains("waiting for a member of the cluster"), "{status}");
    assert_eq!(http::get(&cluster.endpoint(0), "/livez").body, "ok\n");
    assert!(http::get(&cluster.endpoint(0), "/readyz").body.contains("waiting for a member"));
    assert!(client_of(&cluster, 0).put(put("key", "value")).await.is_err());
}

/// `--join` names only the two hosts that lose their disks.
#[tokio::test]
async fn empty_hosts_return_to_the_members_that_call_them() {
    let mut cluster = Cluster::start(Plan::new(2).with_join()).await;
    for _ in 0..3 {
        let slot = cluster.join(MemberPlan::new());
        cluster.joined(slot).await;
    }
    client_of(&cluster, 2).put(put("key", "value")).await.unwrap();
    lose_two_disks(&mut cluster);
    for slot in [0, 1] {
        cluster.joined(slot).await;
        assert!(has_key(&cluster, slot).await);
    }
}

#[tokio::test]
async fn empty_hosts_remember_their_cluster_after_a_restart() {
    let mut cluster = Cluster::start(Plan::new(2).with_join()).await;
    let last = cluster.join(MemberPlan::new());
    cluster.joined(last).await;
    lose_two_disks(&mut cluster);
    cluster.process(0).expect("waits until the others can add it", CLUSTER_TIMEOUT);
    for slot in [last, 0, 1] {
        cluster.kill(slot);
    }
    for slot in [0, 1] {
        cluster.start_again(slot);
    }
    for slot in [0, 1] {
        cluster.process(slot).expect("the cluster that these hosts belonged to", CLUSTER_TIMEOUT);
    }
}

#[tokio::test]
async fn a_leftover_file_on_one_host_keeps_all_from_bootstrapping() {
    let mut cluster = Cluster::start(Plan::new(2).with_join()).await;
    for slot in [0, 1] {
        cluster.destroy(slot);
    }
    let snapshots = cluster.data_dir(1).join("member/snap");
    std::fs::create_dir_all(&snapshots).unwrap();
    std::fs::write(snapshots.join("0000000000000002-0000000000000009.snap"), "old").unwrap();
    for slot in [0, 1] {
        cluster.start_again(slot);
    }
    for slot in [0, 1] {
        cluster.process(slot).expect("the cluster that these hosts belonged to", CLUSTER_TIMEOUT);
        assert!(!cluster.data_dir(slot).join("member/wal").exists());
    }
}

#[tokio::test]
async fn a_host_waits_while_its_addresses_lead_to_two_clusters() {
    let mut cluster = Cluster::start(Plan::new(1)).await;
    let mut other = Cluster::start(Plan::new(1)).await;
    let join = format!("--join={},{}", cluster.peer_url(0), other.peer_url(0));
    let slot = cluster.join(MemberPlan::new().with_args(&[&join]));
    cluster.process(slot).expect("members of different clusters answer", CLUSTER_TIMEOUT);
    assert_eq!(other.members(0).await.unwrap().len(), 1);
    other.kill(0);
    cluster.joined(slot).await;
}

#[tokio::test]
async fn a_pinned_host_joins_only_its_cluster_and_bootstraps_none() {
    let mut cluster = Cluster::start(Plan::new(1)).await;
    let other = Cluster::start(Plan::new(1)).await;
    let id = cluster.status(0).await.unwrap().header.unwrap().cluster_id;
    let join = format!("--join={},{}", cluster.peer_url(0), other.peer_url(0));
    let slot = cluster.join(MemberPlan::new().with_args(&[&join, &format!("--cluster-id={id:x}")]));
    cluster.joined(slot).await;

    cluster.kill(0);
    cluster.kill(slot);
    let refusal = |data_dir: &std::path::Path, pin: &str| {
        let server = Server::new("default").with_data_dir(data_dir);
        let mut command = server.single_member(&server_binary());
        let output = command.args(["--cluster-id", pin]).output().unwrap();
        assert!(!output.status.success());
        String::from_utf8_lossy(&output.stderr).into_owned()
    };
    assert!(refusal(&cluster.data_dir(0), "abc").contains(&format!("belongs to cluster {id:x}")));
    assert!(
        refusal(tempfile::tempdir().unwrap().path(), "any").contains("forbids it to bootstrap")
    );
}

#[tokio::test]
async fn a_name_that_another_member_has_is_refused() {
    let mut cluster = Cluster::start(Plan::new(1)).await;
    let slot = cluster.join(MemberPlan::new().with_args(&["--name=m0"]));
    cluster.process(slot).expect("has this host's name", CLUSTER_TIMEOUT);
    assert!(!cluster.process(slot).wait(TIMEOUT).success());
    assert_eq!(cluster.members(0).await.unwrap().len(), 1);
}

#[tokio::test]
async fn a_host_that_waits_for_a_place_says_so_and_keeps_no_returning_member_out() {
    let member = MemberPlan::new().with_args(QUICK).with_args(&["--replace-after=1h"]);
    let mut cluster = Cluster::start(Plan::of(vec![member.clone(); 3]).with_join()).await;
    cluster.destroy(2);
    let slot = cluster.join(member);
    cluster.process(slot).expect("replaces it after --replace-after", CLUSTER_TIMEOUT);
    assert!(cluster.status(slot).await.unwrap().errors.concat().contains("--replace-after"));

    cluster.start_again(2);
    cluster.joined(2).await;
    assert_eq!(voters(&cluster, 2).await, ["m0", "m1", "m2", "m3"]);
    cluster
        .until("a status without errors", async |it| {
            it.status(slot).await.unwrap().errors.is_empty()
        })
        .await;
}

#[tokio::test]
async fn the_alarms_of_a_removed_member_end_and_no_others() {
    let plan = Plan::new(1).with_args(&["--auto-disarm-after=1s"]);
    let mut cluster = Cluster::start(plan).await;
    let slot = cluster.join(MemberPlan::new());
    cluster.joined(slot).await;
    let (removed, action) = (cluster.id(slot), AlarmAction::Activate.into());
    for (member_id, alarm) in
        [(removed, AlarmType::Nospace), (removed, AlarmType::Corrupt), (7, AlarmType::Nospace)]
    {
        let request = AlarmRequest { action, member_id, alarm: alarm.into() };
        MaintenanceClient::new(cluster.channel(0)).alarm(request).await.unwrap();
    }
    cluster.remove(slot).await;
    let is_left = async |it: &mut Cluster| {
        etcdctl_of(it, 0).expect(&["alarm", "list"]).trim() == "memberID:7 alarm:NOSPACE"
    };
    cluster.until("the end of its alarms", is_left).await;
}

#[tokio::test]
async fn an_observer_neither_disarms_an_alarm_nor_raises_one_for_its_quota() {
    let mut cluster = Cluster::start(Plan::new(1)).await;
    let action = AlarmAction::Activate.into();
    let corrupt = AlarmRequest { action, member_id: 0, alarm: AlarmType::Corrupt.into() };
    MaintenanceClient::new(cluster.channel(0)).alarm(corrupt).await.unwrap();
    let slot =
        cluster.join(MemberPlan::new().with_args(&["--observer", "--quota-backend-bytes=1"]));
    cluster.joined(slot).await;
    let etcdctl = etcdctl_of(&cluster, 0);
    assert!(etcdctl.expect(&["alarm", "list"]).contains("CORRUPT"));

    etcdctl.expect(&["alarm", "disarm"]);
    for slot in [0, slot, 0, slot] {
        client_of(&cluster, slot).put(put("key", "value")).await.unwrap();
    }
    assert_eq!(etcdctl.expect(&["alarm", "list"]), "");
}

#[tokio::test]
async fn a_learner_does_not_report_a_silent_leader() {
    let mut cluster = Cluster::start(Plan::new(1)).await;
    let learner = cluster.add(MemberPlan::new(), true).await;
    let has_leader =
        async |it: &mut Cluster| it.status(learner).await.is_ok_and(|it| it.leader != 0);
    cluster.until("the learner has a leader", has_leader).await;
    cluster.pause(0);
    cluster
        .until("the learner says that it waits", async |it| {
            let status = it.status(learner).await.unwrap();
            status.leader == 0 && status.errors.concat().contains("waits for contact with a leader")
        })
        .await;
    cluster.resume(0);
    cluster.until("the learner has a leader again", has_leader).await;
}

#[tokio::test]
async fn a_single_member_without_its_log_does_not_bootstrap() {
    let mut cluster = Cluster::start(Plan::new(1)).await;
    cluster.kill(0);
    let log = cluster.data_dir(0).join("member/wal");
    std::fs::remove_dir_all(&log).unwrap();
    cluster.start_again(0);
    cluster.process(0).expect("is missing, but the database", TIMEOUT);
    assert!(!cluster.process(0).wait(TIMEOUT).success());
    assert!(!log.exists());
}

#[tokio::test]
async fn a_cluster_with_authentication_and_no_certificates_asks_for_a_token() {
    let mut cluster = Cluster::start(Plan::new(1)).await;
    let etcdctl = etcdctl_of(&cluster, 0);
    etcdctl.expect(&["user", "add", "root:secret"]);
    etcdctl.expect(&["auth", "enable"]);
    assert_ne!(etcdctl.run(&["member", "token"]).code, 0);
    let add = ["member", "add", "far", "--observer", "--peer-urls=http://127.0.0.1:1"];
    assert_ne!(etcdctl.run(&add).code, 0);
    let root = etcdctl.with_env("ETCDCTL_USER", "root:secret");
    let token = root.expect(&["member", "token"]);
    let wrong = format!("--join-token={}x", token.trim());
    for (flags, error) in [(&[][..], "--join-token"), (&[wrong.as_str()], "token has expired")] {
        let slot = cluster.join(MemberPlan::new().with_args(flags));
        cluster.process(slot).expect(error, TIMEOUT);
        assert!(!cluster.process(slot).wait(TIMEOUT).success());
        cluster.forget(slot);
    }
    let slot = cluster.join(MemberPlan::new().with_args(&["--join-token", &token]));
    cluster.process(slot).expect("this member has caught up", CLUSTER_TIMEOUT);
    assert_eq!(root.expect(&["member", "list"]).matches(", false\n").count(), 2);
    let log = cluster.process(slot).stderr();
    assert!(!String::from_utf8_lossy(&log).contains(token.trim()));
}

#[tokio::test]
async fn a_token_is_not_called_expired_while_its_issuer_is_silent() {
    let mut cluster = Cluster::start(Plan::new(3)).await;
    let etcdctl = etcdctl_of(&cluster, 0);
    etcdctl.expect(&["user", "add", "root:secret"]);
    etcdctl.expect(&["auth", "enable"]);
    let token = etcdctl.with_env("ETCDCTL_USER", "root:secret").expect(&["member", "token"]);
    let plan = MemberPlan::new().with_args(&["--join-token", token.trim()]);
    cluster.pause(0);
    let slot = cluster.join(plan.clone());
    cluster.process(slot).expect("the member that made the token does not answer", CLUSTER_TIMEOUT);
    assert!(!cluster.process(slot).wait(TIMEOUT).success());
    cluster.forget(slot);

    let slot = cluster.join(plan);
    cluster.process(slot).expect("waiting for the cluster to admit this host", CLUSTER_TIMEOUT);
    cluster.resume(0);
    cluster.process(slot).expect("this member has caught up", CLUSTER_TIMEOUT);
}

#[tokio::test]
async fn a_newcomer_takes_the_place_of_a_member_that_is_gone_and_of_no_other() {
    let member = MemberPlan::new().with_args(QUICK).with_args(&["--replace-after=3s"]);
    let mut cluster = Cluster::start(Plan::of(vec![member.clone(); 3])).await;
    client_of(&cluster, 0).put(put("key", "value")).await.unwrap();
    cluster.destroy(1);
    cluster.forget(1);
    let slot = cluster.join(member.clone());
    cluster.joined(slot).await;
    assert_eq!(voters(&cluster, slot).await, ["m0", "m2", "m3"]);
    assert!(has_key(&cluster, slot).await);

    let slot = cluster.join(member);
    cluster.joined(slot).await;
    assert_eq!(voters(&cluster, slot).await, ["m0", "m2", "m3", "m4"]);
}

#[tokio::test]
async fn the_leadership_goes_to_the_member_with_the_highest_priority() {
    let member = |priority| MemberPlan::new().with_args(&["--leader-priority", priority]);
    let plan = Plan::of(vec![member("0"), member("2"), member("1")]).with_args(QUICK);
    let mut cluster = Cluster::start(plan).await;
    cluster.until("it leads", async |cluster| cluster.leader().await == 1).await;
    cluster.kill(1);
    cluster.until("the next one leads", async |cluster| cluster.leader().await == 2).await;
    cluster.start_again(1);
    cluster.until("it leads again", async |cluster| cluster.leader().await == 1).await;
}

/// Restarts the first two members without their data.
fn lose_two_disks(cluster: &mut Cluster) {
    cluster.destroy(0);
    cluster.destroy(1);
    cluster.start_again(0);
    cluster.start_again(1);
}
