//! Finds the programs that tests start: those of this workspace, and releases of etcd.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Once;

use crate::skip::skip_without;

/// The path of a program of this workspace, in the same target directory as the running test. An
/// example is named `examples/NAME`.
///
/// Builds all programs first, once per process, unless `PROGRAMS_ARE_BUILT` is set. Cargo does not
/// build the programs of other packages for a test, so an outdated one would be tested.
///
/// # Panics
/// The program cannot be built.
pub fn binary(name: &str) -> PathBuf {
    static BUILD: Once = Once::new();
    let profile_dir = profile_dir();
    if std::env::var_os("PROGRAMS_ARE_BUILT").is_none() {
        BUILD.call_once(|| build_programs(&profile_dir));
    }
    let path = profile_dir.join(name);
    assert!(path.exists(), "{} has not been built", path.display());
    path
}

/// `target/debug` or `target/release`, from which the running test was started.
pub(crate) fn profile_dir() -> PathBuf {
    let test = std::env::current_exe().expect("a running test has a path");
    // target/<profile>/build/<package>/<hash>/out/<test> or target/<profile>/<program>
    let is_test = test.parent().is_some_and(|dir| dir.ends_with("out"));
    let dir = test.ancestors().nth(if is_test { 5 } else { 1 });
    dir.expect("tests run from a target directory").to_owned()
}

fn build_programs(profile_dir: &Path) {
    let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let mut command = Command::new(cargo);
    // With `--examples`, dependencies have the same features as in tests, and are not built again.
    command.args(["build", "--quiet", "--locked", "--workspace", "--bins", "--examples"]);
    command.arg("--target-dir").arg(profile_dir.parent().expect("a target directory"));
    command.current_dir(env!("CARGO_MANIFEST_DIR"));
    // Cargo sets these for the running test. A build script that tracks them would make the server compile again.
    for (variable, _) in std::env::vars_os() {
        let prefixes = ["CARGO_MANIFEST_", "CARGO_PKG_", "OUT_DIR"];
        if prefixes.iter().any(|prefix| variable.to_string_lossy().starts_with(prefix)) {
            command.env_remove(variable);
        }
    }
    if let Some(profile) = profile_dir.file_name().filter(|profile| *profile != "debug") {
        command.arg("--profile").arg(profile);
    }
    let status = command.status().expect("cargo can be run");
    assert!(status.success(), "building the programs failed: {status}");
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
    of_etcd_34("ETCDCTL_34", "etcdctl", "version")
}

/// The server of etcd 3.4 that `ETCD_34` names, or that Debian's package has installed. Without it
/// the test is skipped.
pub fn etcd_34() -> Option<PathBuf> {
    of_etcd_34("ETCD_34", "etcd", "--version")
}

fn of_etcd_34(variable: &str, program: &str, argument: &str) -> Option<PathBuf> {
    let path = std::env::var_os(variable)
        .map_or_else(|| PathBuf::from("/usr/bin").join(program), PathBuf::from);
    let output = Command::new(&path).arg(argument).output();
    if output.is_ok_and(|output| String::from_utf8_lossy(&output.stdout).contains("ersion: 3.4.")) {
        return Some(path);
    }
    skip_without(format!("{variable}, the {program} of etcd 3.4"));
    None
}

/// The directory with etcd 3.6, which `ETCD_PREVIOUS` names. Without it the test is skipped.
///
/// # Panics
/// The directory lacks the server.
pub fn previous_etcd() -> Option<PathBuf> {
    release("ETCD_PREVIOUS", &["etcd"])
}

/// The directory with the newest patch release of etcd 3.7, which `ETCD_NEWEST` names. Without it
/// the test is skipped.
///
/// # Panics
/// The directory lacks the server.
pub fn newest_etcd() -> Option<PathBuf> {
    release("ETCD_NEWEST", &["etcd"])
}
