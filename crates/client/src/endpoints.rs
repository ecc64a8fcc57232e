//! The endpoints of a client, which may change while it is in use.

use std::time::Duration;

use crate::task::Task;
use crate::{Client, Consistency, Error};

/// The shortest interval of a periodic sync.
const SYNC_INTERVAL_MIN: Duration = Duration::from_millis(100);
/// The timeout of one periodic sync; as in etcd's client.
const SYNC_TIMEOUT: Duration = Duration::from_secs(5);

/// Keeps a client's endpoints current until it is dropped; see [`Client::sync_endpoints_every`].
#[derive(Debug)]
#[non_exhaustive]
#[must_use = "the sync stops when this is dropped"]
pub struct EndpointSync {
    _task: Task<()>,
}

impl Client {
    /// The endpoints that requests go to.
    pub fn endpoints(&self) -> Vec<String> {
        self.balancer.endpoints()
    }

    /// Whether a call of this client, or of a clone, has ever reached a server and come to an end. For a stream its start counts.
    #[doc(hidden)]
    pub fn has_connected(&self) -> bool {
        self.balancer.has_connected.get().is_some()
    }

    /// Sends requests to these endpoints from now on, also those of all clones. Connections to endpoints that stay are
    /// kept, and requests under way go on.
    ///
    /// # Errors
    /// [`Error::NoEndpoints`], [`Error::BadEndpoint`] or [`Error::BadTls`]; then nothing has changed.
    pub fn set_endpoints(
        &self,
        endpoints: impl IntoIterator<Item = impl Into<String>>,
    ) -> Result<(), Error> {
        let endpoints: Vec<String> = endpoints.into_iter().map(Into::into).collect();
        self.balancer.set_endpoints(&endpoints)
    }

    /// Sends requests to the members that the cluster has now: to all client URLs that they advertise. Learners, and
    /// members that were not started yet, are left out.
    ///
    /// ```no_run
    /// # async fn example(client: retcd_client::Client) -> Result<(), retcd_client::Error> {
    /// client.sync_endpoints().await?;
    /// println!("{:?}", client.endpoints());
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// As [`Self::set_endpoints`], and those of the call.
    pub async fn sync_endpoints(&self) -> Result<(), Error> {
        let members = self.members(Consistency::Linearizable).await?.members;
        let voters =
            members.into_iter().filter(|member| !member.name.is_empty() && !member.is_learner);
        self.set_endpoints(voters.flat_map(|member| member.client_ur_ls))
    }

    /// Calls [`Self::sync_endpoints`] in the background after each `interval`, which is at least
    /// 100 ms. A failure is logged and keeps the endpoints. Must run inside a tokio runtime.
    ///
    /// ```no_run
    /// # async fn example(client: retcd_client::Client) {
    /// let _sync = client.sync_endpoints_every(std::time::Duration::from_secs(60));
    /// # }
    /// ```
    pub fn sync_endpoints_every(&self, interval: Duration) -> EndpointSync {
        let client = self.with_timeout(SYNC_TIMEOUT);
        let task = Task::spawn(async move {
            loop {
                tokio::time::sleep(interval.max(SYNC_INTERVAL_MIN)).await;
                let known = client.endpoints();
                if let Err(error) = client.sync_endpoints().await {
                    tracing::warn!(%error, "could not get the endpoints of the cluster");
                } else if client.endpoints() != known {
                    let endpoints = client.endpoints().join(",");
                    tracing::info!(endpoints, "the endpoints of the cluster have changed");
                }
            }
        });
        EndpointSync { _task: task }
    }

    /// The same client, whose calls end with [`Error::ConnectionLost`] when no endpoint could be connected to for this
    /// long. Otherwise they try for as long as [their own time](Self::with_timeout) lasts. One attempt is always made.
    #[must_use]
    pub fn with_reach_timeout(&self, timeout: Duration) -> Self {
        Client { reach_timeout: Some(timeout), ..self.clone() }
    }
}
