//! A cluster that loses its disks comes back: from its backup, with every write that was acknowledged two seconds before, or from the
//! data directories that are left, with everything that they have.
//!
//! `DISASTERS` sets how often (2 when not given). `BACKUP_URL` sets another place than a directory: an S3 server on this machine, say.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use retcd_api::etcdserverpb::kv_client::KvClient;
use retcd_api::etcdserverpb::maintenance_client::MaintenanceClient;
use retcd_api::etcdserverpb::{MoveLeaderRequest, PutRequest, RangeRequest};
use retcd_testkit::fixture::client_of;
use retcd_testkit::wait::{ensure, until};
use retcd_testkit::{CLUSTER_TIMEOUT, Cluster, Load, MemberPlan, Plan, Workload, binary};
use serde_json::Value;
use tempfile::TempDir;

use super::corruption::{VALUE, change_value};
use crate::fixture::{put, setting, stdout_of};

/// Creates the data directory of each member again, by a command of `etcdutl`.
fn recreate(cluster: &Cluster, how: &[&str]) -> String {
    let members = cluster.slots();
    let initial_cluster: Vec<String> = members
        .iter()
        .map(|&slot| format!("{}={}", cluster.name(slot), cluster.peer_url(slot)))
        .collect();
    let mut outputs = String::new();
    for slot in members {
        let mut command = Command::new(binary("etcdutl"));
        command.args(how).args(["--name", cluster.name(slot)]);
        command.arg("--data-dir").arg(cluster.data_dir(slot));
        command.args(["--initial-cluster", &initial_cluster.join(",")]);
        command.args(["--initial-advertise-peer-urls", &cluster.peer_url(slot)]);
        // The checkers read the history from its beginning.
        command.args(["--bump-revision", "0"]);
        outputs += &stdout_of(&mut command);
    }
    outputs
}

/// A watcher would have seen what is lost.
fn load() -> Load {
    Load { watchers: 0, ..Load::default() }
}

/// Lets some time pass under load, and kills all members. Returns the time of the first kill.
async fn end_all(cluster: &mut Cluster, workload: &Workload, disaster: u64) -> Instant {
    workload.wait_for_writes(200).await;
    tokio::time::sleep(Duration::from_millis(2500 + disaster * 7919 % 2500)).await;
    let killed = Instant::now();
    for slot in cluster.slots() {
        cluster.kill(slot);
    }
    killed
}

async fn start_all(cluster: &mut Cluster) {
    for slot in cluster.slots() {
        cluster.start_again(slot);
    }
    cluster.leader().await;
}

async fn check(workload: Workload, cluster: &mut Cluster) {
    workload.wait_for_writes(50).await;
    let report = workload.finish(cluster).await;
    println!("{report:?}");
    assert_eq!(report.violations, [], "{report:?}");
    assert!(report.acknowledged_writes > 100, "{report:?}");
}

#[tokio::test]
async fn a_cluster_without_disks_comes_back_from_its_backup() {
    let dir = TempDir::new().unwrap();
    let location = std::env::var("BACKUP_URL")
        .unwrap_or_else(|_| dir.path().join("backup").to_str().unwrap().to_owned());
    let flags = ["--backup-url", &location, "--backup-copy-interval", "3s"];
    let mut cluster = Cluster::start(Plan::new(3).with_args(&flags)).await;
    let workload = Workload::start(&cluster, load());
    for disaster in 0..setting::<u64>("DISASTERS", 2) {
        let killed = end_all(&mut cluster, &workload, disaster).await;
        workload.may_have_lost(killed, Duration::from_secs(2));
        for slot in cluster.slots() {
            std::fs::remove_dir_all(cluster.data_dir(slot)).unwrap();
        }
        recreate(&cluster, &["restore", "--from", &location]);
        start_all(&mut cluster).await;
    }
    check(workload, &mut cluster).await;
}

/// What is left of a cluster of three.
#[derive(Debug, Clone, Copy)]
enum Left {
    Two,
    /// One of the two has no log, and the other one no database.
    TwoHalves,
    One,
}

fn flip_a_bit(path: &Path) {
    let mut bytes = std::fs::read(path).unwrap();
    // Behind the pages that name the file, or the records at the start of the log.
    let at = bytes.len() / 5;
    bytes[at] ^= 1;
    std::fs::write(path, bytes).unwrap();
}

