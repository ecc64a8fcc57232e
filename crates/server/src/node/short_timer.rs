//! [`ShortTimer`]: waits of less than a millisecond, which tokio's timers would round up.

use std::os::fd::OwnedFd;
use std::time::Duration;

use tokio::io::unix::AsyncFd;

/// A reusable timer, bound to one runtime.
pub(super) struct ShortTimer {
    /// `None` if the system has no timerfd; tokio's timers are used instead.
    descriptor: Option<AsyncFd<OwnedFd>>,
}

impl ShortTimer {
    /// A timer of the current runtime.
    #[allow(
        deprecated,
        reason = "deprecated for types that may change their descriptor, which this one does not"
    )]
    pub(super) fn new() -> Self {
        ShortTimer { descriptor: system::create().and_then(|timer| AsyncFd::new(timer).ok()) }
    }

    /// Sleeps for `duration`, or forever without one. May return early if the previous sleep was cancelled.
    pub(super) async fn sleep(&self, duration: Option<Duration>) {
        let Some(duration) = duration else { return std::future::pending().await };
        if let Some(descriptor) = &self.descriptor
            && system::set(descriptor.get_ref(), duration)
            && let Ok(mut ready) = descriptor.readable().await
        {
            // The next expiry makes the descriptor ready again, so it need not be read.
            ready.clear_ready();
        } else {
            tokio::time::sleep(duration).await;
        }
    }
}

#[cfg(target_os = "linux")]
mod system {
    use std::os::fd::OwnedFd;
    use std::time::Duration;

    use rustix::time::{
        Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create,
        timerfd_settime,
    };

    pub(super) fn create() -> Option<OwnedFd> {
        let flags = TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC;
        timerfd_create(TimerfdClockId::Monotonic, flags).ok()
    }

    pub(super) fn set(timer: &OwnedFd, duration: Duration) -> bool {
        // Zero would disarm the timer.
        let it_value = Timespec::try_from(duration.max(Duration::from_nanos(1)));
        let it_interval = Timespec { tv_sec: 0, tv_nsec: 0 };
        it_value.is_ok_and(|it_value| {
            let value = Itimerspec { it_interval, it_value };
            timerfd_settime(timer, TimerfdTimerFlags::empty(), &value).is_ok()
        })
    }
}

#[cfg(not(target_os = "linux"))]
mod system {
    use std::os::fd::OwnedFd;
    use std::time::Duration;

    pub(super) fn create() -> Option<OwnedFd> {
        None
    }

    pub(super) fn set(_: &OwnedFd, _: Duration) -> bool {
        false
    }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::*;

    #[tokio::test(flavor = "current_thread")]
    async fn it_waits_again_after_each_end() {
        let timer = ShortTimer::new();
        assert_eq!(timer.descriptor.is_some(), cfg!(target_os = "linux"));
        for duration in [Duration::from_micros(300), Duration::ZERO, Duration::from_micros(300)] {
            let begun = Instant::now();
            timer.sleep(Some(duration)).await;
            assert!(begun.elapsed() >= duration);
        }
    }
}
