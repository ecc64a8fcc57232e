//! [`Host`]: what a member gets from the program that runs it.
//!
//! A member touches no process-wide state. Signals, logging, memory locking, restart and exit are left to the program: `etcd`, or
//! one that embeds a member through the crate `retcd`.

use std::io;
use std::sync::Arc;

use retcd_ports::listeners::Listeners;
use tokio_util::sync::CancellationToken;

use crate::control::Control;
pub use retcd_startup::Files;
pub use retcd_startup::lifeline::Failed;

/// Everything that [`run`](crate::server::run) needs beside the configuration.
pub struct Host {
    pub listeners: Listeners,
    pub files: Files,
    pub supervisor: Arc<dyn Supervisor>,
    /// Stops the member gracefully: it transfers the leadership, and lets running calls end.
    pub stop: CancellationToken,
    /// Stops the member at once. To clients and other members that looks like a crash. A failure triggers this, too.
    pub halt: CancellationToken,
    /// The number of consecutive restarts after damage or a crash that preceded this start.
    pub restarts: u64,
    /// The member shares its process with a program. Clients then get only half of the free file
    /// descriptors, and the resident size of the process says nothing about the member.
    pub is_embedded: bool,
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
