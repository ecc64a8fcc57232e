//! Reserve: disk space that is preallocated for the database file.
//!
//! LMDB writes changed pages to free pages, or else extends the file. With space preallocated past the end, a full disk is detected while
//! accepted writes can still be flushed, and a compaction can still run to free pages.

use std::fs::File;

use parking_lot::Mutex;
use retcd_state_machine::backend::Size;

use crate::fs::is_shortage;
use crate::sys;

/// The reserve is a quarter of the database, within these limits: more than the storage thread's usual backlog.
const BYTES_MIN: u64 = 4 << 20;
const BYTES_MAX: u64 = 32 << 20;

fn wanted_bytes(file_bytes: u64) -> u64 {
    (file_bytes / 4).clamp(BYTES_MIN, BYTES_MAX)
}

/// The space that is allocated past the end of a file of this size.
pub(super) fn allocated_bytes(file_bytes: u64) -> u64 {
    wanted_bytes(file_bytes) + BYTES_MIN
}

#[derive(Debug)]
pub(super) struct Reserve {
    file: File,
    /// The largest size that the file may get.
    size_max: u64,
    /// Space is allocated up to this offset.
    end: Mutex<u64>,
}

impl Reserve {
    /// `map_bytes`: the size of the memory map.
    pub(super) fn new(file: File, map_bytes: u64) -> Self {
        let size_max = sys::file_size_limit().map_or(map_bytes, |limit| limit.min(map_bytes));
        Reserve { file, size_max, end: Mutex::new(0) }
    }

    pub(super) fn file(&self) -> &File {
        &self.file
    }

    /// Brings the reserve to its full size. Returns whether the file has that much space, free pages included.
    pub(super) fn fill(&self, size: Size) -> bool {
        let wanted = wanted_bytes(size.total_bytes);
        let free_pages = size.total_bytes.saturating_sub(size.in_use_bytes);
        if free_pages + self.size_max.saturating_sub(size.total_bytes) < wanted {
            return false;
        }
        let mut end = self.end.lock();
        let reserved = end.saturating_sub(size.total_bytes);
        let missing = wanted.saturating_sub(reserved);
        if missing == 0 {
            return true;
        }
        // Check the free space first: a failed allocation may keep some of its blocks.
        let free = sys::free_bytes_beside(&self.file).unwrap_or(u64::MAX);
        let target = size.total_bytes + allocated_bytes(size.total_bytes);
        if free >= missing + BYTES_MIN {
            match sys::allocate(&self.file, size.total_bytes, target, true) {
                Ok(()) => {
                    *end = target;
                    return true;
                }
                // The file system cannot allocate in advance.
                Err(error) if !is_shortage(&error) => return true,
                Err(_) => {}
            }
        }
        reserved + free_pages >= wanted
    }
}
