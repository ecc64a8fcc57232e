//! Sessions: a lease that is kept alive in the background.
//!
//! A background task renews the lease. It ends when the lease is lost, when the session is closed, or when the last
//! clone of the session (every lock and leadership holds one) is dropped; the lease of a dropped session ends by itself
//! once its time to live is over.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use retcd_api::error::{Code, RpcError};
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::AbortHandle;
use tokio::time::Instant;

use super::key_owner::KeyOwners;
use super::requests::Requests;
use crate::history::Seen;
use crate::identity::is_about_token;
use crate::lease::shutdown::Held;
use crate::{Client, Error, KeepAlive, LeaseId, ResponseHeader, Ttl, namespace};

/// Default time to live of a session's lease in seconds; as in etcd's Go package.
pub const SESSION_TTL: i64 = 60;
/// A renewal starts at least this long before the lease may expire: the longest time for two
/// elections with default settings.
const RENEWAL_MARGIN: Duration = Duration::from_secs(4);
/// The margin does not make renewals more frequent than this.
const RENEWAL_INTERVAL_MIN: Duration = Duration::from_millis(900);
/// How long the leader may take to apply a grant that another member has acknowledged.
const GRANT_DELAY: Duration = Duration::from_millis(250);
/// The longest that a check for a restore delays the next renewal.
const RESTORE_CHECK_TIMEOUT: Duration = Duration::from_secs(1);

/// A lease, kept alive in the background. Clones share it.
///
/// ```no_run
/// # async fn example() -> Result<(), retcd_client::Error> {
/// use retcd_client::concurrency::Session;
/// use retcd_client::{Client, Config};
///
/// let client = Client::new(&Config::default())?;
/// let session = Session::start(&client).await?;
/// tokio::select! {
///     () = session.done() => println!("the lease is lost, and with it all that was held"),
///     _ = tokio::signal::ctrl_c() => session.close().await?,
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone)]
pub struct Session {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    client: Client,
    lease: i64,
    liveness: Liveness,
    renewing: AbortHandle,
    runtime: Handle,
    key_owners: KeyOwners,
    newest_write: Arc<NewestWrite>,
    /// The session's number among the client's [holdings](crate::lease::shutdown::Holdings).
    number: u64,
    /// Whether the lease was granted elsewhere, so that it may have other users.
    is_adopted: bool,
}

/// Until when a session's lease exists for certain. The channel closes when the session ends.
/// Unlike a [`Session`], this does not keep the lease alive.
#[derive(Debug, Clone)]
pub(crate) struct Liveness(watch::Receiver<Instant>);

/// The newest write of a session's recipes, and its key. A restore that undoes this write may have
/// removed a held lock or revived a released one, so it ends the session.
#[derive(Debug, Default)]
struct NewestWrite(Mutex<(Seen, Bytes)>);

impl Drop for Shared {
    fn drop(&mut self) {
        self.renewing.abort();
        if self.is_adopted {
            self.client.holdings.remove(self.number);
        }
    }
}

impl Session {
    /// Grants a lease of [`SESSION_TTL`] seconds and keeps it alive.
    pub async fn start(client: &Client) -> Result<Self, Error> {
        Self::with_ttl(client, SESSION_TTL).await
    }

    /// Grants a lease with this time to live, as a `Duration` or in seconds, and keeps it alive. A crashed owner is noticed
    /// after that time.
    pub async fn with_ttl(client: &Client, ttl: impl Into<Ttl>) -> Result<Self, Error> {
        client.holdings.check_running()?;
        let asked = Instant::now();
        let granted = client.grant(ttl.into(), LeaseId::default()).await?;
        let ttl = Duration::from_secs(granted.ttl.try_into().unwrap_or(0));
        let session = Self::renewing(client, granted.id, Some((asked, ttl)));
        client.holdings.check_running()?;
        Ok(session)
    }

    /// Keeps a lease alive that exists already. Must run inside a tokio runtime.
    pub fn with_lease(client: &Client, lease: impl Into<LeaseId>) -> Self {
        Self::renewing(client, lease.into().0, None)
    }

