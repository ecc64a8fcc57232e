//! [`Bump`]: raises the revision at a restore or recovery, so that no revision names two writes.
//!
//! A tool cannot know how far the lost cluster, or an earlier attempt, has got. A clock that ticks
//! 100,000 times a second is beyond both, since no cluster sustains that many revisions. Hosts that
//! must agree without talking cannot use their clocks, and add a fixed step instead.

use std::time::Duration;

use retcd_api::raftpb::{ConfChange, ConfChangeType};
use serde::{Deserialize, Serialize};

/// Some trillion writes below 2^53, up to which JavaScript and Prometheus count exactly.
pub const BUMPED_REVISION_MAX: i64 = 9_000_000_000_000_000;
/// The clock counts from the start of 2026.
const CLOCK_START: Duration = Duration::from_hours(490_896);
const MICROS_PER_TICK: u128 = 10;
/// Lua's cjson, with which APISIX watches, writes only 14 digits. The clock gets there in 2057.
const CLOCK_MAX: i64 = 99_000_000_000_000;

/// The JSON form is stored in the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Bump {
    revision_step: u64,
    clock_revision: Option<i64>,
}

impl Bump {
    pub const DEFAULT_STEP: u64 = 1_000_000_000;

    pub fn by(revision_step: u64) -> Self {
        Bump { revision_step, clock_revision: None }
    }

    /// Raises the revision by the clock, which shows `time` since 1970. If that is implausible or
    /// too low, adds the default step.
    pub fn to_time(time: Duration) -> Self {
        let ticks = time.saturating_sub(CLOCK_START).as_micros() / MICROS_PER_TICK;
        let clock_revision = i64::try_from(ticks).ok().filter(|it| *it < CLOCK_MAX);
        Bump { revision_step: Self::DEFAULT_STEP, clock_revision }
    }

    /// The revision that follows `revision`.
    pub fn above(self, revision: i64) -> i64 {
        let stepped = revision.saturating_add_unsigned(self.revision_step);
        self.time_above(revision).unwrap_or(stepped)
    }

    /// Whether a later attempt from `revision` may get the same result.
    pub fn is_fixed_at(self, revision: i64) -> bool {
        self.time_above(revision).is_none()
    }

    fn time_above(self, revision: i64) -> Option<i64> {
        self.clock_revision.filter(|time| *time > revision)
    }

    /// The log entry of `--force-new-cluster`: a removal that names no member. Only the forced
    /// member applies it, since later members start from its database.
    pub fn to_conf_change(self) -> ConfChange {
        ConfChange {
            r#type: ConfChangeType::ConfChangeRemoveNode.into(),
            context: serde_json::to_vec(&self).expect("numbers have a JSON form").into(),
            ..ConfChange::default()
        }
    }

    pub fn of_conf_change(change: &ConfChange) -> Option<Self> {
        (change.node_id == 0).then(|| serde_json::from_slice(&change.context).ok())?
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_counts_only_if_it_is_plausible_and_above_the_revision() {
        let above = |secs, revision| Bump::to_time(Duration::from_secs(secs)).above(revision);
        let (secs, ticks) = (1_800_000_000, 3_277_440_000_000);
        assert_eq!((above(secs, 7), above(secs, ticks - 1)), (ticks, ticks));
        assert_eq!(above(secs, ticks), ticks + 1_000_000_000);
        let years = (0..200).map(|year| above(secs + year * 31_556_952, 7));
        assert_eq!(years.map(|it| it.to_string().len()).max(), Some(14));
        assert_eq!((above(60, 7), above(9_000_000_000, 7)), (1_000_000_007, 1_000_000_007));
    }

    #[test]
    fn the_log_entry_keeps_its_format() {
        let bump = Bump::to_time(Duration::from_secs(1_800_000_001));
        let change = bump.to_conf_change();
        assert_eq!(change.context, r#"{"revisionStep":1000000000,"clockRevision":3277440100000}"#);
        assert_eq!(Bump::of_conf_change(&change), Some(bump));
        assert_eq!(Bump::of_conf_change(&ConfChange::default()), None);
    }
}
