//! Encrypted data directories: of running members, and for etcdutl.

use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use retcd_api::raftpb::Entry;
use retcd_storage::encryption::{Keys, parse_keys};
use retcd_storage::fs::RealFs;
use retcd_storage::wal::{self, EntryRef, Wal};
use retcd_testkit::fixture::{client_of, etcdctl, etcdctl_of};
use retcd_testkit::wait::{equal, until_blocking};
use retcd_testkit::{
    CLUSTER_TIMEOUT, Cluster, Member, MemberPlan, Plan, Relay, Server, TIMEOUT, Tool, binary,
    files_with, http, real_etcd, server_binary, skip,
};
use tempfile::TempDir;

use crate::fixture::{copy_dir, is_ours, put};

const SECRETS: [&str; 2] = ["secret-", "127.0.0.1"];

/// A file with keys, each of which is one digit again and again.
struct KeyFile(TempDir);

impl KeyFile {
    fn new(keys: &[&str]) -> Self {
        let file = KeyFile(tempfile::tempdir().unwrap());
        file.set(keys);
        file
    }

    fn set(&self, keys: &[&str]) {
        let lines: Vec<_> = keys
            .iter()
            .map(|key| if *key == "none" { "none".to_owned() } else { key.repeat(64) })
            .collect();
        std::fs::write(self.0.path().join("new"), lines.join("\n")).unwrap();
        std::fs::rename(self.0.path().join("new"), self.0.path().join("keys")).unwrap();
    }

    fn flag(&self) -> String {
        format!("--encryption-key-file={}/keys", self.0.path().display())
    }

    fn member(&self) -> MemberPlan {
        MemberPlan::new().with_args(&[&self.flag()])
    }
}

fn write_secrets(etcdctl: &Tool) {
    etcdctl.expect(&["put", "secret-key", "secret-value"]);
    etcdctl.expect(&["user", "add", "secret-user", "--no-password"]);
}

fn assert_secrets(etcdctl: &Tool) {
    assert_eq!(etcdctl.expect(&["get", "secret-key"]), "secret-key\nsecret-value\n");
    assert_eq!(etcdctl.expect(&["user", "list"]), "secret-user\n");
}

/// Changes the keys, and waits until the files of these members have only the new one.
async fn change_keys(cluster: &mut Cluster, slots: &[usize], file: &KeyFile, keys: &[&str]) {
    let in_use = |cluster: &Cluster, slot| {
        let metrics = http::get(&cluster.endpoint(slot), "/metrics").body;
        metrics
            .lines()
            .filter(|line| line.starts_with("retcd_encryption_key"))
            .map(str::to_owned)
            .collect::<Vec<_>>()
    };
    let before = in_use(cluster, slots[0]);
    file.set(keys);
    for slot in slots {
        cluster
            .until("one new key", async |it| {
                let keys = in_use(it, *slot);
                keys.len() == 1 && keys != before
            })
            .await;
    }
}

fn fingerprint(dir: &Path) -> Vec<u8> {
    let list = "find . -type f | sort | xargs cksum";
    Command::new("sh").args(["-c", list]).current_dir(dir).output().unwrap().stdout
}

#[tokio::test]
async fn a_running_member_switches_encryption_on_changes_its_key_and_switches_it_off() {
    if !is_ours() {
        return skip("etcd encrypts nothing");
    }
    let file = KeyFile::new(&["none"]);
    let mut cluster = Cluster::start(Plan::of(vec![file.member()])).await;
    let (etcdctl, dir) = (etcdctl_of(&cluster, 0), cluster.data_dir(0));
    write_secrets(&etcdctl);
    assert_ne!(files_with(&dir, &SECRETS), [""; 0]);
    change_keys(&mut cluster, &[0], &file, &["1"]).await;
    assert_eq!(files_with(&dir, &SECRETS), [""; 0]);

    file.set(&["2"]);
    cluster.process(0).expect("is missing, but files still have it", TIMEOUT);
    assert!(
        etcdctl.expect(&["endpoint", "status"]).contains("a restart of this member would fail")
    );
    change_keys(&mut cluster, &[0], &file, &["2", "1"]).await;
    cluster.kill(0);
    let before = fingerprint(&dir);
    for (keys, reason) in [
        (&["1"], "which is not among the given keys"),
        (&["none"], "give it with --encryption-key-file"),
        (&["x"], "must provide keys of 32 bytes"),
    ] {
        file.set(keys);
        cluster.start_again(0);
        cluster.process(0).expect(reason, TIMEOUT);
        assert!(!cluster.process(0).wait(TIMEOUT).success());
        cluster.kill(0);
    }
    assert_eq!(fingerprint(&dir), before);
    file.set(&["2"]);
    cluster.start_again(0);
    cluster.leader().await;
    assert_secrets(&etcdctl);

    change_keys(&mut cluster, &[0], &file, &["none", "2"]).await;
    file.set(&["none"]);
    cluster.restart(0).await;
    assert_secrets(&etcdctl);
}

