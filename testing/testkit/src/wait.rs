//! Waiting with a deadline. A failure names the line of the test and the last state that it saw.
//!
//! ```no_run
//! # async fn example(endpoint: &str) {
//! use retcd_testkit::wait::{equal, until};
//! use retcd_testkit::{TIMEOUT, http};
//!
//! until(TIMEOUT, async || equal(&http::metric(endpoint, "etcd_server_has_leader"), &1)).await;
//! # }
//! ```
//!
//! These limits only end a test that hangs. A test of how long something takes measures the time.

use std::fmt::{Debug, Display};
use std::panic::Location;
use std::time::{Duration, Instant};

use crate::TIMEOUT;

const PAUSE_MIN: Duration = Duration::from_millis(1);
const PAUSE_MAX: Duration = Duration::from_millis(20);

/// Repeats an attempt until it succeeds.
///
/// An attempt is never cancelled, so one that may hang needs a time limit of its own.
///
/// # Panics
/// An attempt fails after `limit`. The message has its error.
#[track_caller]
pub fn until<T, E: Display>(
    limit: Duration,
    mut attempt: impl AsyncFnMut() -> Result<T, E>,
) -> impl Future<Output = T> {
    let deadline = Deadline::after(limit);
    async move {
        loop {
            let state = match attempt().await {
                Ok(value) => return value,
                Err(error) => error.to_string(),
            };
            deadline.retry(&state).await;
        }
    }
}

/// Like [`until`], but blocks the thread between attempts.
#[track_caller]
pub fn until_blocking<T, E: Display>(
    limit: Duration,
    mut attempt: impl FnMut() -> Result<T, E>,
) -> T {
    let deadline = Deadline::after(limit);
    loop {
        match attempt() {
            Ok(value) => return value,
            Err(error) => deadline.check(&error.to_string()),
        }
        std::thread::sleep(deadline.pause());
    }
}

/// The result of an attempt that succeeds if a condition holds.
pub fn ensure(holds: bool, otherwise: &str) -> Result<(), String> {
    if holds { Ok(()) } else { Err(otherwise.to_owned()) }
}

/// The result of an attempt that succeeds if two values are equal.
pub fn equal<T: PartialEq + Debug + ?Sized>(actual: &T, expected: &T) -> Result<(), String> {
    if actual == expected { Ok(()) } else { Err(format!("{actual:?} instead of {expected:?}")) }
}

/// Awaits a future for at most [`TIMEOUT`].
#[track_caller]
pub fn in_time<T>(future: impl Future<Output = T>) -> impl Future<Output = T> {
    within(TIMEOUT, "the future is still pending", future)
}

/// Awaits a future for at most `limit`, counted from the first poll.
///
/// # Panics
/// The limit is exceeded. The message has `what`.
#[track_caller]
pub fn within<T>(
    limit: Duration,
    what: &str,
    future: impl Future<Output = T>,
) -> impl Future<Output = T> {
    let caller = Location::caller();
    async move {
        match tokio::time::timeout(limit, future).await {
            Ok(value) => value,
            Err(_) => fail(caller, limit, what),
        }
    }
}

/// The time limit of a loop that [`until`] does not fit: it shares the limit with other loops, sets
/// its own pace, or runs in a spawned task, where the future of an async closure may not be `Send`.
#[derive(Debug)]
pub struct Deadline {
    start: Instant,
    limit: Duration,
    caller: &'static Location<'static>,
}

impl Deadline {
    #[track_caller]
    pub fn after(limit: Duration) -> Self {
        Deadline { start: Instant::now(), limit, caller: Location::caller() }
    }

    pub fn remaining(&self) -> Duration {
        self.limit.saturating_sub(self.start.elapsed())
    }

    pub fn has_passed(&self) -> bool {
        self.remaining().is_zero()
    }

    /// Panics with `state` if the deadline has passed.
    pub fn check(&self, state: &str) {
        if self.has_passed() {
            fail(self.caller, self.limit, state);
        }
    }

    /// Checks the deadline, and pauses before the next attempt.
    pub async fn retry(&self, state: &str) {
        self.check(state);
        tokio::time::sleep(self.pause()).await;
    }

    /// Grows with the time waited: short waits end promptly, and long ones use little CPU.
    pub(crate) fn pause(&self) -> Duration {
        (self.start.elapsed() / 4).clamp(PAUSE_MIN, PAUSE_MAX)
    }
}

fn fail(caller: &Location<'_>, limit: Duration, state: &str) -> ! {
    panic!("{caller}: timed out after {limit:?}: {state}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn attempts_are_repeated_until_one_succeeds() {
        let mut results = [Err("no"), Ok(1), Err("no"), Err("no"), Ok(2)].into_iter();
        assert_eq!(until_blocking(TIMEOUT, || results.next().unwrap()), 1);
        assert_eq!(until(TIMEOUT, async || results.next().unwrap()).await, 2);
    }

    #[tokio::test]
    #[should_panic(expected = "timed out after 5ms: 1 instead of 2")]
    async fn a_failure_shows_the_last_value() {
        until(Duration::from_millis(5), async || equal(&1, &2)).await;
    }

    #[tokio::test]
    #[should_panic(expected = "timed out after 5ms: a response")]
    async fn a_future_that_stays_pending_fails() {
        within(Duration::from_millis(5), "a response", std::future::pending::<()>()).await;
    }
}
