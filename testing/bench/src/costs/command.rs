//! The options of `costs`, and the order of its runs.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use super::run::{Run, Workload};
use super::table::{Cell, Row, Table};
use super::{chart, workloads};
use crate::cli::{Output, default_dir, duration};
use crate::process::ServerCommand;

#[derive(Debug, clap::Args)]
pub(crate) struct Costs {
    /// The reference server, as `name=program [flags]`; without it, only --b runs
    #[arg(long)]
    a: Option<ServerCommand>,
    /// The server to compare with the reference
    #[arg(long, required_unless_present = "list")]
    b: Option<ServerCommand>,
    /// Run only these workloads or rows, such as `plain,pods/list`
    #[arg(long, value_delimiter = ',')]
    only: Vec<String>,
    /// Omit these workloads or rows
    #[arg(long, value_delimiter = ',')]
    skip: Vec<String>,
    /// Print the workloads with their sizes and rows, and run nothing
    #[arg(long)]
    list: bool,
    /// Run only one of the two sizes
    #[arg(long, value_enum)]
    size: Option<Size>,
    /// Write a chart of the ratios to this SVG file
    #[arg(long, requires = "a")]
    chart: Option<PathBuf>,
    /// Add the workload beyond-memory: Kubernetes objects with less memory than data
    #[arg(long)]
    beyond_memory: bool,
    /// Megabytes of objects at the large size of beyond-memory
    #[arg(long, default_value_t = 8_000, value_parser = clap::value_parser!(u32).range(10..))]
    beyond_memory_mb: u32,
    /// Time limit of a workload on one server at one size; beyond-memory gets ten times as long
    #[arg(long, value_parser = duration, default_value = "600s")]
    timeout: Duration,
    /// Parent of the temporary data directories; it should be on a disk
    #[arg(long, default_value_os_t = default_dir())]
    dir: PathBuf,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum Size {
    Usual,
    Large,
}

impl Costs {
    /// Prints the result. Returns whether all selected rows were measured.
    pub(crate) fn run(&self, output: Output) -> Result<bool> {
        let workloads = workloads::all(self.beyond_memory_mb.into());
        for name in self.only.iter().chain(&self.skip) {
            let has_row = |workload: &Workload| {
                workload.rows.iter().any(|(row, _)| selects(name, workload.name, row))
            };
            ensure!(
                workloads.iter().any(has_row),
                "no workload or row is named {name}; see --list"
            );
        }
        let Some(b) = self.b.as_ref().filter(|_| !self.list) else {
            workloads.iter().for_each(print_workload);
            return Ok(true);
        };
        for server in self.a.iter().chain([b]) {
            ensure!(!server.has_placeholders(), "remove the placeholders from {}", server.name);
        }
        // If this fails, the workloads with many connections report the shortage.
        let maximum = getrlimit(Resource::Nofile).maximum;
        let _ = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum });

        let rows: Vec<_> = workloads.iter().flat_map(|workload| self.measure(workload)).collect();
        ensure!(!rows.is_empty(), "--only and --skip leave no row");
        let table = Table::new(self.a.as_ref().map(|a| a.name.as_str()), &b.name, rows);
        match output {
            Output::Table => print!("{}", table.text()),
            Output::Markdown => print!("{}", table.markdown()),
            Output::Json => println!("{}", serde_json::to_string_pretty(&table)?),
        }
        if let Some(path) = &self.chart {
            fs::write(path, chart::svg(&table))
                .with_context(|| format!("cannot write {}", path.display()))?;
        }
        Ok(table.rows.iter().all(|row| row.failures.is_empty()))
    }

    fn is_selected(&self, workload: &str, row: &str) -> bool {
        let is_in = |names: &[String]| names.iter().any(|name| selects(name, workload, row));
        let is_implied = if workload == workloads::BEYOND_MEMORY {
            self.beyond_memory
        } else {
            self.only.is_empty()
        };
        (is_implied || is_in(&self.only)) && !is_in(&self.skip)
    }

    fn measure(&self, workload: &Workload) -> Vec<Row> {
        let mut selected = workload.rows.to_vec();
        selected.retain(|(row, _)| self.is_selected(workload.name, row));
        if selected.is_empty() {
            return Vec::new();
        }
        let timeout = self.timeout * if workload.name == workloads::BEYOND_MEMORY { 10 } else { 1 };
        // Both servers run one size before the next, because the speed of a host drifts.
        let outcomes = [Size::Usual, Size::Large].map(|size| {
            [&self.a, &self.b].map(|server| {
                let server =
                    server.as_ref().filter(|_| self.size.is_none_or(|only| only == size))?;
                let run = Run::new(workload, &selected, server, workload.sizes[size as usize]);
                Some((&server.name, run.execute(&self.dir, timeout)))
            })
        });
        let mut rows = Vec::new();
        for (name, unit) in selected {
            let mut failures = Vec::new();
            let cells = [0, 1].map(|index| {
                let size = workload.sizes[index];
                let [a, b] = outcomes[index].each_ref().map(|outcome| {
                    let (server, values) = outcome.as_ref()?;
                    let fail = |reason| failures.push(format!("{server} at {size}: {reason}"));
                    values[name].clone().map_err(fail).ok()
                });
                Cell::new(size, a, b)
            });
            let name = format!("{}/{name}", workload.name);
            rows.push(Row::new(name, workload.about, unit, cells, failures));
        }
        rows
    }
}

fn selects(name: &str, workload: &str, row: &str) -> bool {
    name == workload || name.split_once('/') == Some((workload, row))
}

fn print_workload(Workload { name, about, sizes: [usual, large], rows, .. }: &Workload) {
    println!("{name}: {about} (N = {usual}, {large})");
    for (row, unit) in *rows {
        println!("    {name}/{row}, {}", unit.label());
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;
    use crate::cli::{Cli, Command};

    fn costs(options: &str) -> Costs {
        let line = format!("etcd-bench costs --b false {options}");
        let Command::Costs(costs) = Cli::parse_from(line.split_whitespace()).command else {
            panic!("another command")
        };
        costs
    }

    #[test]
    fn rows_are_selected_by_workload_or_full_name() {
        let costs = costs("--only pods,plain/get --skip pods/hash");
        assert!(costs.is_selected("pods", "hash-again") && costs.is_selected("plain", "get"));
        assert!(!costs.is_selected("pods", "hash") && !costs.is_selected("plain", "put"));
    }

    #[test]
    fn beyond_memory_runs_only_on_request() {
        let runs = |options| costs(options).is_selected(workloads::BEYOND_MEMORY, "load");
        assert_eq!(["", "--beyond-memory", "--only beyond-memory"].map(runs), [false, true, true]);
    }

    #[test]
    fn a_server_that_does_not_start_fails_each_row() {
        let costs = Costs { dir: std::env::temp_dir(), ..costs("--only plain --size usual") };
        let rows: Vec<_> = workloads::all(10).iter().flat_map(|one| costs.measure(one)).collect();
        assert_eq!(rows.len(), 2);
        assert!(rows.iter().all(|row| row.failures[0].contains("did not start")));
    }
}