#[tokio::test]
async fn members_with_other_keys_and_without_give_each_other_their_databases() {
    if !is_ours() {
        return skip("etcd encrypts nothing");
    }
    let (one, other) = (KeyFile::new(&["1"]), KeyFile::new(&["2"]));
    // A new cluster each time: a leader that has just sent its database keeps more of its log.
    for slot in [0, 2] {
        let plan = Plan::of(vec![one.member(), other.member(), MemberPlan::new()]);
        // More entries than are written before the kill, so that a slow member needs no database earlier.
        let mut cluster = Cluster::start(plan.with_args(&["--snapshot-catchup-entries=30"])).await;
        write_secrets(&etcdctl_of(&cluster, 0));
        cluster.kill(slot);
        cluster.leader().await;
        let client = client_of(&cluster, 1);
        for _ in 0..60 {
            client.put(put("secret-other", "secret-value")).await.unwrap();
        }
        cluster.start_again(slot);
        cluster
            .process(slot)
            .expect("the two members do not encrypt with the same key", CLUSTER_TIMEOUT);
        cluster.serving(slot).await;
        assert_secrets(&etcdctl_of(&cluster, slot));

        let newcomer = cluster.add(one.member(), true).await;
        cluster
            .process(newcomer)
            .expect("fetching the database of another member", CLUSTER_TIMEOUT);
        cluster.promote(newcomer).await;
        for slot in [0, 1, newcomer] {
            assert_eq!(files_with(&cluster.data_dir(slot), &SECRETS), [""; 0]);
        }
    }
}

#[tokio::test]
async fn an_arbiter_keeps_entries_with_a_former_key_while_a_member_lacks_them() {
    if !is_ours() {
        return skip("etcd encrypts nothing");
    }
    rotate_at_an_arbiter_while_a_member_is_down(false).await;
}

#[tokio::test]
async fn an_arbiter_keeps_entries_while_another_member_answers_for_the_one_that_lacks_them() {
    rotate_at_an_arbiter_while_a_member_is_down(true).await;
}

/// With `is_url_reused`, the peer URL of the member that is down leads to the other voter.
async fn rotate_at_an_arbiter_while_a_member_is_down(is_url_reused: bool) {
    let file = KeyFile::new(&["1"]);
    let mut cluster = Cluster::start(Plan::of(vec![
        MemberPlan::new(),
        MemberPlan::new(),
        file.member().with_args(&["--arbiter"]),
    ]))
    .await;
    cluster.kill(1);
    cluster.leader().await;
    let relay = Relay::start(cluster.peer_url(0).trim_start_matches("http://")).await;
    if is_url_reused {
        cluster.set_peer_urls(1, &[format!("http://{}", relay.endpoint())]).await;
    }
    write_secrets(&etcdctl_of(&cluster, 0));
    let segments = |cluster: &Cluster| {
        let files = std::fs::read_dir(cluster.data_dir(2).join("arbiter/wal")).unwrap().flatten();
        files.filter(|file| file.path().extension().is_some_and(|end| end == "wal")).count()
    };
    file.set(&["2", "1"]);
    cluster.until("a new segment", async |it| segments(it) == 2).await;
    let before = cluster.status(2).await.unwrap().raft_index;
    cluster
        .until("more tries", async |it| it.status(2).await.unwrap().raft_index > before + 3)
        .await;
    assert_eq!(segments(&cluster), 2);
    if is_url_reused {
        cluster.set_peer_urls(1, &[cluster.peer_url(1)]).await;
    }
    cluster.kill(0);
    cluster.start_again(1);
    cluster.leader().await;
    assert_secrets(&etcdctl_of(&cluster, 1));
    cluster.start_again(0);
    cluster.process(2).expect("former keys are not needed any more", CLUSTER_TIMEOUT);
}

