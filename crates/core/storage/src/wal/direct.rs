//! Direct I/O for the log. For a few records and for bulk data, a direct write takes less CPU than a buffered write and a sync.
//!
//! Direct writes consist of whole blocks. So the log's last, partial block stays in the writer's buffer, and the next write begins with it:
//!
//! ```text
//! file      ████████████████ ██████░░░░░░░░░░ ░░░░░░░░░░░░░░░░     records, then zeros
//! batch                            ▒▒▒▒▒▒▒▒▒▒ ▒▒▒▒▒
//! write                      ██████▒▒▒▒▒▒▒▒▒▒ ▒▒▒▒▒░░░░░░░░░░░
//! ```
//!
//! This assumes atomic sector writes: after a crash each sector has its old or its new content. Older records are the same in both, so none
//! is lost. Buffered writes assume the same, since the page cache rewrites the same blocks.

use std::io;
use std::path::Path;
use std::sync::Arc;

use crate::fs::{DirectFile, Fs};

/// Writes between these sizes go through the page cache, which is faster for them and lets a restart read the log from memory.
const SMALL_BYTES_MAX: usize = 8 << 10;
pub(super) const BULK_BYTES_MIN: usize = 512 << 10;

/// The last segment, open for direct I/O.
#[derive(Debug)]
pub(super) struct DirectSegment {
    pub(super) file: Arc<dyn DirectFile>,
}

impl DirectSegment {
    /// Returns `None` if direct I/O is not available for the file.
    pub(super) fn open(fs: &dyn Fs, path: &Path) -> Option<Self> {
        let file =
            fs.open_direct(path).ok().filter(|file| file.block_bytes() <= SMALL_BYTES_MAX)?;
        Some(DirectSegment { file: file.into() })
    }

    pub(super) fn block_bytes(&self) -> usize {
        self.file.block_bytes()
    }

    /// Overwrites blocks durably. Returns false, without writing, if their size suits the page cache better. `blocks` keeps its content.
    pub(super) fn write(&self, blocks: &mut Vec<u8>, offset: u64) -> io::Result<bool> {
        if (SMALL_BYTES_MAX + 1..BULK_BYTES_MIN).contains(&blocks.len()) {
            return Ok(false);
        }
        let start = align(blocks, self.block_bytes());
        let result = self.file.write_blocks(&blocks[start..], offset);
        blocks.drain(..start);
        result.map(|()| true)
    }
}

/// Moves the content of `bytes` to an address that is a multiple of `block_bytes`, and returns its new start. Large allocations are usually
/// aligned already.
pub(super) fn align(bytes: &mut Vec<u8>, block_bytes: usize) -> usize {
    let distance = |bytes: &[u8]| bytes.as_ptr().addr().wrapping_neg() % block_bytes;
    if distance(bytes) == 0 {
        return 0;
    }
    bytes.reserve(block_bytes);
    let (start, len) = (distance(bytes), bytes.len());
    bytes.resize(start + len, 0);
    bytes.copy_within(..len, start);
    start
}
