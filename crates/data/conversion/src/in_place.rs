//! An export that replaces the member's own files, and is safe to interrupt.
//!
//! ```text
//! 1  snap/export/, wal/export/   etcd's files are staged, each on its final file system
//! 2  snap/export/ready           the staged database is renamed: the commit point
//! 3  wal/*.wal, snap/*.snap      in each directory the old files are removed, `export/cleared`
//!                                records that, and the staged files are moved up
//! 4  snap/db                     replaced by snap/export/ready
//! ```
//!
//! Before step 2 the member's files are unchanged, and each operation of the later steps has been
//! tried. After it, the next export or start of retcd completes steps 3 and 4. etcd cannot start
//! before step 4, since it cannot open the database.

use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::path::{Path, PathBuf};

use retcd_storage::data_dir::{DataDir, Layout, check_removable};
use retcd_storage::encryption::Keys;
use retcd_storage::fs::{Access, Fs, RealFs};
use retcd_storage::wal;

use crate::adopt::sync_dir;
use crate::export::{Export, Exported, Target};
use crate::{BboltFile, Error, buckets, origin};

const STAGING: &str = "export";
/// In a staging directory: the segments or snapshots in its parent are no longer the old ones.
const CLEARED: &str = "cleared";
/// The endings of the files that an export replaces.
const REPLACED: [&str; 7] =
    [".wal", ".newest", ".tmp", ".snap", ".snap.lmdb", ".snap.part", "-lock"];

/// Called before each change of a directory. Tests simulate a crash with an error.
pub(crate) type Checkpoint<'a> = &'a mut dyn FnMut() -> Result<(), Error>;

/// Converts a data directory to etcd's format. The new files get the old database's owner and group access.
///
/// # Errors
/// As [`export`](crate::export()).
pub fn export_in_place(dir: &DataDir, target: Target, keys: &Keys) -> Result<Exported, Error> {
    export_in_steps(dir, target, keys, &mut || Ok(()))
}

pub(crate) fn export_in_steps(
    dir: &DataDir,
    target: Target,
    keys: &Keys,
    checkpoint: Checkpoint<'_>,
) -> Result<Exported, Error> {
    let layout = dir.layout();
    finish_export(dir)?;
    let export = Export::prepare(layout, target, &layout.snap_dir(), keys)?;
    check_log_is_own(layout, &export)?;
    let staged = stage(layout, &export).and_then(|it| try_replacement(layout).map(|()| it));
    let database = staged.inspect_err(|_| {
        // The first error is returned.
        let _ = remove_staging(layout);
    })?;
    let exported = export.into_summary();
    checkpoint()?;
    rename(&database, &ready(layout))?;
    replace(layout, checkpoint)?;
    checkpoint()?;
    remove_staging(layout)?;
    Ok(exported)
}

/// Completes an interrupted export that had reached its commit point, or discards one that had not.
///
/// # Errors
/// The export had another WAL directory; I/O.
pub fn finish_export(dir: &DataDir) -> Result<(), Error> {
    let layout = dir.layout();
    if is_interrupted(layout) {
        replace(layout, &mut || Ok(()))?;
    }
    remove_staging(layout)
}

/// Whether an export has reached its commit point, and has not ended.
pub fn is_interrupted(layout: &Layout) -> bool {
    ready(layout).exists()
}

fn ready(layout: &Layout) -> PathBuf {
    layout.snap_dir().join(STAGING).join("ready")
}

/// A mistaken `--wal-dir` would destroy another member's log.
fn check_log_is_own(layout: &Layout, export: &Export) -> Result<(), Error> {
    let (dir, default) = (layout.wal_dir(), Layout::new(layout.data_dir(), None).wal_dir());
    let has_two =
        wal::exists(&RealFs, &default) && default.canonicalize().ok() != dir.canonicalize().ok();
    let newest = wal::newest_segment(&RealFs, &dir).map_or_default(|it| it.path(&dir));
    let lock = RealFs.open(&newest, Access::Write).and_then(|file| file.try_lock());
    let reason = if has_two {
        "the data directory has another one"
    } else if !lock.map_err(Error::io("lock", &newest))? {
        "a running member uses it"
    } else if !export.has_log_of_member() {
        "its member is not in the database's cluster"
    } else {
        return Ok(());
    };
    Err(Error::ForeignLog { dir, reason })
}

