//! The times at which this host's member was replaced (`replacements.json`), for the rate limit, the metric and the status.

use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use retcd_replica::replacement::is_too_often;
use retcd_storage::data_dir;
use serde::{Deserialize, Serialize};

/// How long the status of the member reports a replacement.
const REPORT_PERIOD: Duration = Duration::from_hours(24);

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct ReplacementHistory {
    /// In seconds since 1970.
    times: Vec<u64>,
}

pub(crate) fn path(data_dir: &Path) -> PathBuf {
    data_dir.join("replacements.json")
}

fn now_secs() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs()
}

impl ReplacementHistory {
    /// An unreadable file counts as an empty history.
    pub fn load(data_dir: &Path) -> Self {
        let json = std::fs::read(path(data_dir)).unwrap_or_default();
        serde_json::from_slice(&json).unwrap_or_default()
    }

    /// Adds a replacement, durably.
    pub(crate) fn add(data_dir: &Path) -> Result<(), data_dir::Error> {
        let mut history = ReplacementHistory::load(data_dir);
        history.times.push(now_secs());
        let json = serde_json::to_vec(&history).expect("plain data has a JSON form");
        data_dir::write_durably(&path(data_dir), &json)
    }

    pub fn is_too_often(&self) -> bool {
        is_too_often(&self.times, now_secs())
    }

    pub fn count(&self) -> usize {
        self.times.len()
    }

    /// A notice of a recent replacement, for the errors in the member's status.
    pub fn problem(&self) -> Option<String> {
        let age = Duration::from_secs(now_secs().saturating_sub(*self.times.last()?));
        let hours = age.as_secs() / 3600;
        (age < REPORT_PERIOD).then(|| {
            format!("etcdserver: files of this member were damaged, and it was replaced {hours} h ago; check its disk")
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replacement_is_reported_for_a_day_and_counted_for_ever() {
        let dir = tempfile::tempdir().unwrap();
        let history = ReplacementHistory::load(dir.path());
        assert!(history.problem().is_none() && history.count() == 0);
        for count in 1..=3 {
            assert!(!ReplacementHistory::load(dir.path()).is_too_often());
            ReplacementHistory::add(dir.path()).unwrap();
            assert_eq!(ReplacementHistory::load(dir.path()).count(), count);
        }
        let history = ReplacementHistory::load(dir.path());
        assert!(history.is_too_often());
        assert!(history.problem().unwrap().contains("replaced 0 h ago"));
        let old = ReplacementHistory { times: vec![now_secs() - 25 * 60 * 60; 5] };
        assert!(old.problem().is_none() && !old.is_too_often() && old.count() == 5);
    }
}
