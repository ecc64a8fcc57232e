//! The lock and election services of the server, which waits in the queue on behalf of the client.
//!
//! The recipes in [`crate::concurrency`] wait in the client itself: a lost connection ends a call of these services,
//! while a recipe reconnects. Both use the same keys, so they exclude each other.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use futures_core::Stream;
use retcd_api::v3electionpb::{
    CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse, ProclaimRequest,
    ProclaimResponse, ResignRequest, ResignResponse,
};
use retcd_api::v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse};

use crate::attempts::Retry;
use crate::connection::responses::Responses;
use crate::running::Running;
use crate::{Client, Error, IntoBytes, KeyValue, LeaseId, namespace};

pub(crate) const OBSERVE: &str = "/v3electionpb.Election/Observe";
/// Pause before a broken stream is opened again.
const REOPEN_PAUSE: Duration = Duration::from_millis(50);

impl Client {
    /// Waits until the lock `name` belongs to the lease. The answer names the key that stands for the ownership; it
    /// ends with the lease, or by [`Self::unlock`]. Dropping the future makes the server leave the queue.
    ///
    /// ```no_run
    /// # async fn example(client: retcd_client::Client) -> Result<(), retcd_client::Error> {
    /// use std::time::Duration;
    ///
    /// let lease = client.grant_lease(Duration::from_secs(30)).await?.id;
    /// let key = client.lock("jobs", lease).await?.key;
    /// client.unlock(key).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// After one that [may have happened](Error::may_have_happened) the lock may be held: revoke the lease.
    pub async fn lock(
        &self,
        name: impl IntoBytes,
        lease: impl Into<LeaseId>,
    ) -> Result<LockResponse, Error> {
        let lease = lease.into().0;
        let request = LockRequest { name: self.with_namespace(&name.into_bytes()), lease };
        let mut reply: LockResponse =
            self.unary(Retry::Once, "/v3lockpb.Lock/Lock", &request).await?;
        namespace::strip(&self.namespace, &mut reply.key);
        Ok(reply)
    }

    /// Gives up a lock, named by the key that [`Self::lock`] has returned. One that is not held is no error.
    /// Without a timeout, this fails after 5 s.
    ///
    /// ```no_run
    /// # async fn example(client: retcd_client::Client) -> Result<(), retcd_client::Error> {
    /// client.unlock("jobs/694d7c2a").await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn unlock(&self, key: impl IntoBytes) -> Result<UnlockResponse, Error> {
        let request = UnlockRequest { key: self.with_namespace(&key.into_bytes()) };
        self.with_release_timeout()
            .unary(Retry::Idempotent, "/v3lockpb.Lock/Unlock", &request)
            .await
    }

    /// Stands for the election `name` with `value`, and waits until the lease has won.
    ///
    /// ```no_run
    /// # async fn example(client: retcd_client::Client) -> Result<(), retcd_client::Error> {
    /// use std::time::Duration;
    ///
    /// let lease = client.grant_lease(Duration::from_secs(30)).await?.id;
    /// let leader = client.campaign("scheduler", lease, "10.0.0.7").await?.leader.unwrap_or_default();
    /// client.proclaim(leader.clone(), "10.0.0.7:80").await?;
    /// client.resign(leader).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// After one that [may have happened](Error::may_have_happened) the lease may lead: revoke it.
    pub async fn campaign(
        &self,
        name: impl IntoBytes,
        lease: impl Into<LeaseId>,
        value: impl IntoBytes,
    ) -> Result<CampaignResponse, Error> {
        let lease = lease.into().0;
        let name = self.with_namespace(&name.into_bytes());
        let request = CampaignRequest { name, lease, value: value.into_bytes() };
        let mut reply: CampaignResponse =
            self.unary(Retry::Once, "/v3electionpb.Election/Campaign", &request).await?;
        if let Some(leader) = &mut reply.leader {
            namespace::strip(&self.namespace, &mut leader.name);
            namespace::strip(&self.namespace, &mut leader.key);
        }
        Ok(reply)
    }

    /// Announces another value without another election.
    ///
    /// # Errors
    /// `ElectionNotLeader` when the leadership has been lost.
    pub async fn proclaim(
        &self,
        leader: LeaderKey,
        value: impl IntoBytes,
    ) -> Result<ProclaimResponse, Error> {
        let request = ProclaimRequest {
            leader: Some(self.key_with_namespace(&leader)),
            value: value.into_bytes(),
        };
        self.unary(Retry::Once, "/v3electionpb.Election/Proclaim", &request).await
    }

    /// The key and value of the present leader.
    ///
    /// ```no_run
    /// # async fn example(client: retcd_client::Client) -> Result<(), retcd_client::Error> {
    /// println!("{:?}", client.leader("scheduler").await?.kv);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// `ElectionNoLeader` when there is none.
    pub async fn leader(&self, name: impl IntoBytes) -> Result<LeaderResponse, Error> {
        let request = LeaderRequest { name: self.with_namespace(&name.into_bytes()) };
        let mut reply: LeaderResponse =
            self.unary(Retry::Repeatable, "/v3electionpb.Election/Leader", &request).await?;
        strip_leader(&self.namespace, &mut reply);
        Ok(reply)
    }

    /// Follows the leaders of an election and what they proclaim.
    ///
    /// ```no_run
    /// # async fn example(client: retcd_client::Client) -> Result<(), retcd_client::Error> {
    /// let mut leaders = client.observe("scheduler");
    /// loop {
    ///     println!("{:?}", leaders.next().await?.kv);
    /// }
    /// # }
    /// ```
    pub fn observe(&self, name: impl IntoBytes) -> LeaderStream {
        let request = LeaderRequest { name: self.with_namespace(&name.into_bytes()) };
        let client = self.without_timeout();
        LeaderStream {
            client,
            request,
            replies: None,
            opening: Running::nothing(),
            pause: Duration::ZERO,
            last: None,
        }
    }

    /// Lets the next candidate lead. Having lost the leadership before is no error. Without a
    /// timeout, this fails after 5 s.
    pub async fn resign(&self, leader: LeaderKey) -> Result<ResignResponse, Error> {
        let request = ResignRequest { leader: Some(self.key_with_namespace(&leader)) };
        self.with_release_timeout()
            .unary(Retry::Proposal, "/v3electionpb.Election/Resign", &request)
            .await
    }

    fn with_namespace(&self, name: &Bytes) -> Bytes {
        if self.namespace.is_empty() {
            return name.clone();
        }
        namespace::joined(&self.namespace, name)
    }

    fn key_with_namespace(&self, leader: &LeaderKey) -> LeaderKey {
        let (name, key) = (self.with_namespace(&leader.name), self.with_namespace(&leader.key));
        LeaderKey { name, key, ..*leader }
    }
}