#[tokio::test]
async fn etcdutl_reads_and_makes_encrypted_directories() {
    if !is_ours() {
        return skip("etcd encrypts nothing");
    }
    let (file, work) = (KeyFile::new(&["1"]), tempfile::tempdir().unwrap());
    let backup = format!("--backup-url={}/backup", work.path().display());
    let mut cluster = Cluster::start(Plan::of(vec![
        file.member().with_args(&[&backup, "--backup-key-file=none"]),
    ]))
    .await;
    let etcdctl = etcdctl_of(&cluster, 0);
    write_secrets(&etcdctl);
    etcdctl.expect(&["snapshot", "save", &format!("{}/snapshot", work.path().display())]);
    let has_copy = async |it: &mut Cluster| {
        !http::get(&it.endpoint(0), "/metrics")
            .body
            .contains("retcd_backup_last_copy_timestamp_seconds 0\n")
    };
    cluster.until("a backup", has_copy).await;
    cluster.stop(0).await;
    let (dir, flag) = (cluster.data_dir(0), file.flag());
    let run = |line: &str, flags: &[&str]| {
        let line = line.replace("DATA", &dir.display().to_string());
        let output = Command::new(binary("etcdutl"))
            .args(line.split(' '))
            .args(flags)
            .current_dir(&work)
            .output()
            .unwrap();
        (output.status.success(), String::from_utf8(output.stderr).unwrap())
    };
    for line in [
        "defrag --data-dir DATA",
        "hashkv DATA/member/snap/db",
        "snapshot status DATA/member/snap/db",
        "migrate --data-dir DATA --target-version 3.7",
        "recover DATA --data-dir recovered",
        "export --data-dir DATA --output-dir exported",
    ] {
        let before = fingerprint(&dir);
        let (is_done, text) = run(line, &[]);
        assert!(!is_done && text.contains("is encrypted with key"), "{line}: {text}");
        assert_eq!(fingerprint(&dir), before, "{line}");
        let (is_done, text) = run(line, &[&flag]);
        assert!(
            is_done && line.starts_with("export") == text.contains("not encrypted"),
            "{line}: {text}"
        );
    }
    assert_ne!(files_with(&work.path().join("exported"), &["secret-value"]), [""; 0]);
    for line in [
        "snapshot restore snapshot --data-dir restored",
        "restore --from backup --data-dir backed-up",
    ] {
        let (is_done, text) = run(line, &[&flag]);
        assert!(is_done, "{line}: {text}");
    }
    for made in ["recovered", "restored", "backed-up"] {
        assert_eq!(files_with(&work.path().join(made), &SECRETS), [""; 0]);
        std::fs::remove_dir_all(&dir).unwrap();
        std::fs::rename(work.path().join(made), &dir).unwrap();
        cluster.start_again(0);
        cluster.until("it serves", async |_| etcdctl.run(&["get", "key"]).code == 0).await;
        assert_secrets(&etcdctl);
        cluster.kill(0);
    }
}

#[tokio::test]
async fn a_key_command_that_fails_at_first_is_repeated() {
    if !is_ours() {
        return skip("etcd encrypts nothing");
    }
    let file = KeyFile::new(&["1"]);
    let flag = format!(
        "--encryption-key-command=cd {}; ! mkdir tried && cat keys",
        file.0.path().display()
    );
    let mut cluster = Cluster::start(Plan::new(1).with_args(&[&flag])).await;
    cluster.process(0).expect("waiting for the encryption keys", TIMEOUT);
    write_secrets(&etcdctl_of(&cluster, 0));
}

