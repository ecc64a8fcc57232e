//! Sends the requests of a recipe. Its transactions are safe to run twice, so one that stays
//! unanswered is sent again instead of waiting for a member that hangs.

use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use retcd_api::error::RpcError;
use retcd_api::etcdserverpb::{
    RangeRequest, RangeResponse, ResponseHeader, TxnRequest, TxnResponse,
};

use super::queue_requests::Connection;
use crate::lease::liveness::Liveness;
use crate::locking::lock;
use crate::{Client, Error, Watch};

/// How long the first attempt may take. The limit doubles each time, so a slow cluster still
/// answers in time.
const FIRST_LIMIT: Duration = Duration::from_millis(1500);
const LIMIT_MAX: Duration = Duration::from_secs(24);
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// The requests of one step of a recipe.
pub(crate) struct Requests {
    client: Client,
    liveness: Liveness,
    state: Mutex<State>,
}

struct State {
    limit: Duration,
    has_lost_response: bool,
    last_header: Option<ResponseHeader>,
}

impl Requests {
    pub(super) fn new(client: &Client, liveness: Liveness) -> Self {
        let state = State { limit: FIRST_LIMIT, has_lost_response: false, last_header: None };
        Requests { client: client.clone(), liveness, state: Mutex::new(state) }
    }

    /// Sends a transaction until it is answered, the session ends, or the client's timeout expires.
    pub(crate) async fn until_answered(&self, request: TxnRequest) -> Result<TxnResponse, Error> {
        let attempts = async {
            loop {
                match self.txn(request.clone()).await {
                    Err(Error::ConnectionLost(_)) if !self.is_done() => {
                        self.pause(RETRY_PAUSE).await;
                    }
                    Err(error) if self.has_lost_response() && !error.may_have_happened() => {
                        return Err(error.after_lost("no response to a transaction"));
                    }
                    answered => return answered,
                }
            }
        };
        self.client.in_time(Box::pin(attempts)).await
    }

    /// Whether a transaction that has failed may have been applied, or may still be.
    pub(super) fn has_lost_response(&self) -> bool {
        self.lock().has_lost_response
    }

    pub(super) fn last_header(&self) -> Option<ResponseHeader> {
        self.lock().last_header
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }
}

impl Connection for Requests {
    /// Returns [`Error::ConnectionLost`] for every failure that another attempt may overcome.
    async fn txn(&self, request: TxnRequest) -> Result<TxnResponse, Error> {
        let (limit, client) = (self.lock().limit, self.client.without_timeout());
        let outcome = tokio::time::timeout(limit, Box::pin(client.txn(request))).await;
        let mut state = self.lock();
        let error = match outcome {
            Ok(Ok(response)) => {
                state.last_header = response.header;
                return Ok(response);
            }
            Ok(Err(Error::Rpc(error))) if client.reopens_after(&Error::Rpc(error.clone())) => {
                Error::ConnectionLost(error.message().into())
            }
            Ok(Err(error)) => error,
            Err(_) => {
                state.limit = (limit * 2).min(LIMIT_MAX);
                Error::ConnectionLost(format!("no response within {limit:?}").into())
            }
        };
        state.has_lost_response |= error.may_have_happened();
        Err(error)
    }

    async fn range(&self, request: RangeRequest) -> Result<RangeResponse, Error> {
        let response = self.client.range(request).await?;
        self.lock().last_header = response.header;
        Ok(response)
    }

    async fn deletion(&self, key: Bytes, revision: i64) -> Result<(), Error> {
        let watch = Watch::key(key).from_revision(revision).no_put();
        next_event(&self.client, watch, self.last_header()).await
    }

    async fn pause(&self, duration: Duration) {
        tokio::time::sleep(duration).await;
    }

    fn is_done(&self) -> bool {
        self.liveness.is_done()
    }
}

/// Waits for an event after the read that returned `header`. Also returns if the history is
/// compacted or restored, so the caller must read again.
pub(crate) async fn next_event(
    client: &Client,
    watch: Watch,
    header: Option<ResponseHeader>,
) -> Result<(), Error> {
    match client.watch_after(watch, &header.unwrap_or_default()).next().await {
        Ok(_) | Err(Error::Rpc(RpcError::Compacted)) => Ok(()),
        Err(error) => Err(error),
    }
}
