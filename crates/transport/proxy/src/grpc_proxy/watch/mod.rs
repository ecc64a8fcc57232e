//! Watch coalescing: the watches of many clients on the same range share one watch at the cluster,
//! if they have the same login. The cluster ends that watch when the login loses its permission.
//!
//! ```text
//!   cluster ──one watch──► upstream ──► Watched ──────► Outbox ──► stream ──► client
//!                          a task       of the range    of each client
//! ```
//!
//! - [`stream`]: the requests of a client. Each new watch is authorized by an upstream read with the client's own token, which
//!   also returns the store's revision. So events never leak to a user without permission, and a watch that begins "now" gets
//!   no earlier events.
//! - [`range`]: the receivers of a range, and its recent events for watchers that join later.
//! - [`upstream`]: the watch at the cluster, which resumes after a lost connection.

mod events;
mod outbox;
mod range;
mod stream;
mod upstream;

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use parking_lot::Mutex;
use retcd_api::etcdserverpb::WatchResponse;
use tokio::runtime::Handle;

use self::range::{End, KeyRange, Plan, Receiver, Start, Watched};
pub(super) use self::stream::Stream;
use retcd_http_server::memory_budget::MemoryBudget;
use retcd_telemetry::metrics::Metrics;

use super::read_cache::ReadCache;

/// All watched ranges.
pub(super) struct Watches {
    ranges: Mutex<HashMap<KeyRange, Arc<Mutex<Watched>>>>,
    /// The number of upstream watches.
    sources: AtomicUsize,
    /// The number of client watches beyond the first on each upstream watch.
    coalesced: AtomicUsize,
    /// The next receiver id. A stream keeps the id of a parked or ended watch, so no later state of its range may reuse that id.
    next_id: AtomicU64,
    /// The runtime of the upstream watches.
    runtime: Handle,
    cache: Arc<ReadCache>,
    memory: Arc<MemoryBudget>,
    metrics: Arc<Metrics>,
}

impl Watches {
    pub(super) fn new(
        runtime: Handle,
        cache: Arc<ReadCache>,
        memory: Arc<MemoryBudget>,
        metrics: Arc<Metrics>,
    ) -> Self {
        let (ranges, sources, coalesced, next_id) = Default::default();
        Watches { ranges, sources, coalesced, next_id, runtime, cache, memory, metrics }
    }

    pub(super) fn coalesced(&self) -> usize {
        self.coalesced.load(Ordering::Relaxed)
    }

    /// Adds a watch to its range. Returns the receiver id to pass to [`leave`](Self::leave).
    fn join(self: &Arc<Self>, range: &KeyRange, receiver: Receiver, start: Start) -> u64 {
        loop {
            let watched = self.ranges.lock().entry(range.clone()).or_default().clone();
            let mut state = watched.lock();
            if state.is_removed {
                continue;
            }
            let id = self.next_id.fetch_add(1, Ordering::Relaxed);
            let source = self.counted(&mut state, |state| state.join(range, id, receiver, start));
            drop(state);
            if let Some((plan, commands)) = source {
                let (watches, range) = (self.clone(), range.clone());
                self.runtime.spawn(upstream::run(watches, range, watched, plan, commands));
            }
            return id;
        }
    }

    /// Ends a watch, which may have ended already.
    fn leave(&self, range: &KeyRange, receiver: u64) {
        let Some(watched) = self.ranges.lock().get(range).cloned() else { return };
        self.counted(&mut watched.lock(), |state| state.leave(receiver));
        self.forget_if_idle(range, &watched);
    }

    fn request_progress(&self, range: &KeyRange, receiver: u64) {
        let watched = self.ranges.lock().get(range).cloned();
        if let Some(watched) = watched {
            watched.lock().request_progress(receiver);
        }
    }

    fn publish(
        &self,
        range: &KeyRange,
        watched: &Mutex<Watched>,
        source: u64,
        answer: WatchResponse,
    ) {
        for event in &answer.events {
            if let Some(kv) = &event.kv {
                self.cache.written(&kv.key, b"");
            }
        }
        let all = self.sources.load(Ordering::Relaxed);
        let receivers =
            self.counted(&mut watched.lock(), |state| state.publish(range, source, answer, all));
        let coalesced = receivers.saturating_sub(1) as u64;
        self.metrics.grpc_proxy_events_coalescing_total.add(coalesced);
        self.forget_if_idle(range, watched);
    }

    /// See [`Watched::resume`].
    fn resume(
        &self,
        range: &KeyRange,
        watched: &Mutex<Watched>,
        source: u64,
        end: &End,
    ) -> Option<Plan> {
        let plan = self.counted(&mut watched.lock(), |state| state.resume(source, end));
        self.forget_if_idle(range, watched);
        plan
    }

    /// Runs `change` on a range, and updates the totals `sources` and `coalesced`.
    fn counted<T>(&self, state: &mut Watched, change: impl FnOnce(&mut Watched) -> T) -> T {
        let (sources, coalesced) = (state.sources(), state.coalesced());
        let changed = change(state);
        self.sources.fetch_add(state.sources().wrapping_sub(sources), Ordering::Relaxed);
        self.coalesced.fetch_add(state.coalesced().wrapping_sub(coalesced), Ordering::Relaxed);
        changed
    }

    fn forget_if_idle(&self, range: &KeyRange, watched: &Mutex<Watched>) {
        if watched.lock().sources() > 0 {
            return;
        }
        let mut ranges = self.ranges.lock();
        let mut state = watched.lock();
        if state.sources() == 0 && !std::mem::replace(&mut state.is_removed, true) {
            ranges.remove(range);
        }
    }
}
