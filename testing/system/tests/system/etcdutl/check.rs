//! `etcdutl check` on the data of real etcd members. The lifecycle tester compares it with migrations of whole clusters.

mod certificates;
mod clients;
mod deployments;
mod property;

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::SystemTime;

use retcd_conversion::LiveFile;
use retcd_state_machine::backend::Backend;
use retcd_state_machine::mvcc::KeyValue;
use retcd_state_machine::schema::Bucket;
use retcd_testkit::{
    Authority, Cluster, Member, MemberPlan, Plan, TIMEOUT, Tool, binary, older_etcd, real_etcd,
    small_disk,
};
use serde_json::Value;
use tempfile::TempDir;

const MARKER: &str = "a-value-to-search-for";

/// The JSON report.
struct Report(Value);

impl Report {
    /// Requires exactly these errors. Each text is a part of `topic: message`.
    #[track_caller]
    fn expect(&self, errors: &[&str]) -> &Self {
        let found = self.findings("errors");
        let has_all = errors.iter().all(|text| found.iter().any(|it| it.contains(text)));
        assert!(has_all && found.len() == errors.len(), "expected {errors:?}, found {found:#?}");
        self
    }

    #[track_caller]
    fn expect_warning(&self, text: &str) {
        assert!(self.findings("warnings").iter().any(|it| it.contains(text)), "{:#}", self.0);
    }

    fn findings(&self, kind: &str) -> Vec<String> {
        let line = |it: &Value| {
            format!("{}: {}", it["topic"].as_str().unwrap(), it["message"].as_str().unwrap())
        };
        self.0[kind].as_array().unwrap().iter().map(line).collect()
    }
}

fn command(line: &str) -> Command {
    let mut command = Command::new(binary("etcdutl"));
    command.env_clear().args(line.split_whitespace());
    command
}

fn check(line: &str) -> Report {
    check_with(line, &[])
}

fn check_with(line: &str, variables: &[(&str, &str)]) -> Report {
    let output =
        command(&format!("check -w json {line}")).envs(variables.iter().copied()).output().unwrap();
    let report: Value =
        serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"));
    let is_safe = report["errors"].as_array().unwrap().is_empty();
    assert_eq!((output.status.code(), &report["safe"]), (Some((!is_safe).into()), &is_safe.into()));
    Report(report)
}

/// A running member with a few keys, and its data directory.
fn start(program: &Path, flags: &[&str]) -> (Member, String) {
    let member = Member::start(program, flags);
    for key in ["a", "b", "c"] {
        etcdctl(&member).expect(&["put", key, MARKER]);
    }
    let dir = member.data_dir().display().to_string();
    (member, dir)
}

fn etcd(flags: &[&str]) -> Option<(Member, String)> {
    Some(start(&real_etcd()?.join("etcd"), flags))
}

fn etcdctl(member: &Member) -> Tool {
    Tool::new(&binary("etcdctl"), &member.endpoint()).with_env("ETCDCTL_COMMAND_TIMEOUT", "60s")
}

fn stop(member: &mut Member) {
    member.process().terminate();
    member.process().wait(TIMEOUT);
}

fn put_large(member: &Member, key: &str, bytes: usize) {
    etcdctl(member).expect(&["put", key, &"x".repeat(bytes)]);
}

/// All files and directories under a path, with their modification times.
fn listing(path: &Path) -> BTreeMap<PathBuf, SystemTime> {
    let children =
        path.read_dir().into_iter().flatten().flat_map(|it| listing(&it.unwrap().path()));
    children.chain([(path.to_owned(), path.metadata().unwrap().modified().unwrap())]).collect()
}

fn last_file(dir: &str, extension: &str) -> PathBuf {
    listing(dir.as_ref())
        .into_keys()
        .rfind(|it| it.extension().is_some_and(|it| it == extension))
        .unwrap()
}

/// Overwrites each occurrence of `old` in the first megabyte of a file.
fn overwrite(path: impl AsRef<Path>, old: &str, new: &[u8]) {
    let file = std::fs::File::options().read(true).write(true).open(path).unwrap();
    let mut bytes = vec![0; 1 << 20];
    assert!(file.read_at(&mut bytes, 0).unwrap() > 0);
    for (_, offset) in bytes.windows(old.len()).zip(0..).filter(|(it, _)| *it == old.as_bytes()) {
        file.write_all_at(new, offset).unwrap();
    }
}

