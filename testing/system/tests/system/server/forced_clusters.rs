//! `--force-new-cluster` and `snapshot restore` drop no write silently, and repeat no revision.

use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use prost::Message;
use retcd_api::HISTORY_SERVICE;
use retcd_api::etcdserverpb::InternalRaftRequest;
use retcd_api::health::HealthCheckRequest;
use retcd_api::health::health_check_response::ServingStatus;
use retcd_api::health::health_client::HealthClient;
use retcd_api::raftpb::Entry;
use retcd_api::walpb::Snapshot;
use retcd_client::concurrency::{Mutex, Session};
use retcd_client::{Get, Put};
use retcd_storage::fs::RealFs;
use retcd_storage::wal::{self, EntryRef, Wal};
use retcd_testkit::fixture::{client_of, etcdctl_of};
use retcd_testkit::{CLUSTER_TIMEOUT, Cluster, MemberPlan, Plan, binary, real_etcd};
use tempfile::TempDir;

use crate::fixture::{revision, stdout_of};

fn forced() -> MemberPlan {
    MemberPlan::new().with_args(&["--force-new-cluster"])
}

async fn force(cluster: &mut Cluster, slot: usize) {
    cluster.start_again_with(slot, forced());
    cluster.serving(slot).await;
}

fn expect_refusal(cluster: &mut Cluster, slot: usize, reason: &str) {
    cluster.start_again_with(slot, forced());
    cluster.process(slot).expect(reason, CLUSTER_TIMEOUT);
    assert!(!cluster.process(slot).wait(CLUSTER_TIMEOUT).success());
    cluster.kill(slot);
}

fn confirm(cluster: &Cluster, slot: usize) {
    std::fs::write(cluster.data_dir(slot).join("member/confirm-force"), "").unwrap();
}

async fn put(cluster: &Cluster, slot: usize, key: &str) -> i64 {
    revision(client_of(cluster, slot).put(Put::new(key, "")).await.unwrap().header)
}

async fn has(cluster: &Cluster, slot: usize, key: &str) -> bool {
    client_of(cluster, slot).range(Get::key(key)).await.unwrap().count == 1
}

/// Appends a put that is not known to be committed.
fn append_put(data_dir: &Path, key: &'static str) {
    let put = Some(crate::fixture::put(key, ""));
    append(data_dir, InternalRaftRequest { put, ..Default::default() }.encode_to_vec());
}

fn append(data_dir: &Path, data: Vec<u8>) {
    let (dir, options) = (data_dir.join("member/wal"), wal::Options::default());
    let (mut wal, log) = Wal::open(Arc::new(RealFs), &dir, &Snapshot::default(), options).unwrap();
    let last = log.entries.last().unwrap();
    let entry =
        Entry { term: last.term, index: last.index + 1, data: data.into(), ..Entry::default() };
    wal.append(None, [EntryRef::from(&entry)].into_iter()).unwrap();
    wal.flush(true).unwrap();
}

/// Truncates the log after its last record, as an interrupted copy may.
fn cut_log(data_dir: &Path) {
    let segment = data_dir.join("member/wal/0000000000000000-0000000000000000.wal");
    let bytes = std::fs::read(&segment).unwrap();
    let end = (bytes.iter().rposition(|byte| *byte != 0).unwrap() + 1).next_multiple_of(8);
    std::fs::write(&segment, &bytes[..end]).unwrap();
}

#[tokio::test]
async fn a_forced_member_keeps_its_whole_log_and_repeats_no_revision() {
    let mut cluster = Cluster::start(Plan::new(3)).await;
    let old = put(&cluster, 0, "old").await;
    cluster.stop(0).await;
    cluster.leader().await;
    put(&cluster, 1, "lost").await;
    let seen = put(&cluster, 1, "lost").await;
    (1..3).for_each(|slot| cluster.kill(slot));
    append_put(&cluster.data_dir(0), "logged");
    force(&mut cluster, 0).await;
    assert!(has(&cluster, 0, "logged").await);
    let first = put(&cluster, 0, "new").await;
    assert!(first > seen, "{first} after {seen}");
    let past = client_of(&cluster, 0).range(Get::key("old").at(old)).await;
    assert!(past.unwrap_err().to_string().contains("compacted"));

    // Each start with the flag may be one on an old copy. Later members get the new revisions.
    cluster.kill(0);
    force(&mut cluster, 0).await;
    let second = put(&cluster, 0, "new").await;
    assert!(second > first + 100, "{second} after {first}");
    (1..3).for_each(|slot| cluster.forget(slot));
    let plan = real_etcd().map_or_else(MemberPlan::new, |dir| MemberPlan::of(&dir.join("etcd")));
    let added = cluster.add(plan, false).await;
    assert_eq!(put(&cluster, added, "new").await, second + 1);
}

