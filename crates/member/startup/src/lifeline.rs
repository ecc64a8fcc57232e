//! [`Lifeline`]: the shutdown signals and the failure callback that a member's components share.

use std::sync::Arc;

use tokio::runtime::Runtime;
use tokio_util::sync::CancellationToken;

/// The fields come from the server's `Host`.
#[derive(Clone)]
pub struct Lifeline {
    pub report_failure: Arc<dyn Fn(Failed) + Send + Sync>,
    pub stop: CancellationToken,
    pub halt: CancellationToken,
}

impl Lifeline {
    /// Runs a startup task, unless the member is stopped or halted first.
    pub fn block_on<T, E: From<Cancelled>>(
        &self,
        runtime: &Runtime,
        task: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E> {
        let task = self.halt.run_until_cancelled(self.stop.run_until_cancelled(task));
        runtime.block_on(task).flatten().ok_or(Cancelled)?
    }
}

/// The fatal failure of a running member.
#[derive(Debug, Clone, thiserror::Error)]
#[error("{reason}")]
pub struct Failed {
    pub reason: String,
    /// A damage note was written: a restart replaces the member, unless the files are intact by then.
    pub is_noted: bool,
}

/// Startup was cancelled by a stop or a halt while it was waiting.
#[derive(Debug, thiserror::Error)]
#[error("the member was stopped while it started")]
pub struct Cancelled;
