//! The lease of a session, and the task that renews it.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use retcd_api::error::{Code, RpcError};
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::AbortHandle;
use tokio::time::Instant;

use super::holdings::Held;
use super::liveness::Liveness;
use super::renewal_period::{RENEWAL_INTERVAL_MIN, RENEWAL_MARGIN};
use crate::identity::is_about_token;
use crate::locking::lock;
use crate::seen::Seen;
use crate::{Client, Error, KeepAlive, ResponseHeader, namespace};

/// How long the leader may take to apply a grant that another member has acknowledged.
const GRANT_DELAY: Duration = Duration::from_millis(250);
/// The longest that a check for a restore delays the next renewal.
const RESTORE_CHECK_TIMEOUT: Duration = Duration::from_secs(1);

/// Renewed until it is lost, stopped or dropped.
#[derive(Debug)]
pub(crate) struct RenewedLease {
    pub(crate) client: Client,
    pub(crate) id: i64,
    pub(crate) liveness: Liveness,
    pub(crate) runtime: Handle,
    /// Whether the lease was granted elsewhere, so that it may have other users.
    pub(crate) is_adopted: bool,
    renewing: AbortHandle,
    newest_write: Arc<NewestWrite>,
    /// The lease's number among the client's [holdings](super::shutdown::Holdings).
    number: u64,
}

/// The newest write of a session's recipes, and its key. A restore that undoes this write may have
/// removed a held lock or revived a released one, so it ends the session.
#[derive(Debug, Default)]
struct NewestWrite(Mutex<(Seen, Bytes)>);

impl Drop for RenewedLease {
    fn drop(&mut self) {
        self.renewing.abort();
        if self.is_adopted {
            self.client.holdings.remove(self.number);
        }
    }
}

impl RenewedLease {
    /// Begins to renew a lease. `grant` has the time of the request and the TTL, if it was made
    /// here.
    pub(crate) fn start(client: &Client, lease: i64, grant: Option<(Instant, Duration)>) -> Self {
        let certain_until = grant.map_or_else(Instant::now, |(asked, ttl)| asked + ttl);
        // The time to live decides when the lease is lost, not the timeout of single calls.
        let patient = Client { needs_leader: false, ..client.without_timeout() };
        let mut renewals = patient.lease_keep_alive(lease);
        if let Some((_, ttl)) = grant {
            renewals.granted_until(Instant::now() + ttl);
        }
        let ((sender, alive), newest_write) =
            (watch::channel(certain_until), Arc::<NewestWrite>::default());
        let checked = newest_write.clone();
        let renewing = tokio::spawn(async move {
            let reason = renew(&patient, renewals, &sender, &checked).await;
            tracing::warn!(lease = format_args!("{lease:x}"), reason, "session lost");
        });
        let number = client.holdings.add(Held {
            lease,
            liveness: Liveness(alive.clone()),
            renewing: renewing.abort_handle(),
            identity: client.identity.clone(),
            metadata: client.custom_metadata.clone(),
        });
        RenewedLease {
            client: client.clone(),
            id: lease,
            liveness: Liveness(alive),
            runtime: Handle::current(),
            is_adopted: grant.is_none(),
            renewing: renewing.abort_handle(),
            newest_write,
            number,
        }
    }

    pub(crate) async fn revoke(&self) -> Result<(), Error> {
        self.stop_renewing().await;
        self.client.revoke_in_time(self.id, &self.liveness).await?;
        self.client.holdings.remove(self.number);
        Ok(())
    }

    pub(crate) async fn orphan(&self) {
        self.client.holdings.remove(self.number);
        self.stop_renewing().await;
    }

    async fn stop_renewing(&self) {
        self.renewing.abort();
        self.liveness.clone().done().await;
    }

