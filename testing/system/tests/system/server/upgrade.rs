//! Upgrades: the data of every earlier release opens whole, and a cluster moves from the last release to this one and back
//! while clients read and write.
//!
//! `tests/data` has one data dir of each format of stored data, made by a release that wrote it, with the answers that this
//! release gave. It also has backups. The last test needs the programs of the last release.

use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use retcd_testkit::{
    Cluster, Load, Member, Plan, Tool, Workload, binary, last_release, server_binary,
};

#[test]
fn data_of_every_format_opens_whole() {
    let kept = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/data");
    let files = std::fs::read_dir(&kept).unwrap().map(|file| file.unwrap().path());
    let answers: Vec<PathBuf> =
        files.filter(|path| path.extension().is_some_and(|end| end == "txt")).collect();
    assert!(!answers.is_empty());
    for path in answers {
        let archive = path.with_extension("tar.gz");
        let keys = Some(path.with_extension("keys")).filter(|keys| keys.exists());
        let flag = keys.map(|keys| format!("--encryption-key-file={}", keys.display()));
        let member = Member::start_on(&server_binary(), flag.as_deref().as_slice(), |dir| {
            let unpacked =
                Command::new("tar").arg("-xzf").arg(&archive).arg("-C").arg(dir).status();
            assert!(unpacked.unwrap().success(), "{}", archive.display());
        });
        let tool = Tool::new(&binary("etcdctl"), &member.endpoint());
        let expected = std::fs::read_to_string(&path).unwrap();
        let questions = expected.lines().filter_map(|line| line.strip_prefix("$ "));
        let answered: String = questions.map(|line| answer(&tool, &member, line)).collect();
        assert_eq!(answered, expected, "{}", path.display());
        tool.expect(&["put", "written", "by this release"]);
    }
}

/// Its writer has read revisions 3 to 13 from the WAL, and the last one is a deletion.
#[test]
fn a_backup_that_was_refilled_and_has_stopped_is_restored() {
    let (kept, dir) =
        (Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/data"), tempfile::tempdir().unwrap());
    let archive = kept.join("backup-refilled.tar.gz");
    assert!(
        Command::new("tar").arg("-xzf").arg(archive).current_dir(&dir).status().unwrap().success()
    );
    let etcdutl = |args: &str| {
        let output =
            Command::new(binary("etcdutl")).args(args.split(' ')).current_dir(&dir).output();
        let Output { status, stdout, stderr } = output.unwrap();
        (status.success(), String::from_utf8([stdout, stderr].concat()).unwrap())
    };
    assert!(etcdutl("backup verify backup --restore --max-lag 0").0);
    let (succeeds, text) = etcdutl("kv export large/ --from backup --to-revision 5");
    assert!(succeeds && text.contains(r#"{"count":3}"#));
    for command in ["kv export small/", "restore --data-dir data"] {
        let (succeeds, text) = etcdutl(&format!("{command} --from backup --before-delete small/0"));
        assert!(!succeeds && text.contains("use --to-revision 12"), "{text}");
    }
    // As if the writer had been killed after the first object of the refill.
    let cut = "rm */head/latest */log/000000000000000000{14,19,20}-*";
    assert!(
        Command::new("bash")
            .args(["-c", cut])
            .current_dir(dir.path().join("backup"))
            .status()
            .unwrap()
            .success()
    );
    let (_, text) = etcdutl("backup list backup");
    assert!(text.contains("only some of the writes after revision 2"), "{text}");
}

/// In all backups a third learner was refused, and concurrent puts met a limit of one key, except
/// in 0.2.0, which has no limits. A replay that accepts the learner enforces no limit.
#[test]
fn backups_of_every_format_are_restored_exactly() {
    let kept = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/data");
    for release in ["0.2.0", "0.2.1", "0.2.2", "0.2.3", "0.2.4"] {
        let [has_limits, has_hash, has_confirmed_times] =
            ["0.2.1", "0.2.3", "0.2.4"].map(|first| release >= first);
        let member = Member::start_on(&server_binary(), &[], |dir| {
            let succeeds =
                |command: &mut Command| command.current_dir(dir).status().unwrap().success();
            let etcdutl =
                |args: &str| succeeds(Command::new(binary("etcdutl")).args(args.split(' ')));
            let archive = kept.join(format!("backup-{release}.tar.gz"));
            assert!(succeeds(Command::new("tar").arg("-xzf").arg(archive)));
            assert!(!etcdutl("backup verify backup"), "it ended long ago");
            assert!(etcdutl("backup verify backup --max-lag 0"));
            assert_eq!(etcdutl("backup verify backup --restore --max-lag 0"), has_hash);
            assert!(etcdutl("restore --from backup --data-dir data"));
            let output = |args: &[&str]| {
                let output = Command::new(binary("etcdutl")).args(args).current_dir(dir).output();
                let Output { status, stdout, stderr } = output.unwrap();
                let text = String::from_utf8([stdout, stderr].concat()).unwrap();
                assert!(status.success(), "{release}: {text}");
                text
            };
            let row = output(&["backup", "list", "backup"]);
            let end = row.split(", ").nth(4).unwrap();
            let text = output(&["restore", "--from=backup", "--data-dir=timed", "--to-time", end]);
            assert_eq!(text.contains("times are unconfirmed"), !has_confirmed_times, "{text}");
        });
        let tool = Tool::new(&binary("etcdctl"), &member.endpoint());
        let output = |args: &[&str]| String::from_utf8(tool.run(args).stdout).unwrap();
        let keys = output(&["get", "", "--prefix", "--keys-only"]);
        let counts = ["copied/", "logged/", "team/"].map(|prefix| keys.matches(prefix).count());
        assert_eq!(counts, [2, 2, if has_limits { 1 } else { 8 }], "{release}: {keys}");
        assert_eq!(output(&["user", "list"]), "app\n");
        assert!(output(&["lease", "list"]).starts_with("found 1 leases"));
        assert_eq!(output(&["limit", "list"]).contains("team/"), has_limits);
    }
}

/// The question and what etcdctl says, without what differs between two starts.
fn answer(tool: &Tool, member: &Member, line: &str) -> String {
    let outcome = tool.run(&line.split(' ').collect::<Vec<_>>());
    let text = [outcome.stdout, outcome.stderr].concat();
    let text = String::from_utf8(text).unwrap().replace(&member.endpoint(), "ENDPOINT");
    let mut parts = text.split("\"raft_term\":");
    let first = parts.next().unwrap_or_default().to_owned();
    let masked = parts.map(|part| {
        let rest = part.trim_start_matches(|digit: char| digit.is_ascii_digit());
        format!("\"raft_term\":TERM{rest}")
    });
    format!("$ {line}\n{first}{}", masked.collect::<String>())
}

#[tokio::test]
async fn a_cluster_moves_from_the_last_release_to_this_one_and_back_under_load() {
    let Some(dir) = last_release() else { return };
    let last = dir.join("etcd");
    let mut cluster = Cluster::start(Plan::three_of(&last)).await;
    let workload = Workload::start(&cluster, Load::default());
    for release in [&server_binary(), &last] {
        for slot in 0..3 {
            cluster.stop(slot).await;
            workload.wait_for_writes(50).await;
            cluster.start_again_as(slot, release);
            cluster.leader().await;
            workload.wait_for_writes(50).await;
        }
    }
    let report = workload.finish(&mut cluster).await;
    assert!(report.violations.is_empty(), "{report:?}");
    println!("{report:?}");
}