    /// Begins to renew a lease. `grant` has the time of the request and the TTL, if it was made
    /// here.
    fn renewing(client: &Client, lease: i64, grant: Option<(Instant, Duration)>) -> Self {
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
        let shared = Shared {
            client: client.clone(),
            lease,
            liveness: Liveness(alive),
            renewing: renewing.abort_handle(),
            runtime: Handle::current(),
            key_owners: KeyOwners::default(),
            newest_write,
            number,
            is_adopted: grant.is_none(),
        };
        Session { shared: Arc::new(shared) }
    }

    /// The client that the session was started with.
    pub fn client(&self) -> &Client {
        &self.shared.client
    }

    /// The id of the lease.
    pub fn lease(&self) -> i64 {
        self.shared.lease
    }

    /// Waits until the session is over: closed, or its lease lost.
    pub fn done(&self) -> impl Future<Output = ()> + Send + use<> {
        self.liveness().done()
    }

    /// Whether the session is over.
    pub fn is_done(&self) -> bool {
        self.shared.liveness.is_done()
    }

    /// Whether the lease exists for certain at this moment. Unlike [`Self::is_done`] this is right also in a process
    /// that was paused: it compares the clock with the last renewal. `false` when renewals are late, and for a lease from
    /// elsewhere before the first one.
    pub fn is_certain(&self) -> bool {
        self.shared.liveness.is_certain()
    }

    /// Ends the session and revokes its lease, which deletes the keys under it. Clones are closed as well.
    ///
    /// # Errors
    /// The lease cannot be revoked; it expires later. A lease that has expired already is no error.
    pub async fn close(&self) -> Result<(), Error> {
        self.stop_renewing().await;
        self.client().revoke_if_exists(self.lease()).await?;
        self.client().holdings.remove(self.shared.number);
        Ok(())
    }

    /// Ends the session but leaves its lease to expire, or to be kept alive by someone else.
    pub async fn orphan(&self) {
        self.client().holdings.remove(self.shared.number);
        self.stop_renewing().await;
    }

    async fn stop_renewing(&self) {
        self.shared.renewing.abort();
        self.done().await;
    }

    /// Records a write of `key` that a recipe relies on; see [`NewestWrite`].
    pub(crate) fn depends_on(&self, key: &[u8], header: Option<ResponseHeader>) {
        if let Some(header) = header {
            let (seen, newest_key) = &mut *self.shared.newest_write.lock();
            seen.advance(&header);
            *newest_key = namespace::joined(&self.client().namespace, key);
        }
    }

    pub(crate) fn requests(&self) -> Requests {
        Requests::new(self.client(), self.liveness())
    }

    pub(super) fn liveness(&self) -> Liveness {
        self.shared.liveness.clone()
    }

    pub(super) fn is_adopted(&self) -> bool {
        self.shared.is_adopted
    }

    pub(super) fn key_owners(&self) -> &KeyOwners {
        &self.shared.key_owners
    }

    pub(crate) fn runtime(&self) -> &Handle {
        &self.shared.runtime
    }
}

impl Liveness {
    pub(crate) fn is_done(&self) -> bool {
        self.0.has_changed().is_err()
    }

    pub(crate) fn certain_until(&self) -> Instant {
        *self.0.borrow()
    }

    fn is_certain(&self) -> bool {
        !self.is_done() && Instant::now() < self.certain_until()
    }

    /// Waits until the lease exists for certain. Returns `false` if the session ends first.
    pub(super) async fn until_certain(mut self) -> bool {
        while !self.is_certain() {
            if self.0.changed().await.is_err() {
                return false;
            }
        }
        true
    }

    pub(crate) async fn done(mut self) {
        while self.0.changed().await.is_ok() {}
    }

    /// Runs `work` until the session ends.
    pub(super) async fn unless_done<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            () = self.clone().done() => None,
            output = work => Some(output),
        }
    }
}

impl NewestWrite {
    fn lock(&self) -> MutexGuard<'_, (Seen, Bytes)> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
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
