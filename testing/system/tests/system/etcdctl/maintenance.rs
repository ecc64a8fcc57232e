//! `make-mirror`, `check`, `top` and `snapshot save`.

use std::os::unix::fs::FileTypeExt;
use std::process::Command;
use std::time::Duration;

use retcd_testkit::wait::{equal, until_blocking};
use retcd_testkit::{Port, Tool};

use crate::etcdctl::kv::start;

/// Machines for tests are busy.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Waits until the keys are these.
#[track_caller]
fn until_keys_are(tool: &Tool, expected: &str) {
    until_blocking(TIMEOUT, || equal(tool.expect(&["get", "", "--prefix"]).as_str(), expected));
}

#[test]
fn a_mirror_copies_keys_and_follows_changes() {
    let ((_source, from), (destination, to)) = (start(&[]), start(&[]));
    for key in ["a/1", "a/2", "b/1"] {
        from.expect(&["put", key, "old"]);
    }
    let address = destination.endpoint();
    let mirror = from.spawn(&["make-mirror", "--prefix", "a/", "--dest-prefix", "m/", &address]);
    until_keys_are(&to, "m/1\nold\nm/2\nold\n");
    from.expect(&["put", "a/3", "new"]);
    from.expect(&["put", "b/2", "not mirrored"]);
    let txn = b"\nput a/1 both\ndel a/2\n\n\n";
    assert_eq!(from.run_with_input(&["txn"], txn).code, 0);
    until_keys_are(&to, "m/1\nboth\nm/3\nnew\n");
    drop(mirror);

    // From a revision on, without the keys of before, and with keys that lose their prefix.
    let revision = from.expect(&["get", "nokey", "-w", "json"]);
    let (_, rest) = revision.split_once("\"revision\":").unwrap();
    let revision: i64 = rest.split(|c: char| !c.is_ascii_digit()).next().unwrap().parse().unwrap();
    from.expect(&["put", "a/4", "later"]);
    to.expect(&["del", "", "--prefix"]);
    let next = (revision + 1).to_string();
    let _mirror = from.spawn(&[
        "make-mirror",
        "--prefix",
        "a/",
        "--no-dest-prefix",
        "--rev",
        &next,
        &address,
    ]);
    until_keys_are(&to, "4\nlater\n");
}

#[test]
fn invalid_arguments_of_make_mirror_are_refused() {
    let (_member, tool) = start(&[]);
    let unused = Port::reserve();
    let destination = unused.address();
    let cases: [(&[&str], i32, &str); 3] = [
        (&["make-mirror"], 128, "make-mirror takes one destination argument"),
        (
            &["make-mirror", "--dest-prefix", "a", "--no-dest-prefix", &destination],
            128,
            "`--dest-prefix` and `--no-dest-prefix` cannot be set at the same time, choose one",
        ),
        (
            &["make-mirror", "--max-txn-ops", "0", &destination],
            128,
            "--max-txn-ops must be at least 1",
        ),
    ];
    for (args, code, text) in cases {
        let outcome = tool.run(args);
        assert_eq!(String::from_utf8(outcome.stderr).unwrap(), format!("Error: {text}\n"));
        assert_eq!(outcome.code, code, "{args:?}");
    }
}

#[test]
fn check_perf_reports_and_deletes_its_keys() {
    let (_member, tool) = start(&[]);
    let args = ["check", "perf", "--duration", "1s", "--auto-compact"];
    let mut check = tool.spawn(&args);
    let status = check.wait(TIMEOUT);
    let text = String::from_utf8(check.stdout()).unwrap();
    let lines: Vec<&str> = text.lines().collect();
    let revision = lines[0].strip_prefix("Compacting with revision ").expect(&text);
    assert_eq!(lines[1], format!("Compacted with revision {revision}"));
    // The result depends on the machine; only the lines are checked.
    assert!(lines[2].contains("Throughput") && lines[2].ends_with(" writes/s"), "{text}");
    assert!(lines[3].contains("Slowest request took"), "{text}");
    assert!(lines[4].contains("Stddev"), "{text}");
    assert_eq!(lines[5], if status.success() { "PASS" } else { "FAIL" });
    assert_eq!(lines.len(), 6, "{text}");
    assert_eq!(tool.expect(&["get", "/etcdctl-check-perf/", "--prefix", "--keys-only"]), "");
}

