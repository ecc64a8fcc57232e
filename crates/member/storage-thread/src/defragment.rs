//! Defragmentation: returns the free pages of the database file to the file system.

use std::time::Instant;

use retcd_api::error::{Code, RpcError};
use retcd_config::logging;
use retcd_state_machine::backend::{Backend, Failure, Size};
use retcd_storage::backend::{Error, LmdbBackend};

use crate::handle::Reply;

/// Defragments the database of a member that does not serve yet, if its free pages have `threshold_bytes` or more. If
/// that fails, the member starts with the file as it is.
pub fn defragment_at_start(backend: &LmdbBackend, threshold_bytes: u64) -> Result<(), Failure> {
    let size = backend.size()?;
    if size.total_bytes - size.in_use_bytes >= threshold_bytes {
        let running = Defragmentation::start(backend)?;
        return running.end(backend.defragment().err().as_ref(), backend);
    }
    tracing::info!(
        current_db_size_bytes = size.total_bytes,
        current_db_size = logging::size(size.total_bytes),
        current_db_size_in_use_bytes = size.in_use_bytes,
        current_db_size_in_use = logging::size(size.in_use_bytes),
        bootstrap_defrag_threshold_bytes = threshold_bytes,
        bootstrap_defrag_threshold = logging::size(threshold_bytes),
        "Skipping defragmentation"
    );
    Ok(())
}

/// A running defragmentation and its waiters.
pub(crate) struct Defragmentation {
    started: Instant,
    /// When the next step may run.
    pub(crate) due: Instant,
    before: Size,
    waiting: Vec<Reply<()>>,
}

impl Defragmentation {
    pub(crate) fn start(backend: &LmdbBackend) -> Result<Self, Failure> {
        tracing::info!("starting defragment");
        let before = backend.size()?;
        let started = Instant::now();
        Ok(Defragmentation { started, due: started, before, waiting: Vec::new() })
    }

    pub(crate) fn add(&mut self, reply: Reply<()>) {
        self.waiting.push(reply);
    }

    /// Logs the result and answers the waiters. After an error the database is unchanged.
    pub(crate) fn end(self, error: Option<&Error>, backend: &LmdbBackend) -> Result<(), Failure> {
        let (before, after) = (self.before, backend.size()?);
        let diff = |after: u64, before: u64| after.cast_signed() - before.cast_signed();
        match error {
            None => tracing::info!(
                path = %backend.path().display(),
                current_db_size_bytes_diff = diff(after.total_bytes, before.total_bytes),
                current_db_size_bytes = after.total_bytes,
                current_db_size = logging::size(after.total_bytes),
                current_db_size_in_use_bytes_diff = diff(after.in_use_bytes, before.in_use_bytes),
                current_db_size_in_use_bytes = after.in_use_bytes,
                current_db_size_in_use = logging::size(after.in_use_bytes),
                took = %logging::took(self.started.elapsed()),
                "finished defragmenting directory"
            ),
            Some(error) => tracing::warn!(%error, "the database is not defragmented"),
        }
        for reply in self.waiting {
            let _ = reply.send(error.map_or(Ok(()), |error| Err(refusal(error))));
        }
        Ok(())
    }
}

fn refusal(error: &Error) -> RpcError {
    let code = if error.is_shortage() { Code::ResourceExhausted } else { Code::Unknown };
    RpcError::other(code, format!("etcdserver: {error}"))
}
