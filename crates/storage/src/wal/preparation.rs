//! Preparation of the next segment: a thread fills it with zeros before it is needed.
//!
//! So a sync writes only data, and a full disk is noticed before the current segment is full. A small disk gets a smaller
//! segment, which suffices to release the previous segment. If even that does not fit, the thread keeps retrying, and
//! [`Shortage`] makes the member accept only writes that free space.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};

use super::error::{Error, Operation};
use super::segment;
use crate::fs::{self, Access, File, Fs};

/// Bytes of zeros written per sync. Kept small, since a sync of the log may have to wait for such a sync.
const BYTES_PER_SYNC: u64 = 4 << 20;
/// On a small disk the segment size is halved at most this many times.
const HALVINGS_MAX: u32 = 4;
/// The retry interval while the disk is full.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Whether the disk is too full for the next segment of a log. Clones share the flag.
#[derive(Debug, Clone, Default)]
pub struct Shortage(Arc<AtomicBool>);

impl Shortage {
    pub fn is_on(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }

    /// Logs only changes.
    fn set(&self, error: Option<&Error>) {
        let was_on = self.0.swap(error.is_some(), Ordering::Relaxed);
        match error {
            Some(error) if !was_on => {
                tracing::warn!(%error, "no room for the next segment of the log, refusing writes that need more");
            }
            None if was_on => tracing::info!("the log has room again"),
            _ => {}
        }
    }
}

/// The state of the next segment.
#[derive(Debug)]
enum State {
    Working,
    /// The disk is full, and the thread keeps retrying.
    DiskFull,
    Ready(Box<dyn File>),
    Failed(Error),
    Taken,
}

#[derive(Debug)]
struct Shared {
    state: Mutex<State>,
    /// Signalled when the state or `is_cancelled` changes.
    changed: Condvar,
    is_cancelled: AtomicBool,
}

/// The handle of the preparing thread. Dropping it stops the thread, and removes the file unless it was taken.
#[derive(Debug)]
pub(super) struct Preparation {
    fs: Arc<dyn Fs>,
    path: PathBuf,
    shared: Arc<Shared>,
    thread: Option<JoinHandle<()>>,
}

impl Preparation {
    /// `None` when no thread can be started; then the segment is prepared when it is needed.
    pub(super) fn start(
        fs: &Arc<dyn Fs>,
        path: PathBuf,
        size_bytes: u64,
        shortage: Shortage,
    ) -> Option<Self> {
        let shared = Arc::new(Shared {
            state: Mutex::new(State::Working),
            changed: Condvar::new(),
            is_cancelled: AtomicBool::new(false),
        });
        let thread = std::thread::Builder::new()
            .name("wal-prepare".to_owned())
            .spawn({
                let (fs, path, shared) = (Arc::clone(fs), path.clone(), Arc::clone(&shared));
                move || run(fs.as_ref(), &path, size_bytes, &shared, &shortage)
            })
            .ok()?;
        Some(Preparation { fs: Arc::clone(fs), path, shared, thread: Some(thread) })
    }

    /// Whether [`take`](Self::take) would wait.
    pub(super) fn is_working(&self) -> bool {
        matches!(*self.shared.state.lock(), State::Working)
    }

    /// Takes the file when it is complete. `None`: the disk is still full.
    pub(super) fn take(&mut self) -> Result<Option<Box<dyn File>>, Error> {
        let mut state = self.shared.state.lock();
        while matches!(*state, State::Working) {
            let is_over = self.thread.as_ref().is_none_or(JoinHandle::is_finished);
            assert!(!is_over, "the thread that prepares the next segment has panicked");
            self.shared.changed.wait_for(&mut state, RETRY_INTERVAL);
        }
        match std::mem::replace(&mut *state, State::Taken) {
            State::Ready(file) => Ok(Some(file)),
            State::Failed(error) => Err(error),
            State::Working | State::DiskFull | State::Taken => {
                *state = State::DiskFull;
                Ok(None)
            }
        }
    }
}

impl Drop for Preparation {
    fn drop(&mut self) {
        {
            let _state = self.shared.state.lock();
            self.shared.is_cancelled.store(true, Ordering::Relaxed);
            self.shared.changed.notify_all();
        }
        let is_over = self.thread.take().is_none_or(|thread| thread.join().is_ok());
        if is_over && matches!(*self.shared.state.lock(), State::Ready(_)) {
            // If this fails, the file is removed at the next start.
            let _ = self.fs.remove(&self.path);
        }
    }
}

fn run(fs: &dyn Fs, path: &Path, size_bytes: u64, shared: &Shared, shortage: &Shortage) {
    loop {
        let result = prepare(fs, path, size_bytes, &shared.is_cancelled, shortage);
        let mut state = shared.state.lock();
        *state = match result {
            Ok(Some(file)) => State::Ready(file),
            Ok(None) => State::DiskFull,
            Err(error) => State::Failed(error),
        };
        shared.changed.notify_all();
        if !matches!(*state, State::DiskFull) {
            return;
        }
        if !shared.is_cancelled.load(Ordering::Relaxed) {
            shared.changed.wait_for(&mut state, RETRY_INTERVAL);
        }
        if shared.is_cancelled.load(Ordering::Relaxed) {
            return;
        }
    }
}

/// Creates the file of a segment. `None`: the disk is full, and no file was created.
pub(super) fn prepare(
    fs: &dyn Fs,
    path: &Path,
    size_bytes: u64,
    is_cancelled: &AtomicBool,
    shortage: &Shortage,
) -> Result<Option<Box<dyn File>>, Error> {
    match create(fs, path, size_bytes, is_cancelled) {
        Ok(file) => {
            shortage.set(None);
            Ok(Some(file))
        }
        Err(error) if error.is_shortage() => {
            // The partial file wastes space. If the removal fails, the next attempt replaces it.
            let _ = fs.remove(path);
            let is_disk_full =
                !matches!(&error, Error::Io { source, .. } if fs::lacks_descriptors(source));
            shortage.set(Some(&error).filter(|_| is_disk_full));
            Ok(None)
        }
        Err(error) => Err(error),
    }
}

/// Halves `full_bytes` until the segment leaves half of the free space for the database. `None` if even the smallest size does not.
pub(super) fn fitting(full_bytes: u64, free_bytes: u64) -> Option<u64> {
    (0..=HALVINGS_MAX).map(|halvings| full_bytes >> halvings).find(|size| free_bytes / 2 >= *size)
}

/// Creates a locked file that is filled with zeros, durably. It has `size_bytes`, or fewer if the disk is small.
pub(super) fn create(
    fs: &dyn Fs,
    path: &Path,
    size_bytes: u64,
    is_cancelled: &AtomicBool,
) -> Result<Box<dyn File>, Error> {
    let failed = |offset| move |error| Error::io(Operation::Write, path, offset, error);
    // Check the free space first: a failed attempt would briefly fill the disk for other writers.
    let free = path.parent().map_or(Ok(u64::MAX), |dir| fs.free_bytes(dir)).map_err(failed(0))?;
    let size_bytes = fitting(size_bytes, free).ok_or_else(|| failed(0)(fs::disk_full()))?;
    let file = segment::open_locked(fs, path, Access::Replace)?;
    let mut offset = 0;
    while offset < size_bytes && !is_cancelled.load(Ordering::Relaxed) {
        let end = (offset + BYTES_PER_SYNC).min(size_bytes);
        fs::write_zeros(file.as_ref(), offset, end).map_err(failed(offset))?;
        file.sync().map_err(|error| Error::io(Operation::Sync, path, offset, error))?;
        offset = end;
    }
    Ok(file)
}
