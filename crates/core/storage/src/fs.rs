//! File system interface for the log and the snapshot files, with defined durability.
//!
//! | call | makes durable |
//! |---|---|
//! | [`File::sync`] | bytes and length of that file |
//! | [`Fs::sync_dir`] | created, removed and changed names in that directory |
//!
//! After a crash every other change may be complete, partial, or missing. [`RealFs`] is the file system of the machine;
//! `testing/simulated-disk` has one in memory that can crash.

mod dry_run;
mod real;

use std::fmt::Debug;
use std::io;
use std::path::Path;

pub use crate::sys::{ignore_sigxfsz, start_writeback};
pub use dry_run::DryRunFs;
pub use real::RealFs;

/// A file system with more free space than this refuses no write of the log because it is full.
pub(crate) const FULL_BELOW_BYTES: u64 = 32 << 20;

/// How a file is opened.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Access {
    /// Reads an existing file.
    Read,
    /// Reads and writes an existing file.
    Write,
    /// Reads and writes an empty file: a new one (mode 0600), or an existing one that is truncated.
    Replace,
}

/// A directory tree.
pub trait Fs: Send + Sync + Debug + 'static {
    fn open(&self, path: &Path, access: Access) -> io::Result<Box<dyn File>>;

    /// Opens an existing file for direct I/O, which bypasses the page cache.
    ///
    /// # Errors
    /// Also if the file system does not support direct I/O. Some report that only at the first write: see [`DirectFile`].
    fn open_direct(&self, path: &Path) -> io::Result<Box<dyn DirectFile>>;

    /// Renames a file, replacing an existing one.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;

    fn remove(&self, path: &Path) -> io::Result<()>;

    /// Creates a directory and its parents, mode 0700. An existing one is no error.
    fn create_dir_all(&self, path: &Path) -> io::Result<()>;

    /// Makes the names in a directory durable.
    fn sync_dir(&self, path: &Path) -> io::Result<()>;

    /// Bytes that can still be written to the file system of an existing file or directory.
    fn free_bytes(&self, path: &Path) -> io::Result<u64>;

    /// Names of the files in a directory, sorted.
    ///
    /// # Errors
    /// [`io::ErrorKind::NotFound`] when there is no such directory.
    fn list(&self, dir: &Path) -> io::Result<Vec<String>>;
}

/// An open file. Offsets and lengths in bytes.
pub trait File: Send + Sync + Debug {
    /// Reads up to `buffer.len()` bytes; fewer only at the end of the file.
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize>;

    /// Writes all of `bytes`, growing the file when needed (a gap reads as zeros).
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()>;

    /// Makes bytes and length durable. After an error nothing is known about what was written since the last success.
    fn sync(&self) -> io::Result<()>;

    fn size(&self) -> io::Result<u64>;

    /// Truncates or extends the file; the new part reads as zeros.
    fn set_size(&self, size_bytes: u64) -> io::Result<()>;

    /// Takes the exclusive lock, which lasts as long as this handle. `false`: another handle has it, here or in
    /// another process.
    fn try_lock(&self) -> io::Result<bool>;
}

/// A file that is open for direct I/O. Reads through other handles see its writes.
pub trait DirectFile: Send + Sync + Debug {
    /// The unit of writes: a power of two, in bytes.
    fn block_bytes(&self) -> usize;

    /// Overwrites blocks within the file. They are durable on return, if earlier buffered writes to the file are. Calls for
    /// different blocks may overlap.
    ///
    /// Offset, length and address of `blocks` are multiples of [`DirectFile::block_bytes`].
    ///
    /// # Errors
    /// `EINVAL` or `EOPNOTSUPP` if the file system does not support direct I/O.
    fn write_blocks(&self, blocks: &[u8], offset: u64) -> io::Result<()>;
}

/// Whether an operation failed only because a resource ran out: disk space, the file size limit, descriptors or memory. A retry may
/// succeed. Callers must never treat a failed sync as a shortage, whatever its error: the unsynced data may be lost.
pub fn is_shortage(error: &io::Error) -> bool {
    const SHORTAGES: [i32; 7] = [
        libc::ENOSPC,
        libc::EDQUOT,
        libc::EFBIG,
        libc::EMFILE,
        libc::ENFILE,
        libc::ENOMEM,
        libc::EAGAIN,
    ];
    error.raw_os_error().is_some_and(|code| SHORTAGES.contains(&code))
}

/// Whether the error means that the file system does not support direct I/O.
pub(crate) fn is_unsupported(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::EINVAL | libc::EOPNOTSUPP))
}

/// Whether file descriptors ran out. This is transient, since closing connections frees some.
pub(crate) fn lacks_descriptors(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::EMFILE | libc::ENFILE))
}

/// The error for a full disk.
pub(crate) fn disk_full() -> io::Error {
    io::Error::from_raw_os_error(libc::ENOSPC)
}

/// A block of zeros to write from. One megabyte: large enough to be a cheap call, small enough to stay in cache.
static ZEROS: [u8; 1 << 20] = [0; 1 << 20];

/// Overwrites `from..to` with zeros. They are really written, since the first sync of a region that is only allocated
/// costs a journal commit.
pub(crate) fn write_zeros(file: &dyn File, from: u64, to: u64) -> io::Result<()> {
    let mut offset = from;
    while offset < to {
        // Aligned pieces, so that a crash between two of them leaves no sector half zeroed.
        let len = (to - offset).min(ZEROS.len() as u64 - offset % ZEROS.len() as u64);
        file.write_at(prefix(&ZEROS, len), offset)?;
        offset += len;
    }
    Ok(())
}

/// Whether all bytes are zero. Compares whole blocks, which is fast even in debug builds.
pub(crate) fn is_zero(bytes: &[u8]) -> bool {
    bytes.chunks(ZEROS.len()).all(|block| *block == ZEROS[..block.len()])
}

/// The first `len` bytes, or all if there are fewer.
pub(crate) fn prefix(bytes: &[u8], len: u64) -> &[u8] {
    usize::try_from(len).ok().and_then(|len| bytes.get(..len)).unwrap_or(bytes)
}

/// Reads a whole file of moderate size.
pub(crate) fn read_all(file: &dyn File) -> io::Result<Vec<u8>> {
    let size = usize::try_from(file.size()?).map_err(io::Error::other)?;
    let mut bytes = vec![0; size];
    let mut filled = 0;
    while filled < size {
        match file.read_at(&mut bytes[filled..], filled as u64)? {
            0 => break,
            read => filled += read,
        }
    }
    bytes.truncate(filled);
    Ok(bytes)
}
