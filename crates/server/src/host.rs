//! [`Host`]: what a member gets from the program that runs it.
//!
//! A member touches nothing that belongs to the whole process. Signals, the log, locked memory, a restart and the exit are left to
//! the program: to `etcd`, or to any other by the crate `retcd`.

use std::io;
use std::sync::Arc;

use retcd_ports::listeners::Listeners;
use retcd_storage::backend;
use retcd_storage::fs::{Fs, RealFs};
use retcd_storage::wal;
use tokio::runtime::Runtime;
use tokio_util::sync::CancellationToken;

use crate::control::Control;

/// Everything that [`run`](crate::server::run) needs beside the configuration.
pub struct Host {
    pub listeners: Listeners,
    pub files: Files,
    pub lifeline: Lifeline,
    /// The number of consecutive restarts after damage or a crash that preceded this start.
    pub restarts: u64,
}

/// How the member uses its disk.
#[derive(Debug, Clone)]
pub struct Files {
    /// Writes the log and the snapshot files.
    pub log: Arc<dyn Fs>,
    /// Each segment of the log is filled with zeros before its use, which takes time and disk space.
    pub segment_bytes_max: u64,
    /// The address space for the database.
    pub map_bytes: usize,
    /// Whether a data directory that is locked is waited for; otherwise it is an error.
    pub waits_for_lock: bool,
}

/// For a member that has the process to itself.
impl Default for Files {
    fn default() -> Self {
        Files {
            log: Arc::new(RealFs),
            segment_bytes_max: wal::SEGMENT_BYTES,
            map_bytes: backend::Options::default().map_bytes,
            waits_for_lock: true,
        }
    }
}

/// How the program and its member notify each other.
#[derive(Clone)]
pub struct Lifeline {
    pub supervisor: Arc<dyn Supervisor>,
    /// Stops the member gracefully: it transfers the leadership, and lets running calls end.
    pub stop: CancellationToken,
    /// Stops the member at once. To clients and other members that looks like a crash. A failure triggers this, too.
    pub halt: CancellationToken,
}

impl Lifeline {
    /// Runs a startup task, unless the member is stopped or halted first.
    pub(crate) fn block_on<T, E: From<GivenUp>>(
        &self,
        runtime: &Runtime,
        task: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E> {
        let task = self.halt.run_until_cancelled(self.stop.run_until_cancelled(task));
        runtime.block_on(task).flatten().ok_or(GivenUp)?
    }
}

/// Receives the lifecycle events of a member.
pub trait Supervisor: Send + Sync {
    /// The member has read its files and started its threads. Called on its background runtime.
    ///
    /// # Errors
    /// An error stops the member.
    fn started(&self, control: Control) -> io::Result<()>;

    /// The member accepts clients: it is ready, or has timed out waiting for a quorum.
    fn accepts_clients(&self) {}

    /// The member has a leader, and the cluster knows its name and its URLs.
    fn ready(&self) {}

    /// The member has failed. Called once, on the thread that has found the failure, before the member halts; need not return.
    fn failed(&self, _: &Failed) {}
}

/// Why a member that ran cannot go on.
#[derive(Debug, Clone, thiserror::Error)]
#[error("{reason}")]
pub struct Failed {
    pub reason: String,
    /// A damage note was written: a restart replaces the member, unless the files are intact by then.
    pub is_noted: bool,
}

/// A stop or a halt came while the start waited for other members.
#[derive(Debug, thiserror::Error)]
#[error("the member was stopped while it started")]
pub struct GivenUp;
