//! Compares two servers.
//!
//! The speed of a machine may change by half within minutes, so each workload alternates between the servers: A B A B.
//! Both run all the time and keep their data between workloads; the one that is not measured is idle. Clusters of several
//! members are compared in the same way.

use std::collections::BTreeMap;
use std::fmt;
use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use serde::Serialize;

use crate::cli::{Measure, PRELOAD_BATCH, default_dir, duration, measure_from_line};
use crate::cluster::Cluster;
use crate::conditions::Conditions;
use crate::process::{ServerCommand, memory, split_words};
use crate::report::{Better, Metric, Report, Spread, rounded};
use crate::role::Role;
use crate::suite::{self, Heavy, Step};
use crate::workload::compaction::Compact;
use crate::workload::preload::Preload;
use crate::workload::restart;

#[derive(Debug, clap::Args)]
pub(crate) struct Compare {
    /// The first server, as `name=command`; {dir}, {client} and {peer} are replaced by its data directory and ports,
    /// {name} and {cluster} by the values of --name and --initial-cluster. A command without any of them gets all flags
    /// of a member
    #[arg(long)]
    a: ServerCommand,
    /// The second server
    #[arg(long)]
    b: ServerCommand,
    /// Additional flags of the first server for low memory; adds a workload with them
    #[arg(long, allow_hyphen_values = true)]
    a_small: Option<String>,
    /// Additional flags of the second server for low memory
    #[arg(long, allow_hyphen_values = true)]
    b_small: Option<String>,
    /// Rounds of each workload
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// Rounds of the workloads that start new servers, except for restarts, which use --rounds
    #[arg(long, default_value_t = 1)]
    heavy_rounds: usize,
    /// Length of each measured window
    #[arg(long, value_parser = duration, default_value = "2s")]
    duration: Duration,
    /// Time before each measured window
    #[arg(long, value_parser = duration, default_value = "500ms")]
    warm_up: Duration,
    /// Preloaded keys
    #[arg(long, default_value_t = 100_000)]
    keys: u64,
    /// Keys of the restart and memory workloads, and revisions of the compaction workload
    #[arg(long, default_value_t = 1_000_000)]
    heavy_keys: u64,
    /// Puts per request while writing these. More are faster, but servers use a different amount of memory for large
    /// requests
    #[arg(long, default_value_t = 1)]
    heavy_batch: u64,
    /// Puts per second during a compaction
    #[arg(long, default_value_t = 2_000.0)]
    compaction_rate: f64,
    /// Run only workloads whose names contain one of these
    #[arg(long, value_delimiter = ',')]
    only: Vec<String>,
    /// Skip workloads whose names contain one of these
    #[arg(long, value_delimiter = ',')]
    skip: Vec<String>,
    /// Run this workload, as `name=put --conns 5`, instead of the built-in suite; can be repeated
    #[arg(long = "run")]
    runs: Vec<String>,
    /// Members of each server's cluster for the workloads of --run. The built-in suite measures one member and three
    #[arg(long, default_value = "1", requires = "runs")]
    members: NonZeroUsize,
    /// Directory for the data of the servers, on the disk to measure
    #[arg(long, default_value_os_t = default_dir())]
    dir: PathBuf,
    #[command(flatten)]
    conditions: Conditions,
}

/// The results of a comparison.
#[derive(Debug, Serialize)]
pub(crate) struct ComparedServers {
    a: Side,
    b: Side,
    #[serde(skip_serializing_if = "Conditions::is_default")]
    conditions: Conditions,
    rows: Vec<Row>,
    /// The results of the `floor` workload, if puts of one client were measured without delays and TLS.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    floor: BTreeMap<&'static str, Spread>,
}

#[derive(Debug, Serialize)]
struct Side {
    name: String,
    command: Vec<String>,
}

