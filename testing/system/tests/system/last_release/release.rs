//! The programs and source files of the last release, or of the working tree.

use std::path::{Path, PathBuf};
use std::process::Command;

use retcd_testkit::{Outcome, Process, binary, last_release};

/// Longer than the timeouts that the programs get, so that their own error is seen.
const RUN_TIMEOUT: std::time::Duration = retcd_testkit::TIMEOUT.saturating_mul(3);

pub(super) enum Release {
    /// With the directory of its programs.
    Last(PathBuf),
    Current,
}

impl Release {
    /// The last release first. Without it the test is skipped.
    pub(super) fn both() -> Option<[Self; 2]> {
        Some([Release::Last(last_release()?), Release::Current])
    }

    /// A program, without the variables of the user who runs the tests.
    pub(super) fn command(&self, program: &str) -> Command {
        let mut command = Command::new(match self {
            Release::Last(dir) => std::path::absolute(dir.join(program)).unwrap(),
            Release::Current => binary(program),
        });
        command.env_clear().envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
        command
    }

    /// A file of the repository, by its path from the root.
    pub(super) fn source_file(&self, path: &str) -> Vec<u8> {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
        if matches!(self, Release::Current) {
            return std::fs::read(root.join(path))
                .unwrap_or_else(|error| panic!("{path}: {error}"));
        }
        let commit = std::fs::read_to_string(root.join("packaging/last-release")).unwrap();
        let object = format!("{}:{path}", commit.trim());
        let shown = Command::new("git").current_dir(root).args(["show", &object]).output().unwrap();
        assert!(shown.status.success(), "{}", String::from_utf8_lossy(&shown.stderr));
        shown.stdout
    }

    /// A page of `docs/reference`.
    pub(super) fn reference_page(&self, name: &str) -> String {
        String::from_utf8(self.source_file(&format!("docs/reference/{name}"))).unwrap()
    }
}

/// Runs a program to its end.
pub(super) fn run(command: &mut Command, stdin: &str) -> Outcome {
    let mut process = Process::spawn(command);
    process.send_all(stdin.as_bytes());
    finish(process)
}

pub(super) fn finish(mut process: Process) -> Outcome {
    let code = process.wait(RUN_TIMEOUT).code().unwrap_or(-1);
    Outcome { code, stdout: process.stdout(), stderr: process.stderr() }
}
