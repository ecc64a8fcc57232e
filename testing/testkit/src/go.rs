//! Go programs made of etcd's own packages, to test against.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::binaries::profile_dir;
use crate::skip::skip_without;

/// Builds the Go program in a directory, for instance `go/server/wal`; relative ones begin at the crate's own directory,
/// in which Cargo runs its tests.
///
/// Returns `None`, and skips the test, on a machine without Go or without the modules that the program needs.
///
/// # Panics
/// The program does not compile.
pub fn go_program(source: &str) -> Option<PathBuf> {
    let source = Path::new(source);
    assert!(source.join("main.go").exists(), "{} has no program", source.display());
    let dir = profile_dir().join("go");
    let program = dir.join(source.file_name().expect("the path ends with a name"));
    std::fs::create_dir_all(&dir).expect("the target directory is writable");
    // Tests in other threads and processes may need the same program.
    let lock = File::create(program.with_extension("lock")).expect("a lock file can be created");
    lock.lock().expect("a file can be locked");
    let mut build = Command::new("go");
    // Go itself treats a module's toolchain as a minimum, and would use a newer one.
    let module = std::fs::read_to_string(source.join("go.mod")).unwrap_or_default();
    if let Some(toolchain) = module.lines().find_map(|line| line.strip_prefix("toolchain ")) {
        build.env("GOTOOLCHAIN", toolchain);
    }
    let built =
        build.current_dir(source).args(["build", "-buildvcs=false", "-o"]).arg(&program).output();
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
