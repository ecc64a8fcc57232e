//! System calls that std does not have: file locks, disk space, limits.
//!
//! JUSTIFICATION: the locks that Go etcd uses (open file description locks; std has only `flock`) have no safe
//! interface in std, nor have ignoring a signal and the flags of a library's descriptor. Each unsafe call below takes
//! borrowed handles or none, and keeps no pointer.
#![allow(unsafe_code, reason = "system calls without a safe interface in std")]

use std::fs::{File, TryLockError};
use std::io;
use std::os::fd::AsRawFd;
use std::path::Path;

/// Linux's default for the most descriptors that any process may have (`fs.nr_open`).
const DESCRIPTORS_SEARCHED_MAX: libc::c_int = 1 << 20;

/// Takes the exclusive lock of a log segment as etcd does, so that both never write the same log.
///
/// Linux: a write lock of the whole file, owned by the open file description. `false`: held by another.
#[cfg(target_os = "linux")]
pub(crate) fn try_lock_segment(file: &File) -> io::Result<bool> {
    set_segment_lock(file, libc::F_WRLCK)
}

/// Releases the lock of a log segment, if this handle has it.
///
/// Closing the file is not enough. A child process that another thread starts shares all open files, and their locks,
/// until it executes its program.
#[cfg(target_os = "linux")]
pub(crate) fn unlock_segment(file: &File) -> io::Result<()> {
    set_segment_lock(file, libc::F_UNLCK).map(drop)
}

#[cfg(target_os = "linux")]
fn set_segment_lock(file: &File, kind: libc::c_int) -> io::Result<bool> {
    #[allow(clippy::cast_possible_truncation, reason = "small constants that libc gives as c_int")]
    let request = libc::flock {
        l_type: kind as libc::c_short,
        l_whence: libc::SEEK_SET as libc::c_short,
        l_start: 0,
        l_len: 0,
        l_pid: 0,
    };
    // SAFETY: the descriptor is open for the time of the call, and `request` is a valid, initialised `flock` that the
    // kernel only reads.
    let code = unsafe { libc::fcntl(file.as_raw_fd(), libc::F_OFD_SETLK, &raw const request) };
    outcome(code)
}

/// Takes the exclusive lock of a log segment. `false`: held by another.
#[cfg(not(target_os = "linux"))]
pub(crate) fn try_lock_segment(file: &File) -> io::Result<bool> {
    try_flock(file)
}

/// Releases the lock of a log segment, if this handle has it.
#[cfg(not(target_os = "linux"))]
pub(crate) fn unlock_segment(file: &File) -> io::Result<()> {
    file.unlock()
}

/// Takes the exclusive `flock` of a file or directory. `false`: held by another.
pub(crate) fn try_flock(file: &File) -> io::Result<bool> {
    match file.try_lock() {
        Ok(()) => Ok(true),
        Err(TryLockError::WouldBlock) => Ok(false),
        Err(TryLockError::Error(error)) => Err(error),
    }
}

/// Sets close-on-exec on the descriptor that `duplicate` was made from, for a library that does not disclose its number.
///
/// That descriptor was the lowest free one when the library opened the file, so the search ends early.
pub(crate) fn close_original_on_exec(duplicate: &File) -> io::Result<()> {
    let file = rustix::fs::fstat(duplicate)?;
    let is_original = |&number: &libc::c_int| {
        // SAFETY: both calls accept any number and change no descriptor. `found` is plain data that `fstat` fills.
        unsafe {
            let mut found: libc::stat = std::mem::zeroed();
            libc::fcntl(number, libc::F_GETFD) == 0
                && libc::fstat(number, &raw mut found) == 0
                && (found.st_dev, found.st_ino) == (file.st_dev, file.st_ino)
        }
    };
    if let Some(number) = (0..DESCRIPTORS_SEARCHED_MAX).find(is_original) {
        // SAFETY: no memory is passed, and the flag does not affect the descriptor's use in this process.
        outcome(unsafe { libc::fcntl(number, libc::F_SETFD, libc::FD_CLOEXEC) })?;
    }
    Ok(())
}

/// Whether something is mounted at a directory. `false` if that is unknown.
pub(crate) fn is_mount_point(dir: &Path) -> bool {
    #[cfg(target_os = "linux")]
    {
        use rustix::fs::{AtFlags, CWD, StatxAttributes, StatxFlags};
        // Unlike the comparison of devices below, this also detects bind mounts.
        const IS_MOUNT_POINT: StatxAttributes = StatxAttributes::MOUNT_ROOT;
        if let Ok(found) = rustix::fs::statx(CWD, dir, AtFlags::empty(), StatxFlags::TYPE)
            && found.stx_attributes_mask.contains(IS_MOUNT_POINT)
        {
            return found.stx_attributes.contains(IS_MOUNT_POINT);
        }
    }
    let device = |path: &Path| rustix::fs::stat(path).map(|found| found.st_dev);
    matches!((device(dir), device(&dir.join(".."))), (Ok(own), Ok(above)) if own != above)
}

