//! `etcd-twins`: injects the same faults into a retcd cluster and an etcd cluster, and fails if
//! retcd's clients fare worse.
//!
//! ```text
//!   schedule.rs     the faults, and the scenarios of a seed
//!   trial.rs        one scenario on two new clusters, side by side
//!   deployment.rs   one cluster, in pods if possible, with its clients; injection of faults
//!   verdict.rs      the comparison, and its confirmation by repeats
//!   table.rs        the results in Markdown
//!   memory/         heavy loads on members with small memory limits
//!   volume.rs  device.rs    disks that hang, freeze, fail and fill up
//! ```
//!
//! The clients are the Go program in `testing/system/go/client/twins`.
#![allow(clippy::print_stdout, reason = "the report is the program's output")]

mod deployment;
mod device;
mod memory;
mod schedule;
mod table;
mod trial;
mod verdict;
mod volume;

use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use clap::{Args, Parser};
use retcd_checkers::Rng;
use retcd_testkit::{Pods, go_program, sandbox};

use schedule::{Fault, Role, Scenario};
use table::Table;
use trial::Setup;

const WORKLOAD_SOURCE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../system/go/client/twins");

/// Compares the availability of retcd and etcd under the same faults
#[derive(Parser)]
enum Command {
    /// Runs every fault, with the order, timing and distances of a seed
    Run {
        /// The first seed [default: random]
        #[arg(long)]
        seed: Option<u64>,
        /// Continue with further seeds until this much time has passed
        #[arg(long, default_value_t = 0)]
        minutes: u64,
        #[command(flatten)]
        options: Options,
    },
    /// Runs every fault once, without distance between the members
    Table(Options),
    /// Runs heavy loads and maintenance on members with small memory limits
    Memory(memory::Options),
}

#[derive(Args)]
struct Options {
    /// Directory with retcd's `etcd` [default: that of this program]
    #[arg(long)]
    members: Option<PathBuf>,
    /// Directory with the `etcd` of etcd 3.7.4
    #[arg(long, env = "ETCD_REAL")]
    etcd: PathBuf,
    /// Run only these faults
    #[arg(long, value_delimiter = ',')]
    fault: Vec<Fault>,
    /// Aim only at a member with this role
    #[arg(long)]
    target: Option<Role>,
    /// The program built from testing/system/go/client/twins [default: build it]
    #[arg(long)]
    workload: Option<PathBuf>,
    /// Directory for the output of all members and clients
    #[arg(long)]
    logs: Option<PathBuf>,
}

fn main() -> anyhow::Result<ExitCode> {
    let command = Command::parse();
    let own = std::env::current_exe()?.with_file_name("");
    let options = match &command {
        Command::Run { options, .. } | Command::Table(options) => options,
        Command::Memory(options) => {
            enter_sandbox()?;
            return memory::run(options, &own);
        }
    };
    // Go may need the network, which the sandbox lacks. There it finds the program in its cache.
    let workload = options.workload.clone().or_else(|| go_program(WORKLOAD_SOURCE));
    let selected = select(options)?;
    if selected.is_empty() {
        return Ok(ExitCode::SUCCESS);
    }
    let setup = Setup {
        retcd: options.members.as_ref().unwrap_or(&own).join("etcd"),
        etcd: options.etcd.join("etcd"),
        workload: workload.context("cannot build the workload: install Go or pass --workload")?,
        logs: options.logs.clone(),
    };
    for program in [&setup.retcd, &setup.etcd, &setup.workload] {
        ensure!(program.is_file(), "{} does not exist", program.display());
    }
    let Command::Run { seed, minutes, .. } = command else {
        return run(&setup, selected.into_iter());
    };
    let first = seed.unwrap_or_else(|| Rng::random().below(1_000_000));
    let end = Instant::now() + Duration::from_secs(60 * minutes);
    let of_seed = |seed| schedule::randomize(&selected, seed);
    let further = (first..).skip(1).flat_map(of_seed).take_while(|_| Instant::now() < end);
    run(&setup, of_seed(first).into_iter().chain(further))
}

/// Returns the requested scenarios that this host can run, and prints the others.
fn select(options: &Options) -> anyhow::Result<Vec<Scenario>> {
    let mut selected = schedule::scenarios();
    selected.retain(|it| options.fault.is_empty() || options.fault.contains(&it.fault));
    selected.retain(|it| options.target.is_none_or(|role| role == it.target));
    ensure!(!selected.is_empty(), "none of these faults is aimed at that role");
    let sandbox = enter_sandbox();
    if !Pods::are_available() {
        for scenario in selected.extract_if(.., |it| it.fault.needs_pods()) {
            println!("skipped: {scenario}: needs {}", Pods::NEEDS);
        }
    }
    if selected.iter().any(|it| it.fault.disk().is_some())
        && let Err(error) = sandbox.and_then(|()| volume::Volume::mount())
    {
        for scenario in selected.extract_if(.., |it| it.fault.disk().is_some()) {
            println!("skipped: {scenario}: needs root, FUSE and loop devices: {error:#}");
        }
    }
    Ok(selected)
}

/// Restarts the program in a sandbox, unless it is in one already.
fn enter_sandbox() -> anyhow::Result<()> {
    if sandbox::is_inside() {
        return Ok(());
    }
    let mut command = sandbox::command(&std::env::current_exe()?).context(sandbox::NEEDS)?;
    Err(command.args(std::env::args_os().skip(1)).exec().into())
}

fn run(setup: &Setup, scenarios: impl Iterator<Item = Scenario>) -> anyhow::Result<ExitCode> {
    let (mut table, mut confirmed, mut trials) = (Table::default(), Vec::new(), 0);
    for scenario in scenarios {
        let findings = verdict::confirm(|| {
            trials += 1;
            println!("trial {trials}: {scenario}");
            let twins = trial::run(setup, &scenario, trials)?;
            println!("  etcd:  {}\n  retcd: {}", twins.etcd, twins.retcd);
            table.add(&scenario, &twins);
            let findings = twins.findings();
            for finding in &findings {
                println!("  suspected: {finding}");
            }
            Ok(findings)
        })?;
        confirmed.extend(findings.iter().map(|finding| format!("{scenario}: {finding}")));
    }
    println!("\n{table}\nconfirmed findings: {}", confirmed.len());
    for finding in &confirmed {
        println!("  {finding}");
    }
    Ok(if confirmed.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
