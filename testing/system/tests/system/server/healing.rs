//! One member of three finds a flipped bit in its files before it gives a wrong answer, and catches up again without help.
//!
//! `FLIPS` sets how many bits (6 when not given), `SEED` which.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use retcd_api::etcdserverpb::cluster_client::ClusterClient;
use retcd_api::etcdserverpb::kv_client::KvClient;
use retcd_api::etcdserverpb::maintenance_client::MaintenanceClient;
use retcd_api::etcdserverpb::{
    HashKvRequest, MemberAddRequest, MemberListRequest, MemberRemoveRequest, PutRequest,
    RangeRequest, SnapshotRequest, StatusRequest,
};
use retcd_testkit::fixture::Numbers;
use retcd_testkit::wait::{Deadline, until};
use retcd_testkit::{
    CLUSTER_TIMEOUT, Cluster, Load, Member, MemberPlan, Plan, TIMEOUT, Workload, server_binary,
};

use crate::fixture::setting;

/// A file of the log, the database or a snapshot, which has something in it.
fn choose_file(data_dir: &Path, numbers: &mut Numbers) -> Option<PathBuf> {
    let is_of = |path: &Path, ending: &str| path.to_string_lossy().ends_with(ending);
    let (dir, ending) = [("wal", ".wal"), ("snap", "/db"), ("snap", ".snap")][numbers.index(3)];
    let files = std::fs::read_dir(data_dir.join("member").join(dir)).ok()?;
    let mut files: Vec<PathBuf> = files.map(|file| file.unwrap().path()).collect();
    files.retain(|path| is_of(path, ending));
    files.sort();
    let count = files.len();
    (count > 0).then(|| files.swap_remove(numbers.index(count)))
}

/// Flips a bit of what was written to a file, and not of the zeros behind it.
fn flip(path: &Path, numbers: &mut Numbers) -> usize {
    let bytes = std::fs::read(path).unwrap();
    let end = bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
    flip_at(path, numbers.index(end.max(1)), numbers.index(8))
}

fn flip_at(path: &Path, at: usize, bit: usize) -> usize {
    let flipped = std::fs::read(path).unwrap()[at] ^ (1 << bit);
    File::options().write(true).open(path).unwrap().write_all_at(&[flipped], at as u64).unwrap();
    at
}

/// Waits until the member at a slot answers a linearizable read, and is a voter. It must also hash
/// all its records, or its next comparison could find damage and start another replacement.
async fn until_caught_up(cluster: &mut Cluster, slot: usize) {
    let deadline = Deadline::after(2 * CLUSTER_TIMEOUT);
    let url = cluster.peer_url(slot);
    loop {
        let read = async {
            let all =
                RangeRequest { key: "\0".into(), range_end: "\0".into(), ..Default::default() };
            KvClient::new(cluster.channel(slot)).range(all).await?;
            MaintenanceClient::new(cluster.channel(slot)).hash_kv(HashKvRequest::default()).await?;
            let members = ClusterClient::new(cluster.channel(slot));
            let members = { members }.member_list(MemberListRequest::default()).await?;
            let members = members.into_inner().members;
            Ok::<_, tonic::Status>(
                members.iter().any(|member| member.peer_ur_ls.contains(&url) && !member.is_learner),
            )
        };
        if let Ok(Ok(true)) = tokio::time::timeout(Duration::from_secs(2), read).await
            && !cluster.data_dir(slot).join("replacement.json").exists()
        {
            return;
        }
        deadline.retry(&format!("not caught up:\n{}", cluster.process(slot).last_lines(20))).await;
    }
}