#[derive(Debug, Serialize)]
struct Row {
    workload: String,
    metric: &'static str,
    a: Spread,
    b: Spread,
    /// The ratio of the medians: above 1, B is better. `None` if a median is zero.
    b_is_better_by: Option<f64>,
    errors: [u64; 2],
    #[serde(skip_serializing_if = "Option::is_none")]
    first_error: Option<String>,
}

impl Compare {
    pub(crate) fn run(&self) -> Result<ComparedServers> {
        let steps = self.steps()?;
        self.check_conditions(&steps)?;
        let mut rows = Vec::new();
        let mut floors = Runs::default();
        for steps in steps.chunk_by(|one, next| one.members == next.members) {
            let members = steps[0].members;
            match self.check_clusters(members) {
                Ok(()) => self.run_light(steps, members, &mut rows, &mut floors)?,
                Err(error) if self.runs.is_empty() => {
                    eprintln!("Skip the workloads with {members} members: {error}");
                }
                Err(error) => return Err(error),
            }
        }
        for heavy in self.heavy_workloads() {
            match heavy {
                Heavy::Data => self.run_data(&mut rows)?,
                Heavy::Compaction => self.run_compaction(&mut rows)?,
            }
        }
        ensure!(!rows.is_empty(), "no workload was run: check the names in --only and --skip");
        Ok(ComparedServers {
            a: side(&self.a),
            b: side(&self.b),
            conditions: self.conditions,
            rows,
            floor: floors.floor(),
        })
    }

    fn wants(&self, name: &str) -> bool {
        let named = |parts: &[String]| parts.iter().any(|part| name.contains(part.as_str()));
        (self.only.is_empty() || named(&self.only)) && !named(&self.skip)
    }

    fn steps(&self) -> Result<Vec<Step>> {
        let steps = if self.runs.is_empty() {
            suite::speed()
        } else {
            let members = self.members.get();
            self.runs.iter().map(|run| parse_step(run, members)).collect::<Result<_>>()?
        };
        Ok(steps.into_iter().filter(|step| self.wants(&step.name)).collect())
    }

    fn heavy_workloads(&self) -> impl Iterator<Item = Heavy> {
        Heavy::ALL.into_iter().filter(|heavy| self.runs.is_empty() && self.wants(heavy.name()))
    }

    /// Checks that the conditions apply to every workload and to both servers, as the report will state.
    fn check_conditions(&self, steps: &[Step]) -> Result<()> {
        if let Some(flag) = self.conditions.peer_flag() {
            ensure!(
                steps.iter().all(|step| step.members > 1) && self.heavy_workloads().count() == 0,
                "{flag} needs several members: use --run with --members 3, or --only 'three members'"
            );
        }
        for step in steps {
            self.check_step(step).with_context(|| format!("cannot run {:?}", step.name))?;
        }
        if let Some(flag) = self.conditions.url_flag() {
            for command in self.commands() {
                ensure!(
                    !command.has_placeholders(),
                    "{flag} needs a command without placeholders: remove them from that of {}",
                    command.name
                );
            }
        }
        Ok(())
    }

    fn check_step(&self, step: &Step) -> Result<()> {
        let mut measure = measure_from_line(&step.line)?;
        ensure!(
            self.conditions.is_default() || !measure.starts_server(),
            "the workload starts its own server, to which delays and TLS do not apply"
        );
        ensure!(
            !self.conditions.client_tls || measure.supports_tls(),
            "the workload does not support TLS: omit --client-tls"
        );
        let load = measure.load_args();
        ensure!(load.tls.cacert.is_none(), "use --client-tls instead of --cacert in a comparison");
        ensure!(
            step.members > 1 || load.target != Some(Role::Follower),
            "--target follower needs several members: add --members 3"
        );
        Ok(())
    }

    fn start(&self, command: &ServerCommand, members: usize) -> Result<Cluster> {
        let mut cluster = Cluster::new(command, &self.dir, members, self.conditions)?;
        cluster.start()?;
        Ok(cluster)
    }

