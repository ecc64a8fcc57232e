//! Go programs made of etcd's own packages, to test against.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Mutex;

use crate::binaries::profile_dir;
use crate::skip::skip_without;

/// Held during a build: two tests of one process may want the same program.
static BUILDING: Mutex<()> = Mutex::new(());

/// Builds the Go program in a directory, for instance `tests/go/wal`; relative ones begin at the crate's own directory,
/// in which Cargo runs its tests.
///
/// Returns `None`, and skips the test, on a machine without Go or without the modules that the program needs.
///
/// # Panics
/// The program does not compile.
pub fn go_program(source: &str) -> Option<PathBuf> {
    let source = Path::new(source);
    assert!(source.join("main.go").exists(), "{} has no program", source.display());
    let name = source.file_name().expect("the path ends with a name").to_string_lossy();
    let program = profile_dir().join("go").join(format!("{}-{name}", test_name()));
    let mut build = Command::new("go");
    build.current_dir(source).arg("build").arg("-o").arg(&program);
    let building = BUILDING.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
    let built = build.output();
    drop(building);
    match built {
        Err(error) => skip_without(format_args!("Go, which cannot be run: {error}")),
        Ok(output) if output.status.success() => return Some(program),
        Ok(output) => {
            let errors = String::from_utf8_lossy(&output.stderr).into_owned();
            let is_offline = ["dial tcp", "proxy", "lookup", "requires go"];
            assert!(is_offline.iter().any(|sign| errors.contains(sign)), "{errors}");
            skip_without(format_args!("Go modules, which cannot be loaded: {errors}"));
        }
    }
    None
}

/// The name of the running test program, so that no other one writes the same file. Without the hash that Cargo
/// appends, since Go links only what has changed.
fn test_name() -> String {
    let test = std::env::current_exe().expect("a running test has a path");
    let name = test.file_name().expect("a program has a name").to_string_lossy().into_owned();
    match name.rsplit_once('-') {
        Some((name, _hash)) => name.to_owned(),
        None => name,
    }
}
