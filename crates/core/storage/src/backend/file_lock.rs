//! [`FileLock`]: keeps a database file from being mapped by one process while another writes it.
//!
//! The lock of the data directory is not enough: a tool may reach the file through a link or a
//! mount, from which it cannot find that directory.

use std::fs::{File, TryLockError};
use std::path::Path;

use super::{Error, files};

/// A `flock`, which follows the file through renames.
#[derive(Debug)]
pub(super) struct FileLock(File);

impl FileLock {
    pub(super) fn shared(path: &Path) -> Result<Self, Error> {
        Self::take(path, File::open(path), File::try_lock_shared)
    }

    /// Creates the file if it is missing.
    pub(super) fn exclusive(path: &Path) -> Result<Self, Error> {
        Self::take(path, files::open_or_create(path), File::try_lock)
    }

    fn take(
        path: &Path,
        file: std::io::Result<File>,
        lock: fn(&File) -> Result<(), TryLockError>,
    ) -> Result<Self, Error> {
        let file = file.map_err(|source| files::io_error("open", path, source))?;
        match lock(&file) {
            Ok(()) => Ok(FileLock(file)),
            Err(TryLockError::WouldBlock) => Err(Error::InUse { path: path.to_owned() }),
            Err(TryLockError::Error(source)) => Err(files::io_error("lock", path, source)),
        }
    }
}

impl Drop for FileLock {
    fn drop(&mut self) {
        // Closing is not enough: a child process shares the lock until it executes its program.
        let _ = self.0.unlock();
    }
}
