//! Revisions and entries with their times. All times are in milliseconds since 1970.

use std::time::{Duration, UNIX_EPOCH};

use retcd_go_format::time::format_rfc3339;
use serde::{Deserialize, Serialize};

/// Clocks that differ by less agree, and a smaller step of a clock is no jump.
pub(crate) const SKEW_MAX_MS: i64 = 2000;

/// The state after the entry `index` has every write that was acknowledged before `time_ms`, and
/// none that was made after [`end_ms`](Self::end_ms).
#[derive(Clone, Copy, PartialEq, Eq, prost::Message, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct ConfirmedTime {
    #[prost(uint64, tag = "1")]
    pub(crate) index: u64,
    /// When the read began.
    #[prost(int64, tag = "2")]
    pub(crate) time_ms: i64,
    #[prost(uint32, tag = "3")]
    pub(crate) took_ms: u32,
    /// The time to which the clock last jumped while the member ran, or 0.
    #[prost(int64, tag = "4")]
    pub(crate) jump_ms: i64,
}

impl ConfirmedTime {
    pub(crate) fn at(index: u64, time_ms: i64) -> Self {
        ConfirmedTime { index, time_ms, ..Self::default() }
    }

    pub(crate) fn end_ms(self) -> i64 {
        self.time_ms.saturating_add(self.took_ms.into())
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Point {
    pub revision: i64,
    pub time_ms: i64,
}

/// A state of the cluster, and a time at which it was the current one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Pair {
    pub index: u64,
    pub revision: i64,
    pub time_ms: i64,
    pub is_confirmed: bool,
}

impl std::fmt::Display for Pair {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(
            f,
            "revision {} (entry {}) at {}",
            self.revision,
            self.index,
            format_time(self.time_ms)
        )
    }
}

/// Formats milliseconds since 1970 as RFC 3339.
pub fn format_time(time_ms: i64) -> String {
    format_rfc3339(UNIX_EPOCH + Duration::from_millis(u64::try_from(time_ms).unwrap_or_default()))
}
