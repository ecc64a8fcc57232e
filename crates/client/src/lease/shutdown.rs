//! [`Client::shutdown`], and releases that end with the lease's TTL.

use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::task::JoinSet;

use super::holdings::Held;
use super::liveness::Liveness;
use crate::timer::within;
use crate::{Client, Error, RpcError};

/// The limit of a shutdown if the client has no timeout.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(10);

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
