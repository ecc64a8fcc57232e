//! [`MemoryAccount`]: applies the [`MemoryPlan`] to the parts of a running member.
//!
//! The plan is made again ten times per second, and more often near the limit.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use retcd_config::{IndexLimits, MemoryPlan, MemorySettings, MemoryUse, host, logging};
use retcd_consensus::Memory;
use retcd_telemetry::metrics::Metrics;

use super::Node;

const INTERVAL: Duration = Duration::from_millis(100);
/// The interval within [`NEAR_BYTES`] of the limit, where a burst of large values would outrun the
/// usual one.
const NEAR_INTERVAL: Duration = Duration::from_millis(10);
const NEAR_BYTES: u64 = 48 << 20;
/// The limit is read again this often, since Kubernetes resizes running pods.
const LIMIT_INTERVAL: Duration = Duration::from_secs(1);
/// While memory is short, other members send about one large entry at a time.
const SHORT_CREDIT_BYTES: usize = 1 << 20;
/// Below the size of a peer's send queue, and enough for a gigabit link with a round trip of 300 ms.
const WINDOW_BYTES_MAX: usize = 48 << 20;

pub(crate) struct MemoryAccount {
    settings: MemorySettings,
    /// False for an embedded member: the resident size includes the program's own memory.
    owns_process: bool,
    plan: Mutex<MemoryPlan>,
    /// The lowest limit among the voters; `u64::MAX` if none is known.
    voters_limit: AtomicU64,
}

impl MemoryAccount {
    pub(crate) fn new(settings: MemorySettings, owns_process: bool) -> Self {
        let plan = Mutex::new(settings.initial_plan());
        MemoryAccount { settings, owns_process, plan, voters_limit: u64::MAX.into() }
    }

    pub(crate) fn plan(&self) -> MemoryPlan {
        *self.plan.lock()
    }

    /// The limit that writes must observe, since every voter has to apply them.
    #[inline]
    pub(crate) fn voters_limit(&self) -> u64 {
        self.voters_limit.load(Ordering::Relaxed)
    }

    /// Whether one watch response of `bytes` may grow further. Measures the process, since several
    /// threads may build such a response faster than the plan follows.
    pub(crate) fn has_memory_for_events(&self, bytes: usize, index_bytes: u64) -> bool {
        let limit = self.plan().limit_bytes;
        bytes as u64 <= IndexLimits::of(limit).for_entry(index_bytes)
            && self.resident_bytes().is_none_or(|resident| resident <= limit / 16 * 13)
    }

    fn resident_bytes(&self) -> Option<u64> {
        self.owns_process.then(host::anonymous_bytes).flatten()
    }
}

/// Resizes the shares as the limit and the index change. Never returns.
pub(crate) async fn run(node: &Node) {
    let account = node.local.account();
    let mut limit = account.plan().limit_bytes;
    loop {
        let next_read = Instant::now() + LIMIT_INTERVAL;
        while Instant::now() < next_read {
            let is_near = update(node, limit).resident_bytes + NEAR_BYTES > limit;
            tokio::time::sleep(if is_near { NEAR_INTERVAL } else { INTERVAL }).await;
        }
        let current = account.settings.limit();
        if std::mem::replace(&mut limit, current) != current {
            tracing::info!(limit = logging::size(limit), "the memory limit has changed");
        }
    }
}

/// Makes a plan for this limit, and resizes every share. Returns the use that the plan is based on.
pub(crate) fn update(node: &Node, limit: u64) -> MemoryUse {
    let Node { local, reader, .. } = node;
    let (account, budget) = (local.account(), local.memory());
    let used = MemoryUse {
        index_bytes: reader.index_bytes(),
        cache_bytes: reader.cached_bytes() as u64,
        request_bytes: budget.total() as u64,
        resident_bytes: account.resident_bytes().unwrap_or(0),
    };
    let plan = account.settings.plan(limit, used);
    let before = std::mem::replace(&mut *account.plan.lock(), plan);
    budget.resize(plan.request_bytes, plan.is_exhausted);
    reader.resize_caches(plan.cache_bytes, plan.history_bytes);
    reader.limit_answers(plan.write_response_bytes);
    if let Some(tail) = &node.backup {
        tail.resize(plan.backup_bytes);
    }
    // The storage thread evicts after each flush. Only a sudden shortage cannot wait for the next.
    if plan.cache_bytes < before.cache_bytes / 8 * 7 && reader.cached_bytes() > plan.cache_bytes {
        node.database.storage().flush_soon();
    }
    let capacity = budget.unwritten_bytes_max();
    let mut raft = node.replica.raft();
    raft.set_memory(Memory {
        limit_bytes: limit,
        capacity_bytes: capacity as u64,
        credit_bytes: if plan.is_short { SHORT_CREDIT_BYTES } else { capacity } as u64,
        window_bytes: (budget.limit() / 8).min(WINDOW_BYTES_MAX) as u64,
    });
    account.voters_limit.store(raft.memory_limit().unwrap_or(u64::MAX), Ordering::Relaxed);
    used
}

/// Publishes the use and the size of each share.
pub(crate) fn sample(node: &Node, metrics: &Metrics) {
    let Node { local, reader, .. } = node;
    let (account, budget) = (local.account(), local.memory());
    let plan = account.plan();
    let index_limit = IndexLimits::of(plan.limit_bytes.min(account.voters_limit())).for_keys();
    let log_bytes = node.replica.raft().log_bytes();
    let backup_bytes = node.backup.as_ref().map_or(0, |tail| tail.bytes());
    for (share, used, limit) in [
        ("process", account.resident_bytes().unwrap_or(0), plan.limit_bytes),
        ("index", reader.index_bytes(), index_limit),
        ("cache", reader.cached_bytes() as u64, plan.cache_bytes as u64),
        ("history", reader.history_bytes() as u64, plan.history_bytes as u64),
        ("requests", budget.total() as u64, plan.request_bytes as u64),
        ("log", log_bytes, budget.unwritten_bytes_max() as u64),
        ("backup", backup_bytes as u64, plan.backup_bytes as u64),
    ] {
        metrics.memory_used_bytes.with([share]).set_count(used);
        metrics.memory_limit_bytes.with([share]).set_count(limit);
    }
}
