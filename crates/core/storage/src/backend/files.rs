//! Database files: temporary names, and durable renames.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use super::Error;
use crate::data_dir;
use crate::fs::{Fs, RealFs, disk_full};

/// `db.tmp.<why>.<number>`: etcd removes files with such names at its start, too.
///
/// Each name is used only once per process: heed identifies an environment by the path that it was opened with, also
/// after the file was renamed, and the environment may exist as long as a reader uses it.
pub(super) fn copy_path(path: &Path, why: &str) -> PathBuf {
    static NUMBER: AtomicU64 = AtomicU64::new(0);
    let number = NUMBER.fetch_add(1, Ordering::Relaxed);
    with_suffix(path, &format!(".tmp.{why}.{number}"))
}

/// Removes incomplete copies beside a database file that is not in use.
pub(super) fn remove_copies(path: &Path) -> Result<(), Error> {
    let Some(name) = path.file_name() else { return Ok(()) };
    let mut prefix = name.to_owned();
    prefix.push(".tmp.");
    let dir = dir_of(path);
    let failed = |source| io_error("read", dir, source);
    for entry in std::fs::read_dir(dir).map_err(failed)? {
        let name = entry.map_err(failed)?.file_name();
        let is_copy = name.as_encoded_bytes().starts_with(prefix.as_encoded_bytes());
        if is_copy && !dir.join(&name).is_dir() {
            remove(&dir.join(name))?;
        }
    }
    Ok(())
}

/// Renames a database file, which may be open. An existing file with the new name is replaced. The caller makes the name
/// durable by [`sync_dir_of`].
pub(super) fn rename_database(from: &Path, to: &Path) -> Result<(), Error> {
    std::fs::rename(from, to).map_err(|source| io_error("rename", from, source))?;
    // LMDB needs the name of a lock file only to open it: a stale one does no harm.
    let _ = std::fs::rename(lock_file(from), lock_file(to));
    Ok(())
}

/// Removes a database file that is not in use, if there is one.
pub(super) fn remove_database(path: &Path) -> Result<(), Error> {
    remove(path)?;
    remove_lock_file(path)
}

/// Removes LMDB's lock file of a database that is not in use.
pub(super) fn remove_lock_file(path: &Path) -> Result<(), Error> {
    remove(&lock_file(path))
}

pub(super) fn lock_file(path: &Path) -> PathBuf {
    with_suffix(path, "-lock")
}

fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    PathBuf::from(name)
}

fn remove(path: &Path) -> Result<(), Error> {
    match std::fs::remove_file(path) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            Err(io_error("remove", path, error))
        }
        _ => Ok(()),
    }
}

pub(super) fn sync_dir_of(path: &Path) -> Result<(), Error> {
    let dir = dir_of(path);
    RealFs.sync_dir(dir).map_err(|source| io_error("sync", dir, source))
}

pub(super) fn dir_of(path: &Path) -> &Path {
    path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or_else(|| Path::new("."))
}

pub(super) fn open_or_create(path: &Path) -> std::io::Result<File> {
    use std::os::unix::fs::OpenOptionsExt;
    File::options().read(true).write(true).create(true).truncate(false).mode(0o600).open(path)
}

pub(super) fn io_error(operation: &'static str, path: &Path, source: std::io::Error) -> Error {
    Error::Io { operation, path: path.to_path_buf(), source }
}

pub(super) fn database_error(operation: &'static str, path: &Path, source: heed::Error) -> Error {
    Error::Database { operation, path: path.to_path_buf(), source }
}

/// The error of a write transaction. Call it on the same thread, before any other system call can fail.
///
/// LMDB reports a short write, which means a full disk or the file size limit, as `EIO`. `errno` distinguishes it from a real I/O error:
/// a short write does not set it. The free space cannot, since it may have changed after the write.
pub(super) fn write_error(path: &Path, source: heed::Error) -> Error {
    let is_eio = |error: &std::io::Error| error.raw_os_error() == Some(libc::EIO);
    let is_short_write = matches!(&source, heed::Error::Io(error) if is_eio(error))
        && !is_eio(&std::io::Error::last_os_error());
    database_error("write", path, if is_short_write { disk_full().into() } else { source })
}

pub(super) fn inspect_error(path: &Path, error: data_dir::Error) -> Error {
    match error {
        data_dir::Error::Io { operation, path, source } => Error::Io { operation, path, source },
        error @ (data_dir::Error::Locked { .. } | data_dir::Error::Unfinished { .. }) => {
            io_error("inspect", path, std::io::Error::other(error))
        }
    }
}
