//! `snapshot restore` of a member's `snap/db`, whose last writes may be only in the WAL beside it.

use std::path::{Path, PathBuf};

use retcd_command_line::Failure;
use retcd_command_line::progress::Progress;
use retcd_conversion::{NewCluster, Recovered, applied_index_in, furthest, read_all, recover};
use retcd_storage::data_dir::Layout;
use retcd_storage::encryption::Keys;
use retcd_storage::fs::RealFs;
use retcd_storage::wal::{self, salvage, unused_mark};

use super::recover::describe_loss;
use crate::file::LockedDatabase;
use crate::log;
use crate::unfinished::NewMember;

/// The WAL directory beside a database, if it has later entries or may have had some.
pub(super) fn newer_log(
    path: &Path,
    database: &LockedDatabase,
    keys: &Keys,
) -> Result<Option<PathBuf>, Failure> {
    // Either the file or its directory may be a link.
    let names = [std::path::absolute(path), path.canonicalize()].into_iter().flatten();
    let dirs = names.filter(|it| it.ends_with("snap/db"));
    let dirs: Vec<_> = dirs.filter_map(|it| Some(it.parent()?.with_file_name("wal"))).collect();
    let is_current = |dir: &&PathBuf| wal::exists(&RealFs, dir) && !unused_mark::is_set(dir);
    let Some(dir) = dirs.iter().find(is_current) else {
        if !dirs.is_empty() {
            log::warn(
                "found no current WAL beside the database, so the member's last writes may be \
                 missing; `etcdutl recover` takes a separate WAL directory",
                &[],
            );
        }
        return Ok(None);
    };
    let applied = applied_index_in(&*database.backend).map_err(|error| Failure::error(&error))?;
    let log = salvage(&RealFs, dir, applied, keys).map_err(|error| refusal(dir, &error))?;
    let entries = || log.fragments.iter().flat_map(|it| &it.entries);
    // A new leader's empty entry changes nothing.
    let has_writes = entries().any(|entry| entry.index > applied && !entry.data.is_empty());
    let is_short = log.hard_state.commit > entries().map(|it| it.index).fold(applied, u64::max);
    Ok((has_writes || is_short || log.is_end_lost || log.damage.is_some()).then(|| dir.clone()))
}

/// Writes the state at the end of that log to the new member's database. Refuses whatever
/// `recover` would ask about.
pub(super) fn replay(
    path: &Path,
    wal_dir: &Path,
    member: &NewMember,
    cluster: &NewCluster,
    keys: &Keys,
) -> Result<Recovered, Failure> {
    let refuse = |reason: &dyn std::fmt::Display| refusal(wal_dir, reason);
    if cluster.members.len() > 1 {
        return Err(refuse(&"hosts that have only a copy of the file would get another state"));
    }
    let from = Layout::new(wal_dir.ancestors().nth(2).unwrap_or(wal_dir), None);
    if from.backend_path().canonicalize().ok() != path.canonicalize().ok() {
        return Err(refuse(&"its parent directory is not named `member`"));
    }
    let _progress = Progress::elapsed("replay the WAL");
    let remains = read_all(&[from], keys).map_err(|error| refuse(&error))?;
    remains[0].database.as_ref().map_err(|error| refuse(error))?;
    let way = furthest(&remains).expect("the database is intact");
    let recovered = recover(&way, &remains, &member.staging().backend_path(), keys);
    let recovered = recovered.map_err(|error| Failure::error(&error))?;
    if let Some(lost) = describe_loss(&way, &remains, &recovered) {
        return Err(refuse(&lost));
    }
    log::info(
        "replayed the WAL beside the database",
        &[("wal-dir", &wal_dir.display().to_string())],
    );
    Ok(recovered)
}

fn refusal(wal_dir: &Path, reason: &dyn std::fmt::Display) -> Failure {
    Failure::error(&format!(
        "the WAL in {} may have writes that the database lacks, but is not replayed: {reason}. Use \
         `etcdutl recover` on the data directory, or restore a copy of the file to drop those writes",
        wal_dir.display()
    ))
}
