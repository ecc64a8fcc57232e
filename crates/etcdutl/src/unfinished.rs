//! Directories of a command that has not finished. They are removed if a signal ends it.

use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use retcd_command_line::Failure;
use retcd_command_line::termination::{Cleanup, clean_up_on_signal};
use retcd_go_format::os_error;
use retcd_storage::data_dir::Layout;

/// The command continues during the removal, and may add files.
const REMOVAL_ATTEMPTS: usize = 100;

/// Covers `dirs` until the result is dropped.
pub(crate) fn remove_on_signal(dirs: Vec<PathBuf>) -> Result<Cleanup, Failure> {
    let remove = move || {
        for _ in 0..REMOVAL_ATTEMPTS {
            let Some(dir) = dirs.iter().find(|dir| dir.exists()) else { return };
            let _ = std::fs::remove_dir_all(dir);
        }
    };
    clean_up_on_signal(remove).map_err(|error| Failure::error(&format!("signal: {error}")))
}

/// Covers the files of a new member. The WAL goes first, since a member does not start without it.
pub(crate) fn new_member(layout: &Layout) -> Result<Cleanup, Failure> {
    let dirs = vec![layout.wal_dir(), layout.member_dir()];
    // Files that exist already belong to a member that has started meanwhile.
    remove_on_signal(if dirs.iter().any(|dir| dir.exists()) { Vec::new() } else { dirs })
}

/// A directory for intermediate databases, which is removed at the end. It is inside the new data
/// directory, which may be the only place with enough free space.
pub(crate) struct WorkDir {
    path: PathBuf,
    /// The data directory, if it was made for this one. It is removed, too, if nothing came of it.
    made: Option<PathBuf>,
    _on_signal: Cleanup,
}

impl WorkDir {
    fn path_in(data_dir: &Path) -> PathBuf {
        data_dir.join(".restoring")
    }

    pub(crate) fn make(data_dir: &Path) -> Result<Self, Failure> {
        let path = Self::path_in(data_dir);
        let made = (!data_dir.exists()).then(|| data_dir.to_path_buf());
        let on_signal = remove_on_signal(vec![path.clone()])?;
        let create = DirBuilder::new().recursive(true).mode(0o700).create(&path);
        create.map_err(|error| {
            Failure::error(&format!("create {}: {}", path.display(), os_error(&error)))
        })?;
        Ok(WorkDir { path, made, _on_signal: on_signal })
    }

    /// Removes what a killed command has left in a data directory.
    pub(crate) fn remove_left(data_dir: &Path) {
        let _ = std::fs::remove_dir_all(Self::path_in(data_dir));
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for WorkDir {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.path);
        if let Some(made) = &self.made {
            // Fails if something is in it.
            let _ = std::fs::remove_dir(made);
        }
    }
}
