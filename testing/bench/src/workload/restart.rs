//! Measures the restart of a server with data.

use std::path::PathBuf;

use anyhow::Result;

use crate::cluster::{Cluster, StartTimes};
use crate::process::{Memory, ServerCommand, memory};

#[derive(Debug, Clone, clap::Args)]
pub(crate) struct Restart {
    /// The server, as `name=command`; {dir}, {client}, {peer}, {name} and {cluster} are replaced as in `compare`
    #[arg(long)]
    pub(crate) server: ServerCommand,
    /// How often to restart
    #[arg(long, default_value_t = 3)]
    pub(crate) rounds: usize,
    /// Directory for the data of the server
    #[arg(long, default_value = ".")]
    pub(crate) dir: PathBuf,
}

/// The times of a restart, and the memory of the server after it.
pub(crate) struct Restarted {
    pub(crate) times: StartTimes,
    pub(crate) memory: Memory,
}

/// Starts a server with existing data, measures, and stops it.
pub(crate) fn once(cluster: &mut Cluster) -> Result<Restarted> {
    let times = cluster.start()?;
    let memory = memory(cluster.pids()?[0])?;
    cluster.stop_all()?;
    Ok(Restarted { times, memory })
}