/// The leaders of an election, one after the other; made by [`Client::observe`].
#[derive(Debug)]
pub struct LeaderStream {
    client: Client,
    request: LeaderRequest,
    replies: Option<Responses<LeaderResponse>>,
    opening: Running<Result<Responses<LeaderResponse>, Error>>,
    /// Before the next stream is opened.
    pause: Duration,
    /// The last leader that was returned. A new stream starts with the current one, which may be
    /// the same, or an older one after a restore.
    last: Option<KeyValue>,
}

impl LeaderStream {
    /// Waits for the next leader, or the next value of this one. Goes on across broken connections; values that were
    /// replaced meanwhile are left out. May be dropped at any point and called again.
    ///
    /// # Errors
    /// Those that no other endpoint could help with.
    pub async fn next(&mut self) -> Result<LeaderResponse, Error> {
        poll_fn(|context| self.poll_leader(context)).await
    }

    fn poll_leader(&mut self, context: &mut Context<'_>) -> Poll<Result<LeaderResponse, Error>> {
        loop {
            match ready!(self.receive(context)) {
                Ok(mut reply) => {
                    if reply.kv.is_some() && reply.kv != self.last {
                        self.last.clone_from(&reply.kv);
                        strip_leader(&self.client.namespace, &mut reply);
                        return Poll::Ready(Ok(reply));
                    }
                }
                Err(error) => {
                    self.replies = None;
                    self.pause = REOPEN_PAUSE;
                    if !self.client.reopens_after(&error) {
                        return Poll::Ready(Err(error));
                    }
                }
            }
        }
    }

    fn receive(&mut self, context: &mut Context<'_>) -> Poll<Result<LeaderResponse, Error>> {
        let replies = if let Some(replies) = &mut self.replies {
            replies
        } else {
            let (client, request, pause) = (&self.client, &self.request, self.pause);
            let opened = self.opening.poll(context, || {
                let (client, request) = (client.clone(), request.clone());
                async move {
                    tokio::time::sleep(pause).await;
                    client.responses(Retry::Watch, OBSERVE, &request).await
                }
            });
            self.replies.insert(ready!(opened)?)
        };
        let reply = ready!(replies.poll_message(context))?;
        let ended = || Error::ConnectionLost("election stream ended".into());
        Poll::Ready(reply.ok_or_else(ended))
    }
}

/// Never ends: after an error it looks for the leader again.
impl Stream for LeaderStream {
    type Item = Result<LeaderResponse, Error>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.get_mut().poll_leader(context).map(Some)
    }
}

fn strip_leader(namespace: &Bytes, reply: &mut LeaderResponse) {
    if let Some(kv) = &mut reply.kv {
        namespace::strip(namespace, &mut kv.key);
    }
}
