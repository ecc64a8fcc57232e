//! The member of this process: signals stop it, systemd learns when it is ready, and its failure ends or restarts the process.

use std::io;
use std::sync::Arc;

use retcd_config::{Config, logging};
use retcd_ports::listeners;
use retcd_ports::signal;
use retcd_server::control::Control;
use retcd_server::host::{Failed, Files, Host, Supervisor};
use retcd_server::server;
use tokio_util::sync::CancellationToken;

use crate::stop_request::StopRequest;
use crate::{restart, welcome};

#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error(transparent)]
    Listeners(#[from] listeners::Error),
    #[cfg(target_os = "linux")]
    #[error(transparent)]
    Memory(#[from] crate::memory_lock::Error),
    #[cfg(not(target_os = "linux"))]
    #[error("--memory-mlock works only on Linux")]
    Memory,
    #[error(transparent)]
    Server(#[from] server::Error),
}

/// Runs a member until SIGTERM or SIGINT, then stops it in order.
pub(crate) fn run(config: Config) -> Result<(), Error> {
    retcd_failpoints::start();
    let config = Arc::new(config);
    let listeners = listeners::open(&config)?;
    if config.memory_mlock {
        #[cfg(target_os = "linux")]
        crate::memory_lock::lock()?;
        #[cfg(not(target_os = "linux"))]
        return Err(Error::Memory);
    }
    if config.heals_itself() {
        restart::prepare();
    }
    let request = StopRequest::default();
    let process = Process { config: config.clone(), stop: request.clone() };
    let stop = request.token();
    let (supervisor, halt) = (Arc::new(process), CancellationToken::new());
    let (mut files, restarts) = (Files::default(), restart::consecutive());
    if retcd_failpoints::has_small_log() {
        files.segment_bytes_max = 1 << 20;
    }
    let is_embedded = false;
    let host = Host { listeners, files, supervisor, stop, halt, restarts, is_embedded };
    server::run(&config, host)?;
    request.exit();
    Ok(())
}

struct Process {
    config: Arc<Config>,
    stop: StopRequest,
}

impl Supervisor for Process {
    /// The steps before this one are safe against a crash, so a signal may end them at once.
    fn started(&self, _: Control) -> io::Result<()> {
        self.stop.listen()
    }

    fn ready(&self) {
        signal::notify_supervisor();
        welcome::print(&self.config);
    }

    /// Does not wait for the member's threads: one of them may hang in a write.
    fn failed(&self, failed: &Failed) {
        if failed.is_noted {
            restart::now();
        }
        tracing::error!(target: logging::FATAL, error = %failed, "the member cannot continue");
        std::process::exit(1)
    }
}
