//! `shadow.json`: names the member whose files belong to a shadow, and keeps the differences that it has found across restarts.

use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};

use retcd_storage::data_dir;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Record {
    pub member: u64,
    /// By voter.
    pub differences: BTreeMap<u64, Difference>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Difference {
    /// The lowest revision that is known to differ.
    pub revision: i64,
    /// The revision before it is known to match.
    pub is_first: bool,
}

impl fmt::Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let qualifier = if self.is_first { "" } else { " or earlier" };
        write!(f, "the first revision that differs is {}{qualifier}", self.revision)
    }
}

impl Record {
    /// The file is written atomically, and an unreadable file counts as absent.
    pub fn load(data_dir: &Path) -> Option<Self> {
        serde_json::from_slice(&std::fs::read(path(data_dir)).ok()?).ok()
    }

    /// Marks the files of `member` as a shadow's. Call this before they are created.
    pub fn create(data_dir: &Path, member: u64) -> Result<(), data_dir::Error> {
        Record { member, ..Record::default() }.save(data_dir)
    }

    pub fn save(&self, data_dir: &Path) -> Result<(), data_dir::Error> {
        let json = serde_json::to_vec(self).expect("plain data has a JSON form");
        data_dir::write_durably(&path(data_dir), &json)
    }
}

fn path(data_dir: &Path) -> PathBuf {
    data_dir.join("shadow.json")
}
