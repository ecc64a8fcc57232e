//! Fixed seeds and kept stories pass, and the tester finds, shrinks and replays a failure.

use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

use retcd_testkit::{binary, skip_without};
use tempfile::TempDir;

/// Their stories are short, write little, and meet no known failure. Choose others when the generator changes.
const SEEDS: &[u64] = &[382, 826, 920];

/// Runs the tester on the programs in a directory. Returns its exit code and its output.
fn tester(programs: &Path, output: &Path, args: &[&str]) -> (Option<i32>, String) {
    let mut command = Command::new(binary("etcd-lifecycle"));
    command.env("ETCD_PROGRAMS", programs).args(args).arg("--output").arg(output);
    let ended = command.output().expect("the tester can be started");
    let text = String::from_utf8_lossy(&[ended.stdout, ended.stderr].concat()).into_owned();
    (ended.status.code(), text)
}

fn own_programs() -> PathBuf {
    binary("etcd").parent().expect("a program is in a directory").to_owned()
}

/// Requires that all stories pass, and returns the output.
fn expect_success(args: &[&str]) -> String {
    let output = TempDir::new().expect("a temporary directory can be made");
    let (code, said) = tester(&own_programs(), output.path(), &[args, &["--strict"]].concat());
    for lack in
        said.lines().filter_map(|line| line.strip_prefix("skipped: stories or steps that need "))
    {
        skip_without(lack);
    }
    let mut logs = Vec::new();
    for dir in output.path().read_dir().into_iter().flatten().flatten() {
        let log = std::fs::read_to_string(dir.path().join("log")).unwrap_or_default();
        let lines: Vec<_> = log.lines().collect();
        logs.push(lines[lines.len().saturating_sub(40)..].join("\n"));
    }
    let is_skipped = said.contains("stories run: 0\nskipped: ");
    assert!(code == Some(0) || is_skipped, "{}\n{said}", logs.join("\n"));
    said
}

#[test]
fn fixed_seeds_pass() {
    std::thread::scope(|scope| {
        for seed in SEEDS {
            let seed = format!("--seed={seed}");
            scope.spawn(move || expect_success(&["run", "--stories=1", "--shrink-for=0s", &seed]));
        }
    });
}

#[test]
fn kept_stories_pass() {
    let files =
        Path::new(env!("CARGO_MANIFEST_DIR")).join("../lifecycle/stories").read_dir().unwrap();
    let paths = files.map(|file| file.unwrap().path()).filter(|path| path.is_file());
    let paths: Vec<_> = paths.map(|path| path.display().to_string()).collect();
    assert!(!paths.is_empty());
    let args: Vec<_> = ["replay"].into_iter().chain(paths.iter().map(String::as_str)).collect();
    let said = expect_success(&args);
    assert!(!said.contains("steps skipped"), "each step of a kept story must apply: {said}");
}

#[test]
fn a_server_that_loses_its_data_is_found_and_its_story_is_shrunk() {
    let dir = TempDir::new().unwrap();
    let (programs, output, story) =
        (dir.path(), dir.path().join("output"), dir.path().join("long.story"));
    for name in ["etcdctl", "etcdutl"] {
        symlink(binary(name), programs.join(name)).unwrap();
    }
    // The first flag is --data-dir.
    let script = format!(
        "#!/bin/sh\ncase $1 in --data-dir=*) rm -rf \"${{1#*=}}\" ;; esac\nexec '{}' \"$@\"\n",
        binary("etcd").display()
    );
    std::fs::write(programs.join("etcd"), script).unwrap();
    std::fs::set_permissions(programs.join("etcd"), PermissionsExt::from_mode(0o755)).unwrap();
    let steps = "compact\nfail host=0 by=kill\nrepair\ndefragment host=0\n";
    std::fs::write(&story, format!("setup 1-member compression\n{steps}")).unwrap();

    let (code, said) =
        tester(programs, &output, &["replay", "--shrink-for=10m", story.to_str().unwrap()]);
    assert_eq!(code, Some(1), "{said}");
    let shrunk = output.join("replay-long/shrunk.story");
    let expected =
        "# a host serves an empty or foreign store\nseed 0\nsetup 1-member\nfail host=0 by=kill\n";
    assert_eq!(std::fs::read_to_string(&shrunk).unwrap(), expected, "{said}");

    let replay = ["replay", shrunk.to_str().unwrap()];
    assert_eq!(tester(programs, &output, &replay).0, Some(1));
    assert_eq!(tester(&own_programs(), &output, &replay).0, Some(0));
}

#[test]
fn a_directory_with_other_programs_is_refused() {
    let mut command = Command::new(binary("etcd-lifecycle"));
    command.env("ETCD_REAL", own_programs()).args(["run", "--stories=1"]);
    let ended = command.output().unwrap();
    assert_eq!(ended.status.code(), Some(2));
    assert!(String::from_utf8_lossy(&ended.stderr).contains("(ETCD_REAL) does not have etcd-3.7"));
}
