//! Calls whose responses are a stream, and whose requests may be one.

use std::future::poll_fn;
use std::marker::PhantomData;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use prost::Message;
use tokio::time::{Instant, Sleep, sleep_until};

use crate::Error;
use crate::connection::http2::Call;
use crate::error::{Failure, internal};

/// Decodes the message of an answer.
pub(crate) fn decode<T: Message + Default>(message: Bytes) -> Result<T, Failure> {
    T::decode(message).map_err(|error| internal(&format!("the answer cannot be decoded: {error}")))
}

/// The responses of a call, as they come. Dropping it cancels the call.
#[derive(Debug)]
pub(crate) struct Responses<T> {
    call: Call,
    message: PhantomData<fn() -> T>,
}

impl<T: Message + Default> Responses<T> {
    pub(crate) fn new(call: Call) -> Self {
        Responses { call, message: PhantomData }
    }

    /// Sends a further request. Nobody waits for that.
    pub(crate) fn send(&self, request: &impl Message) {
        self.call.send(request);
    }

    /// The next response; `None` after the last one.
    pub(crate) fn poll_message(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Result<Option<T>, Failure>> {
        let message = ready!(self.call.poll_message(context))?;
        Poll::Ready(message.map(decode).transpose())
    }

    pub(crate) async fn message(&mut self) -> Result<Option<T>, Failure> {
        poll_fn(|context| self.poll_message(context)).await
    }
}

/// Responses that have to come within a time limit, which covers all of them.
#[derive(Debug)]
pub(crate) struct TimedResponses<T> {
    responses: Responses<T>,
    deadline: Option<Pin<Box<Sleep>>>,
}

impl<T: Message + Default> TimedResponses<T> {
    pub(crate) fn new(responses: Responses<T>, deadline: Option<Instant>) -> Self {
        let deadline = deadline.map(|deadline| Box::pin(sleep_until(deadline)));
        TimedResponses { responses, deadline }
    }

    pub(crate) fn poll_message(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Result<Option<T>, Error>> {
        if let Poll::Ready(message) = self.responses.poll_message(context) {
            return Poll::Ready(Ok(message?));
        }
        match &mut self.deadline {
            Some(deadline) => {
                ready!(deadline.as_mut().poll(context));
                Poll::Ready(Err(Error::DeadlineExceeded { last_attempt: None }))
            }
            None => Poll::Pending,
        }
    }
}
