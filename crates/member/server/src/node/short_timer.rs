//! [`ShortTimer`]: waits of less than a millisecond, which tokio's timers would round up.

use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::time::Instant;

use parking_lot::Mutex;
use tokio::io::unix::AsyncFd;
use tokio::sync::Notify;

/// A reusable timer. Any thread can set it without waking the runtime that waits for it.
pub(super) struct ShortTimer {
    /// `None` if the system has no timerfd; tokio's timers are used instead.
    descriptor: Option<OwnedFd>,
    due: Mutex<Option<Instant>>,
    /// Awaited only without a descriptor.
    changed: Notify,
}

/// The expiries of a timer, on one runtime.
pub(super) struct Expiries<'a> {
    timer: &'a ShortTimer,
    descriptor: Option<AsyncFd<BorrowedFd<'a>>>,
}

impl ShortTimer {
    pub(super) fn new() -> Self {
        ShortTimer { descriptor: system::create(), due: Mutex::default(), changed: Notify::new() }
    }

    /// Replaces the time of the next expiry.
    pub(super) fn set(&self, due: Instant) {
        let mut current = self.due.lock();
        if current.replace(due) != Some(due) {
            if let Some(descriptor) = &self.descriptor {
                system::set(descriptor, due.saturating_duration_since(Instant::now()));
            }
            self.changed.notify_one();
        }
    }

    /// Registers the timer with the current runtime.
    #[allow(
        deprecated,
        reason = "deprecated for types that may change their descriptor, which this one does not"
    )]
    pub(super) fn expiries(&self) -> Expiries<'_> {
        let descriptor = self.descriptor.as_ref().and_then(|it| AsyncFd::new(it.as_fd()).ok());
        Expiries { timer: self, descriptor }
    }
}

impl Expiries<'_> {
    /// Waits for the next expiry. Cancel safe.
    pub(super) async fn next(&self) {
        let ShortTimer { due, changed, .. } = self.timer;
        loop {
            if let Some(descriptor) = &self.descriptor
                && let Ok(mut ready) = descriptor.readable().await
            {
                // The next expiry makes the descriptor ready again, so it need not be read.
                ready.clear_ready();
            } else if let Some(due) = { *due.lock() } {
                let _ = tokio::time::timeout_at(due.into(), changed.notified()).await;
            } else {
                changed.notified().await;
            }
            if due.lock().take_if(|due| *due <= Instant::now()).is_some() {
                return;
            }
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

    pub(super) fn set(timer: &OwnedFd, duration: Duration) {
        // Zero would disarm the timer.
        let Ok(it_value) = Timespec::try_from(duration.max(Duration::from_nanos(1))) else {
            return;
        };
        let value = Itimerspec { it_interval: Timespec { tv_sec: 0, tv_nsec: 0 }, it_value };
        timerfd_settime(timer, TimerfdTimerFlags::empty(), &value)
            .expect("the arguments are valid");
    }
}

#[cfg(not(target_os = "linux"))]
mod system {
    use std::os::fd::OwnedFd;
    use std::time::Duration;

    pub(super) fn create() -> Option<OwnedFd> {
        None
    }

    pub(super) fn set(_: &OwnedFd, _: Duration) {}
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test(flavor = "current_thread")]
    async fn it_expires_at_the_last_time_that_was_set() {
        assert_eq!(ShortTimer::new().descriptor.is_some(), cfg!(target_os = "linux"));
        for timer in [ShortTimer::new(), ShortTimer { descriptor: None, ..ShortTimer::new() }] {
            let expiries = timer.expiries();
            for micros in [300, 0, 300] {
                let due = Instant::now() + Duration::from_micros(micros);
                timer.set(due + Duration::from_secs(9999));
                tokio::join!(expiries.next(), async { timer.set(due) });
                assert!(Instant::now() >= due);
            }
        }
    }
}
