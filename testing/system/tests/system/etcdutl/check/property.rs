//! Whatever `check` passes, starts. Each seed chooses the data, its condition, certificates and
//! settings. `CHECK_SEEDS=FIRST..END` runs other seeds.

use std::fs::{self, File, Permissions};
use std::os::unix::fs::{FileExt, PermissionsExt, chown};
use std::path::Path;
use std::process::Command;

use retcd_checkers::Rng;
use retcd_testkit::{Authority, CLUSTER_TIMEOUT, Port, Process, binary, real_etcd};
use tempfile::TempDir;

use super::{last_file, listing, start, stop};
use crate::fixture::{copy_dir, unprivileged};

/// Added to the command line. `DIR` is the seed's directory, with the files `key` and `text`.
const SETTINGS: [&str; 28] = [
    "--hold-cluster-version",
    "--force-new-cluster",
    "--self-heal=false",
    "--cluster-id=any",
    "--cluster-id=1",
    "--join=http://127.0.0.1:1",
    "--shadow --join=http://127.0.0.1:1",
    "--arbiter",
    "--wal-dir=DIR/none",
    "--exclusive-dir=DIR",
    "--quota-backend-bytes=1000000",
    "--bootstrap-defrag-threshold-megabytes=1",
    "--encryption-key-file=DIR/key",
    "--encryption-key-file=DIR/text",
    "--backup-url=DIR/backup --backup-key-file=DIR/key",
    "--backup-url=DIR/backup --backup-key-file=DIR/text",
    "--backup-url=DIR/backup",
    "--access-log=DIR/access/log",
    "--access-log=DIR/text/log",
    "--auth-file=DIR/text",
    "--auth-token=jwt,sign-method=ES256,priv-key=DIR/member.key",
    "--auth-token=jwt,sign-method=RS256,priv-key=DIR/member.key",
    "--listen-metrics-urls=https://127.0.0.1:0",
    "--listen-metrics-urls=http://CLIENT",
    "--listen-metrics-urls=http://localhost:PORT",
    "--listen-metrics-urls=http://0.0.0.0:PORT",
    "--listen-metrics-urls=unix://DIR/none/socket",
    "--tls-max-version=TLS1.2 --cipher-suites=TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256",
];

/// The flags of a listener with TLS. `--X` stands for `--` or `--peer-`.
const TLS: [&str; 6] = [
    "--Xauto-tls",
    "--Xcert-file=DIR/member.crt --Xkey-file=DIR/member.key",
    "--Xcert-file=DIR/both --Xkey-file=DIR/both --Xtrusted-ca-file=DIR/ca.crt",
    "--Xcert-file=DIR/ca.crt --Xkey-file=DIR/member.key",
    "--Xcert-file=DIR/member.crt",
    "",
];

#[test]
fn whatever_the_check_passes_starts() {
    let Some(etcd) = real_etcd() else { return };
    let mut templates = [
        start(&etcd.join("etcd"), &[]),
        start(&etcd.join("etcd"), &["--snapshot-count=2"]),
        start(&binary("etcd"), &["--snapshot-count=2"]),
    ];
    for (member, _) in &mut templates {
        stop(member);
    }
    let seeds = std::env::var("CHECK_SEEDS").unwrap_or_else(|_| "80..120".to_owned());
    let (first, end) = seeds.split_once("..").unwrap();
    let mut verdicts = Vec::new();
    for seed in first.parse().unwrap()..end.parse().unwrap() {
        let rng = &mut Rng::from_seed(seed);
        let (_, template) = &templates[rng.index(templates.len())];
        verdicts.push(check_and_start(seed, template, rng));
    }
    let passed = verdicts.iter().filter(|is_safe| **is_safe).count();
    assert!(verdicts.len() < 20 || (5..verdicts.len() - 5).contains(&passed), "{passed} passed");
}