#[tokio::test]
async fn the_flag_is_refused_while_a_quorum_answers() {
    let mut cluster = Cluster::start(Plan::new(3)).await;
    cluster.stop(0).await;
    cluster.leader().await;
    put(&cluster, 1, "later").await;
    confirm(&cluster, 0);
    expect_refusal(&mut cluster, 0, "the cluster has a quorum");
    assert!(!cluster.data_dir(0).join("member/confirm-force").exists());
    // The refused member counts.
    cluster.kill(2);
    expect_refusal(&mut cluster, 0, "the cluster has a quorum");
    cluster.start_again_with(0, MemberPlan::new());
    cluster.leader().await;
    assert!(has(&cluster, 0, "later").await);
}

#[tokio::test]
async fn a_forced_member_that_has_grown_needs_a_confirmation() {
    let mut cluster = Cluster::start(Plan::new(1)).await;
    cluster.stop(0).await;
    force(&mut cluster, 0).await;
    assert!(put(&cluster, 0, "key").await > 1_000_000_000, "the directory may be an old copy");
    let added = cluster.add(MemberPlan::new(), false).await;
    cluster.stop(0).await;
    confirm(&cluster, 0);
    cluster.start_again_with(0, MemberPlan::new());
    cluster.serving(0).await;
    for slot in [0, added] {
        cluster.kill(slot);
    }
    expect_refusal(&mut cluster, 0, "member/confirm-force");
    confirm(&cluster, 0);
    force(&mut cluster, 0).await;
    put(&cluster, 0, "alone").await;
}

#[tokio::test]
async fn a_cluster_that_was_bootstrapped_with_the_flag_is_not_split_by_a_restart() {
    let mut cluster = Cluster::start(Plan::of(vec![forced(); 2])).await;
    (0..2).for_each(|slot| cluster.kill(slot));
    expect_refusal(&mut cluster, 0, "member/confirm-force");
}

#[tokio::test]
async fn a_log_that_is_cut_off_is_forced_only_after_a_confirmation() {
    let mut cluster = Cluster::start(Plan::new(1)).await;
    let seen = put(&cluster, 0, "key").await;
    cluster.stop(0).await;
    cut_log(&cluster.data_dir(0));
    (0..2).for_each(|_| expect_refusal(&mut cluster, 0, "the WAL is cut off"));
    confirm(&cluster, 0);
    force(&mut cluster, 0).await;
    assert!(put(&cluster, 0, "key").await > seen + 1_000_000_000);
}

#[tokio::test]
async fn a_restore_from_a_database_file_replays_the_wal_or_refuses() {
    let mut cluster = Cluster::start(Plan::new(1)).await;
    put(&cluster, 0, "stored").await;
    cluster.stop(0).await;
    let (root, new) = (TempDir::new().unwrap(), cluster.data_dir(0));
    let old = root.path().join("old");
    std::fs::rename(&new, &old).unwrap();
    append_put(&old, "logged");
    let own = format!("{}={}", cluster.name(0), cluster.peer_url(0));
    let flags = [
        format!("--name={}", cluster.name(0)),
        format!("--initial-advertise-peer-urls={}", cluster.peer_url(0)),
    ];
    let restore = |member: &str, members: &str| {
        let mut command = Command::new(binary("etcdutl"));
        command.args(["snapshot", "restore", "--skip-hash-check", "--initial-cluster", members]);
        command.arg(old.join(member).join("snap/db")).args(&flags).arg("--data-dir").arg(&new);
        let output = command.output().unwrap();
        if output.status.success() {
            Ok(())
        } else {
            Err(String::from_utf8(output.stderr).unwrap())
        }
    };
    let expect_refused = |member, members: &str, reason| {
        let error = restore(member, members).unwrap_err();
        assert!(error.contains(reason) && error.contains("etcdutl recover"), "{error}");
    };
    expect_refused("member", &format!("{own},other=http://a:1"), "another state");
    restore("member", &own).unwrap();
    cluster.start_again(0);
    cluster.serving(0).await;
    assert!(has(&cluster, 0, "stored").await && has(&cluster, 0, "logged").await);

    cluster.kill(0);
    std::fs::remove_dir_all(&new).unwrap();
    cut_log(&old);
    expect_refused("member", &own, "may be lost");
    std::fs::rename(old.join("member"), old.join("copy")).unwrap();
    expect_refused("copy", &own, "not named `member`");
}

