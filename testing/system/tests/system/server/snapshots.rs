//! Snapshots saved from a running member have etcd's format: etcd's tools read them, and etcd starts from them.

use std::path::{Path, PathBuf};
use std::process::Command;

use retcd_testkit::{
    CLUSTER_TIMEOUT, Member, Process, Server, Tool, binary, etcdctl_34, real_etcd, server_binary,
};
use serde_json::Value;
use tempfile::TempDir;

/// The size of a key and of a value that need more than one page.
const LARGE_BYTES: usize = 20_000;

#[test]
fn a_saved_snapshot_is_complete_and_has_a_digest() {
    let member = Member::start(&server_binary(), &[]);
    let tool = Tool::new(&binary("etcdctl"), &member.endpoint());
    fill(&tool);
    let dir = TempDir::new().unwrap();
    let file = save(&tool, dir.path());
    assert_eq!(file.metadata().unwrap().len() % 512, 32, "pages, followed by a SHA-256 digest");
    let names: Vec<_> = dir.path().read_dir().unwrap().map(|entry| entry.unwrap().path()).collect();
    assert_eq!(names, [file], "no temporary file is left");
}

#[test]
fn etcd_starts_from_a_snapshot_saved_by_our_etcdctl() {
    test_snapshot_saved_by(Some(binary("etcdctl")));
}

#[test]
fn etcd_starts_from_a_snapshot_saved_by_etcdctl_3_4() {
    test_snapshot_saved_by(etcdctl_34());
}

#[test]
fn etcd_starts_from_a_snapshot_saved_by_its_own_etcdctl() {
    test_snapshot_saved_by(real_etcd().map(|dir| dir.join("etcdctl")));
}

fn test_snapshot_saved_by(etcdctl: Option<PathBuf>) {
    let Some(etcd) = real_etcd() else { return };
    let Some(etcdctl) = etcdctl else { return };
    let member = Member::start(&server_binary(), &[]);
    let ours = Tool::new(&binary("etcdctl"), &member.endpoint());
    let lease = fill(&ours);
    let before = all_keys(&ours);
    let dir = TempDir::new().unwrap();
    let file = save(&Tool::new(&etcdctl, &member.endpoint()), dir.path());
    ours.expect(&["put", "later", "than the snapshot"]);

    let etcdutl = etcd.join("etcdutl");
    let args = ["snapshot", "status", "-w", "json"];
    let status = run(Command::new(&etcdutl).args(args).arg(&file));
    let status: Value = serde_json::from_slice(&status).unwrap();
    assert_eq!(status["revision"], before["header"]["revision"]);
    assert_eq!(status["totalSize"], file.metadata().unwrap().len() - 32);

    let restored = start_restored(&etcd, &file, dir.path());
    let tool = Tool::new(&etcd.join("etcdctl"), &restored.endpoint());
    let after = all_keys(&tool);
    assert_eq!(after["kvs"], before["kvs"]);
    assert_eq!(after["count"], before["count"]);
    assert_eq!(after["header"]["revision"], before["header"]["revision"]);
    let first = tool.expect(&["get", "overwritten", "--rev=2", "--print-value-only"]);
    assert_eq!(first, "first\n");
    assert_eq!(tool.expect(&["get", "deleted", "--rev=4"]), "deleted\nx\n");
    assert_eq!(tool.expect(&["get", "deleted"]), "");
    let lease = tool.expect(&["lease", "timetolive", &lease, "--keys"]);
    assert!(lease.contains("attached keys([leased])"), "{lease}");
    assert_eq!(tool.expect(&["put", "after", "the restore"]), "OK\n");
}

/// Writes, overwrites and deletes keys, small and large ones, at revisions 2 to 8. Returns the id of a lease.
fn fill(tool: &Tool) -> String {
    for (key, value) in [("overwritten", "first"), ("overwritten", "second"), ("deleted", "x")] {
        tool.expect(&["put", key, value]);
    }
    tool.expect(&["del", "deleted"]);
    let granted = tool.expect(&["lease", "grant", "6000"]);
    let lease = granted.split(' ').nth(1).expect("lease <id> granted with TTL(6000s)").to_owned();
    tool.expect(&["put", "leased", "value", &format!("--lease={lease}")]);
    tool.expect(&["put", &"k".repeat(LARGE_BYTES), &"v".repeat(LARGE_BYTES)]);
    let put = |number| format!("put batch/{number} {}\n", "v".repeat(500));
    let puts: String = (0..100).map(put).collect();
    let txn = tool.run_with_input(&["txn"], format!("\n{puts}\n\n").as_bytes());
    assert_eq!(txn.code, 0, "{}", String::from_utf8_lossy(&txn.stderr));
    lease
}

/// All current keys, as JSON.
fn all_keys(tool: &Tool) -> Value {
    serde_json::from_str(&tool.expect(&["get", "", "--prefix", "-w", "json"])).unwrap()
}

fn save(tool: &Tool, dir: &Path) -> PathBuf {
    let file = dir.join("snapshot.db");
    tool.expect(&["snapshot", "save", file.to_str().unwrap()]);
    file
}

fn run(command: &mut Command) -> Vec<u8> {
    let mut process = Process::spawn(command);
    let status = process.wait(CLUSTER_TIMEOUT);
    assert!(status.success(), "{command:?}: {}", String::from_utf8_lossy(&process.stderr()));
    process.stdout()
}

/// An etcd that was started from a restored snapshot.
fn start_restored(etcd: &Path, snapshot: &Path, dir: &Path) -> Member {
    let server = Server::new("m1").with_data_dir(&dir.join("restored"));
    let mut restore = Command::new(etcd.join("etcdutl"));
    restore.args(["snapshot", "restore"]).arg(snapshot);
    restore.args(["--name", "m1", "--data-dir"]).arg(&server.flags.data_dir);
    restore.args(["--initial-cluster", &server.flags.cluster_entry()]);
    run(restore.args(["--initial-advertise-peer-urls", &server.peer.url()]));
    Member::start_as(server, &etcd.join("etcd"), &[])
}