/// Returns the verdict of the check.
fn check_and_start(seed: u64, template: &str, rng: &mut Rng) -> bool {
    let root = TempDir::new().unwrap();
    let (dir, data) = (root.path(), root.path().join("data"));
    copy_dir(template, &data);
    write_secrets(dir, rng);
    let condition = if rng.one_in(2) { change_files(&data, rng) } else { "intact" };

    let ports = [Port::reserve(), Port::reserve()];
    let [client, peer] = ports.each_ref().map(|port| port.url().replace("http://", ""));
    let mut line = "--data-dir=DIR/data --heartbeat-interval=10 --election-timeout=100".to_owned();
    for (prefix, address, flags) in [
        ("", &client, ["listen-client", "advertise-client"]),
        ("peer-", &peer, ["listen-peer", "initial-advertise-peer"]),
    ] {
        let tls = rng.one_in(3).then(|| TLS[rng.index(TLS.len())].replace('X', prefix));
        let scheme = if tls.is_some() { "https" } else { "http" };
        let urls = flags.map(|flag| format!("--{flag}-urls={scheme}://{address}")).join(" ");
        line = format!("{line} {urls} {}", tls.unwrap_or_default());
    }
    for _ in 0..rng.below(3) {
        line = format!("{line} {}", SETTINGS[rng.index(SETTINGS.len())]);
    }
    let line = line.replace("PORT", client.rsplit_once(':').unwrap().1);
    let line = line.replace("CLIENT", &client).replace("DIR", &dir.display().to_string());

    let before = listing(dir);
    let mut check = unprivileged("etcdutl");
    let output = check.args(["check", "--"]).args(line.split_whitespace()).output().unwrap();
    let report = String::from_utf8_lossy(&output.stdout);
    // Shown if the test fails.
    #[expect(clippy::print_stdout, reason = "the failure of a start must name its seed")]
    {
        println!(
            "seed {seed}, {condition}: {line}\n{:?}",
            report.rsplit_once("Errors:").map(|it| it.1)
        );
    }
    assert!(report.contains(" to migrate: "), "{output:?}");
    assert_eq!(listing(dir), before);
    if output.status.success() {
        let mut member = Process::spawn(unprivileged("etcd").args(line.split_whitespace()));
        member.expect("ready to serve client requests", CLUSTER_TIMEOUT);
    }
    Command::new("chmod").args(["-R", "u+rwx"]).arg(dir).status().unwrap();
    output.status.success()
}

fn write_secrets(dir: &Path, rng: &mut Rng) {
    let authority = Authority::new();
    authority.sign("member", &["127.0.0.1"]);
    let label = ["PRIVATE KEY", "RSA PRIVATE KEY", "EC PRIVATE KEY", "KEY"][rng.index(4)];
    let key = authority.pem("member.key").replace("PRIVATE KEY", label);
    let certificate = authority.pem("member.crt");
    for (name, text) in [
        ("both", format!("text\n{key}{certificate}").replace('\n', "\r\n")),
        ("member.key", key),
        ("member.crt", certificate),
        ("ca.crt", authority.pem("ca.crt")),
        ("key", "ab".repeat(32)),
        ("text", "text".to_owned()),
    ] {
        fs::write(dir.join(name), text).unwrap();
    }
}

/// Returns what it has changed.
fn change_files(data: &Path, rng: &mut Rng) -> &'static str {
    let member = data.join("member");
    let (database, segment) = (member.join("snap/db"), last_file(data.to_str().unwrap(), "wal"));
    let open = |path: &Path| File::options().write(true).open(path).unwrap();
    let set_mode =
        |path: &Path, mode| fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
    let number = rng.number();
    let read_only = [data, &member, &member.join("snap"), &member.join("wal"), &segment, &database];
    let read_only = read_only[rng.index(read_only.len())].to_owned();
    let changes: [(&str, &dyn Fn()); 13] = [
        ("a read-only path", &|| set_mode(&read_only, 0o500)),
        ("an unreadable data directory", &|| set_mode(data, 0o300)),
        ("a database that may not be linked", &|| {
            set_mode(&database, 0o644);
            // Only root may give it away.
            let _ = chown(&database, Some(54321), None);
        }),
        ("fenced", &|| fs::write(member.join("fenced"), "").unwrap()),
        ("no database", &|| fs::remove_file(&database).unwrap()),
        ("no log", &|| fs::remove_dir_all(member.join("wal")).unwrap()),
        ("no snapshot files", &|| {
            let files = listing(&member.join("snap")).into_keys();
            let snapshots = files.filter(|it| it.extension().is_some_and(|it| it == "snap"));
            snapshots.for_each(|path| fs::remove_file(path).unwrap());
        }),
        ("a truncated log", &|| open(&segment).set_len(number % 2048).unwrap()),
        ("a changed byte in the log", &|| {
            open(&segment).write_all_at(b"x", number % 2048).unwrap();
        }),
        ("a truncated database", &|| open(&database).set_len(number % 6 * 4096).unwrap()),
        ("the log of another history", &|| {
            fs::write(member.join("wal/0000000000000001.history"), "").unwrap();
        }),
        ("directories of the operator", &|| {
            for name in ["db.tmp.x", "export/old"] {
                fs::create_dir_all(member.join("snap").join(name)).unwrap();
            }
        }),
        ("an interrupted conversion", &|| {
            for name in ["db.tmp.convert", "db.tmp.keep", "db.bbolt"] {
                fs::write(member.join("snap").join(name), "half").unwrap();
            }
        }),
    ];
    let (name, change) = changes[rng.index(changes.len())];
    change();
    name
}