    /// Records a write of `key` that a recipe relies on; see [`NewestWrite`].
    pub(crate) fn depends_on(&self, key: &[u8], header: Option<ResponseHeader>) {
        if let Some(header) = header {
            let (seen, newest_key) = &mut *self.newest_write.lock();
            seen.advance(&header);
            *newest_key = namespace::joined(&self.client.namespace, key);
        }
    }
}

impl NewestWrite {
    fn lock(&self) -> MutexGuard<'_, (Seen, Bytes)> {
        lock(&self.0)
    }

    /// Whether the cluster that sent `header` lacks the write, or has been restored since the
    /// `previous` renewal.
    async fn is_undone(
        &self,
        client: &Client,
        header: &ResponseHeader,
        previous: &(Seen, Instant),
    ) -> Result<bool, Error> {
        let (seen, key) = self.lock().clone();
        // The write itself may have followed the restore, which has undone earlier ones.
        let before = if previous.0 == Seen::default() { seen } else { previous.0 };
        if seen == Seen::default() {
            Ok(false)
        } else if seen.is_other_cluster(header) || before.has_jumped(header, previous.1.elapsed()) {
            Ok(true)
        } else if seen.is_missing_from(header) {
            Ok(seen.is_missing_from(&client.current_header(key).await?))
        } else {
            client.is_restored_since(before, header).await
        }
    }
}

/// Renews until the session is lost, and returns the reason.
async fn renew(
    client: &Client,
    mut renewals: KeepAlive,
    alive: &watch::Sender<Instant>,
    newest_write: &NewestWrite,
) -> String {
    let (mut breaks, mut renewed) = (client.renewals.breaks.subscribe(), Instant::now());
    let (mut is_first, mut previous) = (true, (Seen::default(), renewed));
    loop {
        let outcome = tokio::select! {
            outcome = renewals.next() => outcome,
            // The cluster may come back restored, which the session should learn at once.
            Ok(()) = breaks.changed() => {
                renewals.renew_by(renewed + RENEWAL_INTERVAL_MIN);
                continue;
            }
        };
        renewed = Instant::now();
        let reply = match outcome {
            Ok(Some(reply)) => reply,
            // etcd 3.5.1 denies a new lease until its leader has applied the grant too.
            Ok(None)
                if std::mem::take(&mut is_first) && renewed + GRANT_DELAY < *alive.borrow() =>
            {
                tokio::time::sleep(GRANT_DELAY).await;
                continue;
            }
            Ok(None) => return "the lease was revoked, or could not be renewed in time".to_owned(),
            Err(Error::Rpc(error))
                if matches!(error.code(), Code::ResourceExhausted | Code::Unknown) =>
            {
                continue;
            }
            // The application may be about to replace its password or token.
            Err(error) if is_about_token(&error) || error == Error::Rpc(RpcError::AuthFailed) => {
                let certain_until = *alive.borrow();
                tokio::time::sleep_until(certain_until.min(renewed + RENEWAL_INTERVAL_MIN)).await;
                if Instant::now() >= certain_until {
                    return error.to_string();
                }
                continue;
            }
            Err(error) => return error.to_string(),
        };
        is_first = false;
        let header = reply.header.unwrap_or_default();
        let check = Box::pin(newest_write.is_undone(client, &header, &previous));
        match tokio::time::timeout(RESTORE_CHECK_TIMEOUT, check).await {
            Ok(Ok(true)) => return retcd_api::RESTORED_REASON.to_owned(),
            Ok(Ok(false)) => {
                previous.0.advance(&header);
                previous.1 = renewed;
            }
            // An early renewal repeats the check.
            Ok(Err(_)) | Err(_) => renewals.renew_by(renewed + RENEWAL_INTERVAL_MIN),
        }
        let ttl = Duration::from_secs(reply.ttl.unsigned_abs());
        let margin = RENEWAL_MARGIN.min(ttl.saturating_sub(RENEWAL_INTERVAL_MIN));
        renewals.renew_by(renewals.certain_until() - margin);
        alive.send_replace(renewals.certain_until());
    }
}
