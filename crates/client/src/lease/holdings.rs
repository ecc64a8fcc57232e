//! The list of what a client releases at its shutdown.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::AbortHandle;
use tokio::time::Instant;

use super::liveness::Liveness;
use crate::connection::http2::CustomMetadata;
use crate::identity::Identity;
use crate::locking::lock;
use crate::{Code, Error, RpcError};

/// How long an ended session stays listed after its TTL. An election extends all leases.
const EXPIRY_MARGIN: Duration = Duration::from_secs(60);

/// The sessions and the pending work of a client and of all clients that derive from it.
#[derive(Debug, Default)]
pub(crate) struct Holdings {
    /// The sessions whose leases may exist, by their number.
    sessions: Mutex<(u64, HashMap<u64, Held>)>,
    pub(super) is_shut_down: AtomicBool,
    /// Has a receiver for each background task that must finish before the program exits.
    pub(super) pending: watch::Sender<()>,
}

pub(crate) type PendingWork = watch::Receiver<()>;

/// A session without its client, which would keep the connections open.
#[derive(Debug, Clone)]
pub(crate) struct Held {
    pub(crate) lease: i64,
    pub(crate) liveness: Liveness,
    pub(crate) renewing: AbortHandle,
    pub(crate) identity: Arc<Identity>,
    pub(crate) metadata: CustomMetadata,
}

impl Holdings {
    /// Lists a session and returns its number. After a shutdown the session ends at once.
    pub(crate) fn add(&self, held: Held) -> u64 {
        let (last, sessions) = &mut *self.lock();
        if self.is_shut_down.load(Ordering::SeqCst) {
            held.renewing.abort();
        }
        if sessions.len() == sessions.capacity() {
            let now = Instant::now();
            sessions.retain(|_, Held { liveness, .. }| {
                !liveness.is_done() || now < liveness.certain_until() + EXPIRY_MARGIN
            });
            sessions.reserve(sessions.len());
        }
        *last += 1;
        sessions.insert(*last, held);
        *last
    }

    pub(crate) fn remove(&self, number: u64) {
        self.lock().1.remove(&number);
    }

    /// A shutdown waits until the result is dropped.
    pub(crate) fn pending_work(&self) -> PendingWork {
        self.pending.subscribe()
    }

    pub(crate) fn check_running(&self) -> Result<(), Error> {
        if self.is_shut_down.load(Ordering::SeqCst) {
            let text = "the client is shut down";
            return Err(Error::Rpc(RpcError::other(Code::FailedPrecondition, text)));
        }
        Ok(())
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, (u64, HashMap<u64, Held>)> {
        lock(&self.sessions)
    }
}
