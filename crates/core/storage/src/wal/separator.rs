//! Separators: the `crc` records between two synced writes. They repeat the running checksum, so etcd accepts and ignores them.
//!
//! Separators pad a write to whole blocks, and they distinguish a torn tail from damage. At most [`WRITES_MAX`] writes are in flight,
//! so a crash leaves few separators after a gap. If there are more, the missing data had been synced and the disk has lost it.

use std::io;

use super::record::{CRC_FRAME_BYTES, crc_of_frame};
use crate::fs::{self, File};

/// The most writes from the oldest one that is not durable to the newest one. Raising it makes older releases report a crash as damage.
pub const WRITES_MAX: usize = 8;
/// Bytes that are scanned at once.
const SCAN_BYTES: usize = 256 << 10;

/// The bytes after the last intact record of a segment.
#[derive(Debug)]
pub(super) struct Remainder {
    /// The segment has only zeros from this offset on.
    pub(super) end: u64,
    /// The number of different separators.
    separators: usize,
}

impl Remainder {
    pub(super) fn scan(file: &dyn File, mut offset: u64) -> io::Result<Self> {
        let mut remainder = Remainder { end: offset, separators: 0 };
        let size = usize::try_from(file.size()?).unwrap_or(usize::MAX);
        let mut buffer = vec![0; size.min(SCAN_BYTES)];
        let mut last = None;
        loop {
            let read = file.read_at(&mut buffer, offset)?;
            if read == 0 {
                return Ok(remainder);
            }
            offset += read as u64;
            if fs::is_zero(&buffer[..read]) {
                continue;
            }
            remainder.end = offset;
            // A separator that spans two reads is missed, which only errs towards a torn tail.
            for crc in buffer[..read].windows(CRC_FRAME_BYTES).step_by(8).filter_map(crc_of_frame) {
                remainder.separators += usize::from(last.replace(crc) != Some(crc));
            }
        }
    }

    /// Whether the writes in flight at a crash can explain the remainder. There is a separator before and after each of them.
    pub(super) fn may_be_torn(&self) -> bool {
        self.separators <= WRITES_MAX + 1
    }
}
