//! The connection status of a peer: whether it is active, and since when.
//!
//! Each direction has two channels, streams and POSTs. A peer is active while messages pass in both
//! directions, so the failure of one channel does not count while the other one works.

use std::fmt::Display;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::{Duration, Instant, SystemTime};

use parking_lot::Mutex;

use super::metrics::StatusMetrics;

/// The state of the connections with one peer.
#[derive(Debug)]
pub(crate) struct Status {
    peer: u64,
    metrics: Arc<StatusMetrics>,
    active_since: Mutex<Option<Instant>>,
    /// When the peer has last sent a message by POST.
    last_post: Mutex<Option<Instant>>,
    /// Open streams from the peer.
    streams: AtomicUsize,
    /// The last measured round trip in microseconds; 0 if there is none.
    round_trip: AtomicU64,
    /// What the peer's clock showed at a moment.
    clock: Mutex<Option<(SystemTime, Instant)>>,
    /// Set when a stream opens and cleared when the peer's exit is reported, so that each exit is reported once.
    may_have_died: Mutex<bool>,
}

impl Status {
    pub(crate) fn new(peer: u64, metrics: Arc<StatusMetrics>) -> Self {
        Self {
            peer,
            metrics,
            active_since: Mutex::default(),
            last_post: Mutex::default(),
            streams: AtomicUsize::new(0),
            round_trip: AtomicU64::new(0),
            clock: Mutex::default(),
            may_have_died: Mutex::default(),
        }
    }

    pub(crate) fn active_since(&self) -> Option<Instant> {
        *self.active_since.lock()
    }

    pub(crate) fn is_active(&self) -> bool {
        self.active_since().is_some()
    }

    /// Records a measured round-trip time.
    pub(crate) fn set_round_trip(&self, took: Duration) {
        let micros = u64::try_from(took.as_micros()).unwrap_or(u64::MAX).max(1);
        self.round_trip.store(micros, Ordering::Relaxed);
    }

    /// The last measured round trip to a peer that is active.
    pub(crate) fn round_trip(&self) -> Option<Duration> {
        let micros = self.round_trip.load(Ordering::Relaxed);
        (micros > 0 && self.is_active()).then(|| Duration::from_micros(micros))
    }

    pub(crate) fn set_clock(&self, shown: SystemTime, at: Instant) {
        *self.clock.lock() = Some((shown, at));
    }

    /// What the clock of an active peer shows now, by its last reading.
    pub(crate) fn clock(&self) -> Option<SystemTime> {
        let (shown, at) = (*self.clock.lock())?;
        shown.checked_add(at.elapsed()).filter(|_| self.is_active())
    }

    /// Marks the peer as active, after data was sent to it or received from it.
    pub(crate) fn activate(&self) {
        let mut since = self.active_since.lock();
        if since.is_none() {
            *since = Some(Instant::now());
            self.metrics.active.increment();
            tracing::info!(peer_id = %format!("{:x}", self.peer), "peer became active");
        }
    }

    /// Marks the peer as inactive, after `action` (such as "read") failed on the channel `source`.
    pub(crate) fn deactivate(&self, source: &str, action: &str, error: &dyn Display) {
        let peer_id = format!("{:x}", self.peer);
        let mut since = self.active_since.lock();
        if since.take().is_some() {
            self.metrics.active.decrement();
            self.metrics.disconnected.increment();
            tracing::warn!(
                peer_id,
                error = %format!("failed to {action} {peer_id} on {source} ({error})"),
                "peer became inactive (message send to peer failed)"
            );
        } else {
            tracing::debug!(peer_id, source, action, %error, "peer deactivated again");
        }
    }

    pub(crate) fn note_post(&self) {
        *self.last_post.lock() = Some(Instant::now());
    }

    pub(crate) fn has_posted_within(&self, time: Duration) -> bool {
        self.last_post.lock().is_some_and(|at| at.elapsed() < time)
    }

    /// A stream from the peer was opened.
    pub(crate) fn stream_opened(&self) {
        self.streams.fetch_add(1, Ordering::Relaxed);
        *self.may_have_died.lock() = true;
    }

    /// Open streams from the peer.
    pub(crate) fn streams(&self) -> usize {
        self.streams.load(Ordering::Relaxed)
    }

    /// A stream from the peer broke.
    pub(crate) fn stream_closed(&self) {
        self.streams.fetch_sub(1, Ordering::Relaxed);
    }

    /// Called when the peer's port refuses connections. Returns true, once, if its process has just ended: its streams
    /// were open and all are closed.
    pub(crate) fn detect_death(&self) -> bool {
        self.streams() == 0 && std::mem::take(&mut *self.may_have_died.lock())
    }
}

impl Drop for Status {
    fn drop(&mut self) {
        if self.is_active() {
            self.metrics.active.decrement();
        }
    }
}
