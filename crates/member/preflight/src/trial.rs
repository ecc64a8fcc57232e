//! Runs the start's own code on a [`Sample`] of the data, in a [`Scratch`] directory.

use std::os::unix::fs::MetadataExt;

use retcd_config::Config;
use retcd_conversion::Sample;
use retcd_startup::member_profile::MemberProfile;
use retcd_startup::{bootstrap, files, trial};
use retcd_storage::data_dir::Layout;
use retcd_storage::encryption::Keys;
use tokio::runtime::Runtime;

use crate::scratch::{Scratch, Unusable};
use crate::{Report, Topic};

/// Creates a scratch directory on the member's volumes, or else reports that and uses another one.
/// `is_copy`: the member will not run on these volumes.
pub(crate) fn scratch(layout: &Layout, is_copy: bool, report: &mut Report) -> Option<Scratch> {
    let (dir, reason, is_refusal) = match Scratch::beside(layout) {
        Ok(scratch) => return Some(scratch),
        Err(Unusable::NoSpace(dir)) => (dir, "it has too little free space".to_owned(), false),
        Err(Unusable::Io(dir, error)) => (dir, error.to_string(), !is_copy),
    };
    let message =
        format!("the start's file operations were not tried in {}: {reason}", dir.display());
    if is_refusal && report.errors.iter().all(|it| it.topic != Topic::Disk) {
        report.error(Topic::Disk, message);
    } else {
        report.warn(Topic::Disk, message);
    }
    Scratch::elsewhere(layout)
}

/// Returns true if the start has copied etcd's database, because the volume has no hard links.
pub(crate) fn start(
    config: &Config,
    sample: &Sample,
    scratch: &Scratch,
    keys: &Keys,
    runtime: &Runtime,
    report: &mut Report,
) -> bool {
    let layout = &scratch.layout;
    let Some(profile) = report.require(Topic::Data, MemberProfile::of(config)) else {
        return false;
    };
    if let Err(error) = sample.write(layout, keys) {
        report.error(Topic::Disk, scratch.with_original_paths(&error.to_string()));
        return false;
    }
    let inode = |name| layout.snap_dir().join(name).metadata().map(|it| it.ino()).ok();
    let original = inode("db");
    if let Err(error) = trial::start(config, profile, layout, keys, runtime) {
        let topic = match error {
            files::Error::Bootstrap(bootstrap::Error::NotPinnedCluster { .. })
            | files::Error::Backup(_) => Topic::Settings,
            files::Error::DataDir(_) => Topic::Disk,
            _ => Topic::Data,
        };
        report.error(topic, scratch.with_original_paths(&error.to_string()));
    }
    inode("db.bbolt").is_some_and(|kept| Some(kept) != original)
}
