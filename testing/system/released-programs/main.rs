//! The Rust programs of the last release, compiled unchanged against the current crates.
//!
//! They share one executable, so that they are linked once. The variable `RELEASED_PROGRAM` selects
//! one; without it, their names are listed. Some connect to fixed addresses, so run them only
//! through `tests/system/last_release/programs.rs`, which gives them a network namespace.

#![allow(clippy::print_stdout, reason = "the test reads the output")]

mod discovery_with_tonic_tls;

use std::process::{ExitCode, Termination};

type Run = fn() -> ExitCode;

include!(concat!(env!("OUT_DIR"), "/programs.rs"));

/// Programs for uses that a release has supported without an example. Never change them.
const KEPT: &[(&str, Run)] =
    &[("discovery_with_tonic_tls", || discovery_with_tonic_tls::main().report())];

fn main() -> ExitCode {
    let mut programs = PROGRAMS.iter().chain(KEPT);
    let Ok(wanted) = std::env::var("RELEASED_PROGRAM") else {
        for (name, _) in programs {
            println!("{name}");
        }
        return ExitCode::SUCCESS;
    };
    let (_, run) = programs.find(|(name, _)| *name == wanted).expect("the program is listed");
    run()
}
