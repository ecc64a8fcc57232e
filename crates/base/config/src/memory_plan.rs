//! [`MemoryPlan`]: divides a member's memory limit among everything that can grow.
//!
//! ```text
//! |  1/8: kernel  | 16 MiB |  key index →  |                     free                     |
//!   page cache,     threads,                 requests 1/3, value cache ≤ 1/4, backup 1/8,
//!   sockets         buffers                  history 1/32; the rest is for maintenance
//! ```
//!
//! The index cannot be evicted, so the other shares are fractions of what it leaves free. Each also
//! has a size beyond which it gains nothing. Raft's log, replication windows and database
//! transactions are fractions of the request budget.
//!
//! Connections, watchers and the allocator's unused blocks have no share. They show in the resident
//! size, and if that nears the limit, first the value cache shrinks, then the request budget, and
//! then replication slows down.

const MIB: u64 = 1 << 20;
/// The lowest limit that the flag can set.
pub(crate) const LIMIT_BYTES_MIN: u64 = 64 * MIB;
/// The memory of an idle member without keys.
const BASE_BYTES: u64 = 16 * MIB;
/// What a member with a full index still needs, besides a quarter of the rest.
const WORKING_BYTES: u64 = 64 * MIB;
/// Large values are copied on their way through sockets, the WAL and the database. The cache leaves
/// this much for those copies, since it shrinks too slowly for a burst.
const BURST_BYTES: u64 = 64 * MIB;
/// The least distance that the plan keeps from the limit. Compaction, the backup and the buffers of
/// the WAL take about this much at once, without a reservation.
const HEADROOM_BYTES: u64 = 32 * MIB;
const CACHE_BYTES_MAX: u64 = 128 * MIB;
const HISTORY_BYTES: (u64, u64) = (4 * MIB, 16 * MIB);
const BACKUP_BYTES: (u64, u64) = (4 * MIB, 64 * MIB);
/// The least request budget that the flag can set, and the default unless memory is short.
const REQUEST_BYTES: u64 = 64 * MIB;

/// The flags that a plan depends on. 0 leaves a size to the plan.
#[derive(Debug, Clone, Copy, Default)]
pub struct MemorySettings {
    pub limit_bytes: u64,
    pub cache_bytes: u64,
    pub request_bytes: u64,
    /// The largest message of a client, which the request budget must admit.
    pub message_bytes: u64,
}

/// What a member holds at the moment.
#[derive(Debug, Clone, Copy, Default)]
pub struct MemoryUse {
    pub index_bytes: u64,
    pub cache_bytes: u64,
    pub request_bytes: u64,
    /// The anonymous memory of the process; 0 if it is unknown.
    pub resident_bytes: u64,
}

/// The size of each share.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MemoryPlan {
    pub limit_bytes: u64,
    pub cache_bytes: usize,
    /// Recent changes for watchers. Those that lag further read from the disk.
    pub history_bytes: usize,
    pub request_bytes: usize,
    /// The largest response to a write, which is built in one piece.
    pub write_response_bytes: usize,
    /// Entries that wait for the backup.
    pub backup_bytes: usize,
    /// The process has entered the headroom below its limit.
    pub is_short: bool,
    /// The process is about to reach the limit, so new connections and watchers must wait.
    pub is_exhausted: bool,
}

impl MemorySettings {
    /// The memory that this process may use now. Reads the files of its control group.
    pub fn limit(&self) -> u64 {
        // A guess at the host's size must not lower the flag.
        if self.limit_bytes > 0 && crate::host::known_machine_memory_bytes().is_none() {
            return self.limit_bytes;
        }
        self.limit_within(crate::host::memory_bytes())
    }

    /// As [`limit`](Self::limit), on a host or in a container of this size.
    pub fn limit_within(&self, host_bytes: u64) -> u64 {
        if self.limit_bytes == 0 { host_bytes } else { self.limit_bytes.min(host_bytes) }
    }

    /// Each client thread has buffers of its own, which lagging watchers fill with about 10 MiB.
    pub(crate) fn client_threads_max(&self) -> usize {
        usize::try_from(self.limit() / LIMIT_BYTES_MIN).map_or(usize::MAX, |count| count.max(1))
    }

    /// The plan of a member that has loaded nothing yet.
    pub fn initial_plan(&self) -> MemoryPlan {
        self.plan(self.limit(), MemoryUse::default())
    }

