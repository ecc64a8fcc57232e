//! Members of different histories refuse each other, and those of one history do not.

use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};

use retcd_api::etcdserverpb::kv_client::KvClient;
use retcd_api::etcdserverpb::{PutRequest, RangeRequest};
use retcd_testkit::{
    CLUSTER_TIMEOUT, Cluster, MemberPlan, Plan, binary, http, last_release, real_etcd,
    server_binary,
};
use tempfile::TempDir;

use crate::fixture::stdout_of;

async fn put(cluster: &mut Cluster, slot: usize, key: &'static str) {
    let put = PutRequest { key: key.into(), ..PutRequest::default() };
    let is_done =
        async |it: &mut Cluster| KvClient::new(it.channel(slot)).put(put.clone()).await.is_ok();
    cluster.until("the put succeeds", is_done).await;
}

async fn expect_keys(cluster: &mut Cluster, slot: usize, keys: &[&str]) {
    let all = RangeRequest { key: "\0".into(), range_end: "\0".into(), ..RangeRequest::default() };
    let has_answered = async |it: &mut Cluster| {
        let found = KvClient::new(it.channel(slot)).range(all.clone()).await;
        let found = found.map(|it| it.into_inner().kvs.into_iter().map(|kv| kv.key));
        found.map(|found| assert_eq!(found.collect::<Vec<_>>(), keys)).is_ok()
    };
    cluster.until("the member serves", has_answered).await;
}

fn expect_refused_start(cluster: &mut Cluster, slot: usize, reason: &str) {
    cluster.start_again(slot);
    cluster.process(slot).expect(reason, CLUSTER_TIMEOUT);
    assert!(!cluster.process(slot).wait(CLUSTER_TIMEOUT).success());
    cluster.kill(slot);
}

/// Restarts the members and writes to them, then rolls two of them back.
async fn roll_back_two(cluster: &mut Cluster) {
    let snapshots = TempDir::new().unwrap();
    let snapshot = |slot: usize| snapshots.path().join(slot.to_string());
    put(cluster, 0, "common").await;
    (0..3).for_each(|slot| cluster.kill(slot));
    for slot in 0..3 {
        stdout_of(Command::new("cp").arg("-R").arg(cluster.data_dir(slot)).arg(snapshot(slot)));
        cluster.start_again_as(slot, &server_binary());
    }
    put(cluster, 2, "discarded").await;
    cluster.stop(2).await;
    (0..2).for_each(|slot| cluster.kill(slot));
    for slot in 0..2 {
        std::fs::remove_dir_all(cluster.data_dir(slot)).unwrap();
        std::fs::rename(snapshot(slot), cluster.data_dir(slot)).unwrap();
        cluster.start_again(slot);
    }
    for slot in 0..2 {
        put(cluster, slot, "new").await;
    }
    expect_refused_start(cluster, 2, "another history than its cluster");
    expect_keys(cluster, 0, &["common", "new"]).await;
}

#[tokio::test]
async fn a_member_that_was_not_rolled_back_stops() {
    roll_back_two(&mut Cluster::start(Plan::new(3)).await).await;
}

#[tokio::test]
async fn a_cluster_of_the_last_release_is_upgraded_and_then_protected() {
    let Some(old) = last_release().map(|dir| dir.join("etcd")) else { return };
    let mut cluster = Cluster::start(Plan::three_of(&old)).await;
    for slot in 0..3 {
        cluster.stop(slot).await;
        cluster.start_again_as(slot, &server_binary());
        put(&mut cluster, slot, "common").await;
    }
    roll_back_two(&mut cluster).await;
}

#[tokio::test]
async fn members_that_have_run_the_last_release_meanwhile_stay_in_their_history() {
    let Some(old) = last_release().map(|dir| dir.join("etcd")) else { return };
    let mut cluster = Cluster::start(Plan::new(3)).await;
    cluster.stop(2).await;
    for program in [old, server_binary()] {
        for slot in 0..2 {
            cluster.stop(slot).await;
            cluster.start_again_as(slot, &program);
            put(&mut cluster, slot, "key").await;
        }
    }
    cluster.start_again(2);
    expect_keys(&mut cluster, 2, &["key"]).await;
}

fn recover_alone(cluster: &Cluster, slot: usize, from: &Path, flags: &[&str]) {
    let mut command = Command::new(binary("etcdutl"));
    command.arg("recover").arg(from).args(["--name", cluster.name(slot)]).args(flags);
    stdout_of(command.arg("--data-dir").arg(cluster.data_dir(slot)));
}