/// Writes etcd's files durably, and reads the database back. Returns the path of the database.
fn stage(layout: &Layout, export: &Export) -> Result<PathBuf, Error> {
    let metadata = |path: &Path| path.metadata().map_err(Error::io("inspect", path));
    let old = metadata(&layout.backend_path())?;
    let set_owner = |path: &Path| {
        let new = metadata(path)?;
        // The member may have its access through the group.
        let group = old.mode() & 0o060;
        if new.uid() != old.uid() || group != 0 && new.gid() != old.gid() {
            let result = chown(path, Some(old.uid()), Some(old.gid()));
            // The owner need not be in the group.
            if new.uid() != old.uid() {
                result.map_err(Error::io("set the owner of", path))?;
            }
        }
        let group = if metadata(path)?.gid() == old.gid() { group } else { 0 };
        let mode = new.mode() | group | if new.is_dir() && group != 0 { 0o010 } else { 0 };
        if mode != new.mode() {
            std::fs::set_permissions(path, PermissionsExt::from_mode(mode))
                .map_err(Error::io("set the mode of", path))?;
        }
        std::fs::File::open(path).and_then(|it| it.sync_all()).map_err(Error::io("sync", path))
    };
    let parents = [layout.snap_dir(), layout.wal_dir()];
    let dirs = parents.each_ref().map(|parent| parent.join(STAGING));
    // The member must own these before they have files, to clean up after an export by root.
    for (parent, dir) in parents.iter().zip(&dirs) {
        RealFs.create_dir_all(dir).map_err(Error::io("create", dir))?;
        set_owner(dir)?;
        remove_if_present(&dir.join(CLEARED))?;
        sync_dir(parent)?;
    }
    let database = export.write(&dirs[0], &dirs[1])?;
    buckets::verify(&BboltFile::open(&database)?)?;
    for dir in &dirs {
        files(dir, &[""])?.iter().try_for_each(|path| set_owner(path))?;
        sync_dir(dir)?;
    }
    Ok(database)
}

/// Tries each kind of operation of [`replace`] where it will happen, without changing the member.
fn try_replacement(layout: &Layout) -> Result<(), Error> {
    for dir in [layout.wal_dir(), layout.snap_dir()] {
        let (staged, moved) = (dir.join(STAGING).join("trial"), dir.join("export.tmp"));
        // The second rename replaces a file.
        let tried = (0..2).try_for_each(|_| create(&staged).and_then(|()| rename(&staged, &moved)));
        let removed = remove_if_present(&moved);
        tried.and(removed)?;
        sync_dir(&dir)?;
        files(&dir, &REPLACED)?.iter().try_for_each(|old| check_removable(old))?;
    }
    check_removable(&origin::path(layout))?;
    check_removable(&layout.backend_path())?;
    sync_dir(&layout.member_dir())
}

fn replace(layout: &Layout, checkpoint: Checkpoint<'_>) -> Result<(), Error> {
    let staged_log = layout.wal_dir().join(STAGING);
    if !wal::exists(&RealFs, &staged_log) && !staged_log.join(CLEARED).exists() {
        return Err(Error::InterruptedExport { dir: layout.data_dir().to_owned() });
    }
    sync_dir(&layout.snap_dir().join(STAGING))?;
    for dir in [layout.wal_dir(), layout.snap_dir()] {
        let staging = dir.join(STAGING);
        if !staging.join(CLEARED).exists() {
            for old in files(&dir, &REPLACED)? {
                checkpoint()?;
                remove_if_present(&old)?;
            }
            sync_dir(&dir)?;
            checkpoint()?;
            create(&staging.join(CLEARED))?;
        }
        sync_dir(&staging)?;
        for staged in files(&staging, &[".wal", ".snap"])? {
            checkpoint()?;
            rename(&staged, &dir.join(staged.file_name().unwrap_or_default()))?;
        }
        sync_dir(&dir)?;
    }
    remove_if_present(&origin::path(layout))?;
    sync_dir(&layout.member_dir())?;
    checkpoint()?;
    rename(&ready(layout), &layout.backend_path())?;
    sync_dir(&layout.snap_dir())?;
    sync_dir(&layout.snap_dir().join(STAGING))
}

/// The staged log is removed only together with a staged database, which shows whose it is.
fn remove_staging(layout: &Layout) -> Result<(), Error> {
    let dirs = [layout.wal_dir().join(STAGING), layout.snap_dir().join(STAGING)];
    for dir in dirs.iter().filter(|dir| dirs[1].is_dir() && dir.is_dir()) {
        // An empty directory may still belong to root, and cannot be listed then.
        if std::fs::remove_dir(dir).is_ok() {
            continue;
        }
        // Files that no export has written belong to the operator.
        let own = ["/db", "/ready", "/trial", "/cleared"];
        files(dir, &[&own[..], &REPLACED].concat())?
            .iter()
            .try_for_each(|it| remove_if_present(it))?;
        let _ = std::fs::remove_dir(dir);
    }
    Ok(())
}

fn create(path: &Path) -> Result<(), Error> {
    RealFs.open(path, Access::Replace).map(drop).map_err(Error::io("create", path))
}

fn rename(from: &Path, to: &Path) -> Result<(), Error> {
    std::fs::rename(from, to).map_err(Error::io("rename", from))
}

fn remove_if_present(path: &Path) -> Result<(), Error> {
    if path.exists() {
        std::fs::remove_file(path).map_err(Error::io("remove", path))
    } else {
        Ok(())
    }
}

/// The files in `dir` whose names have one of these endings.
fn files(dir: &Path, endings: &[&str]) -> Result<Vec<PathBuf>, Error> {
    let list = || dir.read_dir()?.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>();
    let mut paths = list().map_err(Error::io("list", dir))?;
    paths.retain(|path| {
        path.is_file() && endings.iter().any(|it| path.to_string_lossy().ends_with(it))
    });
    Ok(paths)
}
