//! [`Scratch`]: the directories of a trial start.
//!
//! They are hidden directories inside the member's `snap` and WAL directories, so they are on the
//! same volumes and need the same permissions. etcd and retcd ignore them. Each is locked, so that
//! the next check can tell and remove one that SIGKILL has left.

use std::fs::{File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};

use retcd_command_line::termination::{Cleanup, clean_up_on_signal};
use retcd_storage::data_dir::Layout;
use retcd_storage::fs::{Fs, RealFs};
use retcd_storage::new_data_dir::SCRATCH_PREFIX;

use crate::existing_ancestor;

/// A trial needs about a third of this. It must not take the last space of a running etcd.
const FREE_BYTES_MIN: u64 = 32 << 20;
/// The trial continues while a signal is handled, and may add files.
const REMOVAL_ATTEMPTS: usize = 100;

/// Why a volume has no scratch directory.
pub(crate) enum Unusable {
    NoSpace(PathBuf),
    Io(PathBuf, io::Error),
}

pub(crate) struct Scratch {
    pub(crate) layout: Layout,
    /// The member's own paths.
    original: Layout,
    _dirs: [LockedDir; 2],
}

impl Scratch {
    /// Creates the directories on the volumes of `original`.
    pub(crate) fn beside(original: &Layout) -> Result<Self, Unusable> {
        let [snap_dir, wal_dir] = [original.snap_dir(), original.wal_dir()];
        Self::create(original, existing_ancestor(&snap_dir), existing_ancestor(&wal_dir))
    }

    /// Creates the directories among the temporary files.
    pub(crate) fn elsewhere(original: &Layout) -> Option<Self> {
        let dirs = [std::env::temp_dir(), PathBuf::from("/dev/shm")];
        for dir in &dirs {
            remove_abandoned(dir);
        }
        dirs.iter().find_map(|dir| Self::create(original, dir, dir).ok())
    }

    fn create(original: &Layout, for_data: &Path, for_log: &Path) -> Result<Self, Unusable> {
        let create = |parent: &Path| {
            if RealFs.free_bytes(parent).is_ok_and(|free| free < FREE_BYTES_MIN) {
                return Err(Unusable::NoSpace(parent.to_owned()));
            }
            LockedDir::create(parent).map_err(|error| Unusable::Io(parent.to_owned(), error))
        };
        let dirs = [create(for_data)?, create(for_log)?];
        let layout = Layout::new(dirs[0].path.join("data"), Some(dirs[1].path.join("wal")));
        Ok(Scratch { layout, original: original.clone(), _dirs: dirs })
    }

    /// Replaces the paths of the scratch directories in a message by the member's own.
    pub(crate) fn with_original_paths(&self, message: &str) -> String {
        let (own, original) = (&self.layout, &self.original);
        let pairs = [
            (own.wal_dir(), original.wal_dir()),
            (own.member_dir(), original.member_dir()),
            (own.data_dir().to_owned(), original.data_dir().to_owned()),
        ];
        pairs.iter().fold(message.to_owned(), |message, (own, original)| {
            message.replace(&*own.to_string_lossy(), &original.to_string_lossy())
        })
    }
}

/// A directory that is removed when this is dropped, or when a signal ends the process.
struct LockedDir {
    path: PathBuf,
    _lock: File,
    _on_signal: Cleanup,
}

impl LockedDir {
    fn create(parent: &Path) -> io::Result<Self> {
        let parent = parent.canonicalize()?;
        loop {
            let path = parent.join(format!("{SCRATCH_PREFIX}{}", retcd_tokens::random_letters()));
            let copy = path.clone();
            let on_signal = clean_up_on_signal(move || remove(&copy))?;
            keeping_time(&parent, || RealFs.create_dir_all(&path))?;
            // Another check may take the directory for an abandoned one before it is locked.
            match File::open(&path) {
                Ok(lock) => {
                    // Without locks, the trial fails as a start does.
                    let is_taken = matches!(lock.try_lock(), Err(TryLockError::WouldBlock));
                    if !is_taken && path.exists() {
                        return Ok(LockedDir { path, _lock: lock, _on_signal: on_signal });
                    }
                }
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => {
                    remove(&path);
                    return Err(error);
                }
            }
        }
    }
}

impl Drop for LockedDir {
    fn drop(&mut self) {
        remove(&self.path);
    }
}

/// Removes the directories that a killed check has left beside a member's files.
pub(crate) fn remove_leftovers(layout: &Layout) {
    for dir in [layout.snap_dir(), layout.wal_dir()] {
        remove_abandoned(existing_ancestor(&dir));
    }
}

fn remove_abandoned(parent: &Path) {
    for entry in parent.read_dir().into_iter().flatten().flatten() {
        if entry.file_name().to_string_lossy().starts_with(SCRATCH_PREFIX)
            && entry.file_type().is_ok_and(|kind| kind.is_dir())
            && let Ok(dir) = File::open(entry.path())
            && dir.try_lock().is_ok()
        {
            remove(&entry.path());
        }
    }
}

/// What cannot be removed is left to the next check.
fn remove(dir: &Path) {
    for _ in (0..REMOVAL_ATTEMPTS).take_while(|_| dir.exists()) {
        let _ = keeping_time(dir.parent().unwrap_or(dir), || std::fs::remove_dir_all(dir));
    }
}

/// Changes a directory, and resets its modification time if this user may.
fn keeping_time(dir: &Path, change: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
    let before = dir.metadata()?.modified()?;
    change()?;
    let _ = File::open(dir).and_then(|dir| dir.set_modified(before));
    Ok(())
}
