//! What a session knows about the end of its lease.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

/// The time for a release whose lease may have expired. An election may have extended the lease.
const LAST_ATTEMPT: Duration = Duration::from_secs(2);

/// Until when a session's lease exists for certain. The channel closes when the session ends.
/// Unlike a [`Session`], this does not keep the lease alive.
#[derive(Debug, Clone)]
pub(crate) struct Liveness(pub(crate) watch::Receiver<Instant>);

impl Liveness {
    pub(crate) fn is_done(&self) -> bool {
        self.0.has_changed().is_err()
    }

    pub(crate) fn certain_until(&self) -> Instant {
        *self.0.borrow()
    }

    pub(crate) fn is_certain(&self) -> bool {
        !self.is_done() && Instant::now() < self.certain_until()
    }

    /// Waits until the lease exists for certain. Returns `false` if the session ends first.
    pub(crate) async fn until_certain(mut self) -> bool {
        while !self.is_certain() {
            if self.0.changed().await.is_err() {
                return false;
            }
        }
        true
    }

    /// Waits until the lease may have expired, or the session ends.
    pub(crate) async fn until_uncertain(mut self) {
        while self.is_certain() {
            let _ = tokio::time::timeout_at(self.certain_until(), self.0.changed()).await;
        }
    }

    /// How long a release may take from now on: after that, the lease's expiry does its work.
    pub(crate) fn release_limit(&self) -> Duration {
        self.certain_until().duration_since(Instant::now()).max(LAST_ATTEMPT)
    }

    pub(crate) async fn done(mut self) {
        while self.0.changed().await.is_ok() {}
    }

    /// Runs `work` until the session ends.
    pub(crate) async fn unless_done<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            () = self.clone().done() => None,
            output = work => Some(output),
        }
    }
}
