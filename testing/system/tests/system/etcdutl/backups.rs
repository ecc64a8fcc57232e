//! `restore` and `backup verify` when they are killed, repeated, or meet a member.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};

use retcd_client::Put;
use retcd_testkit::fixture::client_of;
use retcd_testkit::wait::{ensure, until};
use retcd_testkit::{
    BucketFaults, BucketServer, CLUSTER_TIMEOUT, Cluster, Member, MemberPlan, Plan, Tool, binary,
    server_binary,
};
use tempfile::TempDir;

use crate::fixture::{copy_dir, unprivileged};

struct Site {
    dir: TempDir,
}

impl Site {
    fn new() -> Self {
        Site { dir: TempDir::new().unwrap() }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn command(&self, args: &str) -> Command {
        let mut command = Command::new(binary("etcdutl"));
        command.args(args.split_whitespace()).current_dir(self.dir.path());
        command.env("TMPDIR", self.dir.path());
        command
    }

    /// Whether etcdutl has succeeded, and all that it has printed.
    fn run(&self, args: &str) -> (bool, String) {
        let Output { status, stdout, stderr } = self.command(args).output().unwrap();
        (status.success(), String::from_utf8([stdout, stderr].concat()).unwrap())
    }

    fn start(&self, restore_flags: Option<&str>) -> (Member, String) {
        let (url, mut output) = (format!("--backup-url={}", self.path("backup").display()), None);
        let member = Member::start_on(&server_binary(), &[&url], |dir| {
            let args =
                |flags| format!("restore --from backup --data-dir {}/data {flags}", dir.display());
            output = restore_flags.map(|flags| self.run(&args(flags)));
        });
        let (succeeds, text) = output.unwrap_or((true, String::new()));
        assert!(succeeds, "{text}");
        (member, text)
    }

    async fn wait_for_revision(&self, revision: i64) {
        until(CLUSTER_TIMEOUT, async || {
            let (_, text) = self.run("backup list backup -w json");
            ensure(text.contains(&format!("\"to\":{{\"revision\":{revision},")), &text)
        })
        .await;
    }
}

/// The revision at which a restored member begins, from the log of the restore.
fn first_revision(log: &str) -> i64 {
    let (_, rest) = log.split_once(r#""new-revision": ""#).unwrap();
    rest.split('"').next().unwrap().parse().unwrap()
}

fn put(member: &Member, keys: &[&str]) {
    for key in keys {
        Tool::new(&binary("etcdctl"), &member.endpoint()).expect(&["put", key, "value"]);
    }
}

#[tokio::test]
async fn a_prefix_is_exported_as_it_was_before_its_only_deletion() {
    let site = Site::new();
    let (member, _) = site.start(None);
    let tool = Tool::new(&binary("etcdctl"), &member.endpoint());
    put(&member, &["app/a", "app/b", "other"]);
    tool.expect(&["del", "app/", "--prefix"]);
    let lease = tool.expect(&["lease", "grant", "600"]);
    tool.expect(&["put", "app/leased", "1", "--lease", lease.split(' ').nth(1).unwrap()]);
    tool.expect(&["del", "", "--prefix"]);
    tool.expect(&["compact", "7"]);
    site.wait_for_revision(7).await;
    let export = site.command("kv export app/ --from backup --before-delete").output().unwrap();
    assert!(export.status.success(), "{export:?}");
    tool.run_with_input(&["kv", "import", "-", "--yes"], &export.stdout);
    assert_eq!(tool.expect(&["get", "", "--prefix"]), "app/a\nvalue\napp/b\nvalue\n");
    let (succeeds, text) = site.run("kv export none/ --from backup --before-delete");
    assert!(!succeeds && text.contains("has no deletion of a key without a lease"), "{text}");

    tool.expect(&["del", "app/a"]);
    let (succeeds, text) = site.run("kv export app/ --from backup --before-delete");
    assert!(!succeeds && text.contains("--to-revision 4 before the previous one"), "{text}");
}

#[tokio::test]
async fn a_first_attempt_does_not_hide_the_newer_state() {
    let site = Site::new();
    let (member, _) = site.start(None);
    put(&member, &["a", "b", "c"]);
    site.wait_for_revision(4).await;
    drop(member);
    let (first, text) = site.start(Some("--to-revision 2"));
    assert!(text.contains("restorable up to revision 4 of 20"), "{text}");
    let start = first_revision(&text);
    site.wait_for_revision(start).await;
    put(&first, &["d"]);
    site.wait_for_revision(start + 1).await;
    let (succeeds, text) = site.run("restore --from backup --data-dir second");
    assert!(!succeeds && !site.path("second").exists(), "{text}");
    let choices: Vec<_> = text.split("\n\n").skip(1).collect();
    assert!(choices[0].contains(": 3 keys") && choices[1].contains(": 2 keys"), "{text}");
    let former = choices[0].trim_end().rsplit(' ').next().unwrap();
    let (_, command) = choices[0].split_once("etcdutl ").unwrap();
    let (succeeds, text) = site.run(command);
    assert!(succeeds && text.contains(r#""revision": "4""#), "{text}");
    assert!(first_revision(&text) > start + 1, "{text}");

    let verify = || site.run("backup verify backup");
    let (succeeds, text) = verify();
    assert!(succeeds && text.contains(&format!("delete backup/{former}/\n")), "{text}");
    drop(first);
    let (_, text) = verify();
    assert!(text.contains("Keep it for now"), "{text}");
    std::fs::remove_dir_all(site.path("backup").join(former)).unwrap();
    let (succeeds, text) = verify();
    assert!(succeeds && !text.contains("former") && !text.contains("warn"), "{text}");
}

#[tokio::test]
async fn an_expired_deletion_is_not_replaced_by_one_of_an_earlier_history() {
    let site = Site::new();
    let etcdctl = |member: &Member, line: &str| {
        let args: Vec<&str> = line.split(' ').collect();
        Tool::new(&binary("etcdctl"), &member.endpoint()).expect(&args);
    };
    let (parent, _) = site.start(None);
    for line in ["put k old", "del k"] {
        etcdctl(&parent, line);
    }
    site.wait_for_revision(3).await;
    drop(parent);
    let histories = || site.path("backup").read_dir().unwrap().map(|it| it.unwrap().path());
    let earlier: Vec<PathBuf> = histories().collect();
    let (mut child, text) = site.start(Some(""));
    let start = first_revision(&text);
    site.wait_for_revision(start).await;
    assert!(site.run("restore --from backup --before-delete k --data-dir old").0);

    for line in ["put k new", "del k", "put other x", &format!("compact {} --physical", start + 3)]
    {
        etcdctl(&child, line);
    }
    // The log that has the deletion is gone, as after the retention period.
    child.process().pause();
    histories()
        .filter(|it| !earlier.contains(it))
        .for_each(|it| std::fs::remove_dir_all(it).unwrap());
    child.crash_and_restart();
    put(&child, &["last"]);
    site.wait_for_revision(start + 4).await;
    let (succeeds, text) = site.run("restore --from backup --before-delete k --data-dir new");
    assert!(!succeeds && text.contains("no deletion of k"), "{text}");
}

#[test]
fn a_wal_that_is_not_the_current_one_is_not_trusted() {
    let site = Site::new();
    let (wal, other) = (site.path("wal"), Member::start(&server_binary(), &[]));
    let file = site.path("saved.db").display().to_string();
    Tool::new(&binary("etcdctl"), &other.endpoint()).expect(&["snapshot", "save", &file]);
    let mut member =
        Member::start_on(&server_binary(), &[&format!("--wal-dir={}", wal.display())], |dir| {
            assert!(
                site.run(&format!("snapshot restore saved.db --data-dir {}/data", dir.display())).0
            );
            copy_dir(dir.join("data/member/wal"), &wal);
        });
    put(&member, &["a"]);
    member.process().kill();
    let data = member.data_dir().display().to_string();
    let foreign = "--data-dir foreign --initial-cluster-token foreign";
    assert!(site.run(&format!("snapshot restore saved.db {foreign}")).0);
    for (command, hint) in [
        (format!("recover {data} --data-dir new"), "--accept-data-loss"),
        (format!("export --data-dir {data} --output-dir new"), "has since run with another one"),
        ("export --data-dir foreign --wal-dir wal --output-dir new".to_owned(), "check --wal-dir"),
    ] {
        let (succeeds, text) = site.run(&command);
        assert!(!succeeds && text.contains(hint), "{command}: {text}");
    }
    assert!(site.run(&format!("recover {data}:wal --data-dir new")).0);
}

/// Starts a restore that waits for a store that does not answer.
async fn hanging_restore(site: &Site, store: &BucketServer) -> Child {
    let refusal = Some((503, String::new()));
    store.set_faults(BucketFaults { refusal, ..BucketFaults::default() });
    let mut command = site.command("restore --from s3://bucket/etcd --data-dir data");
    let child = command.envs(store.environment()).stderr(Stdio::null()).spawn().unwrap();
    until(CLUSTER_TIMEOUT, async || ensure(!store.requests().is_empty(), "a request")).await;
    child
}

fn member_on(dir: &Path) -> Output {
    let mut command = Command::new(server_binary());
    command
        .args(["--listen-client-urls=http://127.0.0.1:0", "--listen-peer-urls=http://127.0.0.1:0"]);
    command.arg("--advertise-client-urls=http://127.0.0.1:0").arg("--data-dir").arg(dir);
    command.output().unwrap()
}

#[tokio::test]
async fn a_killed_restore_stops_a_member_and_can_be_repeated() {
    let (site, store) = (Site::new(), BucketServer::start());
    let (member, _) = site.start(None);
    put(&member, &["a"]);
    site.wait_for_revision(2).await;
    let mut restore = hanging_restore(&site, &store).await;
    let (succeeds, text) = site.run("restore --from backup --data-dir data --timeout 10ms");
    assert!(!succeeds && text.contains("in use by another process"), "{text}");
    restore.kill().unwrap();
    restore.wait().unwrap();

    let refused = member_on(&site.path("data"));
    let log = String::from_utf8_lossy(&refused.stderr);
    assert!(!refused.status.success() && log.contains("data/.restoring was left by"), "{log}");
    let (succeeds, text) = site.run("restore --from backup --data-dir data");
    assert!(succeeds && !site.path("data/.restoring").exists(), "{text}");
}

#[test]
fn a_member_names_the_file_that_is_left_under_restored_ones() {
    let site = Site::new();
    let member = Member::start(&server_binary(), &[]);
    let file = site.path("saved.db").display().to_string();
    Tool::new(&binary("etcdctl"), &member.endpoint()).expect(&["snapshot", "save", &file]);
    for name in ["old", "new"] {
        let flags = format!("--data-dir {name} --initial-cluster-token {name}");
        assert!(site.run(&format!("snapshot restore saved.db {flags}")).0);
    }
    let names = site.path("old/member/wal").read_dir().unwrap().flatten();
    let mut names = names.map(|entry| entry.file_name().into_string().unwrap());
    let left = names.find(|name| name.ends_with(".history")).unwrap();
    copy_dir(site.path("new/member"), site.path("old"));
    let log = String::from_utf8(member_on(&site.path("old")).stderr).unwrap();
    assert!(log.contains(&format!("{left} is left over")), "{log}");
}

#[tokio::test]
async fn verify_reports_an_old_end_and_removes_what_a_killed_drill_has_left() {
    let site = Site::new();
    let (member, _) = site.start(None);
    put(&member, &["a"]);
    site.wait_for_revision(2).await;
    drop(member);
    let (succeeds, text) = site.run("backup verify backup");
    assert!(succeeds && !text.contains("warn"), "{text}");
    assert!(text.contains("restorable up to revision 2 of 20"), "{text}");
    let (succeeds, text) = site.run("backup verify backup --max-lag 1ms");
    assert!(!succeeds && text.contains(" ago, at 20"), "{text}");

    let dirs = ["killed", "running"].map(|name| site.path(&format!("etcdutl-verify-{name}")));
    for dir in &dirs {
        std::fs::create_dir(dir).unwrap();
        std::fs::write(dir.join("db"), "").unwrap();
    }
    let lock = std::fs::File::open(&dirs[1]).unwrap();
    lock.lock().unwrap();
    site.run("backup verify backup --restore");
    assert_eq!(dirs.map(|dir| dir.exists()), [false, true]);
}

#[tokio::test]
async fn verify_does_not_claim_damage_of_files_that_it_may_not_read() {
    let site = Site::new();
    let (member, _) = site.start(None);
    put(&member, &["a"]);
    site.wait_for_revision(2).await;
    drop(member);
    let mut find = Command::new("find");
    find.arg(site.path("backup")).args("-type f -path */copies/* -exec chmod 0 {} +".split(' '));
    assert!(find.status().unwrap().success());

    let mut verify = unprivileged("etcdutl");
    let output = verify.args(["backup", "verify"]).arg(site.path("backup")).output().unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert!(!output.status.success(), "{text}");
    for part in ["Permission denied", ": DAMAGED OR UNREADABLE,", "are damaged or unreadable"] {
        assert!(text.contains(part), "{text}");
    }
}

#[tokio::test]
async fn a_revision_that_a_forced_start_has_skipped_is_not_restored() {
    let site = Site::new();
    let url = format!("--backup-url={}", site.path("backup").display());
    let mut cluster = Cluster::start(Plan::new(1).with_args(&[&url])).await;
    client_of(&cluster, 0).put(Put::new("a", "")).await.unwrap();
    site.wait_for_revision(2).await;
    cluster.stop(0).await;
    cluster.start_again_with(0, MemberPlan::new().with_args(&[&url, "--force-new-cluster"]));
    cluster.serving(0).await;
    let written = client_of(&cluster, 0).put(Put::new("b", "")).await.unwrap();
    site.wait_for_revision(written.header.unwrap().revision).await;
    let (succeeds, text) = site.run("restore --from backup --to-revision 1000 --data-dir new");
    assert!(!succeeds && text.contains("has no revision 1000"), "{text}");
}

#[tokio::test]
async fn a_deletion_that_only_a_survivor_had_is_not_replaced_by_an_older_one() {
    let site = Site::new();
    let url = format!("--backup-url={}", site.path("backup").display());
    let mut cluster = Cluster::start(Plan::new(1).with_args(&[&url])).await;
    let tool = Tool::new(&binary("etcdctl"), &cluster.endpoint(0));
    let put_and_delete =
        |value| [&["put", "k", value][..], &["del", "k"]].map(|it| tool.expect(it));
    put_and_delete("old");
    site.wait_for_revision(3).await;
    // The backup stalls, and loses the writes after this one.
    let copy = |from, to| copy_dir(site.path(from), site.path(to));
    cluster.pause(0);
    copy("backup", "stalled");
    cluster.resume(0);
    put_and_delete("new");
    cluster.stop(0).await;
    std::fs::remove_dir_all(site.path("backup")).unwrap();
    copy("stalled", "backup");
    let member = Member::start_on(&server_binary(), &[&url], |dir| {
        let (from, to) = (cluster.data_dir(0), dir.join("data"));
        assert!(site.run(&format!("recover {} --data-dir {}", from.display(), to.display())).0);
    });
    let rows = || site.run("backup list backup -w json").1.matches("\"cluster\":").count();
    until(CLUSTER_TIMEOUT, async || ensure(rows() == 2, "a second backup")).await;
    let (succeeds, text) = site.run("restore --from backup --before-delete k --data-dir new");
    assert!(!succeeds || text.contains(r#""revision": "4""#), "{text}");
    drop(member);
}

#[tokio::test]
async fn a_backup_that_has_just_stopped_is_not_trusted_with_the_last_deletion() {
    let site = Site::new();
    let (member, _) = site.start(None);
    put(&member, &["k"]);
    Tool::new(&binary("etcdctl"), &member.endpoint()).expect(&["del", "k"]);
    site.wait_for_revision(3).await;
    drop(member);
    let (succeeds, text) = site.run("restore --from backup --before-delete k --data-dir new");
    assert!(!succeeds && text.contains("use --to-revision 2"), "{text}");
}
