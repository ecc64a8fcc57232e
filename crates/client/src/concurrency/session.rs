//! Sessions: a lease that is kept alive in the background.
//!
//! A background task renews the lease. It ends when the lease is lost, when the session is closed, or when the last
//! clone of the session (every lock and leadership holds one) is dropped; the lease of a dropped session ends by itself
//! once its time to live is over.

use std::sync::Arc;
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::Instant;

use super::key_owner::SessionKeys;
use super::requests::Requests;
use crate::lease::liveness::Liveness;
use crate::lease::session_lease::RenewedLease;
use crate::{Client, Error, LeaseId, ResponseHeader, Ttl};

/// Default time to live of a session's lease in seconds; as in etcd's Go package.
pub const SESSION_TTL: i64 = 60;

/// A lease, kept alive in the background. Clones share it.
///
/// ```no_run
/// # async fn example() -> Result<(), retcd_client::Error> {
/// use retcd_client::concurrency::Session;
/// use retcd_client::Client;
///
/// let client = Client::builder(["127.0.0.1:2379"]).build()?;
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
    pub(super) keys: Arc<SessionKeys>,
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

    fn renewing(client: &Client, lease: i64, grant: Option<(Instant, Duration)>) -> Self {
        Session { keys: SessionKeys::new(RenewedLease::start(client, lease, grant)) }
    }

    /// The client that the session was started with.
    pub fn client(&self) -> &Client {
        &self.keys.lease.client
    }

    /// The id of the lease.
    pub fn lease(&self) -> i64 {
        self.keys.lease.id
    }

    /// Waits until the session is over: closed, or its lease lost.
    pub fn done(&self) -> impl Future<Output = ()> + Send + use<> {
        self.liveness().done()
    }

    /// Whether the session is over.
    pub fn is_done(&self) -> bool {
        self.keys.lease.liveness.is_done()
    }

    /// Whether the lease exists for certain at this moment. Unlike [`Self::is_done`] this is right also in a process
    /// that was paused: it compares the clock with the last renewal. `false` when renewals are late, and for a lease from
    /// elsewhere before the first one.
    pub fn is_certain(&self) -> bool {
        self.keys.lease.liveness.is_certain()
    }

    /// Ends the session and revokes its lease, which deletes the keys under it. Clones are closed as well.
    ///
    /// # Errors
    /// The lease could not be revoked within its TTL, or the client's timeout; it expires then. A
    /// lease that has expired already is no error.
    pub async fn close(&self) -> Result<(), Error> {
        self.keys.lease.revoke().await
    }

    /// Ends the session but leaves its lease to expire, or to be kept alive by someone else.
    pub async fn orphan(&self) {
        self.keys.lease.orphan().await;
    }

    /// Until when the lease exists for certain, after each renewal. For etcdctl; not a stable API.
    #[doc(hidden)]
    pub fn deadlines(&self) -> watch::Receiver<Instant> {
        self.liveness().0
    }

    /// See [`RenewedLease::depends_on`].
    pub(crate) fn depends_on(&self, key: &[u8], header: Option<ResponseHeader>) {
        self.keys.lease.depends_on(key, header);
    }

    pub(crate) fn requests(&self) -> Requests {
        Requests::new(self.client(), self.liveness())
    }

    pub(super) fn liveness(&self) -> Liveness {
        self.keys.lease.liveness.clone()
    }

    pub(crate) fn runtime(&self) -> &Handle {
        &self.keys.lease.runtime
    }
}
