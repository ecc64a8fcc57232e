//! The scenarios must have every command and every route of the last release.

use std::path::Path;

use serde_json::Value;

use super::flags::commands;
use super::release::Release;
use super::scenario::SCRIPTS;

/// Commands that no scenario runs to success, each with the reason.
const EXEMPT: &[(&str, &str)] = &[
    ("etcdctl check perf", "its lines and its exit code depend on the speed of the machine"),
    ("etcdctl completion", "shells run its script; the scenario has what that script calls"),
    ("etcdutl completion", "shells run its script; the scenario has what that script calls"),
    ("etcdctl make-mirror", "it prints its first line after 30 seconds"),
    ("etcdctl snapshot restore", "it only fails, and names etcdutl"),
    ("etcdctl snapshot status", "it only fails, and names etcdutl"),
    ("etcdctl help", "its text is for people; flags.rs compares what it lists"),
    ("etcdctl options", "its text is for people; flags.rs compares what it lists"),
    ("etcdutl help", "its text is for people; flags.rs compares what it lists"),
];

/// Commands that ignore `-w` and are too slow to repeat.
const ONE_FORMAT: [&str; 5] = [
    "etcdctl check datascale",
    "etcdutl export",
    "etcdutl recover",
    "etcdutl restore",
    "etcdutl snapshot restore",
];

/// The lines of all scripts, without comments and steps that fail.
fn steps() -> Vec<String> {
    let dir = Path::new(SCRIPTS);
    let scripts = dir.read_dir().unwrap().map(|file| std::fs::read_to_string(file.unwrap().path()));
    let text: String = scripts.map(Result::unwrap).collect();
    let lines = text.lines().filter(|line| !line.starts_with(['#', '!']));
    lines.map(|line| line.trim_start_matches("interrupt ").to_owned()).collect()
}

#[test]
fn every_released_command_runs_in_every_format() {
    let Some([last, _]) = Release::both() else { return };
    let steps = steps();
    let is_run = |name: &str| {
        let start = format!("{name} ");
        let mut steps = steps.iter().filter(|step| format!("{step} ").starts_with(&start));
        steps.any(|step| step.contains(" -w {format}") || ONE_FORMAT.contains(&name))
    };
    let all = ["etcdctl", "etcdutl"].into_iter().flat_map(|program| commands(&last, program));
    let leaves = all.filter(|(_, help)| help.subcommands.is_empty()).map(|(name, _)| name);
    let mut missing: Vec<_> = leaves.filter(|name| !is_run(name)).collect();
    let mut exempt: Vec<_> = EXEMPT.iter().map(|(name, _)| *name).collect();
    missing.sort();
    exempt.sort_unstable();
    assert_eq!(missing, exempt, "the commands without a step (left) must be the exempt ones");
}

#[test]
fn every_released_route_is_requested() {
    let Some([last, _]) = Release::both() else { return };
    let steps = steps();
    let is_requested =
        |path: &str| steps.iter().any(|step| step.starts_with(&format!("POST @m1{path} ")));
    let api: Value = serde_json::from_slice(&last.source_file("docs/openapi.json")).unwrap();
    let paths = api["paths"].as_object().unwrap().keys();
    let missing: Vec<_> = paths.filter(|path| !is_requested(path)).collect();
    assert!(missing.is_empty(), "scenarios/http.txt has no step for {missing:?}");
}