#[tokio::test]
async fn an_election_after_the_last_commit_does_not_prevent_a_restore_to_several_members() {
    let mut cluster = Cluster::start(Plan::new(1)).await;
    cluster.stop(0).await;
    append(&cluster.data_dir(0), Vec::new());
    let (mut restore, new) = (Command::new(binary("etcdutl")), TempDir::new().unwrap());
    restore.args(["snapshot", "restore", "--skip-hash-check"]).current_dir(&new);
    restore.arg("--initial-cluster=default=http://localhost:2380,other=http://a:1");
    stdout_of(restore.arg(cluster.data_dir(0).join("member/snap/db")));
}

/// The second restore raises the revision by little, because the clock has hardly advanced.
#[tokio::test]
async fn a_restore_with_the_same_cluster_id_ends_the_session_whose_lock_it_has_lost() {
    let mut cluster = Cluster::start(Plan::new(1)).await;
    let (client, dir) = (client_of(&cluster, 0), TempDir::new().unwrap());
    let id = cluster.status(0).await.unwrap().header.unwrap().cluster_id;
    for lock in ["first", "second"] {
        let session = Session::with_ttl(&client, 3 * CLUSTER_TIMEOUT).await.unwrap();
        let file = dir.path().join(lock).display().to_string();
        etcdctl_of(&cluster, 0).expect(&["snapshot", "save", &file]);
        let _held = Mutex::new(&session, lock).lock().await.unwrap();
        cluster.kill(0);
        let flags = cluster.flags(0);
        std::fs::remove_dir_all(&flags.data_dir).unwrap();
        let mut restore = Command::new(binary("etcdutl"));
        restore.args(["snapshot", "restore", &file, "--name", &flags.name]);
        restore.args(["--initial-cluster", &flags.cluster_entry()]);
        restore.args(["--initial-advertise-peer-urls", &flags.advertised_peer_url]);
        assert!(restore.arg("--data-dir").arg(&flags.data_dir).output().unwrap().status.success());
        cluster.start_again(0);
        cluster.serving(0).await;
        assert_eq!(cluster.status(0).await.unwrap().header.unwrap().cluster_id, id);
        tokio::time::timeout(CLUSTER_TIMEOUT, session.done()).await.expect(lock);
    }
}

#[tokio::test]
async fn a_member_knows_which_revisions_a_forced_start_has_left_behind() {
    let mut cluster = Cluster::start(Plan::new(1)).await;
    let before = put(&cluster, 0, "key").await;
    cluster.stop(0).await;
    force(&mut cluster, 0).await;
    let after = put(&cluster, 0, "key").await;
    cluster.stop(0).await;
    cluster.start_again_with(0, MemberPlan::new());
    cluster.serving(0).await;
    for (seen, status) in [(before, ServingStatus::NotServing), (after - 1, ServingStatus::Serving)]
    {
        let request = HealthCheckRequest { service: format!("{HISTORY_SERVICE}{seen}") };
        let answer = HealthClient::new(cluster.channel(0)).check(request).await.unwrap();
        assert_eq!(answer.into_inner().status(), status, "{seen}");
    }
    let unknown = HealthCheckRequest { service: format!("{HISTORY_SERVICE}{}", after + 1) };
    assert!(HealthClient::new(cluster.channel(0)).check(unknown).await.is_err());
}