    fn commands(&self) -> [&ServerCommand; 2] {
        [&self.a, &self.b]
    }

    /// Checks that both commands can start clusters of this size.
    fn check_clusters(&self, members: usize) -> Result<()> {
        if members == 1 {
            return Ok(());
        }
        self.commands().into_iter().try_for_each(ServerCommand::check_cluster)
    }

    /// Parses a workload for the members of one cluster, with the window and the keys of this comparison unless the line
    /// has its own.
    fn measure(&self, line: &str, cluster: &Cluster) -> Result<Measure> {
        let keys =
            if line.contains("--keys") { String::new() } else { format!(" --keys {}", self.keys) };
        let mut measure = measure_from_line(&format!("{line}{keys}"))?;
        measure.load_args().set_servers(cluster)?;
        measure.load_args().set_window(self.warm_up, self.duration);
        Ok(measure)
    }

    /// Runs the workloads that share two clusters of this size.
    fn run_light(
        &self,
        steps: &[Step],
        members: usize,
        rows: &mut Vec<Row>,
        floors: &mut Runs,
    ) -> Result<()> {
        let mut clusters = Vec::new();
        for command in self.commands() {
            eprintln!("{}: start {members} member(s), preload {} keys", command.name, self.keys);
            let cluster = self.start(command, members)?;
            self.preload(&cluster, self.keys, PRELOAD_BATCH)?;
            clusters.push(cluster);
        }
        for step in steps {
            let mut runs = Runs::default();
            for round in 1..=self.rounds {
                if step.name == suite::ONE_CLIENT && self.conditions.is_default() {
                    floors.add(0, self.floor()?);
                }
                for (index, cluster) in clusters.iter().enumerate() {
                    let command = self.commands()[index];
                    let reports = self
                        .measure(&step.line, cluster)?
                        .run()
                        .with_context(|| format!("{} with {}", step.name, command.name))?;
                    for report in reports {
                        eprintln!("{} {round}/{}, {}", command.name, self.rounds, report);
                        runs.add(index, report);
                    }
                }
            }
            rows.extend(runs.rows(&step.name, step.metrics));
        }
        clusters.iter_mut().try_for_each(Cluster::stop_all)
    }

    fn preload(&self, cluster: &Cluster, keys: u64, batch: u64) -> Result<()> {
        let mut measure = self.measure(&format!("preload --keys {keys}"), cluster)?;
        Preload::new(batch, 1).run(&measure.load_args().load()?)?;
        Ok(())
    }

    /// Measures the memory with many keys, restarts with them, and the memory with the flags for low memory.
    fn run_data(&self, rows: &mut Vec<Row>) -> Result<()> {
        let (mut clusters, mut memories) = (Vec::new(), Runs::default());
        for (index, command) in self.commands().into_iter().enumerate() {
            let (cluster, report) = self.memory_of(command)?;
            clusters.push(cluster);
            memories.add(index, report);
        }
        rows.extend(
            memories.rows(
                &format!("memory with {} keys", rounded(self.heavy_keys as f64)),
                suite::MEMORY,
            ),
        );
        self.run_restarts(clusters, rows)?;
        self.run_small(rows)
    }

    /// Also returns the stopped server with its data.
    fn memory_of(&self, command: &ServerCommand) -> Result<(Cluster, Report)> {
        eprintln!("{}: start, preload {} keys", command.name, self.heavy_keys);
        let mut cluster = self.start(command, 1)?;
        self.preload(&cluster, self.heavy_keys, self.heavy_batch)?;
        let report = Report::of_memory(memory(cluster.pids()?[0])?);
        eprintln!("{}, {report}", command.name);
        cluster.stop_all()?;
        Ok((cluster, report))
    }