#[tokio::test]
async fn a_member_with_a_flipped_bit_catches_up_again() {
    let (flips, seed): (u64, u64) = (setting("FLIPS", 6), setting("SEED", 1));
    let mut numbers = Numbers(seed);
    // Few entries between two snapshots, so that there are some.
    let mut cluster = Cluster::start(Plan::new(3).with_args(&["--snapshot-count", "300"])).await;
    let workload = Workload::start(&cluster, Load { writers: 6, ..Load::default() });
    workload.wait_for_writes(700).await;
    let mut replaced = 0;
    // The others keep what it loses.
    let slot = cluster.slots()[numbers.index(3)];
    let data_dir = cluster.data_dir(slot);
    for number in 0..flips {
        let Some(mut file) = choose_file(&data_dir, &mut numbers) else { continue };
        let is_running = number > 0 && numbers.index(3) == 0;
        if !is_running {
            cluster.kill(slot);
        }
        let at = if number == 0 {
            // One that matters for sure: most others are in old entries and free pages.
            file = data_dir.join("member/snap/db");
            flip_at(&file, 16, 0)
        } else {
            flip(&file, &mut numbers)
        };
        println!("{number}: byte {at} of {}, running: {is_running}", file.display());
        if !is_running {
            cluster.start_again(slot);
            if numbers.index(4) == 0 {
                // In the middle of what it does about it.
                tokio::time::sleep(Duration::from_millis(numbers.below(1200))).await;
                cluster.kill(slot);
                cluster.start_again(slot);
            }
        }
        until_caught_up(&mut cluster, slot).await;
        let aside = data_dir.join("member.damaged");
        replaced += u64::from(aside.exists());
        let _ = std::fs::remove_dir_all(aside);
        // It would not be replaced so often on one day.
        let _ = std::fs::remove_file(data_dir.join("replacements.json"));
    }
    println!("{replaced} replacements");
    let report = workload.finish(&mut cluster).await;
    println!("{report:?}");
    assert_eq!(report.violations, [], "{report:?}");
    assert!(replaced > 0);
}

#[tokio::test]
async fn a_member_whose_database_is_cut_off_while_it_runs_catches_up_again() {
    let mut cluster = Cluster::start(Plan::new(3)).await;
    let workload = Workload::start(&cluster, Load::default());
    workload.wait_for_writes(700).await;
    let slot = cluster.slots()[0];
    let path = cluster.data_dir(slot).join("member/snap/db");
    File::options().write(true).open(path).unwrap().set_len(4096).unwrap();
    cluster.process(slot).expect("the database library has crashed", CLUSTER_TIMEOUT);
    cluster.process(slot).expect("this member has caught up", 2 * CLUSTER_TIMEOUT);
    until_caught_up(&mut cluster, slot).await;
    let report = workload.finish(&mut cluster).await;
    assert_eq!(report.violations, [], "{report:?}");
}

#[tokio::test]
async fn a_damaged_member_finds_members_that_its_flags_and_files_do_not_name() {
    let mut cluster = Cluster::start(Plan::new(1)).await;
    for _ in 0..2 {
        cluster.add(MemberPlan::new(), false).await;
    }
    cluster.kill(0);
    std::fs::remove_dir_all(cluster.data_dir(0).join("member/wal")).unwrap();
    let database = File::options().write(true).open(cluster.data_dir(0).join("member/snap/db"));
    database.unwrap().set_len(8192).unwrap();
    cluster.start_again(0);
    cluster.process(0).expect("this member has caught up", 2 * CLUSTER_TIMEOUT);
    until_caught_up(&mut cluster, 0).await;
}

#[tokio::test]
async fn a_member_without_a_log_does_not_bootstrap_whatever_is_left_of_its_database() {
    for content in [Some(vec![]), Some(vec![7; 16384]), None] {
        let mut cluster = Cluster::start(Plan::new(1)).await;
        cluster.kill(0);
        let [log, database] =
            ["member/wal", "member/snap/db"].map(|it| cluster.data_dir(0).join(it));
        std::fs::remove_dir_all(&log).unwrap();
        let reason = if let Some(content) = content {
            std::fs::write(database, content).unwrap();
            "is missing, but the database"
        } else {
            std::fs::remove_file(database).unwrap();
            "has files of an earlier member"
        };
        cluster.start_again(0);
        cluster.process(0).expect(reason, TIMEOUT);
        assert!(!cluster.process(0).wait(TIMEOUT).success());
        assert_eq!(log.read_dir().into_iter().flatten().count(), 0);
    }
}

