//! The command line, which also parses the workloads of a suite.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, ensure};
use clap::{Args, Parser, Subcommand, ValueEnum};

use crate::cluster::Cluster;
use crate::compare::Compare;
use crate::conditions::Conditions;
use crate::costs::Costs;
use crate::delay::Injection;
use crate::endpoint::{Endpoint, TlsFiles};
use crate::engine::{Extent, Load, Workload, drive};
use crate::keys::KeySpace;
use crate::process::{Memory, memory};
use crate::report::{Report, describe};
use crate::role::Role;
use crate::size::Size;
use crate::workload::compaction::Compact;
use crate::workload::delete::Delete;
use crate::workload::floor::Floor;
use crate::workload::gateway::{GatewayPut, GatewayWatches};
use crate::workload::idle_watches::GrpcWatches;
use crate::workload::kubernetes::Kubernetes;
use crate::workload::lease::{LeaseGrant, LeaseKeepAlive};
use crate::workload::lists::Lists;
use crate::workload::mixed::Mixed;
use crate::workload::neighbour::Neighbour;
use crate::workload::overload::Overload;
use crate::workload::preload::Preload;
use crate::workload::put::Put;
use crate::workload::range::{Count, Limit, Range};
use crate::workload::restart::{self, Restart};
use crate::workload::txn::{TxnCas, TxnPut};
use crate::workload::watch::Watch;

/// Generates load on etcd servers and measures rates, latencies, CPU time and memory
#[derive(Debug, Parser)]
#[command(name = "etcd-bench", version)]
pub(crate) struct Cli {
    #[command(subcommand)]
    pub(crate) command: Command,
    /// How to print the result
    #[arg(short, long, global = true, value_enum, default_value_t = Output::Table)]
    pub(crate) output: Output,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Output {
    Table,
    Json,
    /// Only for `costs` and `size`
    Markdown,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    #[command(flatten)]
    Measure(Measure),
    /// Measure two servers alternately and compare them
    Compare(Compare),
    /// Measure what many workloads cost two servers, at a usual size and at ten times that
    Costs(Costs),
    /// Load three members with a large data set, then restart, replace and maintain them under writes
    Size(Size),
    /// Inject a delay; started by `compare`
    #[command(subcommand, hide = true)]
    Inject(Injection),
}

/// A workload against running servers; only `restart` starts its own.
#[derive(Debug, Clone, Subcommand)]
pub(crate) enum Measure {
    /// Write single keys
    Put(Timed<Put>),
    /// Read single keys, or ranges of n keys
    Range(Timed<Range>),
    /// Count all keys
    Count(Timed<Count>),
    /// Read the first page of all keys
    Limit(Timed<Limit>),
    /// Write keys in transactions
    TxnPut(Timed<TxnPut>),
    /// Read, then write if unchanged
    TxnCas(Timed<TxnCas>),
    /// Delete single keys
    Delete(Timed<Delete>),
    /// Read and write single keys
    Mixed(Timed<Mixed>),
    /// Write single keys over the JSON gateway, with one connection per client
    GatewayPut(Timed<GatewayPut>),
    /// Keep watches open over the JSON gateway, with one connection each. Use a server that has just started: one that
    /// had more watches before may reuse their memory
    GatewayWatches(Timed<GatewayWatches>),
    /// Keep watches open over gRPC, with one connection each. Use a server that has just started
    GrpcWatches(Timed<GrpcWatches>),
    /// Deliver events to many watches
    Watch(Timed<Watch>),
    /// Grant leases
    LeaseGrant(Timed<LeaseGrant>),
    /// Keep leases alive over streams
    LeaseKeepAlive(Timed<LeaseKeepAlive>),
    /// Write every key once
    Preload(Timed<Preload>),
    /// Compact all history during puts
    Compact(Timed<Compact>),
    /// Read large lists, and measure how long other clients wait meanwhile
    Lists(Timed<Lists>),
    /// Overload the servers with puts, and measure how many still complete in time
    Overload(Timed<Overload>),
    /// Put while another user far exceeds its write rate limit
    Neighbour(Timed<Neighbour>),
    /// Send what the apiservers of a Kubernetes cluster send to their store for a number of nodes
    Kubernetes(Timed<Kubernetes>),
    /// Measure a disk sync and a gRPC round trip without a server
    Floor(Timed<Floor>),
    /// Preload a server, and measure its restarts
    Restart(Timed<Restart>),
    /// Read the memory of the servers given with --pid
    Memory(LoadArgs),
}

#[derive(Debug, Clone, Args)]
pub(crate) struct Timed<A: Args> {
    #[command(flatten)]
    pub(crate) load: LoadArgs,
    #[command(flatten)]
    pub(crate) workload: A,
}

/// Servers, clients, keys and duration
#[derive(Debug, Clone, Args)]
pub(crate) struct LoadArgs {
    /// Servers, as host:port; connections are spread over them
    #[arg(long, value_delimiter = ',', default_value = "127.0.0.1:2379")]
    endpoints: Vec<String>,
    /// Send all requests to one of the endpoints: the first with this role when the run starts
    #[arg(long, value_enum)]
    pub(crate) target: Option<Role>,
    #[command(flatten)]
    pub(crate) tls: TlsFiles,
    /// Process ids of the servers, to read their CPU time and memory
    #[arg(long = "pid", value_delimiter = ',')]
    pids: Vec<u32>,
    /// Connections
    #[arg(long, default_value_t = 10)]
    conns: usize,
    /// Clients, each with one request at a time
    #[arg(long, default_value_t = 100)]
    clients: usize,
    /// Threads of the load generator
    #[arg(long, default_value_t = 1)]
    threads: usize,
    /// Requests per second of all clients together; without it, each client sends the next request after a response
    #[arg(long)]
    rate: Option<f64>,
    /// Length of the measured window, such as 5s or 500ms
    #[arg(long, value_parser = duration, default_value = "5s")]
    duration: Duration,
    /// Time before the measured window
    #[arg(long, value_parser = duration, default_value = "1s")]
    warm_up: Duration,
    /// Measure this number of requests instead of a duration
    #[arg(long, conflicts_with = "duration")]
    total: Option<u64>,
    /// Size of the key space
    #[arg(long, default_value_t = 100_000)]
    keys: u64,
    /// Bytes of a key
    #[arg(long, default_value_t = 8)]
    key_size: usize,
    /// Bytes of a value
    #[arg(long, default_value_t = 256)]
    value_size: usize,
    /// Take keys in order instead of randomly
    #[arg(long)]
    sequential: bool,
}

impl LoadArgs {
    pub(crate) fn load(&self) -> Result<Load> {
        ensure!(!self.endpoints.is_empty(), "there is no endpoint");
        let mut endpoints = Endpoint::parse_all(&self.endpoints, self.tls.read()?.as_ref())?;
        if let Some(role) = self.target {
            endpoints = vec![role.find(endpoints)?];
        }
        Ok(Load {
            endpoints,
            pids: self.pids.clone(),
            connections: self.conns,
            clients: self.clients,
            threads: self.threads,
            rate: self.rate,
            warm_up: self.warm_up,
            keys: KeySpace::new(self.key_size, self.keys)?,
            cursor: self.sequential.then(Arc::default),
            value_size: self.value_size,
        })
    }

