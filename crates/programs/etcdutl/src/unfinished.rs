//! Directories of an unfinished command. They are removed if it fails or a signal ends it.

use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use retcd_command_line::termination::{Cleanup, clean_up_on_signal};
use retcd_command_line::{Failure, Invocation};
use retcd_storage::data_dir::{self, Layout};
use retcd_storage::new_data_dir::{Error, NewDataDir};
use tempfile::TempDir;

use crate::file::wait_for_lock;

/// The command continues during the removal, and may add files.
const REMOVAL_ATTEMPTS: usize = 100;
const SCRATCH_PREFIX: &str = "etcdutl-verify-";

/// The files of a new member.
pub(crate) struct NewMember {
    /// Dropped first, so that no signal handler runs once the lock is released.
    on_signal: Cleanup,
    dir: NewDataDir,
}

impl NewMember {
    /// `flag` names the data directory in errors.
    pub(crate) fn begin(to: &Layout, flag: &str, invocation: &Invocation) -> Result<Self, Failure> {
        let in_use = format!("timeout: {} is in use by another process", to.data_dir().display());
        let dir = wait_for_lock(invocation, &in_use, || match NewDataDir::begin(to.clone()) {
            Ok(dir) => Ok(Some(dir)),
            Err(Error::DataDir(data_dir::Error::Locked { .. })) => Ok(None),
            Err(error @ Error::NotEmpty { .. }) => Err(Failure::error(&format!("{flag} {error}"))),
            Err(error) => Err(Failure::error(&error)),
        })?;
        Ok(NewMember { on_signal: remove_on_signal(dir.unfinished().to_vec())?, dir })
    }

    pub(crate) fn staging(&self) -> &Layout {
        self.dir.staging()
    }

    pub(crate) fn commit(self) -> Result<(), Failure> {
        // Otherwise a directory could be renamed in the middle of its removal.
        drop(self.on_signal);
        self.dir.commit().map_err(|error| {
            Failure::error(&format!("cannot complete the new data directory: {error}"))
        })
    }
}

/// A directory in `$TMPDIR`. It is locked, so that the next command can tell and remove one that
/// SIGKILL has left.
pub(crate) struct Scratch {
    _on_signal: Cleanup,
    dir: TempDir,
    _lock: File,
}

impl Scratch {
    pub(crate) fn make() -> Result<Self, Failure> {
        let failed = |error| Failure::error(&format!("$TMPDIR: {error}"));
        let private = std::os::unix::fs::PermissionsExt::from_mode(0o700);
        let dir = tempfile::Builder::new().prefix(SCRATCH_PREFIX).permissions(private).tempdir();
        let dir = dir.map_err(failed)?;
        let on_signal = remove_on_signal(vec![dir.path().to_owned()])?;
        let lock = File::open(dir.path()).map_err(failed)?;
        // Without locks, no directory can be locked for its removal either.
        let _ = lock.lock();
        remove_abandoned(lock.metadata().map_err(failed)?.uid());
        Ok(Scratch { _on_signal: on_signal, dir, _lock: lock })
    }

    pub(crate) fn database(&self) -> PathBuf {
        self.dir.path().join("db")
    }
}

fn remove_abandoned(owner: u32) {
    for entry in std::env::temp_dir().read_dir().into_iter().flatten().flatten() {
        let is_scratch = entry.file_name().to_string_lossy().starts_with(SCRATCH_PREFIX)
            && entry.metadata().is_ok_and(|it| it.is_dir() && it.uid() == owner);
        // A command locks its directory before it creates the database.
        if is_scratch && entry.path().join("db").exists() && is_unlocked(&entry.path()) {
            let _ = std::fs::remove_dir_all(entry.path());
        }
    }
}

fn is_unlocked(dir: &Path) -> bool {
    File::open(dir).is_ok_and(|dir| dir.try_lock().is_ok())
}

/// Covers `dirs` until the result is dropped.
fn remove_on_signal(dirs: Vec<PathBuf>) -> Result<Cleanup, Failure> {
    let remove = move || {
        for _ in 0..REMOVAL_ATTEMPTS {
            let Some(dir) = dirs.iter().find(|dir| dir.exists()) else { return };
            let _ = std::fs::remove_dir_all(dir);
        }
    };
    clean_up_on_signal(remove).map_err(|error| Failure::error(&format!("signal: {error}")))
}