#[test]
fn settings_come_from_flags_variables_or_a_file() {
    let Some((_member, dir)) = etcd(&[]) else { return };
    std::fs::write(format!("{dir}.yaml"), format!("data-dir: {dir}")).unwrap();
    for line in [
        format!("--data-dir {dir} --pre-vote --name m1"),
        format!("/opt/none/etcd -heartbeat-interval 50 -data-dir {dir} -wal-dir={dir}/member/wal"),
        format!("-- etcd --data-dir={dir}"),
        format!("--data-dir {dir} -- etcd --data-dir=/none"),
        format!("--config-file {dir}.yaml"),
    ] {
        assert_eq!(check(&line).expect(&[]).0["path"], dir);
    }
    check_with("", &[("ETCD_DATA_DIR", &dir)]).expect(&[]);
    check(&format!("--data-dir /none --config-file {dir}.yaml"))
        .expect_warning("/none was not checked");
    let held = check(&format!("--data-dir {dir} --hold-cluster-version"));
    assert!(held.expect(&[]).0["rollback"][0].as_str().unwrap().contains("is set"));
    let text = command(&format!("check --data-dir {dir}")).output().unwrap().stdout;
    let text = String::from_utf8(text).unwrap();
    assert!(text.contains("Add --hold-cluster-version"), "{text}");
    assert!(text.ends_with("\nSafe to migrate: 0 errors, 0 warnings.\n"), "{text}");
}

#[test]
fn all_errors_are_reported_and_an_empty_directory_is_one() {
    let root = TempDir::new().unwrap();
    let dir = root.path().display();
    let line = format!(
        "--data-dir {dir} --nope 1 --proxy on --election-timeout 1 --cipher-suites NONE --log-outputs {dir}/none/log \
         --auth-token jwt,sign-method=RS256,priv-key={dir}/jwt --discovery-token t --discovery-endpoints localhost:1"
    );
    check_with(&line, &[("ETCD_MAX_WALS", "x")]).expect(&[
        "-nope",
        "v2 proxy",
        "--election-timeout",
        "NONE",
        "log output",
        "--auth-token",
        "ETCD_MAX_WALS",
        "has no etcd data",
    ]);
    check(&format!("--data-dir {dir}/none")).expect(&["has no etcd data"]);
    check(&format!("--config-file {dir}/none")).expect(&["settings: open", "not checked"]);
    assert_eq!(listing(root.path()).len(), 1);
}

#[test]
fn no_file_is_changed_or_created() {
    let Some((mut member, dir)) = etcd(&["--snapshot-count=2"]) else { return };
    etcdctl(&member).expect(&["put", "last", &format!("torn-here{}", "x".repeat(2000))]);
    stop(&mut member);
    // A start would cut the tail of the log, and begin an encrypted segment.
    overwrite(last_file(&dir, "wal"), "torn-here", &[0; 8192]);
    std::fs::write(format!("{dir}/keys"), "ab".repeat(32)).unwrap();
    let before = listing(dir.as_ref());
    check(&format!(
        "--data-dir {dir} --auto-tls --peer-auto-tls --listen-peer-urls https://localhost:1 --log-outputs {dir}/log \
         --access-log {dir}/access/log --backup-url {dir}/backup --backup-key-file none \
         --encryption-key-file {dir}/keys"
    ))
    .expect(&["is above the last entry"]);
    assert_eq!(listing(dir.as_ref()), before);
}

#[test]
fn the_scratch_directories_of_a_killed_check_are_removed_unless_they_are_in_use() {
    let Some((_member, dir)) = etcd(&[]) else { return };
    let scratch = |name| PathBuf::from(format!("{dir}/member/{name}"));
    let abandoned = ["snap/.etcdutl-check-a", "wal/.etcdutl-check-b"].map(scratch);
    let in_use = scratch("snap/.etcdutl-check-c");
    for path in abandoned.iter().chain([&in_use]) {
        std::fs::create_dir_all(path.join("data")).unwrap();
    }
    let lock = std::fs::File::open(&in_use).unwrap();
    lock.lock().unwrap();
    check(&format!("--data-dir {dir}")).expect(&[]);
    assert!(in_use.exists() && !abandoned.iter().any(|path| path.exists()));
}

