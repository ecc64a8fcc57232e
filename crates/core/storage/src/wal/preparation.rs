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
const DIRECT_BYTES_PER_SYNC: usize = 2 << 20;
/// A paced fill writes at most 25 MB per second, a fifth of the throughput of a small network disk.
const PACED_BYTES_PER_SYNC: u64 = 256 << 10;
const PACED_PAUSE: Duration = Duration::from_millis(10);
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
                tracing::warn!(%error, "no free space for the next segment of the log, refusing writes that need more");
            }
            None if was_on => tracing::info!("the log has free space again"),
            _ => {}
        }
    }
}

/// How a segment is filled with zeros.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fill {
    /// Through the page cache, whose pages the log's buffered writes reuse.
    Cached,
    /// With direct I/O, for a log that bypasses the page cache.
    Direct,
    /// Likewise, and slowly, so that the log's syncs do not queue behind the zeros.
    Paced,
}

/// The parameters of a fill that is running.
#[derive(Debug)]
pub(super) struct Control {
    uses_direct_io: bool,
    is_paced: AtomicBool,
    is_cancelled: AtomicBool,
}

impl Control {
    pub(super) fn new(fill: Fill) -> Self {
        let is_paced = AtomicBool::new(fill == Fill::Paced);
        Control {
            uses_direct_io: fill != Fill::Cached,
            is_paced,
            is_cancelled: AtomicBool::new(false),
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
    control: Control,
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
        fill: Fill,
        shortage: Shortage,
    ) -> Option<Self> {
        let shared = Arc::new(Shared {
            state: Mutex::new(State::Working),
            changed: Condvar::new(),
            control: Control::new(fill),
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

    /// Ends the pauses of a paced fill.
    pub(super) fn hurry(&self) {
        self.shared.control.is_paced.store(false, Ordering::Relaxed);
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
            self.shared.control.is_cancelled.store(true, Ordering::Relaxed);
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
        let result = prepare(fs, path, size_bytes, &shared.control, shortage);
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
        if !shared.control.is_cancelled.load(Ordering::Relaxed) {
            shared.changed.wait_for(&mut state, RETRY_INTERVAL);
        }
        if shared.control.is_cancelled.load(Ordering::Relaxed) {
            return;
        }
    }
}

/// Creates the file of a segment. `None`: the disk is full, and no file was created.
pub(super) fn prepare(
    fs: &dyn Fs,
    path: &Path,
    size_bytes: u64,
    control: &Control,
    shortage: &Shortage,
) -> Result<Option<Box<dyn File>>, Error> {
    match create(fs, path, size_bytes, control) {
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
    control: &Control,
) -> Result<Box<dyn File>, Error> {
    let failed = |offset| move |error| Error::io(Operation::Write, path, offset, error);
    // Check the free space first: a failed attempt would briefly fill the disk for other writers.
    let free = path.parent().map_or(Ok(u64::MAX), |dir| fs.free_bytes(dir)).map_err(failed(0))?;
    let size_bytes = fitting(size_bytes, free).ok_or_else(|| failed(0)(fs::disk_full()))?;
    let file = segment::open_locked(fs, path, Access::Replace)?;
    let mut offset = 0;
    if control.uses_direct_io {
        offset = fill_directly(fs, path, file.as_ref(), size_bytes, control).map_err(failed(0))?;
    }
    while offset < size_bytes && !control.is_cancelled.load(Ordering::Relaxed) {
        let end = (offset + BYTES_PER_SYNC).min(size_bytes);
        fs::write_zeros(file.as_ref(), offset, end).map_err(failed(offset))?;
        file.sync().map_err(|error| Error::io(Operation::Sync, path, offset, error))?;
        offset = end;
    }
    Ok(file)
}

/// Writes whole blocks of zeros durably. Returns how many bytes that were: none without direct I/O.
fn fill_directly(
    fs: &dyn Fs,
    path: &Path,
    file: &dyn File,
    size_bytes: u64,
    control: &Control,
) -> std::io::Result<u64> {
    let Ok(direct) = fs.open_direct(path) else { return Ok(0) };
    // The caller writes and syncs the last block, which also makes the size durable.
    let (block, mut offset) = (direct.block_bytes(), 0);
    let end = size_bytes.saturating_sub(1) / block as u64 * block as u64;
    // Pages that are never written take no memory.
    let zeros = vec![0; DIRECT_BYTES_PER_SYNC + block];
    let zeros = &zeros[zeros.as_ptr().addr().wrapping_neg() % block..][..DIRECT_BYTES_PER_SYNC];
    file.set_size(end)?;
    while offset < end && !control.is_cancelled.load(Ordering::Relaxed) {
        let mut len = end - offset;
        if control.is_paced.load(Ordering::Relaxed) {
            std::thread::sleep(PACED_PAUSE);
            len = len.min(PACED_BYTES_PER_SYNC);
        }
        let blocks = fs::prefix(zeros, len);
        match direct.write_blocks(blocks, offset) {
            Err(error) if fs::is_unsupported(&error) => break,
            written => written?,
        }
        offset += blocks.len() as u64;
    }
    Ok(offset)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use super::*;
    use crate::fs::RealFs;

    #[test]
    fn every_fill_allocates_the_whole_segment() {
        let dir = tempfile::tempdir().unwrap();
        for size in [100, 8192, 3_000_000] {
            let blocks = [Fill::Cached, Fill::Direct, Fill::Paced].map(|fill| {
                let path = dir.path().join(format!("{fill:?}-{size}"));
                create(&RealFs, &path, size, &Control::new(fill)).unwrap();
                let bytes = std::fs::read(&path).unwrap();
                assert!(bytes.len() as u64 == size && fs::is_zero(&bytes), "{fill:?}");
                path.metadata().unwrap().blocks()
            });
            // A file system may compress zeros.
            let is_allocated = blocks.map(|blocks| blocks * 512 >= size);
            assert!(!is_allocated[0] || is_allocated == [true; 3], "{size}: {blocks:?}");
        }
    }
}
