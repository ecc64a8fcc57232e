//! `member/origin.json`: the etcd that a member was converted from.
//!
//! Any other member keeps the settings of its last start in `member/settings.json`, in the same
//! form. An export assumes that etcd gets those.

use std::io;
use std::path::{Path, PathBuf};

use retcd_state_machine::backend::Backend;
use retcd_state_machine::schema::{Bucket, cluster, meta};
use retcd_storage::data_dir::{Layout, write_durably};
use serde::{Deserialize, Serialize};

use crate::adopt::{newest_kept, sync_dir};
use crate::{BboltFile, Error, Version};

const FILE: &str = "origin.json";
const SETTINGS_FILE: &str = "settings.json";
const DEFAULT_QUOTA_BYTES: u64 = 2 << 30;

/// An etcd release, and those of its settings that decide whether it can use an export.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Origin {
    pub version: Version,
    /// `None` without a quota.
    pub quota_backend_bytes: Option<u64>,
    pub max_learners: usize,
}

impl Origin {
    /// `None` for a member that was not converted.
    ///
    /// # Errors
    /// The file cannot be read.
    pub fn load(layout: &Layout) -> Result<Option<Self>, Error> {
        Self::read(&path(layout))
    }

    /// The etcd of a member that was not converted: this release with the member's last settings,
    /// or with etcd's default quota if those are unknown.
    pub(crate) fn assumed(layout: &Layout) -> Self {
        let last = Self::read(&layout.member_dir().join(SETTINGS_FILE)).ok().flatten();
        Origin {
            version: Version::OWN,
            quota_backend_bytes: last
                .map_or(Some(DEFAULT_QUOTA_BYTES), |it| it.quota_backend_bytes),
            max_learners: last.map_or(usize::MAX, |it| it.max_learners),
        }
    }

    fn read(path: &Path) -> Result<Option<Self>, Error> {
        match std::fs::read(path).and_then(|json| Ok(serde_json::from_slice(&json)?)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            origin => origin.map(Some).map_err(Error::io("read", path)),
        }
    }

    fn write(self, path: &Path) -> Result<(), Error> {
        Ok(write_durably(path, &serde_json::to_vec(&self).expect("plain data has a JSON form"))?)
    }

    /// Writes the file after a conversion, unless it exists. The version comes from the database
    /// that the conversion has kept, so a crash in between loses nothing. After a self-repair, the
    /// file is taken from the damaged directory. Without an origin, records the settings.
    ///
    /// # Errors
    /// The kept database is damaged; I/O.
    pub fn record(
        layout: &Layout,
        quota_backend_bytes: Option<u64>,
        max_learners: usize,
    ) -> Result<(), Error> {
        let path = path(layout);
        if path.exists() {
            return Ok(());
        }
        let with_version = |version| Origin { version, quota_backend_bytes, max_learners };
        if let Some(kept) = newest_kept(layout) {
            return with_version(etcd_version_of(&kept)?).write(&path);
        }
        let old = layout.damaged_dir().join(FILE);
        if old.exists() {
            std::fs::rename(&old, &path).map_err(Error::io("rename", &old))?;
            return sync_dir(&layout.member_dir());
        }
        let (own, path) = (with_version(Version::OWN), layout.member_dir().join(SETTINGS_FILE));
        if Self::read(&path).is_ok_and(|it| it == Some(own)) { Ok(()) } else { own.write(&path) }
    }
}

pub(crate) fn path(layout: &Layout) -> PathBuf {
    layout.member_dir().join(FILE)
}

/// The oldest etcd that may have written a database. A new cluster has no version yet, or 3.0.
///
/// # Errors
/// Damage; I/O.
pub fn etcd_version_of(database: &Path) -> Result<Version, Error> {
    let file = BboltFile::open(database)?;
    let stored = [
        file.get(Bucket::Cluster, cluster::VERSION)?,
        file.get(Bucket::Meta, meta::STORAGE_VERSION)?,
    ];
    let mut versions = stored.iter().flatten().filter_map(|it| Version::from_stored(it));
    let has_term = file.get(Bucket::Meta, meta::TERM)?.is_some();
    let by_schema = if has_term { Version::V3_5 } else { Version::V3_4 };
    Ok(versions.find(|it| *it >= Version::V3_4).unwrap_or(by_schema))
}