#[test]
fn a_later_version_and_damage_in_both_files_are_refused() {
    let Some((mut member, dir)) = etcd(&[]) else { return };
    stop(&mut member);
    let (line, database) = (format!("--data-dir {dir}"), format!("{dir}/member/snap/db"));
    check(&format!("{line} --cluster-id 1")).expect(&["settings: --cluster-id"]);
    let migrate = format!("migrate {line} --target-version 3.9 --force");
    assert!(command(&migrate).output().unwrap().status.success());
    check(&line).expect(&["version: "]);
    overwrite(last_file(&dir, "wal"), MARKER, b"b");
    overwrite(database, "peerURLs", b"\"");
    check(&line).expect(&["data: wal: ", "data: the database is damaged"]);
}

#[test]
fn a_separate_log_must_be_named() {
    let log = TempDir::new().unwrap();
    let flag = format!("--wal-dir={}/wal", log.path().display());
    let Some((_member, dir)) = etcd(&[&flag]) else { return };
    check(&format!("--data-dir {dir}")).expect(&["check --wal-dir"]);
    check(&format!("--data-dir {dir} {flag}")).expect(&[]);
}

#[test]
fn a_member_of_an_installer_that_opens_the_database_is_refused() {
    let Some((_member, dir)) = etcd(&[]) else { return };
    check(&format!("--data-dir {dir} -- --data-dir /var/etcd/data/new.etcd")).expect(&["Gardener"]);
    for file in ["name", "config"] {
        std::fs::write(format!("{dir}/{file}"), "").unwrap();
    }
    check(&format!("--data-dir {dir}")).expect(&["RKE2 or k3s"]);
}

#[test]
fn v2_keys_are_refused() {
    let Some(programs) = older_etcd() else { return };
    let (mut member, dir) = start(&programs.join("etcd"), &["--enable-v2"]);
    let line = format!("--data-dir {dir} --enable-v2");
    check(&line).expect(&[]).expect_warning("does not serve the v2 API");
    let mut set = Command::new(programs.join("etcdctl"));
    set.env("ETCDCTL_API", "2").arg(format!("--endpoints=http://{}", member.endpoint()));
    assert!(
        set.args(["--total-timeout=60s", "set", "/old", "1"]).output().unwrap().status.success()
    );
    stop(&mut member);
    check(&line).expect(&["v2-keys: the data or the log has the v2 key \"/old\""]);
}

#[test]
fn certificates_must_be_valid_and_match_their_keys() {
    let Some((_member, dir)) = etcd(&[]) else { return };
    let (authority, other) = (Authority::new(), Authority::new());
    authority.sign("good", &["localhost"]);
    let (key, mut params) = (
        rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap(),
        rcgen::CertificateParams::default(),
    );
    params.not_after = rcgen::date_time_ymd(2001, 1, 15);
    std::fs::write(authority.path("old.crt"), params.self_signed(&key).unwrap().pem()).unwrap();
    std::fs::write(authority.path("old.key"), key.serialize_pem()).unwrap();
    let with = |cert, key, ca: &Authority, more| {
        check(&format!(
            "--data-dir {dir} --listen-peer-urls https://localhost:1 --initial-advertise-peer-urls https://localhost:1 \
             --peer-cert-file {} --peer-key-file {} --peer-trusted-ca-file {} {more}",
            authority.file(cert),
            authority.file(key),
            ca.file("ca.crt"),
        ))
    };
    assert_eq!(
        with("good.crt", "good.key", &authority, "").expect(&[]).findings("warnings"),
        [""; 0]
    );
    with("old.crt", "old.key", &authority, "").expect(&["old.crt expired at 2001-01"]);
    with("good.crt", "old.key", &authority, "").expect(&["does not match"]);
    with("good.crt", "good.key", &other, "").expect(&["cannot connect"]);
    let suites = "--tls-max-version TLS1.2 --cipher-suites TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA";
    with("good.crt", "good.key", &authority, suites)
        .expect(&["no handshake"])
        .expect_warning("CBC");
}