/// The block size for direct I/O, in bytes. `None` if the file system does not support it.
#[cfg(target_os = "linux")]
pub(crate) fn direct_block_bytes(file: &File) -> Option<usize> {
    use rustix::fs::{AtFlags, StatxFlags};
    // A disk with smaller logical sectors may still write 4 KiB at a time, as the page cache does.
    const BYTES_MIN: usize = 4096;
    let found = rustix::fs::statx(file, "", AtFlags::EMPTY_PATH, StatxFlags::DIOALIGN).ok();
    // Kernels before Linux 6.1 do not report the alignment.
    let found = found.filter(|found| found.stx_mask & StatxFlags::DIOALIGN.bits() != 0);
    let Some(found) = found else { return Some(BYTES_MIN) };
    let bytes = usize::try_from(found.stx_dio_offset_align.max(found.stx_dio_mem_align)).ok()?;
    let is_usable = found.stx_dio_offset_align > 0 && bytes.is_power_of_two();
    is_usable.then_some(bytes.max(BYTES_MIN))
}

/// Bytes that this process may still write to the file system of an existing path.
pub(crate) fn free_bytes(path: &Path) -> io::Result<u64> {
    Ok(free_in(&rustix::fs::statvfs(path)?))
}

/// Bytes that this process may still write to the file system of a file.
pub(crate) fn free_bytes_beside(file: &File) -> io::Result<u64> {
    Ok(free_in(&rustix::fs::fstatvfs(file)?))
}

fn free_in(found: &rustix::fs::StatVfs) -> u64 {
    // A ramfs, or a tmpfs without a size, reports no blocks at all.
    if found.f_blocks == 0 {
        return u64::MAX;
    }
    // The last blocks may be reserved for root.
    let is_root = rustix::process::geteuid().is_root();
    let blocks = if is_root { found.f_bfree } else { found.f_bavail };
    blocks.saturating_mul(found.f_frsize)
}

/// Preallocates a range of a file without changing its content. With `keeps_size`, a range past the end does not extend the
/// file.
///
/// # Errors
/// A full disk; or [`io::ErrorKind::Unsupported`] where the file system cannot do it.
#[cfg(target_os = "linux")]
pub(crate) fn allocate(file: &File, from: u64, to: u64, keeps_size: bool) -> io::Result<()> {
    use rustix::fs::FallocateFlags;
    let flags = if keeps_size { FallocateFlags::KEEP_SIZE } else { FallocateFlags::empty() };
    rustix::fs::fallocate(file, flags, from, to.saturating_sub(from))?;
    Ok(())
}

/// macOS has no such call. Callers go on without it, and notice a full disk only by its free space.
#[cfg(not(target_os = "linux"))]
pub(crate) fn allocate(_: &File, _: u64, _: u64, _: bool) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}

/// Starts the writeback of a range, so that a later sync is short. This gives no durability.
pub fn start_writeback(file: &File, offset: u64, len: u64) {
    #[cfg(target_os = "linux")]
    if let (Ok(offset), Ok(len)) = (offset.try_into(), len.try_into()) {
        // SAFETY: the descriptor is open for the time of the call; no memory is passed.
        unsafe {
            libc::sync_file_range(file.as_raw_fd(), offset, len, libc::SYNC_FILE_RANGE_WRITE)
        };
    }
    #[cfg(not(target_os = "linux"))]
    let _ = (file, offset, len);
}

/// Asks the kernel to drop the cached pages of a file, so that reads show what the disk has.
pub(crate) fn drop_cached_pages(file: &File) {
    #[cfg(target_os = "linux")]
    let _ = rustix::fs::fadvise(file, 0, None, rustix::fs::Advice::DontNeed);
    #[cfg(not(target_os = "linux"))]
    let _ = file;
}

/// The address space that this process may use, in bytes; `None` without a limit.
pub(crate) fn address_space_limit() -> Option<u64> {
    rustix::process::getrlimit(rustix::process::Resource::As).current
}

/// The size that files of this process may have, in bytes; `None` without a limit.
pub(crate) fn file_size_limit() -> Option<u64> {
    rustix::process::getrlimit(rustix::process::Resource::Fsize).current
}

/// Ignores `SIGXFSZ`, so that a write beyond the file size limit (`ulimit -f`) fails instead of killing the process. This affects the whole
/// process, so libraries must not call it.
pub fn ignore_sigxfsz() {
    // SAFETY: ignoring a signal installs no handler and touches no memory.
    unsafe { libc::signal(libc::SIGXFSZ, libc::SIG_IGN) };
}

fn outcome(code: libc::c_int) -> io::Result<bool> {
    if code == 0 {
        return Ok(true);
    }
    let error = io::Error::last_os_error();
    match error.raw_os_error() {
        Some(libc::EAGAIN | libc::EACCES) => Ok(false),
        _ => Err(error),
    }
}
