//! LMDB's lock table: the mutexes and the list of readers of a database.
//!
//! LMDB maps it from a lock file, and every read writes to it. On a frozen file system, or while
//! the page is being written back to a disk that hangs, such a write blocks. No other process uses
//! the table, since the data directory is locked. So it is moved to anonymous memory.
//!
//! JUSTIFICATION: LMDB has no option for that, and replacing a memory map needs a system call.
#![allow(unsafe_code, reason = "memory maps")]

use std::io;
use std::ops::Range;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use super::{Error, files};
use crate::fs::is_shortage;
use crate::sys;

/// The most concurrent read transactions; further reads wait. Each takes a slot of 64 bytes.
pub(super) const READERS_MAX: u32 = 1024;
/// The size of the lock file: the reader slots, plus a page for the header.
const LOCK_BYTES: u64 = READERS_MAX as u64 * 64 + 4096;
/// Enough for the header, which is all that opening a database writes.
const USED_BYTES: usize = 4096;

/// Preallocates the lock file. LMDB writes it through a memory map, where an unallocated block on a full disk raises `SIGBUS`.
pub(super) fn allocate_file(path: &Path) -> Result<(), Error> {
    let lock_path = files::lock_file(path);
    let failed = |source| files::io_error("allocate", &lock_path, source);
    let file = files::open_or_create(&lock_path).map_err(failed)?;
    let is_used = file.metadata().is_ok_and(|metadata| metadata.blocks() > 0);
    match sys::allocate(&file, 0, LOCK_BYTES, false) {
        // A lock file that was used before works anyway: its first blocks are allocated, and slots are taken from the start.
        Err(source) if is_shortage(&source) && !is_used => {
            drop(file);
            let _ = std::fs::remove_file(&lock_path);
            Err(failed(source))
        }
        _ => Ok(()),
    }
}

/// Replaces the map of a lock file by anonymous memory with the same content.
///
/// # Safety
/// `map` is the whole lock table of an open environment that has not begun a transaction, and that
/// no other thread uses.
pub(super) unsafe fn move_to_memory(map: Range<usize>) -> io::Result<()> {
    let table: *mut [u8; USED_BYTES] = std::ptr::with_exposed_provenance_mut(map.start);
    let access = libc::PROT_READ | libc::PROT_WRITE;
    let flags = libc::MAP_FIXED | libc::MAP_PRIVATE | libc::MAP_ANONYMOUS;
    // SAFETY: a map has at least one page, and only LMDB refers to this one. It finds the same bytes
    // at the same addresses afterwards: its mutexes are unlocked, and a slot of zeros is free. It
    // unmaps the range when the environment closes.
    unsafe {
        let content = table.read();
        if libc::mmap(table.cast(), map.len(), access, flags, -1, 0) == libc::MAP_FAILED {
            return Err(io::Error::last_os_error());
        }
        table.write(content);
    }
    Ok(())
}