    pub fn plan(&self, limit: u64, used: MemoryUse) -> MemoryPlan {
        let free = IndexLimits::of(limit).free_bytes(used.index_bytes);
        let others = used.resident_bytes.saturating_sub(used.cache_bytes + used.request_bytes);
        let wanted = REQUEST_BYTES.max(limit / 8).min(free / 3);
        let requests = match self.request_bytes {
            0 => {
                let usable = limit.saturating_sub(HEADROOM_BYTES.max(limit / 8));
                let left = usable.saturating_sub(others + used.cache_bytes);
                wanted.min(left).max(REQUEST_BYTES.min(self.message_bytes.saturating_mul(4)))
            }
            bytes => bytes.max(REQUEST_BYTES),
        };
        let cache = match self.cache_bytes {
            0 => {
                let left = (limit / 16 * 13).saturating_sub(others + wanted);
                CACHE_BYTES_MAX.min((free.saturating_sub(BURST_BYTES) / 4).max(free / 16)).min(left)
            }
            bytes => bytes,
        };
        let size = |bytes| usize::try_from(bytes).unwrap_or(usize::MAX);
        MemoryPlan {
            limit_bytes: limit,
            cache_bytes: size(cache),
            history_bytes: size((cache / 8).clamp(HISTORY_BYTES.0.min(free / 32), HISTORY_BYTES.1)),
            request_bytes: size(requests),
            write_response_bytes: size(requests.max(REQUEST_BYTES) / 4),
            backup_bytes: size((free / 8).clamp(BACKUP_BYTES.0, BACKUP_BYTES.1)),
            is_short: used.resident_bytes + HEADROOM_BYTES.max(limit / 16) > limit,
            is_exhausted: used.resident_bytes > limit / 10 * 9,
        }
    }
}

/// How large the key index may grow within a memory limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct IndexLimits {
    limit: u64,
}

impl IndexLimits {
    #[inline]
    pub fn of(limit: u64) -> Self {
        IndexLimits { limit }
    }

    /// From this size on, writes that add keys are refused.
    #[inline]
    pub fn for_keys(self) -> u64 {
        (self.limit.saturating_sub(WORKING_BYTES) / 4 * 3).max(self.limit / 8)
    }

    /// From this size on, all puts are refused, since each adds a version.
    pub fn for_versions(self) -> u64 {
        self.for_keys() + self.spare_bytes() / 4
    }

    /// What the apply of one entry may take beside an index of this size.
    #[inline]
    pub fn for_entry(self, index_bytes: u64) -> u64 {
        self.free_bytes(index_bytes) / 3 * 2
    }

    /// The memory that is free when the index is full.
    fn spare_bytes(self) -> u64 {
        self.free_bytes(self.for_keys())
    }

    /// The memory that an index of this size leaves for the other shares.
    #[inline]
    pub fn free_bytes(self, index_bytes: u64) -> u64 {
        (self.limit / 8 * 7).saturating_sub(BASE_BYTES + index_bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DEFAULTS: MemorySettings =
        MemorySettings { limit_bytes: 0, cache_bytes: 0, request_bytes: 0, message_bytes: 2 * MIB };

    fn mebibytes(settings: MemorySettings, limit: u64, used: MemoryUse) -> [usize; 2] {
        let plan = settings.plan(limit * MIB, used);
        [plan.cache_bytes >> 20, plan.request_bytes >> 20]
    }

    #[test]
    fn the_shares_and_the_index_fit_into_every_limit() {
        for limit in (7..20).flat_map(|power| [MIB << power, (3 * MIB) << (power - 1)]) {
            let limits = IndexLimits::of(limit);
            for index_bytes in [0, limits.for_keys() / 2, limits.for_versions()] {
                let plan = DEFAULTS.plan(limit, MemoryUse { index_bytes, ..MemoryUse::default() });
                // Slow readers and writes together can hold one and a half request budgets.
                let shares = plan.cache_bytes
                    + plan.history_bytes
                    + plan.request_bytes / 2 * 3
                    + plan.backup_bytes;
                assert!(BASE_BYTES + index_bytes + shares as u64 <= limit / 8 * 7, "{plan:?}");
            }
        }
    }

    #[test]
    fn the_shares_shrink_as_the_index_grows() {
        let with_index = |index| MemoryUse { index_bytes: index * MIB, ..MemoryUse::default() };
        assert_eq!(mebibytes(DEFAULTS, 1024, with_index(0)), [128, 128]);
        assert_eq!(mebibytes(DEFAULTS, 1024, with_index(720)), [24, 53]);
    }

    #[test]
    fn memory_without_a_share_shrinks_the_cache_before_the_request_budget() {
        let resident = |size| MemoryUse { resident_bytes: size * MIB, ..MemoryUse::default() };
        assert_eq!(mebibytes(DEFAULTS, 128, resident(20)), [8, 32]);
        assert_eq!(mebibytes(DEFAULTS, 128, resident(70)), [2, 26]);
        assert_eq!(mebibytes(DEFAULTS, 128, resident(84)), [0, 12]);
        assert!(!DEFAULTS.plan(128 * MIB, resident(84)).is_short);
        assert!(DEFAULTS.plan(128 * MIB, resident(100)).is_short);
        assert_eq!(mebibytes(DEFAULTS, 128, resident(120)), [0, 8]);
        assert!(DEFAULTS.plan(128 * MIB, resident(120)).is_exhausted);
    }

    #[test]
    fn a_small_limit_has_few_client_threads() {
        let threads =
            |limit| MemorySettings { limit_bytes: limit * MIB, ..DEFAULTS }.client_threads_max();
        assert_eq!([64, 128, 256].map(threads), [1, 2, 4]);
    }

    #[test]
    fn explicit_sizes_do_not_follow_the_limit() {
        let flags = MemorySettings { cache_bytes: 99 * MIB, request_bytes: 77 * MIB, ..DEFAULTS };
        let used = MemoryUse { resident_bytes: 120 * MIB, ..MemoryUse::default() };
        assert_eq!(mebibytes(flags, 128, used), [99, 77]);
    }
}
