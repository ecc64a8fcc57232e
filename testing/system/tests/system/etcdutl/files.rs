//! The commands of etcdutl on database files and data directories of etcd and of our server.
//!
//! The etcdutl of etcd 3.7.4 runs the same commands.
use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use prost::Message;
use retcd_api::mvccpb;
use retcd_bbolt::{PageSize, Writer};
use retcd_state_machine::mvcc::{RecordKey, Revision};
use retcd_state_machine::schema::{Bucket, meta};
use retcd_storage::data_dir::{DataDir, Layout};
use retcd_testkit::{binary, real_etcd};
use sha2::{Digest, Sha256};
use tempfile::TempDir;

struct Outcome {
    code: i32,
    stdout: String,
    stderr: String,
}

fn run(program: &Path, args: &[&str]) -> Outcome {
    let output = Command::new(program).args(args).output().expect("etcdutl can be run");
    let text = |bytes: Vec<u8>| String::from_utf8(bytes).expect("etcdutl writes text");
    Outcome {
        code: output.status.code().unwrap_or(-1),
        stdout: text(output.stdout),
        stderr: text(output.stderr),
    }
}

fn etcdutl(args: &[&str]) -> Outcome {
    run(&binary("etcdutl"), args)
}

/// Runs etcdutl, which must succeed, and returns its stdout.
#[track_caller]
fn expect(args: &[&str]) -> String {
    let outcome = etcdutl(args);
    assert_eq!(outcome.code, 0, "{args:?}: {}", outcome.stderr);
    outcome.stdout
}

/// Runs etcdutl, which must fail with exit code 1, and returns its error message.
#[track_caller]
fn expect_failure(args: &[&str]) -> String {
    let outcome = etcdutl(args);
    assert_eq!((outcome.code, outcome.stdout.as_str()), (1, ""), "{args:?}: {}", outcome.stderr);
    let error = outcome.stderr.split("Error: ").nth(1).expect("stderr has an error message");
    error.trim_end().to_owned()
}

