//! Leases and their renewal.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_core::Stream;
use retcd_api::error::RpcError;
use retcd_api::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveResponse, LeaseLeasesRequest,
    LeaseLeasesResponse, LeaseRevokeRequest, LeaseRevokeResponse, LeaseTimeToLiveRequest,
    LeaseTimeToLiveResponse, ResponseHeader,
};
use tokio::time::Instant;

use crate::attempts::{Attempt, Retry};
use crate::connection::responses::decode;
use crate::error::Failure;
use crate::identity::is_about_token;
use crate::lease::keep_alive_streams::Renewing;
use crate::lease::renewal_period::renewal_period;
use crate::namespace::RemoveNamespace;
use crate::timer::Timer;
use crate::{Client, Error, LeaseId, Ttl};

pub(crate) const LEASE_GRANT: &str = "/etcdserverpb.Lease/LeaseGrant";
pub(crate) const LEASE_REVOKE: &str = "/etcdserverpb.Lease/LeaseRevoke";

/// How long the first answer may take. Until it comes the lease's time to live is unknown.
const FIRST_ANSWER: Duration = Duration::from_secs(5);
/// The limit of a release if the client has no timeout: the shortest TTL that outlasts an election.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(5);
/// Pause before a renewal is repeated whose stream broke off.
const REPEAT_PAUSE: Duration = Duration::from_millis(250);

impl Client {
    /// Grants a lease with this time to live, as a `Duration` or in seconds. Keys under it are deleted when it ends, unless
    /// it is [kept alive](Self::lease_keep_alive); a `Session` does that in the background.
    ///
    /// Repeated when the answer is lost, as in etcd's client: at worst a second lease is left to expire.
    ///
    /// ```no_run
    /// # async fn example(client: retcd_client::Client) -> Result<(), retcd_client::Error> {
    /// use std::time::Duration;
    /// use retcd_client::Put;
    ///
    /// let lease = client.grant_lease(Duration::from_secs(60)).await?.id;
    /// client.put(Put::new("host/7", "here").lease(lease)).await?;
    /// let mut renewals = client.lease_keep_alive(lease);
    /// while let Some(renewal) = renewals.next().await? {
    ///     println!("{} more seconds", renewal.ttl);
    /// }
    /// println!("the lease is lost");
    /// # Ok(())
    /// # }
    /// ```
    pub async fn grant_lease(&self, ttl: impl Into<Ttl>) -> Result<Lease, Error> {
        self.grant_lease_with_id(LeaseId::default(), ttl).await
    }

    /// As [`Self::grant_lease`], with an id that is chosen here.
    ///
    /// # Errors
    /// `LeaseExist` when there is a lease with this id.
    pub async fn grant_lease_with_id(
        &self,
        id: impl Into<LeaseId>,
        ttl: impl Into<Ttl>,
    ) -> Result<Lease, Error> {
        let granted = self.grant(ttl.into(), id.into()).await?;
        let ttl = Duration::from_secs(granted.ttl.try_into().unwrap_or(0));
        Ok(Lease { id: LeaseId(granted.id), ttl, header: granted.header.unwrap_or_default() })
    }

    pub(crate) async fn grant(&self, ttl: Ttl, id: LeaseId) -> Result<LeaseGrantResponse, Error> {
        let request = LeaseGrantRequest { ttl: ttl.seconds, id: id.0 };
        // A late duplicate could recreate a lease with a chosen ID after its revocation.
        let retry = if id.0 == 0 { Retry::Proposal } else { Retry::Idempotent };
        self.unary(retry, LEASE_GRANT, &request).await
    }