    fn run_restarts(&self, mut clusters: Vec<Cluster>, rows: &mut Vec<Row>) -> Result<()> {
        let mut runs = Runs::default();
        for round in 1..=self.rounds {
            for (index, cluster) in clusters.iter_mut().enumerate() {
                let report = Report::of_restart(&restart::once(cluster)?);
                eprintln!("{} {round}/{}, {report}", cluster.command.name, self.rounds);
                runs.add(index, report);
            }
        }
        let name = format!("restart with {} keys", rounded(self.heavy_keys as f64));
        rows.extend(runs.rows(&name, suite::RESTART));
        Ok(())
    }

    /// Measures the memory with the flags for low memory, if one of the servers has any.
    fn run_small(&self, rows: &mut Vec<Row>) -> Result<()> {
        if self.a_small.is_none() && self.b_small.is_none() {
            return Ok(());
        }
        let mut runs = Runs::default();
        for (index, flags) in [&self.a_small, &self.b_small].into_iter().enumerate() {
            let flags = flags.as_deref().map(split_words).transpose()?.unwrap_or_default();
            let command = self.commands()[index].with_flags(&flags);
            runs.add(index, self.memory_of(&command)?.1);
        }
        let name = format!("memory with {} keys, small settings", rounded(self.heavy_keys as f64));
        rows.extend(runs.rows(&name, suite::MEMORY));
        Ok(())
    }

    fn run_compaction(&self, rows: &mut Vec<Row>) -> Result<()> {
        let mut runs = Runs::default();
        for round in 1..=self.heavy_rounds {
            for (index, command) in self.commands().into_iter().enumerate() {
                eprintln!(
                    "{} {round}/{}: write {} revisions, then compact",
                    command.name, self.heavy_rounds, self.heavy_keys
                );
                let mut cluster = self.start(command, 1)?;
                let mut load = self.measure("put", &cluster)?.load_args().load()?;
                load.rate = Some(self.compaction_rate);
                let compact = Compact { revisions: self.heavy_keys, batch: self.heavy_batch };
                let report = Report::of_stall(&compact.run(&load, self.duration)?);
                eprintln!("{}, {report}", command.name);
                runs.add(index, report);
                cluster.stop_all()?;
            }
        }
        let name = format!("compaction of {} revisions", rounded(self.heavy_keys as f64));
        rows.extend(runs.rows(&name, suite::STALL));
        Ok(())
    }

    fn floor(&self) -> Result<Report> {
        let line = format!("floor --conns 1 --clients 1 --dir '{}'", self.dir.display());
        let mut measure = measure_from_line(&line)?;
        measure.load_args().set_window(self.warm_up, self.duration);
        measure.run()?.pop().context("the floor has one report")
    }
}

fn parse_step(run: &str, members: usize) -> Result<Step> {
    let (name, line) =
        run.split_once('=').with_context(|| format!("{run:?} is not of the form name=workload"))?;
    measure_from_line(line)?;
    Ok(Step { name: name.to_owned(), line: line.to_owned(), members, metrics: &[] })
}

fn side(server: &ServerCommand) -> Side {
    Side { name: server.name.clone(), command: server.command.clone() }
}

/// The reports of one workload, for each server.
#[derive(Default)]
struct Runs {
    reports: [Vec<Report>; 2],
}

impl Runs {
    fn add(&mut self, server: usize, report: Report) {
        self.reports[server].push(report);
    }

    /// One row for each of `metrics`, or for all metrics if the list is empty.
    fn rows(&self, workload: &str, metrics: &[Metric]) -> Vec<Row> {
        let all: Vec<Metric> = self
            .reports
            .iter()
            .flatten()
            .take(1)
            .flat_map(|report| &report.figures)
            .map(|figure| figure.metric)
            .collect();
        let metrics = if metrics.is_empty() { &all } else { metrics };
        metrics.iter().filter_map(|&metric| self.row(workload, metric)).collect()
    }