    fn extent(&self) -> Extent<'static> {
        self.total.map_or(Extent::For(self.duration), Extent::Total)
    }

    /// Directs the load at the members of one cluster.
    pub(crate) fn set_servers(&mut self, cluster: &Cluster) -> Result<()> {
        self.endpoints = cluster.slots().into_iter().map(|slot| cluster.address(slot)).collect();
        self.tls = cluster.tls_files();
        self.pids = cluster.pids()?;
        Ok(())
    }

    pub(crate) fn set_window(&mut self, warm_up: Duration, duration: Duration) {
        self.warm_up = warm_up;
        self.duration = duration;
    }
}

impl Measure {
    /// Runs the workload. Returns one report, or one for each round of `restart`.
    pub(crate) fn run(&self) -> Result<Vec<Report>> {
        self.clone().check()?;
        let report = match self {
            Measure::Put(timed) => timed.run(),
            Measure::Range(timed) => timed.run(),
            Measure::Count(timed) => timed.run(),
            Measure::Limit(timed) => timed.run(),
            Measure::TxnPut(timed) => timed.run(),
            Measure::TxnCas(timed) => timed.run(),
            Measure::Delete(timed) => timed.run(),
            Measure::Mixed(timed) => timed.run(),
            Measure::GatewayPut(timed) => timed.run(),
            Measure::GatewayWatches(timed) => {
                let measured = timed.workload.run(&timed.load.load()?)?;
                Ok(Report::of_idle_watches("gateway-watches", &measured))
            }
            Measure::GrpcWatches(timed) => {
                let measured = timed.workload.run(&timed.load.load()?)?;
                Ok(Report::of_idle_watches("grpc-watches", &measured))
            }
            Measure::Watch(timed) => timed.run(),
            Measure::LeaseGrant(timed) => timed.run(),
            Measure::LeaseKeepAlive(timed) => timed.run(),
            Measure::Preload(timed) => {
                let measured = timed.workload.run(&timed.load.load()?)?;
                Ok(Report::of_load(Preload::NAME, Preload::UNIT, &measured))
            }
            Measure::Compact(timed) => {
                Ok(Report::of_stall(&timed.workload.run(&timed.load.load()?, timed.load.duration)?))
            }
            Measure::Lists(timed) => {
                Ok(Report::of_lists(&timed.workload.run(&timed.load.load()?, timed.load.duration)?))
            }
            Measure::Overload(timed) => Ok(Report::of_overload(
                &timed.workload.run(&timed.load.load()?, timed.load.duration)?,
            )),
            Measure::Neighbour(timed) => Ok(Report::of_neighbour(
                &timed.workload.run(&timed.load.load()?, timed.load.duration)?,
            )),
            Measure::Kubernetes(timed) => {
                ensure!(
                    timed.load.total.is_none(),
                    "this workload has a --duration, but no --total"
                );
                let measured = timed.workload.run(&timed.load.load()?, timed.load.duration)?;
                Ok(Report::of_kubernetes(&timed.workload.title(), &measured))
            }
            Measure::Floor(timed) => {
                Ok(Report::of_floor(&timed.workload.run(&timed.load.load()?, timed.load.duration)?))
            }
            Measure::Restart(timed) => return timed.run(),
            Measure::Memory(load) => load.memory(),
        };
        Ok(vec![report?])
    }

