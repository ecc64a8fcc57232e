//! Limits of connections, so that file descriptors are left for the member itself.
//!
//! Every connection takes a descriptor. If clients had them all, the log could not open its next file, and the member would
//! have to end. So the descriptors are divided at the start ([`Shares`]), and a listener takes a slot of its share before it
//! accepts a connection. Without a free one, new connections wait in the kernel's queue until others end, as in etcd.
//! Clients, members and the readers of metrics do not take each other's slots. On a metrics port nobody waits for long, since
//! probes use it: a new connection [evicts](ConnectionLimit::slot_by_eviction) the oldest one.

use std::collections::VecDeque;
use std::fmt::Display;
use std::io;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use retcd_net::descriptors;
use retcd_telemetry::reminder::Reminder;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_util::sync::CancellationToken;

/// The member's own files: log, database, snapshots, log output, and its streams to other members.
const OWN: usize = 48;
/// Streams that other members keep open.
const PEERS_MIN: usize = 32;
/// Connections to `--listen-metrics-urls`. Probes must get an answer however many clients there are.
const METRICS: RangeInclusive<usize> = 8..=1024;
/// A connection is not evicted before it is this old. It is also the wait for an evicted one, before the next is evicted too.
const EVICTION_PAUSE: Duration = Duration::from_millis(50);
/// What a thread's runtime takes: its event queue, its waker and the pipe for signals.
const PER_RUNTIME: usize = 4;
/// Pause after an accept that has failed.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// Between two reports of the same problem.
const REPORT_INTERVAL: Duration = Duration::from_secs(30);

/// How the descriptors are divided.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Shares {
    pub clients: usize,
    pub metrics: usize,
    pub peers: usize,
}

/// The limit of open files leaves none for clients.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "file descriptor limit of etcd process is too low; please set higher (LimitNOFILE, ulimit -n): it is {0}"
)]
pub struct TooLow(usize);

impl Shares {
    /// Divides what is free now, before `runtimes` more threads start.
    ///
    /// # Errors
    /// There is not enough for one client.
    pub fn new(runtimes: usize) -> Result<Self, TooLow> {
        let taken = descriptors::open_count() + runtimes * PER_RUNTIME;
        Self::of(descriptors::limit(), taken)
    }

    fn of(limit: usize, taken: usize) -> Result<Self, TooLow> {
        let forwards = forwards_max(limit);
        // Each of the others may forward as much to this member as this one to the leader.
        let peers = PEERS_MIN + 2 * forwards;
        let metrics = (limit / 128).clamp(*METRICS.start(), *METRICS.end());
        let kept = taken + OWN + forwards + metrics + peers;
        match limit.checked_sub(kept) {
            None | Some(0) => Err(TooLow(limit)),
            Some(clients) => Ok(Shares { clients, metrics, peers }),
        }
    }
}

/// How many requests about leases a member forwards to the leader at a time. Each has a connection of its own.
pub fn forwards_max(limit: usize) -> usize {
    (limit / 32).clamp(8, 1024)
}

/// The connections of one kind that may be open at the same time.
#[derive(Debug, Clone)]
pub struct ConnectionLimit {
    slots: Arc<Semaphore>,
    max: usize,
    /// For the log.
    kind: &'static str,
    reports: Arc<Mutex<Reminder>>,
    /// The connections that may be evicted, oldest first.
    evictable: Arc<Mutex<VecDeque<(Instant, CancellationToken)>>>,
}

impl ConnectionLimit {
    pub fn new(kind: &'static str, max: usize) -> Self {
        let max = max.min(Semaphore::MAX_PERMITS);
        ConnectionLimit {
            slots: Arc::new(Semaphore::new(max)),
            max,
            kind,
            reports: Arc::default(),
            evictable: Arc::default(),
        }
    }

    /// Waits until one more connection may be open. It counts until the slot is dropped.
    pub async fn slot(&self) -> OwnedSemaphorePermit {
        if let Ok(slot) = self.slots.clone().try_acquire_owned() {
            return slot;
        }
        if self.reports.lock().is_due_every(REPORT_INTERVAL) {
            tracing::warn!(
                connections = self.max,
                open_files_limit = descriptors::limit(),
                "the limit of open files (LimitNOFILE, ulimit -n) allows no more connections of {}; new ones wait until \
             others close",
                self.kind
            );
        }
        self.slots.clone().acquire_owned().await.expect("the semaphore is never closed")
    }

    /// Takes a slot, from the oldest connection if none is free. `eviction` is cancelled when another connection needs this slot;
    /// the caller cancels it when its connection ends.
    pub async fn slot_by_eviction(&self, eviction: CancellationToken) -> OwnedSemaphorePermit {
        loop {
            {
                let mut open = self.evictable.lock();
                open.retain(|(_, eviction)| !eviction.is_cancelled());
                if self.slots.available_permits() == 0
                    && let Some((opened, oldest)) = open.front()
                    && opened.elapsed() >= EVICTION_PAUSE
                {
                    oldest.cancel();
                }
            }
            if let Ok(Ok(slot)) =
                tokio::time::timeout(EVICTION_PAUSE, self.slots.clone().acquire_owned()).await
            {
                self.evictable.lock().push_back((Instant::now(), eviction));
                return slot;
            }
        }
    }
}

/// Accepts that fail: one after the other as long as the cause lasts, most likely a machine without free descriptors.
#[derive(Debug, Default)]
pub struct AcceptFailures {
    reports: Reminder,
}

impl AcceptFailures {
    /// Reports the failure, unless it has just done so, and waits a little.
    pub async fn pause(&mut self, error: &io::Error, address: &impl Display) {
        if self.reports.is_due_every(REPORT_INTERVAL) {
            let open_files_limit = descriptors::limit();
            tracing::warn!(%error, %address, open_files_limit, "could not accept a connection; trying again");
        }
        tokio::time::sleep(ACCEPT_PAUSE).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn descriptors_are_kept_back_for_the_member_and_its_peers() {
        for (limit, clients) in [(200, 28), (1_024, 780), (524_288, 520_052)] {
            let shares = Shares::of(limit, 60).unwrap();
            assert_eq!(shares.clients, clients, "{limit}");
            assert!(limit - 60 - shares.clients - shares.peers - shares.metrics >= OWN);
        }
        assert_eq!(Shares::of(150, 60), Err(TooLow(150)));
        Shares::of(usize::MAX, 60).unwrap();
    }

    #[tokio::test]
    async fn a_new_connection_waits_until_another_one_ends() {
        let limit = ConnectionLimit::new("clients", 2);
        let (first, _second) = (limit.slot().await, limit.slot().await);
        let mut third = std::pin::pin!(limit.slot());
        assert!(poll(third.as_mut()).is_pending());
        drop(first);
        assert!(poll(third.as_mut()).is_ready());
    }

    fn poll<F: Future>(future: std::pin::Pin<&mut F>) -> std::task::Poll<F::Output> {
        future.poll(&mut std::task::Context::from_waker(std::task::Waker::noop()))
    }

    #[test]
    fn a_lasting_problem_is_reported_once_in_a_while() {
        let mut reports = Reminder::default();
        assert!(reports.is_due_every(REPORT_INTERVAL));
        assert!(!reports.is_due_every(REPORT_INTERVAL));
    }
}