#[tokio::test]
async fn a_cluster_without_a_majority_comes_back_from_the_disks_that_are_left() {
    let mut cluster = Cluster::start(Plan::new(3)).await;
    let workload = Workload::start(&cluster, load());
    let lefts = [Left::Two, Left::TwoHalves, Left::One];
    for disaster in 0..setting::<u64>("DISASTERS", 2).max(3) {
        let left = lefts[usize::try_from(disaster % 3).unwrap()];
        let killed = end_all(&mut cluster, &workload, disaster).await;
        let old = TempDir::new().unwrap();
        let mut dirs: Vec<PathBuf> = Vec::new();
        for (position, slot) in cluster.slots().into_iter().enumerate() {
            let dir = old.path().join(position.to_string());
            std::fs::rename(cluster.data_dir(slot), &dir).unwrap();
            dirs.push(dir);
        }
        dirs.rotate_left(usize::try_from(disaster % 2).unwrap());
        dirs.truncate(if matches!(left, Left::One) { 1 } else { 2 });
        if matches!(left, Left::TwoHalves) {
            std::fs::remove_dir_all(dirs[0].join("member/wal")).unwrap();
            flip_a_bit(&dirs[1].join("member/snap/db"));
        }
        let mut how = vec!["recover"];
        how.extend(dirs.iter().map(|dir| dir.to_str().unwrap()));
        let output = recreate(&cluster, &how);
        let is_whole = output.contains("nothing is missing that was acknowledged");
        assert_eq!(is_whole, matches!(left, Left::Two), "{output}");
        if !is_whole {
            // What only the others had.
            workload.may_have_lost(killed, Duration::from_secs(1));
        }
        start_all(&mut cluster).await;
    }
    check(workload, &mut cluster).await;
}

#[tokio::test]
async fn databases_with_different_keys_are_recovered_only_with_a_majority() {
    let mut cluster = Cluster::start(Plan::new(5)).await;
    // Member 0 stops before the disputed revision, and member 1 right after it.
    cluster.stop(0).await;
    cluster.leader().await;
    client_of(&cluster, 1).put(PutRequest { value: VALUE.into(), ..put("k", "") }).await.unwrap();
    cluster.stop(1).await;
    change_value(&cluster.data_dir(1).join("member/snap/db"));
    cluster.leader().await;
    client_of(&cluster, 2).put(put("later", "v")).await.unwrap();
    client_of(&cluster, 3).put(put("later", "v")).await.unwrap();
    for slot in 2..5 {
        cluster.stop(slot).await;
    }
    let recover = |slots: &[usize]| {
        let (new, mut command) = (TempDir::new().unwrap(), Command::new(binary("etcdutl")));
        command.arg("recover").args(slots.iter().map(|slot| cluster.data_dir(*slot)));
        let output = command.arg("--data-dir").arg(new.path().join("data")).output().unwrap();
        let named = format!("{} (at revision 2)", cluster.data_dir(1).display());
        (output.status.success(), String::from_utf8_lossy(&output.stderr).contains(&named))
    };
    assert_eq!(recover(&[0, 2, 3]), (true, false));
    assert_eq!(recover(&[1, 2, 3]), (true, true));
    assert_eq!(recover(&[1, 2]), (false, true));
    assert_eq!(recover(&[0, 1, 2]), (false, true));
}

/// The ends of what can be restored: the history and the last revision of each.
fn ends(location: &str, key: &[&str; 2]) -> Vec<(String, u64)> {
    let mut command = Command::new(binary("etcdutl"));
    command.args(["backup", "list", location, "-w", "json"]).args(key);
    let output = command.output().unwrap();
    // There is nothing before the first copy.
    let rows: Vec<Value> = serde_json::from_slice(&output.stdout).unwrap_or_default();
    let end = |row: &Value| {
        (row["cluster"].as_str().unwrap().to_owned(), row["to"]["revision"].as_u64().unwrap())
    };
    rows.iter().map(end).collect()
}

