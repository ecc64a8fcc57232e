//! Migration of data directories: our server starts from a data directory of etcd, and `etcdutl export` converts it
//! back.
//!
//! After each step the hash of all keys, the keys with their revisions, the leases and the members are the same as
//! before.
//!
//! Needs etcd 3.7.4 and an older release.

use std::path::Path;
use std::process::Command;

use retcd_testkit::fixture::etcdctl_of;
use retcd_testkit::{
    Cluster, MemberPlan, Plan, Process, TIMEOUT, Tool, binary, older_etcd, real_etcd, server_binary,
};

#[tokio::test]
async fn data_of_an_older_etcd_migrates_to_our_server_and_back() {
    let Some(dir) = older_etcd() else { return };
    migrate_and_export(&dir.join("etcd"), "3.5").await;
}

#[tokio::test]
async fn data_of_etcd_3_7_migrates_to_our_server_and_back() {
    let Some(etcd) = real_etcd().map(|dir| dir.join("etcd")) else { return };
    migrate_and_export(&etcd, "3.7").await;
}

async fn migrate_and_export(etcd: &Path, minor: &str) {
    let mut cluster = Cluster::start(Plan::of(vec![MemberPlan::of(etcd)])).await;
    let tool = etcdctl_of(&cluster, 0);
    fill(&tool);
    let before = state(&tool);
    cluster.kill(0);

    cluster.start_again_as(0, &server_binary());
    cluster.serving(0).await;
    assert_eq!(state(&tool), before, "the state is that of etcd");
    let snap = cluster.data_dir(0).join("member/snap");
    assert!(snap.join("db.bbolt").exists(), "the database of etcd is kept");
    tool.expect(&["put", "migrated", "1"]);
    cluster.kill(0);
    cluster.start_again(0);
    cluster.serving(0).await;
    tool.expect(&["del", "k5"]);
    let before = state(&tool);
    cluster.kill(0);
    // An export after a kill also needs entries from the log, which only etcd 3.7 can read. Older versions need a clean
    // stop.
    if minor != "3.7" {
        cluster.start_again(0);
        cluster.serving(0).await;
        cluster.stop(0).await;
    }

    export(&cluster, 0, minor);
    cluster.start_again_as(0, etcd);
    cluster.serving(0).await;
    assert_eq!(state(&tool), before, "the state is that of our server");
    tool.expect(&["put", "exported", "1"]);
}

/// From 3.8 on, etcd writes none.
#[tokio::test]
async fn data_without_snap_files_is_enough() {
    let Some(etcd) = real_etcd().map(|dir| dir.join("etcd")) else { return };
    let member = MemberPlan::of(&etcd).with_args(&["--snapshot-count=10"]);
    let mut cluster = Cluster::start(Plan::of(vec![member])).await;
    let tool = etcdctl_of(&cluster, 0);
    fill(&tool);
    let before = state(&tool);
    cluster.stop(0).await;
    let mut removed = 0;
    for file in std::fs::read_dir(cluster.data_dir(0).join("member/snap")).expect("a folder") {
        let file = file.expect("a file").path();
        if file.extension().is_some_and(|extension| extension == "snap") {
            std::fs::remove_file(file).expect("the member is stopped");
            removed += 1;
        }
    }
    assert!(removed > 0, "etcd has written some");
    cluster.start_again_as(0, &server_binary());
    cluster.serving(0).await;
    assert_eq!(state(&tool), before);
}

/// Writes keys with a history and a lease, and compacts.
fn fill(tool: &Tool) {
    for number in 0..300 {
        tool.expect(&["put", &format!("k{}", number % 50), &format!("value {number}")]);
    }
    let lease = tool.expect(&["lease", "grant", "3600"]);
    let lease = lease.split_whitespace().nth(1).unwrap();
    tool.expect(&["put", "--lease", lease, "leased", "x"]);
    tool.expect(&["del", "k7"]);
    tool.expect(&["compact", "200"]);
}

/// The data that a migration must not change: hash, keys, leases and members.
fn state(tool: &Tool) -> [String; 4] {
    let keys = tool.expect(&["get", "", "--prefix", "-w", "json"]);
    let keys = keys.split_once("\"kvs\"").expect("there are keys").1.to_owned();
    let members = tool.expect(&["member", "list"]);
    [hash(tool), keys, tool.expect(&["lease", "list"]), members]
}

/// The hash of all keys, without its revision, which old releases do not return.
fn hash(tool: &Tool) -> String {
    let line = tool.expect(&["endpoint", "hashkv"]);
    line.split(", ").nth(1).expect("a hash follows the endpoint").to_owned()
}

/// Replaces a member's data directory by one that `etcdutl export` has made for etcd.
fn export(cluster: &Cluster, slot: usize, minor: &str) {
    let dir = cluster.data_dir(slot);
    let exported = dir.with_file_name("for-etcd");
    let mut command = Command::new(binary("etcdutl"));
    command.arg("export").arg("--data-dir").arg(&dir).arg("--output-dir").arg(&exported);
    command.args(["--target-version", minor]);
    let mut process = Process::spawn(&mut command);
    let status = process.wait(TIMEOUT);
    assert!(status.success(), "{}", String::from_utf8_lossy(&process.stderr()));
    std::fs::remove_dir_all(&dir).unwrap();
    std::fs::rename(&exported, &dir).unwrap();
}