    /// Refuses options that the workload would ignore.
    fn check(&mut self) -> Result<()> {
        ensure!(
            self.load_args().tls.cacert.is_none() || self.supports_tls(),
            "this workload does not support TLS: omit --cacert"
        );
        ensure!(
            self.load_args().target.is_none() || !self.starts_server(),
            "this workload starts its own server: omit --target"
        );
        Ok(())
    }

    pub(crate) fn starts_server(&self) -> bool {
        matches!(self, Measure::Floor(_) | Measure::Restart(_))
    }

    pub(crate) fn supports_tls(&self) -> bool {
        !self.starts_server()
            && !matches!(self, Measure::GatewayPut(_) | Measure::GatewayWatches(_))
    }

    pub(crate) fn load_args(&mut self) -> &mut LoadArgs {
        match self {
            Measure::Put(timed) => &mut timed.load,
            Measure::Range(timed) => &mut timed.load,
            Measure::Count(timed) => &mut timed.load,
            Measure::Limit(timed) => &mut timed.load,
            Measure::TxnPut(timed) => &mut timed.load,
            Measure::TxnCas(timed) => &mut timed.load,
            Measure::Delete(timed) => &mut timed.load,
            Measure::Mixed(timed) => &mut timed.load,
            Measure::GatewayPut(timed) => &mut timed.load,
            Measure::GatewayWatches(timed) => &mut timed.load,
            Measure::GrpcWatches(timed) => &mut timed.load,
            Measure::Watch(timed) => &mut timed.load,
            Measure::LeaseGrant(timed) => &mut timed.load,
            Measure::LeaseKeepAlive(timed) => &mut timed.load,
            Measure::Preload(timed) => &mut timed.load,
            Measure::Compact(timed) => &mut timed.load,
            Measure::Lists(timed) => &mut timed.load,
            Measure::Overload(timed) => &mut timed.load,
            Measure::Neighbour(timed) => &mut timed.load,
            Measure::Kubernetes(timed) => &mut timed.load,
            Measure::Floor(timed) => &mut timed.load,
            Measure::Restart(timed) => &mut timed.load,
            Measure::Memory(load) => load,
        }
    }
}

impl<W: Args + Workload> Timed<W> {
    fn run(&self) -> Result<Report> {
        let load = self.load.load()?;
        let measured = drive(&self.workload, &load, self.load.extent())?;
        let title = format!("{} ({})", W::NAME, describe(&load));
        Ok(Report::of_load(&title, W::UNIT, &measured))
    }
}

