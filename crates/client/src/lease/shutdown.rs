//! [`Client::shutdown`], and the list of what it releases.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::Instant;

use super::liveness::Liveness;
use crate::connection::http2::CustomMetadata;
use crate::identity::Identity;
use crate::timer::within;
use crate::{Client, Code, Error, RpcError};

/// The limit of a shutdown if the client has no timeout.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(10);
/// How long an ended session stays listed after its TTL. An election extends all leases.
const EXPIRY_MARGIN: Duration = Duration::from_secs(60);

/// The sessions and the pending work of a client and of all clients that derive from it.
#[derive(Debug, Default)]
pub(crate) struct Holdings {
    /// The sessions whose leases may exist, by their number.
    sessions: Mutex<(u64, HashMap<u64, Held>)>,
    is_shut_down: AtomicBool,
    /// Has a receiver for each background task that must finish before the program exits.
    pending: watch::Sender<()>,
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

impl Client {
    /// Releases the locks, leaderships and registrations of this client, its clones and the clients
    /// derived from it. Call it before `main` returns: dropped guards are released in the
    /// background, which ends with the runtime.
    ///
    /// It ends all [sessions](crate::concurrency::Session) and revokes their leases, so stop the
    /// work that their locks protect first. Afterwards no session can be started, but other calls
    /// work.
    ///
    /// A dropped session counts too, unless it was made by `Session::with_lease`. Orphaned sessions
    /// and leases without a session stay, and so does a [server-side lock](Self::lock) under them.
    ///
    /// ```no_run
    /// # async fn example(client: retcd_client::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// use retcd_client::concurrency::{Mutex, Session};
    ///
    /// let session = Session::start(&client).await?;
    /// let _locked = Mutex::new(&session, "jobs").lock().await?;
    /// client.shutdown().await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// A lease could not be revoked within its TTL, or the client's timeout, by default 10 s. It
    /// then expires, unless another call of this method succeeds.
    pub async fn shutdown(&self) -> Result<(), Error> {
        let client = self.with_timeout(self.timeout.unwrap_or(SHUTDOWN_TIMEOUT));
        self.holdings.is_shut_down.store(true, Ordering::SeqCst);
        let limits = self.holdings.lock().1.values().map(|it| it.liveness.release_limit()).max();
        // The other half is for the revocations.
        let limit = limits.into_iter().chain(client.timeout).min().map(|limit| limit / 2);
        let pending = within(limit, self.holdings.pending.closed()).await;
        let pending = pending.ok_or(Error::DeadlineExceeded { last_attempt: None });
        let (sessions, mut revocations) = (self.holdings.lock().1.clone(), JoinSet::new());
        for (number, Held { lease, liveness, renewing, identity, metadata }) in sessions {
            renewing.abort();
            let client = Client {
                identity,
                custom_metadata: metadata,
                needs_leader: false,
                ..client.clone()
            };
            revocations.spawn(async move {
                // Holders learn of the end before another process can get their locks.
                within(limit, liveness.clone().done()).await;
                client.revoke_in_time(lease, &liveness).await?;
                client.holdings.remove(number);
                Ok(())
            });
        }
        revocations.join_all().await.into_iter().chain([pending]).collect()
    }

    /// The same client, whose calls end when the lease's expiry makes a release pointless.
    pub(crate) fn for_release(&self, liveness: &Liveness) -> Self {
        self.with_timeout(liveness.release_limit().min(self.timeout.unwrap_or(Duration::MAX)))
    }

    pub(crate) async fn revoke_in_time(
        &self,
        lease: i64,
        liveness: &Liveness,
    ) -> Result<(), Error> {
        match self.for_release(liveness).lease_revoke(lease).await {
            Ok(_) | Err(Error::Rpc(RpcError::LeaseNotFound)) => Ok(()),
            Err(error) => Err(error),
        }
    }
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

    fn lock(&self) -> MutexGuard<'_, (u64, HashMap<u64, Held>)> {
        self.sessions.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
