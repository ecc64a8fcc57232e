//! Settings of the state machine.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use crate::lease;

/// Settings of the state machine, which may differ between members.
#[derive(Debug, Clone)]
pub struct Config {
    /// Bytes of the database file above which writes are answered with "no space". `None` never blocks.
    pub quota_bytes: Option<u64>,
    /// Bytes of current values that are kept in memory once they are on disk.
    pub cache_bytes: usize,
    /// Bytes of records that stay in memory for watchers once they are on disk, at most 100,000 records.
    pub history_bytes: usize,
    pub lease: lease::Config,
    /// Size of the largest answer to a write. It is built while the entry is applied, and others wait.
    pub answer_bytes_max: usize,
    /// Learners that a cluster may have at once.
    pub learners_max: usize,
    /// Time after which an unused simple token is invalid.
    pub token_ttl: Duration,
    /// False for an arbiter, which skips all requests about keys and leases.
    pub holds_keys: bool,
}

impl Default for Config {
    fn default() -> Self {
        Config {
            quota_bytes: Some(2 << 30),
            cache_bytes: 128 << 20,
            history_bytes: 32 << 20,
            lease: lease::Config {
                min_ttl_secs: 2,
                checkpoint_interval: Duration::from_mins(5),
                revoke_retry: Duration::from_secs(7),
            },
            answer_bytes_max: i32::MAX as usize,
            learners_max: 1,
            token_ttl: Duration::from_secs(300),
            holds_keys: true,
        }
    }
}

/// The limits that may change while the member runs. They begin as the [`Config`] says.
#[derive(Debug)]
pub(crate) struct MemoryLimits {
    pub(crate) cache: AtomicUsize,
    pub(crate) history: AtomicUsize,
    pub(crate) answer: AtomicUsize,
}

impl MemoryLimits {
    pub(crate) fn new(config: &Config) -> Self {
        MemoryLimits {
            cache: config.cache_bytes.into(),
            history: config.history_bytes.into(),
            answer: config.answer_bytes_max.into(),
        }
    }

    pub(crate) fn cache_bytes(&self) -> usize {
        self.cache.load(Ordering::Relaxed)
    }

    pub(crate) fn history_bytes(&self) -> usize {
        self.history.load(Ordering::Relaxed)
    }

    pub(crate) fn answer_bytes(&self) -> usize {
        self.answer.load(Ordering::Relaxed)
    }
}