impl Timed<Restart> {
    fn run(&self) -> Result<Vec<Report>> {
        let Restart { server: command, rounds, dir } = &self.workload;
        let mut cluster = Cluster::new(command, dir, 1, Conditions::default())?;
        cluster.start()?;
        let mut load = self.load.clone();
        load.set_servers(&cluster)?;
        Preload::new(PRELOAD_BATCH, 1).run(&load.load()?)?;
        cluster.stop_all()?;
        (0..*rounds).map(|_| Ok(Report::of_restart(&restart::once(&mut cluster)?))).collect()
    }
}

/// Keys per transaction of a preload. Servers allow 128 operations by default.
pub(crate) const PRELOAD_BATCH: u64 = 100;

impl LoadArgs {
    fn memory(&self) -> Result<Report> {
        ensure!(!self.pids.is_empty(), "give the servers' processes with --pid");
        let mut sum = Memory { rss_bytes: 0, anonymous_bytes: 0 };
        for &pid in &self.pids {
            let one = memory(pid)?;
            sum.rss_bytes += one.rss_bytes;
            sum.anonymous_bytes += one.anonymous_bytes;
        }
        Ok(Report::of_memory(sum))
    }
}

/// A workload of a suite, such as `put --conns 10`.
#[derive(Debug, Parser)]
#[command(no_binary_name = true)]
struct Line {
    #[command(subcommand)]
    measure: Measure,
}

pub(crate) fn measure_from_line(line: &str) -> Result<Measure> {
    Ok(Line::try_parse_from(crate::process::split_words(line)?)?.measure)
}

/// Parses `500ms`, `5s`, `2m`, or a number of seconds.
pub(crate) fn duration(text: &str) -> Result<Duration, String> {
    let digits = text.trim_end_matches(|c: char| c.is_ascii_alphabetic());
    let scale = match &text[digits.len()..] {
        "ms" => 1e-3,
        "s" | "" => 1.0,
        "m" => 60.0,
        unit => return Err(format!("unknown unit {unit:?}: use ms, s or m")),
    };
    let number: f64 = digits.parse().map_err(|_| format!("{text:?} is not a time such as 5s"))?;
    Duration::try_from_secs_f64(number * scale)
        .map_err(|_| format!("{text:?} is negative or too long"))
}

/// The default directory for the data of servers. Not the system's temporary directory, which is often in memory.
pub(crate) fn default_dir() -> PathBuf {
    PathBuf::from(".")
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;

    #[test]
    fn the_command_line_is_valid() {
        Cli::command().debug_assert();
        Line::command().debug_assert();
    }

    #[test]
    fn durations_have_units() {
        assert_eq!(duration("500ms"), Ok(Duration::from_millis(500)));
        assert_eq!(duration("1.5s"), Ok(Duration::from_millis(1_500)));
        assert_eq!(duration("2m"), Ok(Duration::from_secs(120)));
        assert_eq!(duration("3"), Ok(Duration::from_secs(3)));
        assert!(duration("3h").is_err() && duration("s").is_err() && duration("-1s").is_err());
    }

    #[test]
    fn a_workload_line_has_options_of_the_load() {
        let mut measure =
            measure_from_line("range --n 10000 --conns 2 --clients 4 --serializable").unwrap();
        let load = measure.load_args().load().unwrap();
        assert_eq!((load.connections, load.clients, load.threads), (2, 4, 1));
        assert!(matches!(measure, Measure::Range(_)));
        assert!(measure_from_line("rank").is_err());
        assert!(measure_from_line("put --conns many").is_err());
    }

    #[test]
    fn several_endpoints_and_processes_are_lists() {
        let cli = Cli::try_parse_from([
            "etcd-bench",
            "put",
            "--endpoints",
            "a:1,b:2",
            "--pid",
            "1,2",
            "-o",
            "json",
        ]);
        let cli = cli.unwrap();
        assert_eq!(cli.output, Output::Json);
        let Command::Measure(mut measure) = cli.command else { panic!("not a workload") };
        let load = measure.load_args().load().unwrap();
        let addresses: Vec<_> = load.endpoints.iter().map(|it| it.address.as_str()).collect();
        assert_eq!((addresses, load.pids), (vec!["a:1", "b:2"], vec![1, 2]));
    }

    #[test]
    fn a_total_and_a_duration_exclude_each_other() {
        assert!(measure_from_line("put --total 10").is_ok());
        assert!(measure_from_line("put --total 10 --duration 1s").is_err());
    }
}
