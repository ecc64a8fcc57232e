//! Keeps an endpoint registered for as long as its server runs.

use std::time::Duration;

use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::sleep;

use super::{Endpoint, Endpoints, Error};
use crate::backoff::exponential;
use crate::concurrency::{Session, next_event};
use crate::connection::dial::Address;
use crate::{Client, Get, Put, RpcError, Ttl, Txn, Watch};

const RETRY_PAUSE_MAX: Duration = Duration::from_secs(5);

/// A registered endpoint; see [`Endpoints::register`].
///
/// Dropping it removes the endpoint in the background. A program that is about to exit calls
/// [`Self::deregister`] or [`Client::shutdown`]. The endpoint also disappears, after its TTL, when
/// the tokio runtime that has registered it ends.
#[derive(Debug)]
#[non_exhaustive]
#[must_use = "the endpoint is removed when this is dropped"]
pub struct Registration {
    /// Dropping it stops the task.
    stop: oneshot::Sender<()>,
    task: JoinHandle<Result<(), crate::Error>>,
}

impl Endpoints {
    /// Registers an endpoint as `<service>/<addr>` under a lease, and again whenever the lease or
    /// the key is lost. If the process dies, the endpoint disappears after `ttl`.
    ///
    /// ```no_run
    /// # async fn example(client: retcd_client::Client) -> Result<(), retcd_client::naming::Error> {
    /// use std::time::Duration;
    /// use retcd_client::naming::{Endpoint, Endpoints};
    ///
    /// let service = Endpoints::new(&client, "my-service")?;
    /// let registration = service.register(Endpoint::new("10.0.0.7:80"), Duration::from_secs(5)).await?;
    /// // Serve, and at shutdown:
    /// registration.deregister().await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// An invalid address, or the error of the first registration. Later errors are logged.
    pub async fn register(
        &self,
        endpoint: Endpoint,
        ttl: impl Into<Ttl>,
    ) -> Result<Registration, Error> {
        Address::parse(&endpoint.addr)?;
        let mut registrar = Registrar {
            client: self.client.clone(),
            key: self.prefix() + &endpoint.addr,
            value: endpoint.encode(),
            ttl: ttl.into(),
            session: None,
            previous: None,
        };
        let ((stop, stopped), (first, registered)) = (oneshot::channel(), oneshot::channel());
        // The task also cleans up if this future is dropped.
        let task = tokio::spawn(async move {
            tokio::select! {
                () = Box::pin(registrar.run(first)) => {}
                _ = stopped => {}
            }
            registrar.revoke().await
        });
        self.client
            .in_time(async { registered.await.unwrap_or_else(|_| Err(shut_down())) })
            .await?;
        Ok(Registration { stop, task })
    }
}

impl Registration {
    /// Removes the endpoint, unless another process has registered the same address since.
    ///
    /// # Errors
    /// The lease could not be revoked in time. The endpoint then disappears when it expires.
    pub async fn deregister(self) -> Result<(), Error> {
        drop(self.stop);
        Ok(self.task.await.unwrap_or_else(|_| Err(shut_down()))?)
    }
}

fn shut_down() -> crate::Error {
    crate::Error::ConnectionLost("the runtime of the registration has shut down".into())
}

struct Registrar {
    client: Client,
    key: String,
    value: String,
    ttl: Ttl,
    session: Option<Session>,
    /// A session that has ended here, but whose lease may still hold the key.
    previous: Option<Session>,
}

impl Registrar {
    async fn run(&mut self, first: oneshot::Sender<Result<(), crate::Error>>) {
        let mut outcome = self.put().await;
        let _ = first.send(outcome.clone().map(drop));
        if outcome.is_err() {
            return;
        }
        let mut failures = 0_u32;
        loop {
            match outcome {
                Ok(session) => {
                    failures = 0;
                    tracing::info!(key = self.key, "registered endpoint");
                    tokio::select! {
                        () = session.done() => {}
                        () = self.until_deleted() => {}
                    }
                    if self.client.holdings.check_running().is_err() {
                        return;
                    }
                    tracing::warn!(key = self.key, "registration lost; registering again");
                }
                Err(_) if self.client.holdings.check_running().is_err() => return,
                Err(error) => {
                    tracing::warn!(key = self.key, %error, "failed to register endpoint");
                    failures = failures.saturating_add(1);
                    sleep(exponential(failures, RETRY_PAUSE_MAX)).await;
                }
            }
            outcome = self.put().await;
        }
    }

    /// Writes the key under a live lease.
    async fn put(&mut self) -> Result<Session, crate::Error> {
        loop {
            let ended = self.session.take_if(|session| session.is_done());
            self.previous = self.previous.take().or(ended);
            let is_new = self.session.is_none();
            let session = match &self.session {
                Some(session) => session,
                None => self.session.insert(Session::with_ttl(&self.client, self.ttl).await?),
            };
            let put = Txn::new().put(Put::new(&self.key, &self.value).lease(session.lease()));
            match session.requests().until_answered(put.into()).await {
                Ok(_) => {
                    self.previous = None;
                    return Ok(session.clone());
                }
                Err(crate::Error::Rpc(RpcError::LeaseNotFound)) if !is_new => self.session = None,
                Err(error) => return Err(error),
            }
        }
    }

    /// A key that another process has overwritten is left alone: both would write it forever.
    async fn until_deleted(&self) {
        for failures in 1.. {
            let check = async {
                let reply = self.client.range(Get::key(&self.key).count_only()).await?;
                if reply.count > 0 {
                    next_event(&self.client, Watch::key(&self.key).no_put(), reply.header).await?;
                }
                Ok::<_, crate::Error>(reply.count == 0)
            };
            match check.await {
                Ok(true) => return,
                Ok(false) => {}
                // The user may have no permission to read.
                Err(_) => sleep(exponential(failures, 6 * RETRY_PAUSE_MAX)).await,
            }
        }
    }

    async fn revoke(self) -> Result<(), crate::Error> {
        let close = async |session: Option<Session>| match session {
            Some(session) => session.close().await,
            None => Ok(()),
        };
        let (current, previous) = tokio::join!(close(self.session), close(self.previous));
        current.and(previous)
    }
}
