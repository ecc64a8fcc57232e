//! Calls that outlast an election, a slow link and a rate limit.

use std::cell::Cell;
use std::time::Duration;

use futures_util::future::join_all;
use retcd_api::etcdserverpb::ResponseHeader;
use retcd_client::{Client, Error, Get};
use retcd_command_line::Failure;
use tokio::time::Instant;

use crate::diagnosis::Denial;
use crate::failure;
use crate::print::printable;
use crate::session::Session;

/// A call is retried for this many command timeouts: 30 s by default.
const PATIENCE_TIMEOUTS: u32 = 6;
const PAUSE: Duration = Duration::from_millis(100);
/// The longest that a hung endpoint delays the start of a command.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) struct Calls {
    client: Client,
    /// Those of the client.
    endpoints: Vec<String>,
    timeout: Duration,
    is_stopped: Cell<bool>,
    /// The ID in the first response that was checked.
    cluster: Cell<Option<u64>>,
}

impl Calls {
    pub(crate) fn new(session: &Session) -> Self {
        Calls {
            client: session.client(),
            endpoints: session.endpoints().to_vec(),
            timeout: session.command_timeout(),
            is_stopped: Cell::new(false),
            cluster: Cell::new(None),
        }
    }

    /// The same calls with another client of the cluster.
    pub(crate) fn with_client(&self, client: Client) -> Self {
        let (endpoints, cluster) = (self.endpoints.clone(), self.cluster.clone());
        Calls { client, endpoints, timeout: self.timeout, is_stopped: Cell::new(false), cluster }
    }

    /// A client for each endpoint.
    pub(crate) fn clients(&self, session: &Session) -> Result<Vec<Client>, Error> {
        match &self.endpoints[..] {
            [_] => Ok(vec![self.client.clone()]),
            endpoints => endpoints.iter().map(|endpoint| session.client_of(endpoint)).collect(),
        }
    }

    pub(crate) fn client(&self) -> &Client {
        &self.client
    }

    /// The first call of a command. It fails as quickly as `get` does.
    pub(crate) async fn first_header(&self, prefix: &[u8]) -> Result<ResponseHeader, Error> {
        match self.header_from(&self.client, prefix).await {
            Err(error) if error.is_throttled() => self.header(prefix).await,
            result => result,
        }
    }

    /// Fails if a response is from another cluster than the earlier ones.
    pub(crate) fn check_cluster(&self, header: Option<ResponseHeader>) -> Result<(), Error> {
        let Some(id) = header.map(|header| header.cluster_id) else { return Ok(()) };
        let first = self.cluster.get().unwrap_or(id);
        self.cluster.set(Some(first));
        if id == first {
            return Ok(());
        }
        Err(Error::BadEndpoint(format!(
            "the endpoints belong to two clusters, {first:x} and {id:x}"
        )))
    }

    /// Keeps the endpoints that respond, and checks their cluster. Calls are spread over the
    /// endpoints, so two clusters would each get a part of the keys.
    pub(crate) async fn check_endpoints(
        &mut self,
        session: &Session,
        prefix: &[u8],
    ) -> Result<(), Error> {
        let clients = self.clients(session)?;
        for timeout in [PROBE_TIMEOUT, self.timeout].into_iter().filter(|_| clients.len() > 1) {
            let probe = async |(client, endpoint): (&Client, &String)| {
                let reply = client.range(count(prefix).serializable());
                Some((
                    endpoint.clone(),
                    tokio::time::timeout(timeout, reply).await.ok()?.ok()?.header,
                ))
            };
            let replies = join_all(clients.iter().zip(&self.endpoints).map(probe)).await;
            let (endpoints, headers): (Vec<_>, Vec<_>) = replies.into_iter().flatten().unzip();
            headers.into_iter().try_for_each(|header| self.check_cluster(header))?;
            if !endpoints.is_empty() {
                self.client = session.connector().client_of(&endpoints)?.with_timeout(self.timeout);
                self.endpoints = endpoints;
                break;
            }
        }
        Ok(())
    }

    /// The cluster's ID and current revision, for a user who may read only `prefix`.
    pub(crate) async fn header(&self, prefix: &[u8]) -> Result<ResponseHeader, Error> {
        self.retry(async |client| self.header_from(client, prefix).await).await
    }

    async fn header_from(&self, client: &Client, prefix: &[u8]) -> Result<ResponseHeader, Error> {
        let header = client.range(count(prefix)).await?.header;
        self.check_cluster(header)?;
        Ok(header.unwrap_or_default())
    }

    /// `call` must be harmless to repeat. Its timeout doubles each time that it is exceeded.
    pub(crate) async fn retry<T>(
        &self,
        mut call: impl AsyncFnMut(&Client) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let (mut start, mut timeout) = (Instant::now(), self.timeout);
        loop {
            match call(&self.client.with_timeout(timeout)).await {
                Err(error) if self.is_stopped() => return Err(error),
                // The member responds, so the wait has an end.
                Err(error) if error.is_throttled() => start = Instant::now(),
                Err(error) if error.is_transient() && start.elapsed() < self.patience() => {
                    if matches!(error, Error::DeadlineExceeded { .. }) {
                        timeout = timeout.saturating_mul(2);
                    }
                }
                result => return result,
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// How long a command waits for a cluster that does not respond.
    pub(crate) fn patience(&self) -> Duration {
        self.timeout.saturating_mul(PATIENCE_TIMEOUTS)
    }

    /// Ends all retries.
    pub(crate) fn stop(&self) {
        self.is_stopped.set(true);
    }

    pub(crate) fn resume(&self) {
        self.is_stopped.set(false);
    }

    pub(crate) fn is_stopped(&self) -> bool {
        self.is_stopped.get()
    }
}

/// The failure of a call, which names the missing permission if there is one.
pub(crate) fn denied(error: &Error, permission: &str, prefix: &[u8]) -> Failure {
    let is_denied = Denial::of(error) == Some(Denial::NoPermission);
    let lack = || format!("the user needs {permission} on the prefix '{}'", printable(prefix));
    failure::request(error).with_cause(is_denied.then(lack))
}

/// The cheapest read that needs only the permission for `prefix`.
fn count(prefix: &[u8]) -> Get {
    Get::key(if prefix.is_empty() { vec![0] } else { prefix.to_vec() }).count_only()
}
