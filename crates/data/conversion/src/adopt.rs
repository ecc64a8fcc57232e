//! Migration from etcd: converts the database of a data dir in place.
//!
//! ```text
//! 1  db.tmp.convert    our database, converted from etcd's, complete and durable
//! 2  db.bbolt          a second name (hard link) of etcd's file, or else a copy of it
//! 3  db                replaced by our database, after that was opened as a member opens it
//! ```
//!
//! After a crash before the last step `db` is still etcd's file, and the next start converts it again. Log and `.snap`
//! files have the same format: the log continues after etcd's last entry.

use std::fs::File;
use std::io;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use retcd_api::raftpb::Entry;
use retcd_api::walpb;
use retcd_storage::backend::{LmdbBackend, Loader, Options};
use retcd_storage::data_dir::{Layout, check_removable, is_bbolt};
use retcd_storage::fs::{Fs, RealFs};

use crate::check::Found;
use crate::{BboltFile, Error, SnapshotAndLog, Version, convert};

/// The incomplete copy of etcd's file. Both etcd and retcd remove `db.tmp.*` at their start.
const COPY_SUFFIX: &str = ".tmp.keep";

/// Steps of the migration. Tests simulate a crash after each.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Step {
    Started,
    Converted,
    Kept,
    Replaced,
}

/// Replaces a bbolt file at `member/snap/db` by a database of ours with the same content, durably. Returns the new name
/// of etcd's file; `None` when there is no bbolt file.
///
/// Memory does not grow with the database; the disk needs space for a second one.
///
/// `snapshot` is the newest one that the log confirms, the default for none, and `entries` are those after it.
///
/// # Errors
/// The file is damaged, or of a newer version of etcd; I/O. The file is not changed then.
pub fn adopt(
    layout: &Layout,
    options: &Options,
    snapshot: &walpb::Snapshot,
    entries: &[Entry],
) -> Result<Option<PathBuf>, Error> {
    adopt_in_steps(layout, options, snapshot, entries, &mut |_| Ok(()))
}

pub(crate) fn adopt_in_steps(
    layout: &Layout,
    options: &Options,
    snapshot: &walpb::Snapshot,
    entries: &[Entry],
    reached: &mut dyn FnMut(Step) -> Result<(), Error>,
) -> Result<Option<PathBuf>, Error> {
    let path = layout.backend_path();
    if !is_bbolt(&path)? {
        return Ok(None);
    }
    tracing::info!(path = %path.display(), "converting the etcd database; the original file is kept");
    check_removable(&with_suffix(&path, "-lock"))?;
    let new = with_suffix(&path, ".tmp.convert");
    let mut loader = Loader::create(&new, options)?;
    reached(Step::Started)?;
    let history = SnapshotAndLog::read(layout, &options.keys, snapshot, entries)?;
    let found = convert(&BboltFile::open(&path)?, &history, &mut loader)?;
    check_storage_version(&path, &found)?;
    loader.finish()?;
    reached(Step::Converted)?;
    let mut replace = || -> Result<_, Error> {
        let kept = keep(&path)?;
        sync_dir(&layout.snap_dir())?;
        reached(Step::Kept)?;
        LmdbBackend::open_as(&new, &path, options.clone())?;
        Ok(kept)
    };
    let kept = replace().inspect_err(|_| {
        // etcd may need the space. The first error is returned.
        for leftover in [new.clone(), with_suffix(&new, "-lock"), with_suffix(&path, COPY_SUFFIX)] {
            let _ = std::fs::remove_file(leftover);
        }
    })?;
    reached(Step::Replaced)?;
    tracing::info!(
        path = %path.display(),
        kept = %kept.display(),
        consistent_index = found.index,
        revision = found.revision.main,
        "converted the etcd database"
    );
    Ok(Some(kept))
}

/// Refuses the database of a later etcd.
///
/// # Errors
/// [`Error::TooNew`].
pub fn check_storage_version(path: &Path, found: &Found) -> Result<(), Error> {
    let Some(text) = &found.storage_version else { return Ok(()) };
    if text.parse::<Version>().is_ok_and(|version| version <= Version::NEWEST) {
        return Ok(());
    }
    Err(Error::TooNew { path: path.to_path_buf(), version: text.clone(), known: Version::NEWEST })
}

/// Links or copies etcd's file to `db.bbolt`, with a number if an older file has that name.
fn keep(path: &Path) -> Result<PathBuf, Error> {
    let inode = |path: &Path| path.metadata().map(|metadata| metadata.ino());
    let own = inode(path).map_err(Error::io("inspect", path))?;
    let mut number = 1;
    loop {
        let suffix = if number == 1 { ".bbolt".to_owned() } else { format!(".bbolt.{number}") };
        let kept = with_suffix(path, &suffix);
        match std::fs::hard_link(path, &kept) {
            Ok(()) => return Ok(kept),
            // Created by an earlier start, which then crashed.
            Err(_) if inode(&kept).is_ok_and(|inode| inode == own) => return Ok(kept),
            Err(_) if kept.symlink_metadata().is_ok() => number += 1,
            Err(error) => {
                tracing::info!(%error, "cannot link the etcd database; copying it instead");
                return copy(path, &kept).map_err(Error::io("copy", path)).map(|()| kept);
            }
        }
    }
}

/// The copy gets its name only when it is complete and durable.
fn copy(from: &Path, to: &Path) -> io::Result<()> {
    let temporary = with_suffix(from, COPY_SUFFIX);
    // `fs::copy` would set the mode, which file systems without hard links often refuse.
    let mut options = File::options();
    let mut file = options.write(true).create(true).truncate(true).mode(0o600).open(&temporary)?;
    io::copy(&mut File::open(from)?, &mut file)?;
    file.sync_all()?;
    std::fs::rename(&temporary, to)
}

/// etcd's file of the last conversion, unless the operator has deleted it.
pub(crate) fn newest_kept(layout: &Layout) -> Option<PathBuf> {
    let files = layout.snap_dir().read_dir().ok()?.flatten();
    let kept = files.filter(|file| file.file_name().to_string_lossy().starts_with("db.bbolt"));
    kept.max_by_key(|file| file.metadata().and_then(|it| it.modified()).ok()).map(|it| it.path())
}

pub(crate) fn sync_dir(dir: &Path) -> Result<(), Error> {
    RealFs.sync_dir(dir).map_err(Error::io("sync", dir))
}

pub(crate) fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    PathBuf::from(name)
}