/// A snapshot file as etcd saves it: five puts and a deletion, compacted at revision 3.
fn snapshot() -> (TempDir, String) {
    let mut writer = Writer::new(std::io::Cursor::new(Vec::new()), PageSize::DEFAULT).unwrap();
    for bucket in Bucket::ALL {
        writer.bucket(bucket.name().as_bytes()).unwrap();
        match bucket {
            Bucket::Key => {
                for (main, key, is_tombstone) in [
                    (2, "a", false),
                    (3, "b", false),
                    (4, "c", false),
                    (5, "a", false),
                    (6, "d", false),
                    (7, "b", true),
                ] {
                    let kv = if is_tombstone {
                        mvccpb::KeyValue { key: key.into(), ..Default::default() }
                    } else {
                        mvccpb::KeyValue {
                            key: key.into(),
                            value: "value".into(),
                            create_revision: if main == 5 { 2 } else { main },
                            mod_revision: main,
                            version: if main == 5 { 2 } else { 1 },
                            ..Default::default()
                        }
                    };
                    let record = RecordKey::new(Revision::new(main, 0), is_tombstone);
                    writer.put(record.as_bytes(), &kv.encode_to_vec()).unwrap();
                }
            }
            Bucket::Members => {
                let member = br#"{"id":1,"peerURLs":["http://old:1"],"name":"old"}"#;
                writer.put(b"1", member).unwrap();
            }
            Bucket::Meta => {
                let compacted = RecordKey::new(Revision::new(3, 0), false);
                writer.put(meta::CONF_STATE, br#"{"voters":[1]}"#).unwrap();
                writer.put(meta::CONSISTENT_INDEX, &9_u64.to_be_bytes()).unwrap();
                writer.put(meta::FINISHED_COMPACT_REVISION, compacted.as_bytes()).unwrap();
                writer.put(meta::SCHEDULED_COMPACT_REVISION, compacted.as_bytes()).unwrap();
                writer.put(meta::STORAGE_VERSION, b"3.7.0").unwrap();
                writer.put(meta::TERM, &2_u64.to_be_bytes()).unwrap();
            }
            _ => {}
        }
    }
    let root = TempDir::new().unwrap();
    let path = root.path().join("snapshot.db");
    let database = writer.finish().unwrap().into_inner();
    std::fs::write(&path, [&database[..], &Sha256::digest(&database)[..]].concat()).unwrap();
    (root, path.display().to_string())
}

const FORMATS: [&str; 5] = ["simple", "fields", "json", "table", "protobuf"];

#[test]
fn results_are_printed_in_all_formats() {
    let (_root, file) = snapshot();
    let status = |format| expect(&["snapshot", "status", &file, "-w", format]);
    assert_eq!(status("simple"), "1b5ebaf, 7, 3, 16 kB, 3.7.0\n");
    assert_eq!(
        status("fields"),
        "\
\"Hash\" : 28699567
\"Revision\" : 7
\"Keys\" : 3
\"Size\" : 16384
\"Version\" : 3.7.0
"
    );
    assert_eq!(
        status("json"),
        "{\"hash\":28699567,\"revision\":7,\"totalKey\":3,\"totalSize\":16384,\"version\":\"3.7.0\"}\n"
    );
    assert_eq!(
        status("table"),
        "\
┌─────────┬──────────┬────────────┬────────────┬─────────┐
│  HASH   │ REVISION │ TOTAL KEYS │ TOTAL SIZE │ VERSION │
├─────────┼──────────┼────────────┼────────────┼─────────┤
│ 1b5ebaf │        7 │          3 │      16 kB │   3.7.0 │
└─────────┴──────────┴────────────┴────────────┴─────────┘
"
    );
    let hash = |format| expect(&["hashkv", &file, "-w", format]);
    assert_eq!(hash("simple"), "3213691199, 7, 3\n");
    assert_eq!(
        hash("fields"),
        "\
\"Hash\" : 3213691199
\"Hash revision\" : 7
\"Compact revision\" : 3
"
    );
    assert_eq!(hash("json"), "{\"hash\":3213691199,\"hashRevision\":7,\"compactRevision\":3}\n");
    assert_eq!(
        hash("table"),
        "\
┌────────────┬───────────────┬──────────────────┐
│    HASH    │ HASH REVISION │ COMPACT REVISION │
├────────────┼───────────────┼──────────────────┤
│ 3213691199 │             7 │                3 │
└────────────┴───────────────┴──────────────────┘
"
    );
    for command in [&["snapshot", "status"][..], &["hashkv"]] {
        let outcome = etcdutl(&[command, &[&file, "-w", "protobuf"]].concat());
        let expected = "Error: protobuf not supported as output format\n";
        assert_eq!((outcome.code, outcome.stderr.as_str()), (4, expected));
    }
}

#[test]
fn results_equal_those_of_etcd() {
    let Some(theirs) = real_etcd().map(|dir| dir.join("etcdutl")) else { return };
    let (root, file) = snapshot();
    // etcd's own tool changes the file that it hashes.
    let copy = root.path().join("copy.db").display().to_string();
    let commands: [&[&str]; 5] = [
        &["snapshot", "status"],
        &["hashkv"],
        &["hashkv", "--rev", "5"],
        &["hashkv", "--rev", "2"],
        &["hashkv", "--rev", "99"],
    ];
    for command in commands {
        for format in FORMATS {
            std::fs::copy(&file, &copy).unwrap();
            let ours = etcdutl(&[command, &[&file, "-w", format]].concat());
            let theirs = run(&theirs, &[command, &[&copy, "-w", format]].concat());
            assert_eq!(
                (ours.code, ours.stdout, ours.stderr),
                (theirs.code, theirs.stdout, theirs.stderr),
                "{command:?} {format}"
            );
        }
    }
    // A restored database has the same keys, also after --bump-revision.
    std::fs::copy(&file, &copy).unwrap();
    let restored = root.path().join("theirs").display().to_string();
    let flags = ["--bump-revision", "1000", "--mark-compacted", "--data-dir", &restored];
    assert_eq!(run(&theirs, &[&["snapshot", "restore", &copy][..], &flags].concat()).code, 0);
    let (_, db) = restore_snapshot(&root, &file, &flags[..3]);
    let of_etcd = format!("{restored}/member/snap/db");
    let hash = expect(&["hashkv", &of_etcd]);
    assert_eq!(run(&theirs, &["hashkv", &of_etcd]).stdout, hash);
    assert_eq!(expect(&["hashkv", &db]), hash);
}

#[test]
fn reading_changes_nothing() {
    let (_root, file) = snapshot();
    let before = std::fs::read(&file).unwrap();
    expect(&["hashkv", &file]);
    expect(&["snapshot", "status", &file]);
    assert_eq!(std::fs::read(&file).unwrap(), before);
}

#[test]
fn damaged_and_foreign_files_are_refused() {
    let root = TempDir::new().unwrap();
    let path = root.path().join("file").display().to_string();
    for content in [&[][..], &[7; 9000]] {
        std::fs::write(&path, content).unwrap();
        assert_eq!(expect_failure(&["hashkv", &path]), "invalid database");
        assert_eq!(expect_failure(&["snapshot", "status", &path]), "invalid database");
    }
    let (_root, file) = snapshot();
    let mut bytes = std::fs::read(&file).unwrap();
    bytes[2 * 4096..].fill(0xff);
    std::fs::write(&file, bytes).unwrap();
    let error = expect_failure(&["snapshot", "status", &file]);
    assert!(
        error.starts_with("snapshot file integrity check failed. 1 errors found.\n"),
        "{error}"
    );
}

fn restore_snapshot(root: &TempDir, file: &str, flags: &[&str]) -> (PathBuf, String) {
    let dir = root.path().join("restored");
    let path = dir.display().to_string();
    let stdout = expect(&[&["snapshot", "restore", file, "--data-dir", &path], flags].concat());
    assert_eq!(stdout, "");
    let db = Layout::new(&dir, None).backend_path();
    (dir, db.display().to_string())
}

#[test]
fn a_snapshot_is_restored_with_its_keys() {
    let (root, file) = snapshot();
    let (dir, db) = restore_snapshot(&root, &file, &["--bump-revision=0"]);
    assert_eq!(expect(&["hashkv", &db]), expect(&["hashkv", &file]));
    let status = expect(&["snapshot", "status", &db, "-w", "fields"]);
    for line in ["\"Revision\" : 7", "\"Keys\" : 3", "\"Version\" : 3.7.0"] {
        assert!(status.contains(line), "{status}");
    }
    // A new volume has a folder of its file system.
    let volume = root.path().join("volume");
    std::fs::create_dir_all(volume.join("lost+found")).unwrap();
    expect(&["snapshot", "restore", &file, "--data-dir", &volume.display().to_string()]);
    assert!(Layout::new(&volume, None).backend_path().exists());
    let path = dir.display().to_string();
    let error = expect_failure(&["snapshot", "restore", &file, "--data-dir", &path]);
    assert_eq!(error, format!("data-dir {path:?} not empty or could not be read"));
    // A database file without a digest needs --skip-hash-check.
    let again = root.path().join("again").display().to_string();
    let error = expect_failure(&["snapshot", "restore", &db, "--data-dir", &again]);
    assert_eq!(error, "snapshot missing hash but --skip-hash-check=false");
    expect(&["snapshot", "restore", &db, "--data-dir", &again, "--skip-hash-check"]);
}

#[test]
fn restore_can_bump_the_revision() {
    let (root, file) = snapshot();
    let flags = ["--bump-revision", "1000", "--mark-compacted"];
    let (_, db) = restore_snapshot(&root, &file, &flags);
    assert_eq!(expect(&["hashkv", &db]), "1912144373, 1007, 1007\n");
    assert_eq!(
        expect_failure(&["hashkv", &db, "--rev", "1006"]),
        "mvcc: required revision has been compacted"
    );
}

/// The revision of a database, which must also be its compact revision.
fn bumped_revision(db: &str) -> i64 {
    let hash = expect(&["hashkv", db]);
    let revisions: Vec<i64> = hash.trim().split(", ").map(|it| it.parse().unwrap()).collect();
    assert_eq!(revisions[1], revisions[2], "the past is compacted");
    revisions[1]
}

#[test]
fn each_attempt_of_a_single_member_begins_above_the_last_one() {
    let (root, file) = snapshot();
    let (old, db) = restore_snapshot(&root, &file, &[]);
    let mut seen = bumped_revision(&db);
    let (restore, recover) = (["snapshot", "restore", &file], ["recover", old.to_str().unwrap()]);
    for command in [&restore[..], &recover, &recover, &restore] {
        let new = TempDir::new().unwrap();
        expect(&[command, &["--data-dir", new.path().to_str().unwrap()]].concat());
        let revision = bumped_revision(&format!("{}/member/snap/db", new.path().display()));
        assert!(
            seen + 100 < revision && revision < 10_i64.pow(14),
            "{command:?}: {revision} after {seen}"
        );
        seen = revision;
    }
}

#[test]
fn several_members_get_a_fixed_bump() {
    let (root, file) = snapshot();
    let cluster = "--initial-cluster=default=http://localhost:2380,other=http://a:1";
    assert_eq!(bumped_revision(&restore_snapshot(&root, &file, &[cluster]).1), 1_000_000_007);
}

#[test]
fn a_bump_stays_below_two_to_the_53rd() {
    let (root, file) = snapshot();
    let (dir, bump) = (root.path().join("new").display().to_string(), (1_u64 << 53).to_string());
    let flags = ["--data-dir", &dir, "--bump-revision", &bump, "--mark-compacted"];
    let error = expect_failure(&[&["snapshot", "restore", &file][..], &flags].concat());
    assert!(error.contains("lower --bump-revision"), "{error}");
}

#[test]
fn export_needs_consent_to_a_log_that_is_cut_off() {
    let (root, file) = snapshot();
    let (old, _) = restore_snapshot(&root, &file, &[]);
    let segment = old.join("member/wal/0000000000000000-0000000000000000.wal");
    let intact = std::fs::read(&segment).unwrap();
    let end = (intact.iter().rposition(|byte| *byte != 0).unwrap() + 1).next_multiple_of(8);
    std::fs::write(&segment, &intact[..end]).unwrap();
    let export = ["export", "--in-place", "--data-dir", old.to_str().unwrap()];
    assert!(expect_failure(&export).contains("--accept-data-loss"));
    expect(&[&export[..], &["--accept-data-loss"]].concat());
}

#[test]
fn recover_keeps_the_peer_url_and_changes_no_file() {
    let (root, file) = snapshot();
    let place =
        ["--initial-cluster=default=http://a:1", "--initial-advertise-peer-urls=http://a:1"];
    let (old, db) = restore_snapshot(&root, &file, &place);
    let files = || {
        let files = std::fs::read_dir(old.join("member/snap")).unwrap().flatten();
        files.map(|file| (file.path(), std::fs::read(file.path()).unwrap())).collect::<Vec<_>>()
    };
    std::fs::write(format!("{db}.tmp.defragment.0"), b"left by a crash").unwrap();
    let before = files();
    let new = root.path().join("new").display().to_string();
    let outcome = etcdutl(&["recover", old.to_str().unwrap(), "--data-dir", &new]);
    assert!(outcome.stderr.contains(r#""peer-urls": "http://a:1""#), "{}", outcome.stderr);
    assert_eq!(files(), before);
}

#[test]
fn recover_refuses_what_does_not_prove_a_state() {
    let (root, file) = snapshot();
    let (old, db) = restore_snapshot(&root, &file, &[]);
    let other_root = TempDir::new().unwrap();
    let (other, _) = restore_snapshot(&other_root, &file, &["--initial-cluster-token=other"]);
    let new = root.path().join("new");
    let refusal = |dirs: &[&Path]| {
        let dirs = dirs.iter().map(|dir| dir.to_str().unwrap());
        let args = ["recover", "--data-dir", new.to_str().unwrap()].into_iter().chain(dirs);
        let outcome = etcdutl(&args.collect::<Vec<_>>());
        assert!(outcome.code == 1 && !new.exists(), "{}", outcome.stdout);
        outcome.stderr
    };
    assert!(refusal(&[&old, &other]).contains("name those of one cluster only"));
    assert!(refusal(&[&old, other_root.path()]).contains("has neither a database nor a log"));
    let mistyped = format!("{}:{}", old.display(), root.path().join("no-log").display());
    assert!(refusal(&[Path::new(&mistyped)]).contains("no-log: no such file"));
    // An interrupted copy, and a sector that is lost.
    let segment = old.join("member/wal/0000000000000000-0000000000000000.wal");
    let intact = std::fs::read(&segment).unwrap();
    let end = intact.iter().rposition(|byte| *byte != 0).unwrap().next_multiple_of(8);
    for damaged in [&intact[..end], &[&intact[..4096], &[1; 512]].concat()] {
        std::fs::write(&segment, damaged).unwrap();
        assert!(refusal(&[&old]).contains("--accept-data-loss"));
    }
    let accepted = root.path().join("accepted").display().to_string();
    let args = ["recover", old.to_str().unwrap(), "--data-dir", &accepted, "--accept-data-loss"];
    assert!(expect(&args).contains("may be lost"));
    // The log begins at entry 1, but the restored keys are not in it.
    std::fs::write(&db, [7; 8192]).unwrap();
    assert!(refusal(&[&old]).contains("begins after a restore"));
    std::fs::remove_file(&db).unwrap();
    std::fs::create_dir(&db).unwrap();
    assert!(refusal(&[&old]).contains("cannot read"));
}

#[test]
fn recover_asks_for_a_separate_wal_directory() {
    let (root, file) = snapshot();
    let wal = root.path().join("wal").display().to_string();
    let (old, _) = restore_snapshot(&root, &file, &["--wal-dir", &wal]);
    let recover = |from: &[&str], to: &str| {
        etcdutl(
            &[&["recover", "--data-dir", root.path().join(to).to_str().unwrap()], from].concat(),
        )
    };
    let refused = recover(&[old.to_str().unwrap()], "without");
    let has_hints =
        ["--wal-dir", "--accept-data-loss"].iter().all(|it| refused.stderr.contains(it));
    assert!(refused.code == 1 && has_hints, "{}", refused.stderr);
    assert_eq!(recover(&[old.to_str().unwrap(), "--accept-data-loss"], "without").code, 0);
    let whole = recover(&[&format!("{}:{wal}", old.display())], "with");
    assert!(whole.code == 0 && !whole.stderr.contains("--wal-dir"), "{}", whole.stderr);

    let new = root.path().join("new").display().to_string();
    for misplaced in [&wal, &format!("--wal-dir={wal}")] {
        let outcome = etcdutl(&["recover", old.to_str().unwrap(), misplaced, "--data-dir", &new]);
        let has_hint = outcome.stderr.contains(&format!("<data directory>:{wal}"));
        assert!(outcome.code == 1 && has_hint, "{}", outcome.stderr);
    }
}

#[test]
fn recover_fills_an_empty_directory_or_leaves_none() {
    let (root, file) = snapshot();
    let (old, _) = restore_snapshot(&root, &file, &[]);
    let old = old.display().to_string();
    // A mount point, say, in which a command was broken off.
    let new = root.path().join("new");
    std::fs::create_dir_all(new.join(".restoring/db")).unwrap();
    let output = expect(&["recover", &old, "--data-dir", &format!("{}/", new.display())]);
    assert!(output.contains("nothing is missing that was acknowledged"), "{output}");
    let names = std::fs::read_dir(&new).unwrap().map(|entry| entry.unwrap().file_name());
    assert_eq!(names.collect::<Vec<_>>(), ["member"]);
    let db = new.join("member/snap/db").display().to_string();
    assert!(bumped_revision(&db) > bumped_revision(&format!("{old}/member/snap/db")));

    let empty = root.path().join("empty");
    std::fs::create_dir_all(&empty).unwrap();
    let none = root.path().join("none");
    let (empty, to) = (empty.display().to_string(), none.display().to_string());
    assert_eq!(etcdutl(&["recover", &empty, "--data-dir", &to]).code, 1);
    let damaged = root.path().join("damaged").display().to_string();
    let from = ["restore", "--from", &damaged, "--data-dir", &to];
    expect_failure(&from);
    assert!(!none.exists(), "no directory is made");
}

#[test]
fn restore_checks_flags_and_digest() {
    let (root, file) = snapshot();
    let dir = root.path().join("dir").display().to_string();
    let restore = |flags: &[&str]| {
        let error =
            expect_failure(&[&["snapshot", "restore", &file, "--data-dir", &dir], flags].concat());
        assert!(!Path::new(&dir).exists(), "no directory is made");
        error
    };
    assert_eq!(
        restore(&["--name", "other"]),
        "couldn't find local name \"other\" in the initial cluster configuration"
    );
    assert_eq!(
        restore(&["--initial-advertise-peer-urls", "http://a:1"]),
        "--initial-cluster has default=http://localhost:2380 but missing from \
         --initial-advertise-peer-urls=http://a:1"
    );
    let wal_dir = root.path().display().to_string();
    assert_eq!(restore(&["--wal-dir", &wal_dir]), format!("wal-dir {wal_dir:?} exists"));
    let mut bytes = std::fs::read(&file).unwrap();
    bytes[5000] ^= 1;
    std::fs::write(&file, &bytes).unwrap();
    let error = restore(&[]);
    assert!(error.starts_with("expected sha256 [") && error.contains("], got ["), "{error}");
}

#[test]
fn commands_wait_for_the_lock_of_a_data_dir() {
    let (root, file) = snapshot();
    let (dir, db) = restore_snapshot(&root, &file, &[]);
    let path = dir.display().to_string();
    let lock = DataDir::open_existing(Layout::new(&dir, None)).unwrap();
    let message = format!("Failed to defragment etcd data[{path}] (timeout)");
    assert_eq!(expect_failure(&["defrag", "--data-dir", &path, "--timeout", "100ms"]), message);
    assert_eq!(expect_failure(&["hashkv", &db, "--timeout", "100ms"]), "timeout");
    drop(lock);
    let before = expect(&["hashkv", &db]);
    assert_eq!(expect(&["defrag", "--data-dir", &path]), "");
    assert_eq!(expect(&["hashkv", &db]), before);
}

#[test]
fn migrate_changes_the_storage_version() {
    let (root, file) = snapshot();
    let (dir, db) = restore_snapshot(&root, &file, &[]);
    let path = dir.display().to_string();
    let migrate = |target| etcdutl(&["migrate", "--data-dir", &path, "--target-version", target]);
    let version = || {
        let status = expect(&["snapshot", "status", &db]);
        status.trim_end_matches('\n').rsplit(", ").next().unwrap().to_owned()
    };
    for (target, expected) in [("3.6", "3.6.0"), ("3.5", ""), ("3.5", ""), ("3.7", "3.7.0")] {
        let outcome = migrate(target);
        assert_eq!((outcome.code, outcome.stdout.as_str()), (0, ""), "{}", outcome.stderr);
        assert_eq!(version(), expected);
    }
    let refused = migrate("3.8");
    let message = "Error: cannot create migration plan: version \"3.8.0\" is not supported\n";
    assert_eq!((refused.code, refused.stderr.as_str()), (1, message));
    let message =
        "Error: cannot create migration plan: changing major storage version is not supported\n";
    assert_eq!(migrate("4.0").stderr, message);
}

#[test]
fn export_makes_a_data_dir_of_etcd() {
    let (root, file) = snapshot();
    let (dir, db) = restore_snapshot(&root, &file, &[]);
    let from = dir.display().to_string();
    let to = root.path().join("for-etcd").display().to_string();
    assert_eq!(expect(&["export", "--data-dir", &from, "--output-dir", &to]), "");
    let exported = format!("{to}/member/snap/db");
    assert_eq!(expect(&["hashkv", &exported]), expect(&["hashkv", &db]));
    assert!(Path::new(&to).join("member/wal/0000000000000000-0000000000000000.wal").exists());
    let error = expect_failure(&["export", "--data-dir", &from, "--output-dir", &to]);
    assert_eq!(error, format!("output-dir {to:?} not empty or could not be read"));
    let other = root.path().join("other").display().to_string();
    let error = expect_failure(&["export", "--data-dir", &to, "--output-dir", &other]);
    assert_eq!(error, format!("{exported} is etcd's own database already"));
}

#[test]
fn data_dirs_of_etcd_are_defragmented_and_migrated() {
    let (root, file) = snapshot();
    let (dir, _) = restore_snapshot(&root, &file, &[]);
    let etcds = root.path().join("etcds").display().to_string();
    expect(&["export", "--data-dir", &dir.display().to_string(), "--output-dir", &etcds]);
    let db = format!("{etcds}/member/snap/db");
    let hash = expect(&["hashkv", &db]);
    let backup = root.path().join("backup");
    std::fs::hard_link(&db, &backup).unwrap();
    std::fs::set_permissions(&db, Permissions::from_mode(0o600)).unwrap();
    expect(&["defrag", "--data-dir", &etcds]);
    assert_eq!(std::fs::metadata(&db).unwrap().permissions().mode() & 0o777, 0o600);
    assert_eq!(expect(&["hashkv", &db]), hash);
    assert_eq!(expect(&["hashkv", &backup.display().to_string()]), hash, "another name keeps it");
    for (target, stored) in [("3.6", "3.6.0"), ("3.5", ""), ("3.7", "3.7.0")] {
        expect(&["migrate", "--data-dir", &etcds, "--target-version", target]);
        let status = expect(&["snapshot", "status", &db]);
        assert_eq!(status.trim_end_matches('\n').rsplit(", ").next(), Some(stored));
        assert_eq!(expect(&["hashkv", &db]), hash);
    }
    let running = std::fs::File::open(&db).unwrap();
    running.lock().unwrap();
    let defrag = ["defrag", "--data-dir", &etcds, "--timeout", "100ms"];
    assert!(expect_failure(&defrag).ends_with("(timeout)"));
}
