//! The body of a gateway request, whose memory is counted while it is received.
//!
//! The gateway collects the JSON text, so its memory is in use until the call ends, and for a streaming call until the
//! body does. Requests that announce a small body are not counted.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http::header::CONTENT_LENGTH;
use http::{HeaderMap, Response, StatusCode};
use http_body::{Body, Frame};
use parking_lot::Mutex;
use retcd_api::error::RpcError;
use retcd_http_server::http_response;
use retcd_http_server::memory_budget::{self, MemoryBudget, SMALL_BYTES};
use retcd_http_server::received_message::ReceivedMemory;
use retcd_http_server::stall_timeout::STALL_TIMEOUT;
use tokio::time::{Sleep, sleep};

/// The memory reserved for one request body.
pub(super) struct Account {
    budget: Arc<MemoryBudget>,
    memory: Mutex<ReceivedMemory>,
    /// The request has a length. Other bodies may be streams, which pause at any time.
    is_announced: bool,
    /// Why the rest of the body was not read.
    refusal: Mutex<Option<RpcError>>,
}

impl Account {
    /// Reserves memory for the `Content-Length`. Returns `None` for a small body.
    ///
    /// # Errors
    /// The memory budget is exhausted.
    pub(super) fn open(
        headers: &HeaderMap,
        budget: &Arc<MemoryBudget>,
    ) -> Result<Option<Arc<Self>>, RpcError> {
        let length = headers.get(CONTENT_LENGTH).and_then(|value| value.to_str().ok());
        let length = length.and_then(|text| text.parse::<usize>().ok());
        if length.is_some_and(|length| length <= SMALL_BYTES) {
            return Ok(None);
        }
        let mut memory = ReceivedMemory::default();
        memory.reserve(length.unwrap_or(0), budget)?;
        let memory = Mutex::new(memory);
        Ok(Some(Arc::new(Account {
            budget: budget.clone(),
            memory,
            is_announced: length.is_some(),
            refusal: Mutex::default(),
        })))
    }

    pub(super) fn refusal(&self) -> Option<RpcError> {
        self.refusal.lock().take()
    }
}

/// A 429 response in the gateway's JSON error format.
pub(super) fn refuse(error: &RpcError) -> Response<Bytes> {
    let body = serde_json::json!({
        "error": error.message(),
        "code": error.code() as u8,
        "message": error.message(),
    });
    http_response::respond(StatusCode::TOO_MANY_REQUESTS, "application/json", body.to_string())
}

/// A request body that charges the received bytes to its [`Account`].
pub(super) struct ReceivedBody<B> {
    body: B,
    account: Option<Arc<Account>>,
    received: usize,
    /// Runs while the client sends nothing.
    silence: Option<Pin<Box<Sleep>>>,
}

impl<B> ReceivedBody<B> {
    pub(super) fn new(body: B, account: Option<Arc<Account>>) -> Self {
        ReceivedBody { body, account, received: 0, silence: None }
    }

    /// Is ready once an announced body has stopped arriving while others wait for its memory.
    fn poll_stalled(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let Some(account) = self.account.as_ref().filter(|it| it.is_announced) else {
            return Poll::Pending;
        };
        loop {
            let silence = self.silence.get_or_insert_with(|| Box::pin(sleep(STALL_TIMEOUT)));
            ready!(silence.as_mut().poll(context));
            self.silence = None;
            if account.budget.has_waiters() {
                *account.refusal.lock() = Some(memory_budget::refusal());
                return Poll::Ready(());
            }
        }
    }
}

impl<B: Body<Data = Bytes> + Unpin> Body for ReceivedBody<B> {
    type Data = Bytes;
    /// Reading the body failed, or the memory budget is exhausted.
    type Error = ();

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, ()>>> {
        let Poll::Ready(frame) = Pin::new(&mut self.body).poll_frame(context) else {
            return self.poll_stalled(context).map(|()| Some(Err(())));
        };
        self.silence = None;
        let Some(Ok(frame)) = frame else { return Poll::Ready(frame.map(|_| Err(()))) };
        let Some(account) = self.account.clone() else { return Poll::Ready(Some(Ok(frame))) };
        self.received += frame.data_ref().map_or(0, Bytes::len);
        let grown = account.memory.lock().grow(self.received, &account.budget);
        Poll::Ready(Some(match grown {
            Ok(()) => Ok(frame),
            Err(error) => {
                *account.refusal.lock() = Some(error);
                Err(())
            }
        }))
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::{BodyExt, Full};
    use retcd_http_server::memory_budget::Use;

    use super::*;

    const BUDGET: usize = 1 << 20;

    fn headers(length: Option<usize>) -> HeaderMap {
        length.map(|length| (CONTENT_LENGTH, length.into())).into_iter().collect()
    }

    #[tokio::test]
    async fn a_body_without_a_length_counts_as_it_arrives() {
        let budget = Arc::new(MemoryBudget::new(BUDGET));
        for (bytes, is_refused) in [(BUDGET / 4, false), (BUDGET, true)] {
            let account = Account::open(&headers(None), &budget).unwrap();
            let body = Full::new(Bytes::from(vec![0; bytes]));
            let body = ReceivedBody::new(body, account.clone());
            assert_eq!(body.collect().await.is_err(), is_refused);
            assert_eq!(budget.held(Use::Requests), if is_refused { 0 } else { bytes });
            assert_eq!(account.unwrap().refusal().is_some(), is_refused);
        }
        assert_eq!(budget.held(Use::Requests), 0, "the calls have ended");
    }

    #[test]
    fn an_announced_length_is_refused_at_once() {
        let budget = Arc::new(MemoryBudget::new(BUDGET));
        assert!(Account::open(&headers(Some(SMALL_BYTES)), &budget).unwrap().is_none());
        let account = Account::open(&headers(Some(BUDGET / 4)), &budget).unwrap();
        assert_eq!(budget.held(Use::Requests), BUDGET / 4);
        let refusal = Account::open(&headers(Some(BUDGET / 4)), &budget).err().unwrap();
        assert_eq!(refuse(&refusal).status(), StatusCode::TOO_MANY_REQUESTS);
        drop(account);
    }
}
