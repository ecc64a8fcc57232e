//! [`BlockWrite`]: a synced write that may overlap others.
//!
//! Writes that share a block cannot overlap. The kernel would serialize them in the page cache, and with direct I/O the older content
//! could reach the disk last. So each batch is padded with separators to the end of its last block:
//!
//! ```text
//! blocks    ██████▒▒▒▒······ ▓▓▓▓▓▓▓▓▓▓▓▓▓▓▓▓ ▓▓▓············· ▒▒▒▒▒··········· ░░░░░░░░░░░░░░░░
//! writes    └───── 1 ──────┘ └────────────── 2 ──────────────┘ └───── 3 ──────┘ zeros
//! ```
//!
//! A start reads up to the first gap. So the caller must treat a batch as durable only when all earlier batches are, and keep at most
//! [`WRITES_MAX`](crate::wal::WRITES_MAX) batches that are not.

use std::io;
use std::sync::Arc;
use std::time::Instant;

use super::{Flushed, Wal};
use crate::fs::{self, DirectFile};
use crate::wal::direct::align;
use crate::wal::error::{Error, Operation};

/// The largest batch that is written this way. It bounds the memory of the writes in flight.
const BYTES_MAX: usize = 1 << 20;

/// A padded batch, to be [run](Self::run) on any thread and then [ended](Wal::end_block_write).
#[derive(Debug)]
pub struct BlockWrite {
    file: Arc<dyn DirectFile>,
    offset: u64,
    /// The blocks are `memory[start..]`, at an aligned address.
    memory: Vec<u8>,
    start: usize,
    flushed: Flushed,
    result: Option<io::Result<()>>,
}

impl BlockWrite {
    /// Blocks until the batch is on the disk.
    pub fn run(&mut self) {
        retcd_failpoints::hit("walBeforeSync");
        let began = Instant::now();
        self.result = Some(self.file.write_blocks(&self.memory[self.start..], self.offset));
        self.flushed.sync_took = began.elapsed();
        retcd_failpoints::hit("walAfterSync");
    }
}

impl Wal {
    /// Takes the batch for a write that may overlap others. Does no I/O.
    ///
    /// Returns `None` if the batch needs a [flush](Wal::flush), which must wait until all block writes have ended. That is the case without
    /// direct I/O, at the end of a segment, after an unsynced or refused write, and while the disk is too full for padding.
    pub fn begin_block_write(&mut self) -> Option<BlockWrite> {
        let file = self.direct.as_ref()?.file.clone();
        let (block, offset) = (file.block_bytes(), self.offset - self.written as u64);
        let padded_end_max = offset + (self.buffer.len() + 2 * block) as u64;
        let fits =
            self.buffer.len() <= BYTES_MAX && padded_end_max < self.full_at.min(self.allocated);
        let is_clean = !self.is_dirty && !self.is_poisoned && self.refused.is_empty();
        if !fits || !is_clean || self.has_former_key() || self.shortage.is_on() {
            return None;
        }
        self.encoder.pad(&mut self.buffer, block);
        let mut memory = self.buffer.clone();
        let start = align(&mut memory, block);
        let flushed = Flushed { bytes: self.batch_bytes(), ..Flushed::default() };
        self.offset += flushed.bytes;
        self.padded_bytes += flushed.bytes;
        self.keep_last_block();
        self.running += 1;
        self.prepare_next();
        Some(BlockWrite { file, offset, memory, start, flushed, result: None })
    }

    /// Completes a write that has run. Returns `None` if the file system has refused it, for lack of space or of direct I/O. The next
    /// [flush](Wal::flush) then repeats it.
    ///
    /// # Errors
    /// Any other error of the write. The log is closed.
    pub fn end_block_write(&mut self, mut write: BlockWrite) -> Result<Option<Flushed>, Error> {
        self.running -= 1;
        match write.result.take().expect("a write is run before it ends") {
            Ok(()) => return Ok(Some(write.flushed)),
            Err(error) if fs::is_shortage(&error) => {}
            Err(error) if fs::is_unsupported(&error) => self.direct = None,
            Err(error) => {
                self.is_poisoned = true;
                return Err(Error::io(Operation::Write, &self.tail().path, write.offset, error));
            }
        }
        self.refused.push(write);
        Ok(None)
    }

    /// Writes the refused batches through the page cache.
    pub(super) fn repeat_refused(&mut self) -> Result<(), Error> {
        self.is_dirty |= !self.refused.is_empty();
        for BlockWrite { offset, memory, start, .. } in &self.refused {
            let tail = self.tail();
            let written = tail.file.write_at(&memory[*start..], *offset);
            written.map_err(|error| Error::io(Operation::Write, &tail.path, *offset, error))?;
        }
        self.refused.clear();
        Ok(())
    }
}
