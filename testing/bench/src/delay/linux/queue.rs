//! A queue that releases each item a constant time after its arrival, however many others wait.

use std::collections::VecDeque;
use std::io;
use std::os::fd::BorrowedFd;
use std::time::{Duration, Instant};

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, ppoll};

pub(super) struct DelayQueue<T> {
    delay: Duration,
    /// Sorted by deadline, since the delay is constant.
    items: VecDeque<(Instant, T)>,
}

impl<T> DelayQueue<T> {
    pub(super) fn new(delay: Duration) -> Self {
        DelayQueue { delay, items: VecDeque::new() }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.items.is_empty()
    }

    pub(super) fn push(&mut self, arrival: Instant, item: T) {
        self.items.push_back((arrival + self.delay, item));
    }

    pub(super) fn pop_due(&mut self) -> Option<T> {
        if self.items.front()?.0 > Instant::now() {
            return None;
        }
        self.items.pop_front().map(|(_, item)| item)
    }

    /// Sleeps until an item is due or `input` is ready. Returns the events of `input`.
    pub(super) fn wait(&self, input: Option<BorrowedFd<'_>>) -> io::Result<PollFlags> {
        let timeout =
            self.items.front().map(|(due, _)| due.saturating_duration_since(Instant::now()).into());
        let mut input = input.map(|fd| PollFd::new(fd, PollFlags::POLLIN));
        // Unlike `poll` and tokio's timers, `ppoll` does not round to milliseconds.
        match ppoll(input.as_mut_slice(), timeout, None) {
            Ok(_) | Err(Errno::EINTR) => {
                Ok(input.and_then(|fd| fd.revents()).unwrap_or_else(PollFlags::empty))
            }
            Err(error) => Err(error.into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn items_wait_in_parallel() {
        let mut queue = DelayQueue::new(Duration::from_millis(20));
        let arrival = Instant::now();
        queue.push(arrival, 1);
        queue.push(arrival, 2);
        queue.push(arrival + Duration::from_secs(3_600), 3);
        queue.wait(None).unwrap();
        assert_eq!([(); 3].map(|()| queue.pop_due()), [Some(1), Some(2), None]);
    }
}
