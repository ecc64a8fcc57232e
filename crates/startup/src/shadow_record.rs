//! `shadow.json`: names the member whose files belong to a shadow, and keeps the differences that it has found across restarts.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use retcd_storage::data_dir;
use serde::{Deserialize, Serialize};

use super::search::Difference;
use crate::damage;

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Record {
    pub(crate) member: u64,
    /// By voter.
    pub(super) differences: BTreeMap<u64, Difference>,
}

impl Record {
    /// The file is written atomically, and an unreadable file counts as absent.
    pub(crate) fn load(data_dir: &Path) -> Option<Self> {
        serde_json::from_slice(&std::fs::read(path(data_dir)).ok()?).ok()
    }

    /// Marks the files of `member` as a shadow's. Call this before they are created.
    pub(crate) fn create(data_dir: &Path, member: u64) -> Result<(), data_dir::Error> {
        Record { member, ..Record::default() }.save(data_dir)
    }

    pub(super) fn save(&self, data_dir: &Path) -> Result<(), data_dir::Error> {
        let json = serde_json::to_vec(self).expect("plain data has a JSON form");
        damage::write_durably(&path(data_dir), &json)
    }
}

fn path(data_dir: &Path) -> PathBuf {
    data_dir.join("shadow.json")
}
