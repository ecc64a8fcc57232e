//! `etcd-applications`: runs every recipe of the client library during random faults, directly and
//! through the gRPC proxy, and checks what the applications see.
//!
//! ```text
//!   run.rs          one seed: settings, phases, the schedule of faults
//!   deployment.rs   three members, their relays and users; faults and restores
//!   oracle.rs       acknowledged writes, counts of operations, violations
//!   locks.rs  data.rs  views.rs  proxy.rs  discovery.rs    the workloads and their rules
//!   service.rs      a discovered server
//!   compare.rs      the benchmark beside Go's client
//!   crowd.rs        the same for many clients at members with little CPU
//! ```
//!
//! A seed fixes the settings and the faults. The processes are real, so their timing varies.
#![allow(clippy::print_stdout, reason = "the report is the program's output")]

mod compare;
mod crowd;
mod data;
mod deployment;
mod discovery;
mod locks;
mod oracle;
mod proxy;
mod run;
mod service;
mod views;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::{Parser, Subcommand};
use retcd_checkers::Rng;
use tokio::task::LocalSet;

/// Tests the client library and the gRPC proxy during faults
#[derive(Parser)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
    /// Directory with retcd's programs [default: that of this program]
    #[arg(long, global = true)]
    programs: Option<PathBuf>,
    /// Directory with the `etcd` and `etcdutl` of the members [default: --programs]
    #[arg(long, global = true)]
    members: Option<PathBuf>,
    /// Print the client library's events
    #[arg(long, global = true)]
    verbose: bool,
}

#[derive(Subcommand)]
enum Command {
    /// Runs consecutive seeds, and fails if one violates a rule
    Run {
        /// The first seed [default: random]
        #[arg(long)]
        seed: Option<u64>,
        /// Start further seeds for this long
        #[arg(long, default_value_t = 0)]
        minutes: u64,
    },
    /// Measures each fault of one member with this client and Go's
    Compare {
        /// The program built from testing/system/go/client/failover
        go_client: PathBuf,
    },
    /// Measures how 200 clients of each kind recover at TLS members with 0.1 cores. Needs root
    Crowd {
        /// The program built from testing/system/go/client/crowd
        go_client: PathBuf,
    },
}

fn main() -> anyhow::Result<ExitCode> {
    let Arguments { command, programs, members, verbose } = Arguments::parse();
    deployment::install_resolver();
    let own = std::env::current_exe()?.with_file_name("");
    let programs = programs.unwrap_or(own);
    let members = members.unwrap_or_else(|| programs.clone());
    if verbose {
        tracing_subscriber::fmt().with_max_level(tracing::Level::INFO).init();
    }
    match command {
        Command::Compare { go_client } => block_on(compare::run(&members, &go_client))?,
        Command::Crowd { go_client } => crowd::run(&members, &go_client)?,
        Command::Run { seed, minutes } => {
            let first = seed.unwrap_or_else(|| Rng::random().below(1_000_000));
            let (started, mut failed) = (Instant::now(), Vec::new());
            for seed in first.. {
                if !block_on(run::seed(seed, &programs, &members))? {
                    failed.push(seed);
                }
                if started.elapsed() >= Duration::from_secs(60 * minutes) {
                    break;
                }
            }
            println!("seeds with violations: {failed:?}");
            if !failed.is_empty() {
                return Ok(ExitCode::FAILURE);
            }
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Runs the workloads on this thread and the library's tasks on two others. All end with `work`.
fn block_on<T>(work: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    let runtime = runtime.worker_threads(2).enable_all().build()?;
    LocalSet::new().block_on(&runtime, Box::pin(work))
}
