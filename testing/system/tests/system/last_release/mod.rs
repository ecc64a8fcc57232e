//! The compatibility promise: what a script or a client relies on in the last release is the same in this one.
//!
//! Both releases are observed in the same way, and no expectation is stored. This release may add commands, flags, routes, metrics
//! and keys of structured output. Any other difference fails, unless `intended.rs` has its reason.
//!
//! | file | what it observes |
//! |---|---|
//! | `flags.rs` | commands, flags and variables, as the help of the last release lists them |
//! | `grpc.rs` | protobuf definitions, and the status of every method |
//! | `scenario.rs` | piped output, exit codes, HTTP responses and metrics, by the scripts in `scenarios/` |
//! | `coverage.rs` | that these scripts leave out no command and no route |
//!
//! `programs.rs` runs the last release's Rust programs with the current crates.

mod coverage;
mod difference;
mod flags;
mod formats;
mod grpc;
mod intended;
mod programs;
mod release;
mod scenario;
mod stage;

use difference::{Line, Observation};
use intended::Area;
use release::Release;

/// Runs a script with both releases.
fn compare_scenario(area: Area, file: &str) {
    let Some(releases) = Release::both() else { return };
    let script = std::fs::read_to_string(format!("{}/{file}", scenario::SCRIPTS)).unwrap();
    let stage = stage::Stage::new();
    let [old, new] = releases.map(|release| scenario::run(&script, &release, &stage));
    difference::check(area, &old, &new);
}

#[test]
fn commands_for_keys_print_the_same() {
    compare_scenario(Area::Keys, "keys.txt");
}

#[test]
fn commands_for_users_and_limits_print_the_same() {
    compare_scenario(Area::Auth, "auth.txt");
}

#[test]
fn commands_for_members_print_the_same() {
    compare_scenario(Area::Members, "members.txt");
}

#[test]
fn commands_print_the_same_when_members_fail() {
    compare_scenario(Area::Outage, "outage.txt");
}

#[test]
fn commands_for_files_print_the_same() {
    compare_scenario(Area::Files, "files.txt");
}

#[test]
fn routes_and_metrics_answer_the_same() {
    compare_scenario(Area::Http, "http.txt");
}

/// Other tests generate these tables from the code. They also have what no run shows: the types of the server's flags, their keys
/// in a configuration file, and metrics that appear only after a failure.
#[test]
fn the_tables_of_flags_and_metrics_keep_their_rows() {
    let Some(releases) = Release::both() else { return };
    let [old, new] = releases.map(|release| {
        ["configuration.md", "metrics.md"].map(|page| {
            let document = release.reference_page(page);
            let (_, tables) = document.split_once("<!-- the rest is written by a test").unwrap();
            let rows = tables.lines().filter(|row| row.starts_with("| `")).map(|row| {
                // The fifth cell is the description.
                let cells: Vec<_> = row.split('|').skip(1).take(4).map(str::trim).collect();
                Line::keyed(cells[0], cells.join(" | "))
            });
            Observation::of_set(page, rows.collect())
        })
    });
    difference::check(Area::Tables, &old, &new);
}
