//! The options of `size`, and the phases of a run.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use tokio::signal::unix::{SignalKind, signal};

use super::data_set::DataSet;
use super::estimate::Estimate;
use super::members::MEMBERS;
use super::monitor::monitor;
use super::steps::{Steps, final_hashes};
use super::table::Table;
use crate::cli::{Output, default_dir, duration};
use crate::cluster::Cluster;
use crate::conditions::Conditions;
use crate::process::ServerCommand;

#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("data").required(true))]
pub(crate) struct Size {
    /// The server, as `name=program [flags]`
    #[arg(long)]
    server: ServerCommand,
    /// Load this many keys of 43 bytes, with values of 100 bytes
    #[arg(long, group = "data", value_parser = clap::value_parser!(u64).range(1..=1 << 40))]
    keys: Option<u64>,
    /// Load this many gigabytes of Kubernetes pods
    #[arg(long, group = "data")]
    pods_gb: Option<f64>,
    /// Duration of the warm-up, and of the baseline without maintenance
    #[arg(long, value_parser = duration, default_value = "10s")]
    baseline: Duration,
    /// Parent of the temporary data directories; it should be on a disk
    #[arg(long, default_value_os_t = default_dir())]
    dir: PathBuf,
}

impl Size {
    /// Prints the result. Returns whether all steps and writes succeeded, and the hashes agree.
    pub(crate) fn run(&self, output: Output) -> Result<bool> {
        ensure!(!self.server.has_placeholders(), "remove the placeholders from --server");
        let data = match (self.keys, self.pods_gb) {
            (Some(count), _) => DataSet::keys(count)?,
            (None, gigabytes) => DataSet::pods(gigabytes.unwrap_or_default())?,
        };
        let is_retcd = self.server.supports("--backup-url")?;
        let estimate = Estimate::new(data, is_retcd);
        estimate.check(&self.dir)?;
        let server = self.server.with_flags(&data.server_flags());
        let mut cluster = Cluster::new(&server, &self.dir, MEMBERS, Conditions::default())?;
        cluster.start()?;

        let mut table = Table::new(&self.server.name, data);
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let result = runtime.block_on(async {
            tokio::select! {
                result = Box::pin(self.phases(&cluster, data, is_retcd, &mut table)) => result,
                result = interruption() => result,
            }
        });
        table.failure = result.err().map(|error| format!("{error:#}"));
        match output {
            Output::Table => print!("{}", table.text()),
            Output::Markdown => print!("{}", table.markdown()),
            Output::Json => println!("{}", serde_json::to_string_pretty(&table)?),
        }
        Ok(table.has_passed())
    }

    async fn phases(
        &self,
        cluster: &Cluster,
        data: DataSet,
        has_backup: bool,
        table: &mut Table,
    ) -> Result<()> {
        let begun = Instant::now();
        monitor(cluster, 0, data.load(cluster)).await.1?;
        table.load_seconds = Some(begun.elapsed().as_secs_f64());
        table.database_bytes = Some(cluster.status(0).await?.db_size as u64);
        Steps::new(cluster, data, &mut table.rows)?.run(self.baseline, has_backup).await?;
        table.hashes = final_hashes(cluster).await?;
        Ok(())
    }
}

/// Fails at SIGINT or SIGTERM, which would otherwise leave gigabytes of data behind.
async fn interruption() -> Result<()> {
    let mut terminate = signal(SignalKind::terminate())?;
    tokio::select! {
        _ = tokio::signal::ctrl_c() => {}
        _ = terminate.recv() => {}
    }
    bail!("interrupted")
}
