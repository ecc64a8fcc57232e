//! Timers: one for streams that move between tokio runtimes, and an optional time limit.

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::runtime::{Handle, Id};
use tokio::time::{Instant, Sleep, sleep_until};

/// A `Sleep` panics once its runtime has ended, so this one moves to the runtime that polls it.
#[derive(Debug, Default)]
pub(crate) struct Timer(Option<(Option<Id>, Pin<Box<Sleep>>)>);

impl Timer {
    pub(crate) fn poll_until(&mut self, context: &mut Context<'_>, deadline: Instant) -> Poll<()> {
        self.0.take_if(|(runtime, _)| has_left(*runtime));
        let new = || (current_runtime(), Box::pin(sleep_until(deadline)));
        let (_, sleep) = self.0.get_or_insert_with(new);
        if sleep.deadline() != deadline {
            sleep.as_mut().reset(deadline);
        }
        sleep.as_mut().poll(context)
    }
}

pub(crate) fn current_runtime() -> Option<Id> {
    Handle::try_current().ok().map(|runtime| runtime.id())
}

/// Whether this thread belongs to another runtime than `runtime`.
pub(crate) fn has_left(runtime: Option<Id>) -> bool {
    current_runtime().is_some_and(|current| Some(current) != runtime)
}

/// Waits for `work`, or until `timeout` is over: then `None`.
pub(crate) async fn within<T>(
    timeout: Option<Duration>,
    work: impl Future<Output = T>,
) -> Option<T> {
    match timeout {
        Some(timeout) => tokio::time::timeout(timeout, work).await.ok(),
        None => Some(work.await),
    }
}