    /// Ends a lease and deletes its keys. Without a timeout, this fails after 5 s.
    ///
    /// If a response is lost and the lease is gone at the next attempt, the call succeeds with an
    /// empty header.
    ///
    /// ```no_run
    /// # async fn example(client: retcd_client::Client) -> Result<(), retcd_client::Error> {
    /// let lease = client.grant_lease(std::time::Duration::from_secs(60)).await?.id;
    /// client.lease_revoke(lease).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn lease_revoke(&self, id: impl Into<LeaseId>) -> Result<LeaseRevokeResponse, Error> {
        let request = LeaseRevokeRequest { id: id.into().0 };
        let (request, client) = (&request, &self.with_release_timeout());
        let send = |attempt: Attempt| async move {
            let is_repetition = attempt.is_repetition;
            match client.send(attempt, LEASE_REVOKE, request).await {
                Err(Failure::Answered(RpcError::LeaseNotFound)) if is_repetition => {
                    Ok(LeaseRevokeResponse { header: Some(ResponseHeader::default()) })
                }
                answered => answered.and_then(decode),
            }
        };
        client.attempt(Retry::Proposal, None, send).await
    }

    /// The same client for a release under a lease whose TTL it does not know.
    pub(crate) fn with_release_timeout(&self) -> Self {
        self.with_timeout(self.timeout.unwrap_or(RELEASE_TIMEOUT))
    }

    /// The remaining time to live of a lease in seconds, and the one that it was granted with; -1 means that there is no
    /// such lease. `keys`: whether the answer lists the keys under it.
    ///
    /// ```no_run
    /// # async fn example(client: retcd_client::Client) -> Result<(), retcd_client::Error> {
    /// let lease = client.lease_time_to_live(0x1234, true).await?;
    /// println!("{} of {} seconds, {} keys", lease.ttl, lease.granted_ttl, lease.keys.len());
    /// # Ok(())
    /// # }
    /// ```
    pub async fn lease_time_to_live(
        &self,
        id: impl Into<LeaseId>,
        keys: bool,
    ) -> Result<LeaseTimeToLiveResponse, Error> {
        let request = LeaseTimeToLiveRequest { id: id.into().0, keys };
        let mut reply: LeaseTimeToLiveResponse =
            self.unary(Retry::Repeatable, "/etcdserverpb.Lease/LeaseTimeToLive", &request).await?;
        reply.remove_namespace(&self.namespace);
        Ok(reply)
    }

    /// All leases.
    ///
    /// ```no_run
    /// # async fn example(client: retcd_client::Client) -> Result<(), retcd_client::Error> {
    /// for lease in client.lease_leases().await?.leases {
    ///     println!("{:x}", lease.id);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub async fn lease_leases(&self) -> Result<LeaseLeasesResponse, Error> {
        self.unary(Retry::Repeatable, "/etcdserverpb.Lease/LeaseLeases", &LeaseLeasesRequest {})
            .await
    }

    /// Renews a lease once.
    ///
    /// ```no_run
    /// # async fn example(client: retcd_client::Client) -> Result<(), retcd_client::Error> {
    /// println!("{} more seconds", client.lease_keep_alive_once(0x1234).await?.ttl);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// `LeaseNotFound` when there is no such lease.
    pub async fn lease_keep_alive_once(
        &self,
        id: impl Into<LeaseId>,
    ) -> Result<LeaseKeepAliveResponse, Error> {
        self.in_time(self.renew_once(id.into().0)).await
    }

    async fn renew_once(&self, id: i64) -> Result<LeaseKeepAliveResponse, Error> {
        loop {
            match self.lease_renew(id).await {
                Ok(reply) if reply.ttl > 0 => return Ok(reply),
                Ok(_) => return Err(Error::Rpc(RpcError::LeaseNotFound)),
                Err(error) if self.reopens_after(&error) => tokio::time::sleep(REPEAT_PAUSE).await,
                Err(error) => return Err(error),
            }
        }
    }

    /// Renews a lease again and again, each time after a third of its time to live.
    ///
    /// ```no_run
    /// # async fn example(client: retcd_client::Client) -> Result<(), retcd_client::Error> {
    /// let mut renewals = client.lease_keep_alive(0x1234);
    /// while renewals.next().await?.is_some() {}
    /// println!("the lease is lost");
    /// # Ok(())
    /// # }
    /// ```
    pub fn lease_keep_alive(&self, id: impl Into<LeaseId>) -> KeepAlive {
        let id = id.into().0;
        let now = Instant::now();
        KeepAlive {
            client: self.clone(),
            id,
            expires: now + FIRST_ANSWER,
            due: now,
            certain_until: now,
            timer: Timer::default(),
            renewing: None,
        }
    }
}

