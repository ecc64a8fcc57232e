//! The file `peer-release`: the [`EtcdRelease`] that this member has last seen among its peers.
//!
//! A start replays the log before any peer has connected. The database has the release too, for
//! backups and transfers, but it lags behind the log.

use std::path::Path;

use retcd_state_machine::EtcdRelease;
use retcd_storage::data_dir::{self, write_durably};

const FILE: &str = "peer-release";

/// # Errors
/// I/O.
pub fn save(member_dir: &Path, release: EtcdRelease) -> Result<(), data_dir::Error> {
    write_durably(&member_dir.join(FILE), format!("{release}\n").as_bytes())
}

pub(crate) fn load(member_dir: &Path) -> Option<EtcdRelease> {
    EtcdRelease::parse(&std::fs::read_to_string(member_dir.join(FILE)).ok()?)
}
