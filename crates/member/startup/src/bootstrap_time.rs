//! The file `bootstrapped`, with the time at which this member bootstrapped its cluster, in seconds
//! since 1970. A member that has joined, or was restored or forced into a new cluster, has none.

use std::path::PathBuf;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use retcd_storage::data_dir::{self, Layout, write_durably};

fn path(layout: &Layout) -> PathBuf {
    layout.member_dir().join("bootstrapped")
}

pub(crate) fn save(layout: &Layout) -> Result<(), data_dir::Error> {
    let secs = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
    write_durably(&path(layout), format!("{secs}\n").as_bytes())
}

/// A file that cannot be removed loses its effect when it ages.
pub(crate) fn remove(layout: &Layout) {
    drop(std::fs::remove_file(path(layout)));
}

pub fn load(layout: &Layout) -> Option<SystemTime> {
    let secs = std::fs::read_to_string(path(layout)).ok()?.trim().parse().ok()?;
    UNIX_EPOCH.checked_add(Duration::from_secs(secs))
}