async fn expect_ends(location: &str, key: &[&str; 2], revisions: &[u64]) {
    until(CLUSTER_TIMEOUT, async || {
        let found = ends(location, key);
        let are_equal = found.iter().map(|(_, revision)| revision).eq(revisions);
        ensure(are_equal, &format!("{found:?} instead of {revisions:?}"))
    })
    .await;
}

#[tokio::test]
async fn a_backup_goes_on_after_a_restart_but_not_with_a_new_cluster() {
    let dir = TempDir::new().unwrap();
    let location = dir.path().join("backup").to_str().unwrap().to_owned();
    let key_file = dir.path().join("key").to_str().unwrap().to_owned();
    std::fs::write(&key_file, [7; 32]).unwrap();
    let key = ["--backup-key-file", &key_file];
    let plan = Plan::new(1).with_args(&["--backup-url", &location, key[0], key[1]]);
    let mut cluster = Cluster::start(plan).await;
    let slot = cluster.slots()[0];
    let put = async |cluster: &Cluster, key: &'static str| {
        let request = PutRequest { key: key.into(), ..Default::default() };
        KvClient::new(cluster.channel(slot)).put(request).await.unwrap();
    };
    for is_killed in [true, false, true, false] {
        put(&cluster, "old").await;
        if is_killed {
            cluster.kill(slot);
        } else {
            cluster.stop(slot).await;
        }
        start_all(&mut cluster).await;
    }
    expect_ends(&location, &key, &[5]).await;

    // With the same name and URL, and so with the same id.
    cluster.kill(slot);
    std::fs::remove_dir_all(cluster.data_dir(slot)).unwrap();
    let init = Command::new(binary("etcdutl")).args(["backup", "init", &location]).status();
    assert!(init.unwrap().success());
    start_all(&mut cluster).await;
    put(&cluster, "new").await;
    expect_ends(&location, &key, &[5, 2]).await;

    cluster.kill(slot);
    std::fs::remove_dir_all(cluster.data_dir(slot)).unwrap();
    let (newest, _) = &ends(&location, &key)[1];
    recreate(&cluster, &["restore", "--from", &location, "--cluster", newest, key[0], key[1]]);
    start_all(&mut cluster).await;
    let all = RangeRequest { key: "\0".into(), range_end: "\0".into(), ..Default::default() };
    let kvs = KvClient::new(cluster.channel(slot)).range(all).await.unwrap().into_inner().kvs;
    assert_eq!(kvs.iter().map(|kv| &kv.key[..]).collect::<Vec<_>>(), [b"new"]);
}

/// The files below a directory.
fn files(dir: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    entries.flat_map(|path| if path.is_dir() { files(&path) } else { vec![path] }).collect()
}

#[tokio::test]
async fn a_leader_without_the_key_leaves_an_encrypted_backup_to_others() {
    let dir = TempDir::new().unwrap();
    let location = dir.path().join("backup").to_str().unwrap().to_owned();
    let key_file = dir.path().join("key").to_str().unwrap().to_owned();
    std::fs::write(&key_file, [7; 32]).unwrap();
    let key = ["--backup-key-file", &key_file];
    let members = (0..3).map(|slot| {
        let member = MemberPlan::new().with_args(&["--backup-url", &location]);
        if slot == 0 { member } else { member.with_args(&key) }
    });
    let mut cluster = Cluster::start(Plan::of(members.collect())).await;
    let leader = cluster.leader().await;
    if leader != 0 {
        let request = MoveLeaderRequest { target_id: cluster.id(0) };
        MaintenanceClient::new(cluster.channel(leader)).move_leader(request).await.unwrap();
    }
    let put = PutRequest { key: "secret".into(), ..Default::default() };
    KvClient::new(cluster.channel(0)).put(put).await.unwrap();
    expect_ends(&location, &key, &[2]).await;
    // The former leader may have stored the put before this one has looked at the backup.
    cluster
        .until("the missing key is reported", async |it| {
            let tool = retcd_testkit::fixture::etcdctl(&it.endpoint(0));
            String::from_utf8_lossy(&tool.run(&["endpoint", "status"]).stdout).contains(key[0])
        })
        .await;
    let objects = files(Path::new(&location));
    assert!(objects.len() > 1);
    for object in objects {
        let is_encrypted = std::fs::read(&object).unwrap()[5];
        assert_eq!(is_encrypted, 1, "{}", object.display());
    }
}