const VALUE: &[u8] = b"a value that is found in a file";

async fn put_and_damage_value(cluster: &Cluster, slot: usize) {
    let put = PutRequest { key: "k".into(), value: VALUE.into(), ..Default::default() };
    KvClient::new(cluster.channel(slot)).put(put).await.unwrap();
    let path = cluster.data_dir(slot).join("member/snap/db");
    let at = until(TIMEOUT, async || {
        let bytes = std::fs::read(&path).unwrap();
        let at = bytes.windows(VALUE.len()).position(|window| window == VALUE);
        at.ok_or("the value is not in the file")
    })
    .await;
    flip_at(&path, at, 0);
}

/// The first pass of the scrub begins after a minute.
#[tokio::test]
async fn a_member_finds_damage_in_a_record_that_nobody_reads() {
    let mut cluster = Cluster::start(Plan::new(3)).await;
    let leader = cluster.leader().await;
    let follower = cluster.others(&[leader])[0];
    put_and_damage_value(&cluster, follower).await;
    let limit = Duration::from_secs(60) + CLUSTER_TIMEOUT;
    cluster.process(follower).expect("files of this member are damaged", limit);
    cluster.process(follower).expect("this member has caught up", 2 * CLUSTER_TIMEOUT);
    until_caught_up(&mut cluster, follower).await;
}

#[tokio::test]
async fn a_member_whose_comparison_finds_damage_serves_while_the_quorum_needs_it() {
    let mut cluster = Cluster::start(Plan::new(2)).await;
    put_and_damage_value(&cluster, 0).await;
    // A member that restarts asks for the other's hash.
    cluster.restart(1).await;
    cluster.process(0).expect("files of this member are damaged", CLUSTER_TIMEOUT);
    let put = PutRequest { key: "other".into(), ..Default::default() };
    until(CLUSTER_TIMEOUT, async || KvClient::new(cluster.channel(0)).put(put.clone()).await).await;
    let output = cluster.process(0).last_lines(usize::MAX);
    assert_eq!(output.matches("serving peer traffic").count(), 1, "{output}");
}

/// Nothing that the leader serves needs the damaged value: it has that in memory.
#[tokio::test]
async fn a_leader_that_finds_damage_in_a_snapshot_hands_over_and_catches_up_again() {
    let mut cluster = Cluster::start(Plan::new(3)).await;
    let leader = cluster.leader().await;
    put_and_damage_value(&cluster, leader).await;
    let mut maintenance = MaintenanceClient::new(cluster.channel(leader));
    let snapshot = maintenance.snapshot(SnapshotRequest {}).await;
    assert!(snapshot.is_err() || snapshot.unwrap().into_inner().message().await.is_err());
    cluster.process(leader).expect("leadership transfer finished", CLUSTER_TIMEOUT);
    cluster.process(leader).expect("this member has caught up", 2 * CLUSTER_TIMEOUT);
    until_caught_up(&mut cluster, leader).await;
    let read = RangeRequest { key: "k".into(), serializable: true, ..Default::default() };
    let read = KvClient::new(cluster.channel(leader)).range(read).await.unwrap();
    assert_eq!(read.into_inner().kvs[0].value, VALUE);
}

/// Damage that was noted once says nothing about files that were repaired since.
#[tokio::test]
async fn a_start_that_finds_a_note_of_damage_reads_all_files_again() {
    let mut cluster = Cluster::start(Plan::new(3)).await;
    let slot = cluster.slots()[0];
    let data_dir = cluster.data_dir(slot);
    let note = data_dir.join("damage.txt");
    for is_damaged in [false, true] {
        cluster.stop(slot).await;
        std::fs::write(&note, "a page is damaged").unwrap();
        if is_damaged {
            flip_at(&data_dir.join("member/snap/db"), 16, 0);
        }
        cluster.start_again(slot);
        let message = if is_damaged { "this member has caught up" } else { "all files are intact" };
        cluster.process(slot).expect(message, 2 * CLUSTER_TIMEOUT);
        until_caught_up(&mut cluster, slot).await;
        assert!(!note.exists());
        assert_eq!(data_dir.join("member.damaged").exists(), is_damaged);
    }
}

