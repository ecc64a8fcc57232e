//! A load generator for etcd and compatible servers.
//!
//! | module | content |
//! |---|---|
//! | `cli` | the command line |
//! | `client` | a minimal gRPC client on the h2 crate |
//! | `requests` | generated data, and calls that check their responses |
//! | `endpoint`, `role` | addresses and TLS settings of servers; finds the leader or a follower |
//! | `engine` | runs clients in a closed or open loop, and measures one window of time |
//! | `workload` | the workloads, one file each |
//! | `process` | CPU time and memory of processes; the command lines of servers |
//! | `cluster` | starts and stops servers |
//! | `report`, `grid` | metrics and their output |
//! | `compare`, `suite` | compares two servers; the list of workloads for that |
//! | `costs` | compares the CPU time, memory and I/O of two servers for fixed amounts of work |
//! | `size` | routine operations on a large cluster, under writes |
//! | `conditions`, `delay` | the delays and TLS of a comparison |
//!
//! The speed of a machine changes within minutes, so measurements at different times are hard to compare. Therefore
//! `compare` alternates between two servers, and prints CPU time per operation besides rates, because other load on the
//! machine affects it least.

#![allow(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "a command line tool prints its results"
)]
#![allow(
    clippy::cast_precision_loss,
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "results are rounded to three digits, and times and counts here are far below 2^52"
)]

mod cli;
mod client;
mod cluster;
mod compare;
mod conditions;
mod costs;
mod delay;
mod endpoint;
mod engine;
mod grid;
mod keys;
mod process;
mod report;
mod requests;
mod role;
mod size;
mod suite;
mod wire;
mod workload;

use std::process::ExitCode;

use anyhow::{Result, ensure};
use clap::Parser as _;

use crate::cli::{Cli, Command, Output};
use crate::delay::Injector;
use crate::report::Report;

fn main() -> ExitCode {
    let cli = Cli::parse();
    match run(&cli) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("Error: {error:#}");
            ExitCode::FAILURE
        }
    }
}

/// Runs a command. Returns whether all requests succeeded.
fn run(cli: &Cli) -> Result<bool> {
    ensure!(
        cli.output != Output::Markdown
            || matches!(cli.command, Command::Costs(_) | Command::Size(_)),
        "only `costs` and `size` support --output markdown"
    );
    match &cli.command {
        Command::Measure(measure) => {
            let reports = measure.run()?;
            print(&reports, cli.output)?;
            Ok(reports.iter().all(|report| report.errors == 0))
        }
        Command::Compare(compare) => {
            let comparison = compare.run()?;
            match cli.output {
                Output::Table | Output::Markdown => println!("{comparison}"),
                Output::Json => println!("{}", serde_json::to_string_pretty(&comparison)?),
            }
            Ok(comparison.errors() == 0)
        }
        Command::Costs(costs) => costs.run(cli.output),
        Command::Size(size) => size.run(cli.output),
        Command::Inject(injection) => Injector::run(*injection).map(|()| true),
    }
}

fn print(reports: &[Report], output: Output) -> Result<()> {
    for report in reports {
        match output {
            Output::Table | Output::Markdown => println!("{report}"),
            Output::Json => println!("{}", serde_json::to_string(report)?),
        }
    }
    Ok(())
}