    /// The spread of each metric of the `floor` workload, whose reports belong to no server.
    fn floor(&self) -> BTreeMap<&'static str, Spread> {
        let figures = self.reports[0].first().map_or_default(|report| report.figures.as_slice());
        figures
            .iter()
            .filter_map(|figure| Some((figure.metric.name, self.spread(0, figure.metric)?)))
            .collect()
    }

    fn spread(&self, server: usize, metric: Metric) -> Option<Spread> {
        Spread::of(self.reports[server].iter().filter_map(|report| report.value(metric)).collect())
    }

    /// `None` if one of the servers lacks this metric.
    fn row(&self, workload: &str, metric: Metric) -> Option<Row> {
        let (a, b) = (self.spread(0, metric)?, self.spread(1, metric)?);
        Some(Row {
            workload: workload.to_owned(),
            metric: metric.name,
            b_is_better_by: better_by(metric.better, a.median, b.median),
            a,
            b,
            errors: [0, 1]
                .map(|server: usize| self.reports[server].iter().map(|report| report.errors).sum()),
            first_error: self
                .reports
                .iter()
                .flatten()
                .find_map(|report| report.first_error.clone()),
        })
    }
}

fn better_by(better: Better, a: f64, b: f64) -> Option<f64> {
    let (more, less) = match better {
        Better::Higher => (b, a),
        Better::Lower => (a, b),
    };
    (more > 0.0 && less > 0.0).then(|| more / less)
}

impl ComparedServers {
    /// The number of failed requests in all runs.
    pub(crate) fn errors(&self) -> u64 {
        self.errors_by_workload().values().map(|(errors, _)| errors.iter().sum::<u64>()).sum()
    }

    fn errors_by_workload(&self) -> BTreeMap<&str, ([u64; 2], Option<&str>)> {
        self.rows
            .iter()
            .map(|row| (row.workload.as_str(), (row.errors, row.first_error.as_deref())))
            .collect()
    }
}

