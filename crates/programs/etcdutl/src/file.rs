//! Opens database files and data directories, and waits for the lock of a server that uses them.
//!
//! etcd locks its database file, our server locks its data directory. Commands wait for that lock for at most
//! `--timeout`.

use std::ffi::OsStr;
use std::fs::{File, TryLockError};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use retcd_command_line::{Failure, Invocation};
use retcd_conversion::open_stored;
use retcd_go_format::os_error;
use retcd_state_machine::backend::Backend;
use retcd_storage::data_dir::{self, DataDir, Layout, is_bbolt, is_lmdb};
use retcd_storage::encryption::Keys;

/// The time between two attempts to take a lock.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

const TIMEOUT: &str = "timeout";

pub(crate) fn path_of(argument: &[u8]) -> PathBuf {
    PathBuf::from(OsStr::from_bytes(argument))
}

/// Fails with etcd's message when there is no such file.
pub(crate) fn require_exists(path: &Path) -> Result<(), Failure> {
    let found = path.metadata();
    found
        .map(drop)
        .map_err(|error| Failure::error(&format!("stat {}: {}", path.display(), os_error(&error))))
}

/// A database file opened for reading, with its lock.
pub(crate) struct LockedDatabase {
    pub(crate) backend: Arc<dyn Backend>,
    _lock: Lock,
}

/// Prevents servers from opening the database until it is dropped.
/// An LMDB file outside of a data directory needs neither: opening it locks the file itself.
pub(crate) type Lock = (Option<File>, Option<DataDir>);

impl LockedDatabase {
    pub(crate) fn open(path: &Path, invocation: &Invocation, keys: &Keys) -> Result<Self, Failure> {
        let lock = lock(path, invocation)?;
        let backend = open_stored(path, keys).map_err(|error| Failure::error(&error))?;
        let backend = backend.ok_or_else(|| Failure::error(&"invalid database"))?;
        Ok(LockedDatabase { backend, _lock: lock })
    }
}

/// Locks a database file: the file itself if it is etcd's, its data directory if it is ours.
pub(crate) fn lock(path: &Path, invocation: &Invocation) -> Result<Lock, Failure> {
    if is_bbolt(path).map_err(|error| Failure::error(&error))? {
        return Ok((Some(lock_file(path, invocation, TIMEOUT, File::try_lock_shared)?), None));
    }
    let dir = data_dir_of(path).map(|dir| lock_dir(&Layout::new(dir, None), invocation));
    Ok((None, dir.transpose()?))
}

/// Locks the data directory around an LMDB file, without waiting. Members of older releases do not
/// lock the file itself.
pub(crate) fn lock_if_converted(path: &Path) -> Result<Option<DataDir>, String> {
    let dir = data_dir_of(path).filter(|_| is_lmdb(path).unwrap_or(false));
    let locked = dir.map(|dir| DataDir::open_existing(Layout::new(dir, None))).transpose();
    locked.map_err(|error| match error {
        data_dir::Error::Locked { .. } => format!(
            "{} is already converted, and in use: stop its member, or check a snapshot",
            path.display()
        ),
        data_dir::Error::Io { .. } | data_dir::Error::Unfinished { .. } => error.to_string(),
    })
}

/// Locks etcd's own database file as etcd does, to write it.
pub(crate) fn lock_to_write(path: &Path, invocation: &Invocation) -> Result<File, Failure> {
    lock_file(path, invocation, TIMEOUT, File::try_lock)
}

fn lock_file(
    path: &Path,
    invocation: &Invocation,
    on_timeout: &str,
    attempt: impl Fn(&File) -> Result<(), TryLockError>,
) -> Result<File, Failure> {
    let file = File::open(path).map_err(|error| Failure::error(&error))?;
    wait_for_lock(invocation, on_timeout, || match attempt(&file) {
        Ok(()) => Ok(Some(())),
        Err(TryLockError::WouldBlock) => Ok(None),
        Err(TryLockError::Error(error)) => Err(Failure::error(&error)),
    })?;
    Ok(file)
}

/// The data directory whose `member/snap/db` is this file.
fn data_dir_of(path: &Path) -> Option<PathBuf> {
    let path = path.canonicalize().ok()?;
    let dir = path.ancestors().nth(3)?;
    (Layout::new(dir, None).backend_path() == path).then(|| dir.to_owned())
}

/// Locks an existing data directory.
pub(crate) fn lock_dir(layout: &Layout, invocation: &Invocation) -> Result<DataDir, Failure> {
    wait_for_lock(invocation, TIMEOUT, || try_lock_dir(layout))
}

/// Locks the data directory of a member of either program. Unlike etcd's own commands, it says what has timed out.
pub(crate) fn lock_member(
    layout: &Layout,
    invocation: &Invocation,
) -> Result<(DataDir, Option<File>), Failure> {
    let dir = layout.data_dir().display();
    let timeout = format!("{TIMEOUT}: {dir} is in use; stop its member, and name it only once");
    let locked = wait_for_lock(invocation, &timeout, || try_lock_dir(layout))?;
    let path = layout.backend_path();
    refuse_diverged(&path)?;
    let is_etcds = is_bbolt(&path).map_err(|error| Failure::error(&error))?;
    let file = is_etcds.then(|| lock_file(&path, invocation, &timeout, File::try_lock_shared));
    Ok((locked, file.transpose()?))
}

/// Refuses to make a member or a cluster from a database that a majority has outvoted.
pub(crate) fn refuse_diverged(database: &Path) -> Result<(), Failure> {
    let mark = database.with_file_name(data_dir::DIVERGENCE_MARK);
    if !mark.exists() {
        return Ok(());
    }
    Err(Failure::error(&format!(
        "the data in {} differed from that of a majority of its cluster: use another member's, or \
         delete {} if you have found this data to be right",
        database.display(),
        mark.display()
    )))
}

fn try_lock_dir(layout: &Layout) -> Result<Option<DataDir>, Failure> {
    match DataDir::open_existing(layout.clone()) {
        Ok(dir) => Ok(Some(dir)),
        Err(data_dir::Error::Locked { .. }) => Ok(None),
        Err(error) => Err(Failure::error(&error)),
    }
}

/// Repeats `attempt` until it returns a lock, for at most `--timeout`; 0 means forever.
pub(crate) fn wait_for_lock<T>(
    invocation: &Invocation,
    on_timeout: &str,
    mut attempt: impl FnMut() -> Result<Option<T>, Failure>,
) -> Result<T, Failure> {
    let timeout = invocation.flags.duration("timeout");
    let start = Instant::now();
    loop {
        if let Some(lock) = attempt()? {
            return Ok(lock);
        }
        if !timeout.is_zero() && start.elapsed() >= timeout {
            return Err(Failure::error(&on_timeout));
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}