#[tokio::test]
async fn the_replaced_cluster_is_fenced_durably_and_only_on_request() {
    let mut cluster = Cluster::start(Plan::new(3)).await;
    let dir = TempDir::new().unwrap();
    let old = dir.path().join("old");
    cluster.stop(0).await;
    std::fs::rename(cluster.data_dir(0), &old).unwrap();
    recover_alone(&cluster, 0, &old, &[]);
    cluster.start_again(0);
    cluster.process(1).expect("cluster ID mismatch", CLUSTER_TIMEOUT);
    put(&mut cluster, 1, "old").await;

    (0..3).for_each(|slot| cluster.kill(slot));
    std::fs::remove_dir_all(cluster.data_dir(0)).unwrap();
    recover_alone(&cluster, 0, &old, &["--fence"]);
    cluster.start_again(0);
    expect_refused_start(&mut cluster, 1, "this member is fenced");
    put(&mut cluster, 0, "new").await;
    cluster.kill(0);
    expect_refused_start(&mut cluster, 1, "this member is fenced");

    let wal = cluster.data_dir(0).join("member/wal");
    std::fs::remove_dir_all(&wal).unwrap();
    std::fs::rename(old.join("member/wal"), wal).unwrap();
    expect_refused_start(&mut cluster, 0, "another history than the database");
}

const SECOND_BOOTSTRAP: &str = "whose ID also has another history";

/// A cluster that has grown from its first member, as with kubeadm. That member has lost its disk
/// and has bootstrapped again, while the other one is down.
async fn bootstrapped_again(program: &Path) -> Cluster {
    let mut cluster = Cluster::start(Plan::of(vec![MemberPlan::of(program)])).await;
    cluster.add(MemberPlan::of(program), false).await;
    put(&mut cluster, 1, "old").await;
    (0..2).for_each(|slot| cluster.kill(slot));
    std::fs::remove_dir_all(cluster.data_dir(0)).unwrap();
    cluster.start_again_as(0, &server_binary());
    put(&mut cluster, 0, "new").await;
    cluster
}

#[tokio::test]
async fn a_first_member_that_has_bootstrapped_again_stops_for_good() {
    let etcd = real_etcd().map(|dir| dir.join("etcd"));
    for program in [Some(server_binary()), etcd].into_iter().flatten() {
        let mut cluster = bootstrapped_again(&program).await;
        cluster.restart(0).await;
        cluster.start_again(1);
        cluster.process(0).expect(SECOND_BOOTSTRAP, CLUSTER_TIMEOUT);
        assert!(!cluster.process(0).wait(CLUSTER_TIMEOUT).success());
        assert!(cluster.process(1).ended().is_none());
        (0..2).for_each(|slot| cluster.kill(slot));
        expect_refused_start(&mut cluster, 0, SECOND_BOOTSTRAP);

        std::fs::remove_file(cluster.data_dir(0).join("member/fenced-bootstrap")).unwrap();
        cluster.start_again(0);
        expect_keys(&mut cluster, 0, &["new"]).await;
    }
}

#[tokio::test]
async fn a_forgotten_member_stops_neither_an_established_nor_a_restored_cluster() {
    // The second time stamp is that of a clock that was years ahead.
    for (is_restored, stamp) in [(false, "0"), (false, "4000000000"), (true, "")] {
        let mut cluster = bootstrapped_again(&server_binary()).await;
        let (data, dir) = (cluster.data_dir(0), TempDir::new().unwrap());
        if is_restored {
            let file = dir.path().join("snapshot");
            let mut save = Command::new(binary("etcdctl"));
            stdout_of(
                save.args(["--endpoints", &cluster.endpoint(0), "snapshot", "save"]).arg(&file),
            );
            cluster.kill(0);
            std::fs::remove_dir_all(&data).unwrap();
            let mut restore = Command::new(binary("etcdutl"));
            restore.args(["snapshot", "restore"]).arg(&file).arg("--data-dir").arg(&data);
            restore.args(["--name", cluster.name(0)]);
            restore.args(["--initial-cluster", &cluster.flags(0).cluster_entry()]);
            stdout_of(restore.args(["--initial-advertise-peer-urls", &cluster.peer_url(0)]));
        } else {
            cluster.stop(0).await;
            std::fs::write(data.join("member/bootstrapped"), stamp).unwrap();
        }
        cluster.start_again(0);
        cluster.start_again(1);
        for _ in 0..3 {
            cluster.process(0).expect("history mismatch", CLUSTER_TIMEOUT);
        }
        expect_keys(&mut cluster, 0, &["new"]).await;
    }
}