#[test]
fn checks_refuse_prefixes_that_are_in_use() {
    let (_member, tool) = start(&[]);
    tool.expect(&["put", "mine/key", "dear"]);
    let run = |args: &[&str]| {
        let outcome = tool.run(args);
        (outcome.code, String::from_utf8(outcome.stderr).unwrap())
    };
    let expected =
        "Error: prefix \"mine/\" has keys. Delete with 'etcdctl del --prefix mine/' first\n";
    assert_eq!(run(&["check", "perf", "--prefix", "mine/"]), (3, expected.to_owned()));
    let expected =
        "Error: prefix \"mine/\" has keys. Delete with etcdctl del --prefix mine/ first\n";
    assert_eq!(run(&["check", "datascale", "--prefix", "mine/"]), (3, expected.to_owned()));
    let expected = "Error: unknown load option huge\n";
    assert_eq!(run(&["check", "perf", "--load", "huge"]), (4, expected.to_owned()));
    assert_eq!(tool.expect(&["get", "mine/key"]), "mine/key\ndear\n");
}

#[test]
fn check_datascale_measures_memory() {
    let (_member, tool) = start(&[]);
    let mut check = tool.spawn(&["check", "datascale"]);
    let status = check.wait(Duration::from_secs(300));
    let text = String::from_utf8(check.stdout()).unwrap();
    let lines: Vec<&str> = text.lines().collect();
    assert_eq!(
        lines[0],
        "Start data scale check for work load [10000 key-value pairs, 1024 bytes per key-value, \
         50 concurrent clients]."
    );
    let used = lines[1].strip_prefix("PASS: Approximate system memory used : ").expect(&text);
    // May be negative: a server can free more than it takes.
    used.strip_suffix(" MB.").and_then(|used| used.parse::<f64>().ok()).expect(&text);
    assert_eq!((lines.len(), status.code()), (2, Some(0)));
    assert_eq!(tool.expect(&["get", "/etcdctl-check-datascale/", "--prefix", "--keys-only"]), "");
}

#[test]
fn top_prints_frames_into_a_pipe() {
    let (_member, tool) = start(&[]);
    tool.expect(&["put", "/fruit/apple", "red"]);
    let frames = tool.expect(&["top", "--count", "2", "--interval", "100ms"]);
    assert!(!frames.contains('\x1b'), "{frames:?}");
    assert_eq!(frames.matches("etcdctl top - cluster ").count(), 2, "{frames}");
    assert!(frames.contains(", leader m1, "), "{frames}");
    let row = frames.lines().find(|line| line.starts_with("m1 ")).expect(&frames);
    assert_eq!(row.split_whitespace().nth(1), Some("leader"), "{frames}");

    let unused = Port::reserve();
    let address = unused.address();
    let with_unused =
        ["--command-timeout", "300ms", "top", "--count", "1", "--endpoints", &address];
    let frames = tool.expect(&with_unused);
    assert!(frames.contains("none of") || frames.contains("1 of 2 endpoints"), "{frames}");
    assert!(frames.contains(" down "), "{frames}");
}

#[test]
fn a_saved_snapshot_is_complete() {
    let (member, tool) = start(&[]);
    tool.expect(&["put", "k", &"v".repeat(100_000)]);
    let dir = member.data_dir();
    let file = dir.parent().unwrap().join("backup.db");
    let saved = tool.expect(&["snapshot", "save", &file.display().to_string()]);
    let (first, rest) = saved.split_once('\n').unwrap();
    assert_eq!(first, format!("Snapshot saved at {}", file.display()));
    assert!(rest.is_empty() || rest.starts_with("Server version 3."), "{saved}");
    let bytes = std::fs::read(&file).unwrap();
    assert_eq!(bytes.len() % 512, 32, "a database and its checksum");
    assert!(bytes.windows(1_000).any(|window| window == [b'v'; 1_000]));
    assert!(!file.with_extension("db.part").exists());
}

#[test]
fn a_snapshot_goes_into_a_pipe() {
    let (member, tool) = start(&[]);
    tool.expect(&["put", "k", "v"]);
    let by_stdout = tool.run(&["snapshot", "save", "/dev/stdout"]);
    assert_eq!(by_stdout.code, 0);
    assert_eq!(by_stdout.stdout.len() % 512, 32, "a database, its checksum, and no word more");

    let pipe = member.data_dir().parent().unwrap().join("pipe");
    assert!(Command::new("mkfifo").arg(&pipe).status().unwrap().success());
    let reader = std::thread::spawn({
        let pipe = pipe.clone();
        move || std::fs::read(pipe).unwrap()
    });
    let saved = tool.expect(&["snapshot", "save", &pipe.display().to_string()]);
    assert!(saved.starts_with("Snapshot saved at "), "{saved}");
    assert_eq!(reader.join().unwrap(), by_stdout.stdout);
    assert!(std::fs::metadata(&pipe).unwrap().file_type().is_fifo(), "the pipe is still one");
}
