//! A future that a stream waits for, kept from one poll to the next.

use std::fmt;
use std::pin::Pin;
use std::sync::{Mutex, PoisonError};
use std::task::{Context, Poll, ready};

use tokio::runtime::Id;

use crate::timer::{current_runtime, has_left};

/// At most one future. The lock is never taken: it only makes this shareable between threads, as its owners are.
pub(crate) struct Running<T>(Option<(Option<Id>, Mutex<Boxed<T>>)>);
type Boxed<T> = Pin<Box<dyn Future<Output = T> + Send>>;

impl<T> Running<T> {
    pub(crate) fn nothing() -> Self {
        Running(None)
    }

    /// Continues with the future, or with the one that `start` returns if there is none. On another
    /// runtime it starts again, because its timers belong to the old one. So it must be repeatable.
    pub(crate) fn poll<F>(
        &mut self,
        context: &mut Context<'_>,
        start: impl FnOnce() -> F,
    ) -> Poll<T>
    where
        F: Future<Output = T> + Send + 'static,
    {
        self.0.take_if(|(runtime, _)| has_left(*runtime));
        let (_, running) =
            self.0.get_or_insert_with(|| (current_runtime(), Mutex::new(Box::pin(start()))));
        let running = running.get_mut().unwrap_or_else(PoisonError::into_inner);
        let output = ready!(running.as_mut().poll(context));
        self.0 = None;
        Poll::Ready(output)
    }
}

impl<T> fmt::Debug for Running<T> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(if self.0.is_some() { "Running" } else { "Nothing" })
    }
}
