//! A run: one workload on one server at one size, with its values and failures.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use futures_util::future::LocalBoxFuture;

use super::cluster::Cluster;
use super::table::Unit;
use crate::conditions::Conditions;
use crate::process::ServerCommand;
use crate::report::rounded;

#[derive(Clone, Copy)]
pub(super) struct Workload {
    pub(super) name: &'static str,
    /// A description in which N stands for the size.
    pub(super) about: &'static str,
    /// The usual and the large size.
    pub(super) sizes: [u64; 2],
    pub(super) rows: &'static [(&'static str, Unit)],
    pub(super) run: fn(&Run) -> LocalBoxFuture<'_, Result<()>>,
}

/// The value of each row, or the reason why it has none.
type Outcomes = BTreeMap<&'static str, Result<f64, String>>;

pub(super) struct Run {
    pub(super) size: u64,
    pub(super) server: ServerCommand,
    /// A directory that is deleted after the run.
    pub(super) dir: PathBuf,
    workload: Workload,
    selected: Vec<(&'static str, Unit)>,
    pids: RefCell<Vec<u32>>,
    outcomes: RefCell<Outcomes>,
}

impl Run {
    pub(super) fn new(
        workload: &Workload,
        selected: &[(&'static str, Unit)],
        server: &ServerCommand,
        size: u64,
    ) -> Run {
        Run {
            size,
            server: server.clone(),
            dir: PathBuf::new(),
            workload: *workload,
            selected: selected.to_vec(),
            pids: RefCell::default(),
            outcomes: RefCell::default(),
        }
    }

    /// Runs the workload, and returns an outcome for every selected row.
    pub(super) fn execute(mut self, parent: &Path, timeout: Duration) -> Outcomes {
        let begun = Instant::now();
        let reason = match self.drive(parent, timeout) {
            Ok(()) => "the workload recorded no value".to_owned(),
            Err(error) => format!("{error:#}"),
        };
        for (row, _) in &self.selected {
            self.finish(row, Err(reason.clone()));
        }
        self.log(&format!("ended after {:.1?}", begun.elapsed()));
        self.outcomes.into_inner()
    }

    fn drive(&mut self, parent: &Path, timeout: Duration) -> Result<()> {
        let dir = tempfile::Builder::new().prefix("etcd-bench-").tempdir_in(parent)?;
        self.dir = dir.path().canonicalize()?;
        // Dropping the runtime closes all connections of this run.
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let result = runtime.block_on(async {
            tokio::select! {
                biased;
                Ok(()) = tokio::signal::ctrl_c() => None,
                result = tokio::time::timeout(timeout, (self.workload.run)(self)) => Some(result),
            }
        });
        let Some(result) = result else {
            // Cancelling the workload has killed its servers.
            drop(dir);
            std::process::exit(128 + libc::SIGINT)
        };
        result.with_context(|| format!("not finished after {timeout:?}"))?
    }

    /// A cluster whose members are down.
    pub(super) fn prepare(&self, members: usize, conditions: Conditions) -> Result<Cluster> {
        crate::cluster::Cluster::new(&self.server, &self.dir, members, conditions).map(Cluster::new)
    }

    /// Starts a single member.
    pub(super) async fn start(&self) -> Result<Cluster> {
        self.start_with(&self.server, 1).await
    }

    pub(super) async fn start_with(
        &self,
        server: &ServerCommand,
        members: usize,
    ) -> Result<Cluster> {
        let mut cluster = self.prepare(members, Conditions::default())?;
        self.resume(server, &mut cluster).await?;
        Ok(cluster)
    }

    /// Starts the members that are not running, and waits until they are idle.
    pub(super) async fn resume(&self, server: &ServerCommand, cluster: &mut Cluster) -> Result<()> {
        cluster.members.command = server.clone();
        cluster.members.start()?;
        self.pids.replace(cluster.members.pids()?);
        self.log("started");
        cluster.settle_briefly().await
    }

    /// The server with `flag=value` if its help lists the flag, or else unchanged.
    pub(super) fn with_optional_flag(&self, flag: &str, value: &str) -> Result<ServerCommand> {
        if self.server.supports(flag)? {
            return Ok(self.server.with_flags(&[format!("{flag}={value}")]));
        }
        self.log(&format!("runs without {flag}"));
        Ok(self.server.clone())
    }

    /// The server with a minimal value cache, which stands for much more data than cache.
    pub(super) fn without_value_cache(&self) -> Result<ServerCommand> {
        self.with_optional_flag("--experimental-value-cache-bytes", "1")
    }

    pub(super) fn record(&self, row: &str, value: f64) {
        self.finish(row, Ok(value));
    }

    /// Measures a row that no other row depends on, if it is selected.
    pub(super) async fn row(&self, row: &str, measure: impl Future<Output = Result<f64>>) {
        self.rows(&[row], async { measure.await.map(|value| self.record(row, value)) }).await;
    }

    /// Runs a step that records `rows`, if one is selected. An error fails only these rows.
    pub(super) async fn rows(&self, rows: &[&str], step: impl Future<Output = Result<()>>) {
        if self.selected.iter().any(|(row, _)| rows.contains(row))
            && let Err(error) = Box::pin(step).await
        {
            for row in rows {
                self.finish(row, Err(format!("{error:#}")));
            }
        }
    }

    /// Keeps the first outcome of a selected row.
    fn finish(&self, row: &str, outcome: Result<f64, String>) {
        let Some((row, unit)) = self.selected.iter().find(|(name, _)| *name == row) else { return };
        self.outcomes.borrow_mut().entry(row).or_insert_with(|| {
            self.log(&match &outcome {
                Ok(value) => format!("{row} = {} {}", rounded(*value), unit.label()),
                Err(reason) => format!("{row} failed: {reason}"),
            });
            outcome
        });
    }

    pub(super) fn log(&self, text: &str) {
        let Run { workload, size, server, pids, .. } = self;
        eprintln!("{} N={size} {} pid={:?}: {text}", workload.name, server.name, pids.borrow());
    }
}