/// A lease as it was granted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct Lease {
    /// Its id, for [`Put::lease`](crate::Put::lease).
    pub id: LeaseId,
    /// How long it lives unless it is renewed. The server may grant more than was asked for.
    pub ttl: Duration,
    /// Of the answer.
    pub header: ResponseHeader,
}

/// A lease that is being kept alive for as long as [`Self::next`] is called in time.
#[derive(Debug)]
pub struct KeepAlive {
    client: Client,
    id: i64,
    /// When the lease ends if no further renewal succeeds.
    expires: Instant,
    /// The same, counted from before the last renewal was sent: until then the lease exists for certain.
    certain_until: Instant,
    /// When the next renewal is to be sent.
    due: Instant,
    timer: Timer,
    /// The renewal that is under way, and since when.
    renewing: Option<(Instant, Renewing)>,
}

impl KeepAlive {
    /// Waits until a renewal is due, renews the lease, and returns the response. `None` if the lease has expired or
    /// could not be renewed in time.
    pub async fn next(&mut self) -> Result<Option<LeaseKeepAliveResponse>, Error> {
        poll_fn(|context| self.poll_renewal(context)).await
    }

    /// Waits for the first response until this time, at which the granted lease may expire.
    #[cfg(feature = "concurrency")]
    pub(crate) fn granted_until(&mut self, time: Instant) {
        self.expires = time;
    }

    /// Sends the next renewal no later than this time.
    #[cfg(feature = "concurrency")]
    pub(crate) fn renew_by(&mut self, time: Instant) {
        self.due = self.due.min(time);
    }

    fn poll_renewal(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Result<Option<LeaseKeepAliveResponse>, Error>> {
        loop {
            let Some((sent, renewing)) = &mut self.renewing else {
                ready!(self.timer.poll_until(context, self.due.min(self.expires)));
                self.renewing = Some((Instant::now(), self.client.begin_renewal(self.id)));
                continue;
            };
            let (sent, answer) = (*sent, Pin::new(renewing).poll(context));
            if answer.is_pending() {
                ready!(self.timer.poll_until(context, self.expires));
            }
            self.renewing = None;
            match answer {
                Poll::Pending => return Poll::Ready(Ok(None)),
                Poll::Ready(Ok(reply)) => return Poll::Ready(Ok(self.accept(reply, sent))),
                Poll::Ready(Err(error)) => {
                    self.due = Instant::now() + REPEAT_PAUSE;
                    // The next stream starts with another token.
                    if !self.client.reopens_after(&error) && !self.is_about_token(&error) {
                        return Poll::Ready(Err(error));
                    }
                    if Instant::now() >= self.expires {
                        return Poll::Ready(Ok(None));
                    }
                }
            }
        }
    }

    fn is_about_token(&self, error: &Error) -> bool {
        self.client.has_login() && is_about_token(error)
    }

    /// Until when the lease exists for certain, whatever happens to the connection: its time to live, counted from
    /// before the last successful renewal was sent. Clocks are assumed to run equally fast here and there.
    pub fn certain_until(&self) -> Instant {
        self.certain_until
    }

    fn accept(
        &mut self,
        reply: LeaseKeepAliveResponse,
        sent: Instant,
    ) -> Option<LeaseKeepAliveResponse> {
        let ttl = Duration::from_secs(u64::try_from(reply.ttl).ok().filter(|ttl| *ttl > 0)?);
        let now = Instant::now();
        self.expires = now + ttl;
        self.certain_until = sent + ttl;
        self.due = sent + renewal_period(ttl);
        Some(reply)
    }
}

/// Ends when the lease is lost.
impl Stream for KeepAlive {
    type Item = Result<LeaseKeepAliveResponse, Error>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.get_mut().poll_renewal(context).map(Result::transpose)
    }
}