/// Two learners have no room in a cluster, and a log on a disk of its own stays there.
#[tokio::test]
async fn a_damaged_member_waits_for_room_with_its_files_where_they_are() {
    let mut cluster = Cluster::start(Plan::new(3)).await;
    let (slot, other) = (cluster.slots()[0], cluster.slots()[1]);
    let data_dir = cluster.data_dir(slot);
    let mut members = ClusterClient::new(cluster.channel(other));
    let learner =
        MemberAddRequest { peer_ur_ls: vec!["http://127.0.0.1:1".to_owned()], is_learner: true };
    // The members must have been connected for a while.
    let added = until(CLUSTER_TIMEOUT, async || members.member_add(learner.clone()).await).await;
    let learner = added.into_inner().member.unwrap().id;
    cluster.stop(slot).await;
    let (wal, disk) = (data_dir.join("member/wal"), tempfile::tempdir().unwrap());
    let fast = disk.path().join("wal");
    for file in std::fs::read_dir(&wal).unwrap() {
        let file = file.unwrap();
        std::fs::create_dir_all(&fast).unwrap();
        std::fs::copy(file.path(), fast.join(file.file_name())).unwrap();
    }
    std::fs::remove_dir_all(&wal).unwrap();
    std::os::unix::fs::symlink(&fast, &wal).unwrap();
    flip_at(&data_dir.join("member/snap/db"), 16, 0);
    cluster.start_again(slot);
    cluster.process(slot).expect("another learner is being added", CLUSTER_TIMEOUT);
    let listed = members.member_list(MemberListRequest::default()).await.unwrap().into_inner();
    assert_eq!(listed.members.len(), 4, "nobody has left");
    assert!(
        data_dir.join("member/snap/db").exists() && !data_dir.join("replacement.json").exists()
    );

    members.member_remove(MemberRemoveRequest { id: learner }).await.unwrap();
    cluster.process(slot).expect("this member has caught up", 2 * CLUSTER_TIMEOUT);
    until_caught_up(&mut cluster, slot).await;
    assert!(wal.is_symlink() && fast.join("damaged").is_dir());
    let status = MaintenanceClient::new(cluster.channel(slot)).status(StatusRequest {}).await;
    let errors = status.unwrap().into_inner().errors;
    assert!(!errors.concat().contains("was replaced"), "operators act on errors: {errors:?}");
    let status =
        retcd_testkit::fixture::etcdctl(&cluster.endpoint(slot)).run(&["endpoint", "status"]);
    assert!(String::from_utf8_lossy(&status.stdout).contains("notice: files of this member were"));

    // As if the disk had damaged them again and again today.
    cluster.stop(slot).await;
    let history = data_dir.join("replacements.json");
    let times: serde_json::Value =
        serde_json::from_slice(&std::fs::read(&history).unwrap()).unwrap();
    let time = times["times"][0].as_u64().unwrap();
    std::fs::write(&history, format!("{{\"times\":[{time},{time},{time}]}}")).unwrap();
    flip_at(&data_dir.join("member/snap/db"), 16, 0);
    cluster.start_again(slot);
    cluster.process(slot).expect("replaced 3 times within a day", CLUSTER_TIMEOUT);
}

/// A member restarts itself only after a crash of its own code.
#[test]
fn a_signal_from_outside_ends_a_member() {
    let mut member = Member::start(&server_binary(), &[]);
    member.process().abort();
    assert_eq!(member.process().wait(TIMEOUT).signal(), Some(6));
}