#[tokio::test]
async fn a_plain_segment_after_an_encrypted_log_is_damage() {
    if !is_ours() {
        return skip("etcd encrypts nothing");
    }
    let file = KeyFile::new(&["1"]);
    let mut cluster = Cluster::start(Plan::of(vec![file.member()])).await;
    write_secrets(&etcdctl_of(&cluster, 0));
    cluster.stop(0).await;
    let keys = Keys::new(&parse_keys(format!("none\n{}", "1".repeat(64)).as_bytes()).unwrap());
    let (dir, options) =
        (cluster.data_dir(0).join("member/wal"), wal::Options { keys, ..Default::default() });
    let (mut log, mut read) =
        Wal::open(Arc::new(RealFs), &dir, &retcd_api::walpb::Snapshot::default(), options).unwrap();
    let entry = Entry { index: log.last_index() + 1, ..read.entries.pop().unwrap() };
    log.append(None, [EntryRef::from(&entry)].into_iter()).unwrap();
    log.flush(true).unwrap();
    drop(log);
    cluster.start_again(0);
    cluster.process(0).expect("an entry is not encrypted", TIMEOUT);
    assert!(!cluster.process(0).wait(TIMEOUT).success());
}

#[test]
fn a_conversion_leaves_no_plain_file() {
    let Some(etcd) = real_etcd() else { return };
    let mut old = Member::start(&etcd.join("etcd"), &[]);
    write_secrets(&etcdctl(&old.endpoint()));
    old.process().terminate();
    old.process().wait(TIMEOUT);
    let (dir, file) = (old.data_dir(), KeyFile::new(&["1"]));
    for leftover in
        ["snap/0000000000000001.snap.db", "snap/tmp123", "snap/1.snap.broken", "wal/1.wal.broken"]
    {
        std::fs::copy(dir.join("member/snap/db"), dir.join("member").join(leftover)).unwrap();
    }
    let server = Server::new("default").with_data_dir(&dir);
    let member = Member::start_as(server, &server_binary(), &[&file.flag()]);
    until_blocking(TIMEOUT, || equal(&files_with(&dir, &SECRETS[..1]), &Vec::new()));
    assert_secrets(&etcdctl(&member.endpoint()));
    assert!(dir.join("member/origin.json").exists(), "a rollback still knows its etcd");
}

#[test]
fn files_of_a_self_repair_stay_only_while_they_have_the_current_key() {
    for (before, is_readable, is_kept) in
        [("none", true, false), ("none", false, false), ("2", true, false), ("1", true, true)]
    {
        let file = KeyFile::new(&[before]);
        let mut member = Member::start(&server_binary(), &[&file.flag()]);
        write_secrets(&etcdctl(&member.endpoint()));
        member.process().terminate();
        member.process().wait(TIMEOUT);
        let (dir, aside) = (member.data_dir(), member.data_dir().join("member.damaged"));
        copy_dir(dir.join("member"), &aside);
        if !is_readable {
            std::fs::remove_dir_all(aside.join("wal")).unwrap();
            std::fs::write(aside.join("snap/db"), "secret-value").unwrap();
        }
        let foreign = dir.join("member/snap/db.bbolt.gz");
        std::fs::write(&foreign, "").unwrap();
        let torn = dir.join("member/wal/1.wal.broken");
        std::fs::write(&torn, "").unwrap();
        file.set(&["1", "2"]);
        let server = Server::new("default").with_data_dir(&dir);
        let member = Member::start_as(server, &server_binary(), &[&file.flag()]);
        until_blocking(TIMEOUT, || equal(&[torn.exists(), aside.exists()], &[false, is_kept]));
        assert!(foreign.exists());
        assert_secrets(&etcdctl(&member.endpoint()));
    }
}

#[tokio::test]
async fn a_self_repair_at_the_first_start_with_a_key_leaves_no_plain_file() {
    let file = KeyFile::new(&["none"]);
    let mut cluster = Cluster::start(Plan::of(vec![file.member(); 3])).await;
    write_secrets(&etcdctl_of(&cluster, 2));
    cluster.stop(2).await;
    let dir = cluster.data_dir(2);
    let database = dir.join("member/snap/db");
    let size = usize::try_from(database.metadata().unwrap().len()).unwrap();
    std::fs::write(&database, vec![1; size]).unwrap();
    cluster.leader_among(&[0, 1]).await;
    file.set(&["1"]);
    cluster.start_again(2);
    cluster.process(2).expect("removed a leftover", CLUSTER_TIMEOUT * 2);
    assert_eq!(files_with(&dir, &SECRETS[..1]), Vec::<String>::new());
    assert_secrets(&etcdctl_of(&cluster, 2));
}