#[test]
fn a_snapshot_gets_the_size_of_its_restore_and_needs_its_hash() {
    let Some((member, dir)) = etcd(&[]) else { return };
    (1..12).for_each(|number| put_large(&member, "large", number * 10_000));
    let file = format!("{dir}.db");
    etcdctl(&member).expect(&["snapshot", "save", &file]);
    let estimate = check(&file).expect(&[]).0["estimate"]["database_bytes"].as_u64().unwrap();
    command(&format!("snapshot restore {file} --data-dir {dir}.new")).output().unwrap();
    let real = std::fs::metadata(format!("{dir}.new/member/snap/db")).unwrap().len();
    assert!(estimate.abs_diff(real) < real / 5, "{estimate} instead of {real}");
    check(&format!("{file} --data-dir {dir}.new")).expect(&["move it away"]);
    check(&format!("{file} --quota-backend-bytes 500000")).expect(&["quota: "]);
    overwrite(&file, MARKER, b"b");
    check(&file).expect(&["expected sha256"]);
    check(&format!("{file} --skip-hash-check")).expect(&[]);
}

#[test]
fn the_nospace_alarm_is_a_warning() {
    let Some((mut member, dir)) = etcd(&["--quota-backend-bytes=100000"]) else { return };
    etcdctl(&member).run(&["put", "large", &"x".repeat(110_000)]);
    stop(&mut member);
    check(&format!("--data-dir {dir}")).expect(&[]).expect_warning("alarm: the NOSPACE");
}

#[test]
fn a_full_disk_is_refused() {
    if real_etcd().is_none() {
        return;
    }
    small_disk(160, |disk| {
        let (mut member, dir) = etcd(&[]).unwrap();
        stop(&mut member);
        check(&format!("--data-dir {dir}")).expect(&[]);
        std::fs::write(disk.join("filler"), vec![0; 160 << 20]).unwrap_err();
        check(&format!("--data-dir {dir}")).expect(&["disk: "]).expect_warning("were not tried");
    });
}

#[test]
fn data_of_retcd_needs_no_conversion_but_is_verified() {
    let (mut member, dir) = start(&binary("etcd"), &[]);
    let line = format!("--data-dir {dir}");
    check(&line).expect(&[]).expect_warning("nothing to convert");
    stop(&mut member);
    overwrite(format!("{dir}/member/snap/db"), MARKER, b"b");
    check(&line).expect(&["is damaged"]);
}

#[test]
fn a_live_database_is_not_mapped_under_any_name() {
    let (mut member, dir) = start(&binary("etcd"), &[]);
    // The lock must move to the new file.
    etcdctl(&member).expect(&["defrag"]);
    let (database, link) = (format!("{dir}/member/snap/db"), format!("{dir}.link"));
    std::fs::hard_link(&database, &link).unwrap();
    for file in [&database, &link] {
        check(&format!("{file} --skip-hash-check")).expect(&["in use"]);
    }
    let restore = format!("snapshot restore --skip-hash-check --data-dir {dir}.new");
    for line in ["hashkv", "snapshot status", &restore] {
        let output = command(&format!("{line} {link}")).output().unwrap();
        assert!(String::from_utf8_lossy(&output.stderr).contains("in use"), "{output:?}");
    }
    stop(&mut member);
    check(&format!("{database} --skip-hash-check")).expect(&[]);
}

#[test]
fn a_scan_survives_the_reuse_of_the_pages_ahead_of_it() {
    let Some((member, dir)) = etcd(&["--backend-batch-limit=1"]) else { return };
    let rewrite = || (0..12).for_each(|key| put_large(&member, &format!("large{key}"), 100_000));
    rewrite();
    etcdctl(&member).expect(&["put", "unchanged", "1"]);
    let file = LiveFile::open(format!("{dir}/member/snap/db").as_ref()).unwrap();
    let mut keys = Vec::new();
    let scanned = file.scan(Bucket::Key, &[], &mut |_, record| {
        if keys.is_empty() {
            rewrite();
            etcdctl(&member).expect(&["compact", "--physical", "29"]);
            rewrite();
        }
        keys.push(KeyValue::decode(record).unwrap().key.to_vec());
        ControlFlow::Continue(())
    });
    scanned.unwrap();
    assert_eq!(keys.iter().filter(|key| *key == b"unchanged").count(), 1);
}

#[tokio::test]
async fn the_data_of_another_member_is_refused() {
    let Some(etcd) = real_etcd().map(|dir| MemberPlan::of(&dir.join("etcd"))) else { return };
    let mut cluster = Cluster::start(Plan::of(vec![etcd; 2])).await;
    cluster.stop(0).await;
    let dir = cluster.data_dir(0);
    check(&format!("--name m0 --data-dir {}", dir.display())).expect(&[]);
    check(&format!("--name m1 --data-dir {}", dir.display())).expect(&["belongs to member \"m0\""]);
}
