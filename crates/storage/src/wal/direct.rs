//! Direct I/O for the log. For a few records, a direct write takes less CPU than a buffered write and a sync.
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

use crate::fs::{DirectFile, Fs};

/// Larger writes go through the page cache, which is as fast at this size and faster above it.
const BYTES_MAX: usize = 8 << 10;

/// The last segment, open for direct I/O.
#[derive(Debug)]
pub(super) struct DirectSegment {
    file: Box<dyn DirectFile>,
    /// The write buffer, with an extra block so that the data can start at a block-aligned address.
    memory: Vec<u8>,
}

impl DirectSegment {
    /// Returns `None` if direct I/O is not available for the file.
    pub(super) fn open(fs: &dyn Fs, path: &Path) -> Option<Self> {
        let file = fs.open_direct(path).ok().filter(|file| file.block_bytes() <= BYTES_MAX)?;
        let memory = vec![0; BYTES_MAX + file.block_bytes()];
        Some(DirectSegment { file, memory })
    }

    pub(super) fn block_bytes(&self) -> usize {
        self.file.block_bytes()
    }

    /// Overwrites blocks durably. Returns false, without writing, if they exceed [`BYTES_MAX`].
    pub(super) fn write(&mut self, blocks: &[u8], offset: u64) -> io::Result<bool> {
        let start = self.memory.as_ptr().align_offset(self.file.block_bytes());
        let aligned = self.memory.get_mut(start..).and_then(|rest| rest.get_mut(..blocks.len()));
        let Some(aligned) = aligned.filter(|_| blocks.len() <= BYTES_MAX) else {
            return Ok(false);
        };
        aligned.copy_from_slice(blocks);
        self.file.write_blocks(aligned, offset)?;
        Ok(true)
    }
}
