//! Calls whose duration grows with the data, such as a defragmentation. They have no deadline, but
//! fail when the member stops responding.

use std::time::Duration;

use tokio::time::{Instant, sleep};

/// The pause between status requests.
pub(crate) const PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// Returns the result of `call`, or the error of the first `probe` that has used up its `timeout`.
/// A probe that is refused earlier proves that the member responds.
pub(crate) async fn while_responsive<T, E>(
    call: impl Future<Output = Result<T, E>>,
    probe: impl AsyncFn() -> Result<(), E>,
    timeout: Duration,
) -> Result<T, E> {
    let silence = async {
        loop {
            sleep(PROBE_INTERVAL).await;
            let began = Instant::now();
            if let Err(error) = probe().await
                && began.elapsed() >= timeout
            {
                return Err(error);
            }
        }
    };
    tokio::select! {
        biased;
        result = call => result,
        result = silence => result,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(5);
    const HOUR: Duration = Duration::from_secs(3600);

    async fn call() -> Result<(), &'static str> {
        sleep(HOUR).await;
        Ok(())
    }

    #[tokio::test(start_paused = true)]
    async fn a_call_outlasts_the_timeout_while_probes_succeed_or_are_refused() {
        for response in [Ok(()), Err("permission denied")] {
            let probe = async || {
                sleep(TIMEOUT / 2).await;
                response
            };
            assert_eq!(while_responsive(call(), probe, TIMEOUT).await, Ok(()));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_call_fails_one_timeout_after_the_member_has_stopped_responding() {
        let stops_at = Instant::now() + HOUR / 2;
        let probe = async || {
            if Instant::now() < stops_at {
                return Ok(());
            }
            sleep(TIMEOUT).await;
            Err("deadline exceeded")
        };
        assert_eq!(while_responsive(call(), probe, TIMEOUT).await, Err("deadline exceeded"));
        assert_eq!(stops_at.elapsed(), TIMEOUT);
    }
}
