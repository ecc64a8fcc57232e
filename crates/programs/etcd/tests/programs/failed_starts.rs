//! Starts that fail: scripts look for the exit code and for the last line of the log.

use std::process::Command;

/// Runs etcd, which must end by itself. Returns the exit code and the last line.
fn last_line(args: &[&str], variables: &[(&str, &str)]) -> (Option<i32>, String) {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let output = Command::new(env!("CARGO_BIN_EXE_etcd"))
        .args(args)
        .envs(variables.iter().copied())
        .current_dir(dir.path())
        .output()
        .expect("etcd can be run");
    let log = String::from_utf8_lossy(&output.stderr);
    (output.status.code(), log.lines().last().unwrap_or_default().to_owned())
}

const URLS: [&str; 4] = [
    "--listen-client-urls=http://127.0.0.1:0",
    "--advertise-client-urls=http://127.0.0.1:1",
    "--listen-peer-urls=http://127.0.0.1:0",
    "--initial-advertise-peer-urls=http://127.0.0.1:1",
];

#[test]
fn a_member_that_is_not_in_its_cluster_ends_with_a_fatal_line() {
    let own = ["--name=shed", "--initial-cluster=barn=http://127.0.0.1:1"];
    let (code, line) = last_line(&[&URLS[..], &own].concat(), &[("TZ", "UTC-9")]);
    assert_eq!(code, Some(1), "{line}");
    assert!(line.starts_with("{\"level\":\"fatal\",\"ts\":\"20"), "{line}");
    assert!(line.contains("couldn't find local name \\\"shed\\\""), "{line}");
    assert!(line.contains("+0900\",\"caller\""), "times are those of the zone: {line}");
}

#[test]
fn a_flag_with_its_variable_ends_with_a_fatal_line() {
    let (code, line) = last_line(&["--name=shed"], &[("ETCD_NAME", "barn")]);
    assert_eq!(code, Some(1), "{line}");
    assert!(line.starts_with("{\"level\":\"fatal\"") && line.contains("ETCD_NAME"), "{line}");
}

#[test]
fn flags_that_contradict_each_other_are_a_warning() {
    let (code, line) = last_line(&["--heartbeat-interval=500"], &[]);
    assert_eq!(code, Some(1), "{line}");
    assert!(line.contains("\"msg\":\"failed to verify flags\""), "{line}");
}
