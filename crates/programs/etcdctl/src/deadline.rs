//! [`Deadline`]: when the job of `lock` must end, unless its lease is renewed.

use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};
use tokio::sync::watch;
use tokio::task::yield_now;
use tokio::time::{Instant, sleep};

/// The time that SIGKILL needs to reach all processes of a job.
const KILL_TIME: Duration = Duration::from_millis(50);
/// The time between SIGTERM and SIGKILL when the lock is already gone.
const LOST_GRACE: Duration = Duration::from_secs(1);

/// Readings of the system's monotonic clock, so they mean the same in another process.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Deadline {
    pub(crate) terminate: Duration,
    pub(crate) kill: Duration,
}

impl Deadline {
    /// For a lease with this TTL that may expire at `expiry`.
    pub(crate) fn of_lease(expiry: Instant, ttl: Duration) -> Self {
        // A pause between the two readings makes the result earlier, never later.
        let expiry = now() + expiry.duration_since(Instant::now());
        Deadline {
            terminate: expiry.saturating_sub(ttl / 5),
            kill: expiry.saturating_sub(KILL_TIME),
        }
    }

    /// The same for a lock that another client may hold already.
    pub(crate) fn after_loss(self) -> Self {
        Deadline { terminate: now(), kill: self.kill.min(now() + LOST_GRACE) }
    }

    pub(crate) fn is_near(self) -> bool {
        self.terminate <= now()
    }

    /// Waits for one of the times of the newest deadline.
    pub(crate) async fn reached(mut deadlines: watch::Receiver<Self>, time: fn(&Self) -> Duration) {
        loop {
            let left = time(&deadlines.borrow_and_update()).saturating_sub(now());
            tokio::select! {
                biased;
                Ok(()) = deadlines.changed() => {}
                // After a pause of this process, newer deadlines may be waiting in the socket.
                () = async { sleep(left).await; yield_now().await } => return,
            }
        }
    }

    /// Both times in milliseconds, as two halves of one number.
    pub(crate) fn encode(self) -> u128 {
        self.terminate.as_millis() << 64 | self.kill.as_millis()
    }

    #[expect(clippy::cast_possible_truncation, reason = "each cast takes one half")]
    pub(crate) fn decode(number: u128) -> Self {
        let [terminate, kill] = [number >> 64, number].map(|it| Duration::from_millis(it as u64));
        Deadline { terminate, kill }
    }
}

fn now() -> Duration {
    clock_gettime(ClockId::Monotonic).try_into().expect("the clock is not negative")
}