#[tokio::test]
async fn a_majority_that_has_bootstrapped_again_stops_when_the_last_copy_returns() {
    let mut cluster = Cluster::start(Plan::new(3)).await;
    put(&mut cluster, 2, "old").await;
    cluster.stop(2).await;
    std::fs::write(cluster.data_dir(2).join("member/bootstrapped"), "0").unwrap();
    for slot in 0..2 {
        cluster.kill(slot);
        std::fs::remove_dir_all(cluster.data_dir(slot)).unwrap();
    }
    (0..2).for_each(|slot| cluster.start_again(slot));
    // The longer log is not the older one.
    for _ in 0..50 {
        put(&mut cluster, 0, "new").await;
    }
    expect_keys(&mut cluster, 1, &["new"]).await;
    cluster.start_again(2);
    for slot in 0..2 {
        cluster.process(slot).expect(SECOND_BOOTSTRAP, CLUSTER_TIMEOUT);
    }
}

#[tokio::test]
async fn only_a_certain_conflict_stops_a_new_member_and_never_an_arbiter() {
    let (full, arbiter) = (MemberPlan::new(), MemberPlan::new().with_args(&["--arbiter"]));
    let mut cluster = Cluster::start(Plan::of(vec![full.clone(), full, arbiter])).await;
    let cluster_id = cluster.status(0).await.unwrap().header.unwrap().cluster_id;
    let is_fenced_by = |slot: usize, dir: &str, origin: &str| {
        let caller = cluster.id(1);
        let headers = format!(
            "X-Etcd-Cluster-ID: {cluster_id:x}\r\nX-Server-From: {caller:x}\r\n\
             X-Server-Version: 3.7.0\r\nX-Min-Cluster-Version: 3.0.0\r\n\
             X-Retcd-History: {{{origin}\"marksAfter\":999,\"applied\":1000}}\r\n"
        );
        let path = format!("/raft/stream/message/{caller:x}");
        let request = http::Request { headers: &headers, ..http::Request::new("GET", &path) };
        // A member that exits sends no response.
        drop(request.open(cluster.peer_url(slot).trim_start_matches("http://")));
        cluster.data_dir(slot).join(dir).join("fenced-bootstrap").exists()
    };
    let other_origin = r#""id":1,"startRevision":7,"#;
    assert!(!is_fenced_by(2, "arbiter", other_origin));
    assert!(!is_fenced_by(0, "member", ""));
    assert!(is_fenced_by(0, "member", other_origin));
}

#[tokio::test]
async fn a_learner_that_calls_during_its_removal_does_not_stop_a_new_member() {
    let mut cluster = Cluster::start(Plan::new(1)).await;
    let (endpoint, peer_url) = (cluster.endpoint(0), cluster.peer_url(0));
    let learners = ["learner"; 30].map(retcd_testkit::Server::new);
    for url in learners.iter().map(|it| &it.flags.advertised_peer_url) {
        let addition = format!(r#"{{"peerURLs":["{url}"],"isLearner":true}}"#);
        let added = http::post(&endpoint, "/v3/cluster/member/add", &addition).json();
        assert!(added["member"].is_object(), "{added}");
        let number = |at| added.pointer(at).unwrap().as_str().unwrap().parse::<u64>().unwrap();
        let (cluster_id, id) = (number("/header/cluster_id"), number("/member/ID"));
        let headers = format!(
            "X-Etcd-Cluster-ID: {cluster_id:x}\r\nX-Server-From: {id:x}\r\n\
             X-Server-Version: 3.7.0\r\nX-Min-Cluster-Version: 3.0.0\r\n"
        );
        let path = format!("/raft/stream/message/{id:x}");
        let call = http::Request { headers: &headers, ..http::Request::new("GET", &path) };
        let body = format!(r#"{{"ID":"{id}"}}"#);
        let removal = http::Request {
            body: &body,
            ..http::Request::new("POST", "/v3/cluster/member/remove")
        };
        let is_done = AtomicBool::new(false);
        let removed = std::thread::scope(|scope| {
            for _ in 0..2 {
                scope.spawn(|| {
                    while !is_done.load(Ordering::Relaxed) {
                        drop(call.open(peer_url.trim_start_matches("http://")));
                    }
                });
            }
            let removed = removal.send(&endpoint);
            is_done.store(true, Ordering::Relaxed);
            removed
        });
        assert!(!cluster.data_dir(0).join("member/fenced-bootstrap").exists());
        assert_eq!(removed.unwrap().status, 200);
    }
    put(&mut cluster, 0, "key").await;
}
