//! Batched wake-ups: one cross-thread notification wakes many connections.
//!
//! An event for a thousand clients would wake their connections one by one, each with a system call. Instead their wakers
//! are queued for their own thread, which wakes them in rounds: the next round begins when all connections of the last one have
//! been polled. Events that arrive meanwhile are sent in one write. A write costs far more than an event, so under heavy load
//! a pause between rounds lowers the latency for all clients.

use std::cell::RefCell;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Poll, Waker};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::Notify;

/// A round that takes longer is followed by a pause of half its length.
const LONG_ROUND: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_millis(100);

thread_local! {
    static OWN: RefCell<Option<Arc<WakeList>>> = const { RefCell::new(None) };
}

/// The connections of a thread that are to be woken.
#[derive(Debug, Default)]
pub(super) struct WakeList {
    wakers: Mutex<Vec<Waker>>,
    has_some: Notify,
}

impl WakeList {
    /// `None` on threads that serve no connections.
    pub(super) fn of_this_thread() -> Option<Arc<Self>> {
        OWN.with_borrow(Clone::clone)
    }

    pub(super) fn wake(&self, waker: Waker) {
        let mut wakers = self.wakers.lock();
        wakers.push(waker);
        let is_first = wakers.len() == 1;
        drop(wakers);
        if is_first {
            self.has_some.notify_one();
        }
    }

    async fn wake_in_rounds(self: Arc<Self>) {
        let mut woken = Vec::new();
        loop {
            self.has_some.notified().await;
            std::mem::swap(&mut *self.wakers.lock(), &mut woken);
            let start = Instant::now();
            woken.drain(..).for_each(Waker::wake);
            let_others_run().await;
            if let Some(pause) = pause_after(start.elapsed()) {
                tokio::time::sleep(pause).await;
            }
        }
    }
}

/// Wakes the connections of this thread. Never ends.
pub(super) async fn run() {
    let list = Arc::<WakeList>::default();
    OWN.set(Some(list.clone()));
    // Spawned as a task, so that after yielding it is scheduled behind the tasks that it has woken.
    let _ = tokio::spawn(list.wake_in_rounds()).await;
}

/// Yields until all tasks that are ready now have been polled.
async fn let_others_run() {
    let mut is_next = false;
    poll_fn(|context| {
        if std::mem::replace(&mut is_next, true) {
            return Poll::Ready(());
        }
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

fn pause_after(round: Duration) -> Option<Duration> {
    (round > LONG_ROUND).then(|| PAUSE_MAX.min(round / 2))
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::task::Wake;

    use super::*;

    #[derive(Default)]
    struct Connection(AtomicUsize);

    impl Wake for Connection {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    #[tokio::test]
    async fn all_connections_of_the_thread_are_woken() {
        let task = tokio::spawn(run());
        tokio::task::yield_now().await;
        let list = WakeList::of_this_thread().unwrap();
        let connection = Arc::<Connection>::default();
        for round in 1..=2 {
            for _ in 0..3 {
                list.wake(connection.clone().into());
            }
            while connection.0.load(Ordering::Relaxed) < 3 * round {
                tokio::task::yield_now().await;
            }
        }
        task.abort();
    }

    #[tokio::test]
    async fn a_round_ends_after_the_connections_that_it_woke() {
        let turns = Arc::new(AtomicUsize::new(0));
        for _ in 0..100 {
            let turns = turns.clone();
            tokio::spawn(async move { turns.fetch_add(1, Ordering::Relaxed) });
        }
        let seen = tokio::spawn(async move {
            let_others_run().await;
            turns.load(Ordering::Relaxed)
        });
        assert_eq!(seen.await.unwrap(), 100);
    }

    #[test]
    fn only_long_rounds_are_followed_by_a_pause() {
        let pause =
            |round| pause_after(Duration::from_millis(round)).map(|pause| pause.as_millis());
        assert_eq!([1, 20, 40, 200, 5000].map(pause), [None, None, Some(20), Some(100), Some(100)]);
    }
}
