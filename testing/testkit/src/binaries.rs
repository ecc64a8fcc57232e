//! Finds the programs that tests start: those of this workspace, and releases of etcd.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Mutex;

use crate::skip::skip_without;

/// Names of the programs that this process has built.
static BUILT: Mutex<Vec<String>> = Mutex::new(Vec::new());

/// The path of a program of this workspace, in the same target directory as the running test.
///
/// Builds it first, once per process: Cargo does not build the programs of other packages for a test, and a program of
/// an earlier build would be tested in place of the current one. With `PROGRAMS_ARE_BUILT` it is taken as it is.
///
/// # Panics
/// The program cannot be built.
pub fn binary(name: &str) -> PathBuf {
    let profile_dir = profile_dir();
    let path = profile_dir.join(name);
    let mut built = BUILT.lock().expect("a failed build ends the test process");
    if !built.iter().any(|other| other == name) {
        if std::env::var_os("PROGRAMS_ARE_BUILT").is_none() {
            build(name, &profile_dir);
        }
        built.push(name.to_owned());
    }
    drop(built);
    assert!(path.exists(), "{} is missing; run `cargo test`", path.display());
    path
}

/// `target/debug` or `target/release`, from which the running test was started.
pub(crate) fn profile_dir() -> PathBuf {
    let test = std::env::current_exe().expect("a running test has a path");
    // target/<profile>/deps/<test> or target/<profile>/<program>
    let dir = test.ancestors().skip(1).find(|dir| !dir.ends_with("deps"));
    dir.expect("tests run from a target directory").to_owned()
}

/// Cargo builds a program with each test of its package. In this way dependencies have the same features as in a test of the
/// workspace, and are not built twice.
fn test_of(name: &str) -> &'static str {
    match name {
        "etcd" | "etcdctl" | "etcdutl" => "failed_starts",
        "etcd-bench" => "workloads",
        _ => panic!("no program is called {name}"),
    }
}

fn build(name: &str, profile_dir: &Path) {
    let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let mut command = Command::new(cargo);
    command.args(["test", "--quiet", "--no-run", "--workspace", "--test", test_of(name)]);
    command.current_dir(env!("CARGO_MANIFEST_DIR"));
    // Cargo sets these for the running test. A build script that tracks them would make the server compile again.
    for (variable, _) in std::env::vars_os() {
        let prefixes = ["CARGO_MANIFEST_", "CARGO_PKG_", "OUT_DIR"];
        if prefixes.iter().any(|prefix| variable.to_string_lossy().starts_with(prefix)) {
            command.env_remove(variable);
        }
    }
    if profile_dir.file_name().is_some_and(|profile| profile == "release") {
        command.arg("--release");
    }
    let status = command.status().expect("cargo can be run");
    assert!(status.success(), "building {name} failed: {status}");
}

/// The server under test: `ETCD_SERVER`, or this workspace's `etcd`.
pub fn server_binary() -> PathBuf {
    std::env::var_os("ETCD_SERVER").map_or_else(|| binary("etcd"), PathBuf::from)
}

/// The directory with the programs of etcd 3.7.4, which `ETCD_REAL` names. Without it the test is skipped.
///
/// # Panics
/// The directory lacks a program.
pub fn real_etcd() -> Option<PathBuf> {
    release("ETCD_REAL", &["etcd", "etcdctl", "etcdutl"])
}

/// The directory with the programs of an older etcd, which `ETCD_OLDER` names. Without it the test is skipped.
///
/// # Panics
/// The directory lacks a program.
pub fn older_etcd() -> Option<PathBuf> {
    release("ETCD_OLDER", &["etcd", "etcdctl"])
}

/// The directory with our last release, which `LAST_RELEASE` names. Without it the test is skipped.
///
/// # Panics
/// The directory lacks a program.
pub fn last_release() -> Option<PathBuf> {
    release("LAST_RELEASE", &["etcd", "etcdctl", "etcdutl"])
}

fn release(variable: &str, programs: &[&str]) -> Option<PathBuf> {
    let Some(dir) = std::env::var_os(variable).map(PathBuf::from) else {
        skip_without(format_args!("{variable}, a directory with {}", programs.join(", ")));
        return None;
    };
    for program in programs {
        assert!(dir.join(program).exists(), "{variable} is {}, without {program}", dir.display());
    }
    Some(dir)
}

/// The etcdctl of etcd 3.4 that `ETCDCTL_34` names, or that Debian's package has installed. Without it the test is skipped.
pub fn etcdctl_34() -> Option<PathBuf> {
    let path = std::env::var_os("ETCDCTL_34")
        .map_or_else(|| PathBuf::from("/usr/bin/etcdctl"), PathBuf::from);
    let version = Command::new(&path).arg("version").output();
    let version = version.map(|output| String::from_utf8_lossy(&output.stdout).into_owned());
    if version.is_ok_and(|version| version.contains("etcdctl version: 3.4")) {
        return Some(path);
    }
    skip_without("ETCDCTL_34, an etcdctl of etcd 3.4");
    None
}