impl fmt::Display for ComparedServers {
    /// Prints a Markdown table with the median (minimum–maximum) of each metric.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (a, b) = (&self.a.name, &self.b.name);
        writeln!(f, "| workload | figure | {a} | {b} | {b} better by |")?;
        writeln!(f, "|---|---|---|---|---|")?;
        for row in &self.rows {
            let ratio =
                row.b_is_better_by.map_or_else(|| "–".to_owned(), |ratio| format!("{ratio:.2}"));
            writeln!(f, "| {} | {} | {} | {} | {ratio} |", row.workload, row.metric, row.a, row.b)?;
        }
        if !self.conditions.is_default() {
            writeln!(f, "\nConditions: {}.", self.conditions)?;
        }
        if !self.floor.is_empty() {
            let figures: Vec<_> =
                self.floor.iter().map(|(name, spread)| format!("{name} {spread}")).collect();
            writeln!(f, "\nFloor of one client's put here: {}.", figures.join(", "))?;
        }
        for (workload, ([of_a, of_b], first)) in self.errors_by_workload() {
            if of_a + of_b > 0 {
                let first = first.unwrap_or("unknown");
                writeln!(
                    f,
                    "\n**Errors in {workload}**: {a} {of_a}, {b} {of_b}; the first: {first}."
                )?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::{Figure, P50, RATE};

    fn report(rate: f64, p50: f64) -> Report {
        let figures =
            vec![Figure { metric: RATE, value: rate }, Figure { metric: P50, value: p50 }];
        Report { figures, ..Report::empty("put") }
    }

    fn comparison() -> ComparedServers {
        let mut runs = Runs::default();
        for (a, b) in [(100.0, 300.0), (120.0, 280.0), (110.0, 330.0)] {
            runs.add(0, report(a, 4.0));
            runs.add(
                1,
                Report { errors: 1, first_error: Some("no space".to_owned()), ..report(b, 2.0) },
            );
        }
        let side = |name: &str| Side { name: name.to_owned(), command: vec![] };
        ComparedServers {
            a: side("old"),
            b: side("new"),
            conditions: Conditions::default(),
            rows: runs.rows("put", &[RATE, P50]),
            floor: BTreeMap::new(),
        }
    }

    #[test]
    fn ratios_are_above_1_if_b_is_better() {
        let rows = comparison().rows;
        assert_eq!(rows[0].metric, "rate_per_s");
        assert!((rows[0].b_is_better_by.unwrap() - 300.0 / 110.0).abs() < 1e-9);
        assert!((rows[1].b_is_better_by.unwrap() - 2.0).abs() < 1e-9);
        assert_eq!(better_by(Better::Lower, 0.0, 2.0), None);
    }

    #[test]
    fn the_table_has_medians_and_errors() {
        let comparison = comparison();
        let table = comparison.to_string();
        assert!(
            table.contains("| put | rate_per_s | 110 (100–120) | 300 (280–330) | 2.73 |"),
            "{table}"
        );
        assert!(table.contains("**Errors in put**: old 0, new 3; the first: no space."), "{table}");
        assert_eq!(comparison.errors(), 3);
    }

    #[test]
    fn a_metric_that_one_server_lacks_has_no_row() {
        let mut runs = Runs::default();
        runs.add(0, report(1.0, 1.0));
        runs.add(1, Report::empty("put"));
        assert!(runs.rows("put", &[RATE]).is_empty());
    }

    fn parse(arguments: &[&str]) -> Result<Compare, clap::Error> {
        use clap::Parser as _;
        let words = ["etcd-bench", "compare", "--a", "x", "--b", "y"];
        let cli = crate::cli::Cli::try_parse_from(words.iter().chain(arguments))?;
        let crate::cli::Command::Compare(compare) = cli.command else { panic!("not a comparison") };
        Ok(compare)
    }

    fn names(compare: &Compare) -> Vec<String> {
        compare.steps().unwrap().into_iter().map(|step| step.name).collect()
    }

    #[test]
    fn workloads_are_selected_by_parts_of_their_names() {
        let compare = parse(&["--only", "put,range", "--skip", "one client"]).unwrap();
        let names = names(&compare);
        assert!(names.contains(&"put".to_owned()) && names.contains(&"txn put".to_owned()));
        assert!(
            !names.contains(&"put, one client".to_owned()) && !names.contains(&"count".to_owned())
        );
        assert!(!compare.wants("compaction"));
    }

    #[test]
    fn the_workloads_of_an_ordinary_day_can_be_selected() {
        let compare = parse(&["--only", "put", "--skip", "txn,client"]).unwrap();
        let one = ["put at 300 a second", "put at 2000 a second", "put at 8000 a second", "put"];
        let three = one.map(|name| format!("three members, {name}"));
        assert_eq!(names(&compare), [one.map(str::to_owned), three].concat());
        let single = parse(&["--skip", "three members"]).unwrap();
        assert!(single.steps().unwrap().iter().all(|step| step.members == 1));
    }

    #[test]
    fn own_workloads_run_on_clusters_of_any_size() {
        let members = |arguments: &[&str]| parse(arguments).unwrap().steps().unwrap()[0].members;
        assert_eq!(members(&["--run", "x=put"]), 1);
        assert_eq!(members(&["--run", "x=put", "--members", "5"]), 5);
        assert!(parse(&["--run", "x=put", "--members", "0"]).is_err());
        assert!(parse(&["--members", "3"]).is_err(), "the suite has its own sizes");
    }

    #[test]
    fn a_command_that_cannot_form_a_cluster_is_an_error_only_if_asked_for_one() {
        let mut compare = parse(&["--run", "x=put", "--members", "3"]).unwrap();
        compare.b = "proxy=/no/such/proxy --at {client}".parse().unwrap();
        assert!(compare.check_clusters(1).is_ok());
        let error = compare.run().unwrap_err().to_string();
        assert!(error.contains("the command of proxy cannot start the members"), "{error}");
    }
}
