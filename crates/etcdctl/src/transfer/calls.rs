//! Calls that outlast an election, a slow link and a rate limit.

use std::cell::Cell;
use std::time::Duration;

use retcd_api::etcdserverpb::ResponseHeader;
use retcd_client::{Client, Code, Error, Get, RpcError};
use tokio::time::Instant;

use crate::failure;
use crate::session::Session;

/// A call is retried for this many command timeouts: 30 s by default.
const PATIENCE_TIMEOUTS: u32 = 6;
const PAUSE: Duration = Duration::from_millis(100);

pub(crate) struct Calls {
    client: Client,
    timeout: Duration,
    is_stopped: Cell<bool>,
}

impl Calls {
    pub(crate) fn new(session: &Session) -> Self {
        Calls::with(session.client(), session.command_timeout())
    }

    pub(crate) fn with(client: Client, timeout: Duration) -> Self {
        Calls { client, timeout, is_stopped: Cell::new(false) }
    }

    pub(crate) fn client(&self) -> &Client {
        &self.client
    }

    /// The first call of a command. It fails as quickly as `get` does.
    pub(crate) async fn first_header(&self, prefix: &[u8]) -> Result<ResponseHeader, Error> {
        match header(&self.client, prefix).await {
            Err(error) if is_throttled(&error) => self.header(prefix).await,
            result => result,
        }
    }

    /// The cluster's ID and current revision, for a user who may read only `prefix`.
    pub(crate) async fn header(&self, prefix: &[u8]) -> Result<ResponseHeader, Error> {
        self.retry(async |client| header(client, prefix).await).await
    }

    /// `call` must be harmless to repeat. Its timeout doubles each time that it is exceeded.
    pub(crate) async fn retry<T>(
        &self,
        mut call: impl AsyncFnMut(&Client) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let patience = self.timeout.saturating_mul(PATIENCE_TIMEOUTS);
        let (mut start, mut timeout) = (Instant::now(), self.timeout);
        loop {
            match call(&self.client.with_timeout(timeout)).await {
                Err(error) if self.is_stopped() => return Err(error),
                // The member responds, so the wait has an end.
                Err(error) if is_throttled(&error) => start = Instant::now(),
                Err(error) if is_transient(&error) && start.elapsed() < patience => {
                    if matches!(error, Error::DeadlineExceeded { .. }) {
                        timeout = timeout.saturating_mul(2);
                    }
                }
                result => return result,
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// Ends all retries.
    pub(crate) fn stop(&self) {
        self.is_stopped.set(true);
    }

    pub(crate) fn is_stopped(&self) -> bool {
        self.is_stopped.get()
    }
}

async fn header(client: &Client, prefix: &[u8]) -> Result<ResponseHeader, Error> {
    let key = if prefix.is_empty() { vec![0] } else { prefix.to_vec() };
    Ok(client.range(Get::key(key).count_only()).await?.header.unwrap_or_default())
}

/// The refusal by a rate limit ends with the time to wait. That by a quota begins in the same way.
fn is_throttled(error: &Error) -> bool {
    let plain = RpcError::RequestTooManyRequests;
    let reason = error.rpc().and_then(|error| error.message().strip_prefix(plain.message()));
    reason.is_some_and(|reason| reason.is_empty() || reason.ends_with("ms"))
}

fn is_transient(error: &Error) -> bool {
    let is_unavailable = |it: &RpcError| matches!(it.code(), Code::Unavailable | Code::Canceled);
    failure::is_unanswered(error) || error.rpc().is_some_and(is_unavailable)
}
