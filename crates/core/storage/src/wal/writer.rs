//! Writer of the log: batches entries, writes and syncs them, and starts new segments.

mod block_write;

use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use retcd_api::raftpb::{Entry, HardState};
use retcd_api::walpb;
use retcd_mutants::{Mutant, is_on};

pub use self::block_write::BlockWrite;
use super::direct::{BULK_BYTES_MIN, DirectSegment};
use super::error::{Error, Operation};
use super::preparation::{self, Control, Fill, Preparation, Shortage};
use super::reader::{Reader, Replayed, Segment, replay};
use super::record::{Encoder, EntryRef};
use super::segment::{self, SEGMENT_BYTES, SegmentName};
use super::{encrypted, end_mark};
use crate::encryption::{Keys, Sealer};
use crate::fs::{self, Access, File, Fs};

/// Capacity that the batch buffer keeps for the next batch, in bytes: several of the largest messages of Raft.
const BUFFER_KEPT_BYTES: usize = 4 << 20;
/// Bytes that are read at once when a segment is copied or rewritten.
const COPIED_AT_ONCE_BYTES: usize = 256 << 10;

/// Options of a writer.
#[derive(Debug, Clone)]
pub struct Options {
    /// A new segment starts when one has at least this many bytes.
    pub segment_bytes: u64,
    /// Whether a background thread prepares the next segment. Otherwise the flush that needs it does: for simulations,
    /// which need a fixed order of events.
    pub prepares_in_background: bool,
    /// The state machine's durable applied index, 0 if unknown. Opening the log drops the data of all but the newest entries up to this
    /// index, so that a long log of large entries fits into memory.
    pub applied_index: u64,
    /// For a log that is only inspected: entries for which this is false are read without their data.
    pub needs_data: fn(&Entry) -> bool,
    /// When the current key changes, a new segment starts.
    pub keys: Keys,
}

impl Default for Options {
    fn default() -> Self {
        Options {
            segment_bytes: SEGMENT_BYTES,
            prepares_in_background: true,
            applied_index: 0,
            needs_data: |_| true,
            keys: Keys::default(),
        }
    }
}

/// Result of a flush.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Flushed {
    /// Bytes written, frames included.
    pub bytes: u64,
    /// Time of the sync; zero without one.
    pub sync_took: Duration,
}

/// A log that is open for appending. It holds the locks of its segments.
#[derive(Debug)]
#[allow(clippy::struct_excessive_bools, reason = "the facts are independent")]
pub struct Wal {
    fs: Arc<dyn Fs>,
    dir: PathBuf,
    options: Options,
    metadata: Bytes,
    /// Locked, oldest first; the last one is written to.
    segments: VecDeque<Segment>,
    /// A second handle of the last segment, if the file system supports direct I/O.
    direct: Option<DirectSegment>,
    /// The position of the next write in the last segment, in bytes.
    offset: u64,
    /// The allocated size of the last segment. Writes below this offset need no further disk space.
    allocated: u64,
    /// The size at which the last segment is full. It is smaller on a small disk.
    full_at: u64,
    /// The bytes of bulk writes and of block writes in the last segment. They predict how the next segment is written.
    bulk_bytes: u64,
    padded_bytes: u64,
    encoder: Encoder,
    /// Encrypts with the last segment's key; `None` if that segment is unencrypted.
    sealer: Option<Sealer>,
    /// Whether that segment has an entry with data, which fixes its key.
    has_data: bool,
    /// The data of an entry, encrypted.
    sealed: Vec<u8>,
    /// The encoded batch. With direct I/O, it is preceded by the part of its first block that is already in the file.
    buffer: Vec<u8>,
    /// The number of leading bytes of `buffer` that are already in the file.
    written: usize,
    /// Whether the last segment has bytes that were written but not synced.
    is_dirty: bool,
    /// The next record is the first after a synced write.
    needs_separator: bool,
    /// The number of block writes that have begun and not ended.
    running: usize,
    /// The block writes that the next flush must repeat.
    refused: Vec<BlockWrite>,
    hard_state: HardState,
    last_index: u64,
    next: Option<Preparation>,
    shortage: Shortage,
    is_poisoned: bool,
}

impl Wal {
    /// Creates a log in a directory, which is created when missing. Durable on return.
    ///
    /// `metadata`: encoded `etcdserverpb.Metadata`, for the start of every segment.
    ///
    /// # Errors
    /// [`Error::AlreadyExists`] when there is one; I/O.
    pub fn create(
        fs: Arc<dyn Fs>,
        dir: &Path,
        metadata: &[u8],
        options: Options,
    ) -> Result<Self, Error> {
        if segment::exists(fs.as_ref(), dir) {
            return Err(Error::AlreadyExists { dir: dir.to_path_buf() });
        }
        fs.create_dir_all(dir).map_err(|error| Error::io(Operation::Open, dir, 0, error))?;
        end_mark::set(fs.as_ref(), dir, 0)?;
        let mut wal = Wal {
            fs,
            dir: dir.to_path_buf(),
            options,
            metadata: Bytes::copy_from_slice(metadata),
            segments: VecDeque::new(),
            direct: None,
            offset: 0,
            allocated: 0,
            full_at: 0,
            bulk_bytes: 0,
            padded_bytes: 0,
            encoder: Encoder::new(0),
            sealer: None,
            has_data: false,
            sealed: Vec::new(),
            buffer: Vec::new(),
            written: 0,
            is_dirty: false,
            needs_separator: false,
            running: 0,
            refused: Vec::new(),
            hard_state: HardState::default(),
            last_index: 0,
            next: None,
            shortage: Shortage::default(),
            is_poisoned: false,
        };
        wal.encoder.crc(&mut wal.buffer);
        wal.encoder.metadata(&mut wal.buffer, metadata);
        wal.encoder.snapshot(&mut wal.buffer, &walpb::Snapshot::default());
        // A direct fill spares a new member the allocation of page cache for a whole segment.
        let (path, control) = (temporary_path(dir, 0), Control::new(Fill::Direct));
        let file = preparation::create(wal.fs.as_ref(), &path, wal.options.segment_bytes, &control)
            .inspect_err(|_| {
                // The first error is returned.
                let _ = wal.fs.remove(&path);
            })?;
        wal.start_segment(SegmentName { sequence: 0, first_index: 0 }, file)?;
        if let Some(parent) = dir.parent() {
            sync_dir(wal.fs.as_ref(), parent)?;
        }
        Ok(wal)
    }

    /// Opens a log for appending and returns its content after a snapshot (index 0: all of it).
    ///
    /// A torn tail is copied to `*.wal.broken` and cut off; other bytes after the last record are overwritten with
    /// zeros.
    ///
    /// # Errors
    /// [`Error::Locked`], [`Error::Damaged`] and the others of [`Error`].
    pub fn open(
        fs: Arc<dyn Fs>,
        dir: &Path,
        from: &walpb::Snapshot,
        options: Options,
    ) -> Result<(Self, Replayed), Error> {
        let segments = segment::from_index(fs.as_ref(), dir, from.index)?
            .into_iter()
            .map(|name| {
                let path = name.path(dir);
                let file = segment::open_locked(fs.as_ref(), &path, Access::Write)?;
                Ok(Segment { name, path, file })
            })
            .collect::<Result<Vec<_>, Error>>()?;
        let mut reader = Reader::new(dir, segments);
        let found = replay(&mut reader, from, &options)?;
        let key = reader.segment_key();
        let sealer = Sealer::new(&options.keys, key.unwrap_or_default());
        let sealer =
            sealer.map_err(|missing| Error::MissingKey { file: dir.to_owned(), missing })?;
        let synced_offset = reader.synced_offset();
        let (segments, offset, crc) = reader.into_parts();
        let mut wal = Wal {
            fs,
            dir: dir.to_path_buf(),
            options,
            metadata: found.replayed.metadata.clone(),
            segments: segments.into(),
            direct: None,
            offset,
            allocated: offset,
            full_at: 0,
            bulk_bytes: 0,
            padded_bytes: 0,
            encoder: Encoder::new(crc),
            sealer,
            has_data: key.is_some(),
            sealed: Vec::new(),
            buffer: Vec::new(),
            written: 0,
            is_dirty: true,
            needs_separator: false,
            running: 0,
            refused: Vec::new(),
            hard_state: found.replayed.hard_state,
            last_index: found.last_index,
            next: None,
            shortage: Shortage::default(),
            is_poisoned: false,
        };
        wal.rewrite_tail(synced_offset)?;
        if found.replayed.torn_tail.is_some() {
            wal.cut_torn_tail()?;
        }
        wal.clear_tail(found.zeros_from)?;
        // If the previous process was killed, the replayed records may be only in the page cache. Sync before treating them as durable.
        wal.sync()?;
        wal.open_direct()?;
        wal.remove_leftovers()?;
        if wal.has_former_key() {
            wal.cut()?;
        }
        wal.prepare_next();
        Ok((wal, found.replayed))
    }

    /// Adds entries, then the hard state, to the batch. Nothing is written before [`Wal::flush`].
    ///
    /// The hard state is the one that belongs to these entries; `None` when it has not changed.
    ///
    /// # Errors
    /// [`Error::Poisoned`]; [`Error::Unwritable`] for an entry or state of term 0 and for a membership change without
    /// data, which also closes the log.
    pub fn append<'a>(
        &mut self,
        hard_state: Option<&HardState>,
        entries: impl Iterator<Item = EntryRef<'a>>,
    ) -> Result<(), Error> {
        self.check()?;
        self.add_separator();
        for entry in entries {
            if !entry.is_plausible() {
                return self.refuse(format!("entry {} of term {}", entry.index, entry.term));
            }
            self.last_index = entry.index;
            self.encode(entry);
        }
        // etcd does not write an empty state either.
        if let Some(state) = hard_state.filter(|state| **state != HardState::default()) {
            if state.term == 0 {
                return self.refuse("a hard state of term 0".to_owned());
            }
            self.hard_state = *state;
            self.encoder.state(&mut self.buffer, state);
        }
        Ok(())
    }

    /// Writes the batch with one write, and with `sync` makes it and all before it durable with one sync.
    ///
    /// Starts the next segment when this one is full, which syncs in any case.
    ///
    /// # Errors
    /// [`Error::is_shortage`]: the disk was too full for the batch. It stays in the buffer: call this again later.
    ///
    /// After any other error the log is closed: end the process. The disk may hold none, a part or all of the batch.
    pub fn flush(&mut self, sync: bool) -> Result<Flushed, Error> {
        self.check()?;
        let result = self.try_flush(sync);
        self.is_poisoned = result.as_ref().is_err_and(|error| !error.is_shortage());
        result
    }

    /// Adds the record of a saved snapshot and makes it durable.
    ///
    /// # Errors
    /// As [`Wal::flush`] and [`Wal::append_snapshot`].
    pub fn save_snapshot(&mut self, snapshot: &walpb::Snapshot) -> Result<Flushed, Error> {
        self.append_snapshot(snapshot)?;
        self.flush(true)
    }

    /// Adds the record of a saved snapshot to the batch. Nothing is written before [`Wal::flush`].
    ///
    /// # Errors
    /// [`Error::Poisoned`]; [`Error::SnapshotWithoutConfState`], after which the log can still be used.
    pub fn append_snapshot(&mut self, snapshot: &walpb::Snapshot) -> Result<(), Error> {
        self.check()?;
        if snapshot.index > 0 && snapshot.conf_state.is_none() {
            return Err(Error::SnapshotWithoutConfState { index: snapshot.index });
        }
        self.add_separator();
        self.encoder.snapshot(&mut self.buffer, snapshot);
        self.last_index = self.last_index.max(snapshot.index);
        Ok(())
    }

    /// Puts a separator before the next record, if all records are durable. A start can then detect that the disk has lost some of them.
    pub fn separate(&mut self) {
        self.needs_separator |= !self.is_dirty && self.batch_bytes() == 0;
    }

    /// Unlocks the segments that are not needed to read the entries after `index`, so that [`purge`] may remove them.
    ///
    /// [`purge`]: super::purge
    pub fn release_to(&mut self, index: u64) {
        while self.segments.len() > 1 && self.segments[1].name.first_index < index {
            self.segments.pop_front();
        }
    }

    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// A flag that shows, while this log is open, whether the disk is too full for its next segment.
    pub fn shortage(&self) -> Shortage {
        self.shortage.clone()
    }

    /// Encoded `etcdserverpb.Metadata`.
    pub fn metadata(&self) -> &Bytes {
        &self.metadata
    }

    /// The last hard state that was added.
    pub fn hard_state(&self) -> HardState {
        self.hard_state
    }

    /// Index of the last entry (or snapshot) that was added.
    pub fn last_index(&self) -> u64 {
        self.last_index
    }

    fn add_separator(&mut self) {
        if std::mem::take(&mut self.needs_separator) {
            self.encoder.crc(&mut self.buffer);
        }
    }

    fn encode(&mut self, entry: EntryRef<'_>) {
        if !self.has_data && !entry.data.is_empty() {
            (self.sealer, self.has_data) = (Sealer::current(&self.options.keys), true);
        }
        let data = match &mut self.sealer {
            Some(sealer) if !entry.data.is_empty() && !is_on(Mutant::LogWithoutKey) => {
                encrypted::encrypt(sealer, &entry, &mut self.sealed);
                &self.sealed
            }
            _ => entry.data,
        };
        self.encoder.entry(&mut self.buffer, &EntryRef { data, ..entry });
    }

    /// Whether the last segment has to end because another key is current.
    fn has_former_key(&self) -> bool {
        self.has_data && Sealer::id_of(self.sealer.as_ref()) != self.options.keys.current()
    }

    fn check(&self) -> Result<(), Error> {
        if self.is_poisoned { Err(Error::Poisoned { dir: self.dir.clone() }) } else { Ok(()) }
    }

    /// Rejects an append and poisons the log, since part of the batch is already in the buffer.
    fn refuse(&mut self, what: String) -> Result<(), Error> {
        self.is_poisoned = true;
        Err(Error::Unwritable { what })
    }

    fn try_flush(&mut self, sync: bool) -> Result<Flushed, Error> {
        assert_eq!(self.running, 0, "a flush does not overlap block writes");
        self.repeat_refused()?;
        let bytes = self.batch_bytes();
        let syncs = sync && (self.is_dirty || bytes > 0);
        if syncs {
            retcd_failpoints::hit("walBeforeSync");
        }
        let write_took = if bytes > 0 { self.write_batch(sync)? } else { Duration::ZERO };
        let sync_took = if sync { write_took + self.sync()? } else { Duration::ZERO };
        if syncs {
            retcd_failpoints::hit("walAfterSync");
        }
        self.prepare_next();
        let is_prepared = || !self.next.as_ref().is_some_and(Preparation::is_working);
        if self.offset >= self.full_at || self.has_former_key() && is_prepared() {
            self.cut()?;
        }
        Ok(Flushed { bytes, sync_took })
    }

    fn batch_bytes(&self) -> u64 {
        (self.buffer.len() - self.written) as u64
    }

    /// Writes the batch. Returns the duration of a direct write, which needs no sync, or zero for a buffered write.
    fn write_batch(&mut self, sync: bool) -> Result<Duration, Error> {
        let bytes = self.batch_bytes();
        let is_direct = sync && !self.is_dirty;
        // The flag stays set after a failure, since `undo_partial_write` writes through the page cache. So a retry always writes and
        // syncs the whole batch.
        self.is_dirty = true;
        let start = Instant::now();
        match self.write_blocks(is_direct) {
            Ok(is_durable) => self.is_dirty = !is_durable,
            Err(error) => {
                let error = Error::io(Operation::Write, &self.tail().path, self.offset, error);
                if error.is_shortage() {
                    // A failure is harmless: the next write begins with the same bytes, and a start treats the rest as a torn tail.
                    let _ = self.undo_partial_write();
                }
                return Err(error);
            }
        }
        self.offset += bytes;
        if bytes >= BULK_BYTES_MIN as u64 {
            self.bulk_bytes += bytes;
        }
        self.allocated = self.allocated.max(self.offset);
        self.keep_last_block();
        Ok(if self.is_dirty { Duration::ZERO } else { start.elapsed() })
    }

    /// Writes the buffer, zero-padded to whole blocks if they are preallocated, so that the kernel need not read the last block first.
    /// Returns true if the write is durable, which requires `is_direct`.
    fn write_blocks(&mut self, is_direct: bool) -> std::io::Result<bool> {
        let start = self.offset - self.written as u64;
        let len = self.buffer.len();
        let whole = len.next_multiple_of(self.block_bytes());
        let is_within = start + whole as u64 <= self.allocated;
        if is_within {
            self.buffer.resize(whole, 0);
        }
        let result = self.write_buffer(start, is_direct && is_within);
        self.buffer.truncate(len);
        result
    }

    fn write_buffer(&mut self, start: u64, is_direct: bool) -> std::io::Result<bool> {
        if let Some(direct) = self.direct.as_ref().filter(|_| is_direct) {
            match direct.write(&mut self.buffer, start) {
                Ok(false) => {}
                // Some file systems reject direct I/O only at the first write.
                Err(error) if fs::is_unsupported(&error) => self.direct = None,
                result => return result,
            }
        }
        self.tail().file.write_at(&self.buffer, start)?;
        Ok(false)
    }

    /// Clears the buffer. With direct I/O, keeps the log's last partial block.
    fn keep_last_block(&mut self) {
        let len = self.buffer.len();
        self.written = len % self.block_bytes();
        self.buffer.copy_within(len - self.written.., 0);
        self.buffer.truncate(self.written);
        // A bulk write is usually followed by others.
        self.buffer.shrink_to(BUFFER_KEPT_BYTES * if self.bulk_bytes > 0 { 3 } else { 1 });
    }

    /// The unit of writes, in bytes: 1 without direct writes.
    fn block_bytes(&self) -> usize {
        self.direct.as_ref().map_or(1, DirectSegment::block_bytes)
    }

    /// Undoes a partial write after the disk ran full, and releases its space.
    ///
    /// The bytes that are truncated are zeroed first. Otherwise a crash could leave a sector with half of them, which is damage.
    fn undo_partial_write(&self) -> std::io::Result<()> {
        let file = self.tail().file.as_ref();
        fs::write_zeros(file, self.offset, (self.offset + self.batch_bytes()).min(file.size()?))?;
        file.set_size(self.allocated)
    }

    fn sync(&mut self) -> Result<Duration, Error> {
        if !self.is_dirty {
            return Ok(Duration::ZERO);
        }
        let start = Instant::now();
        sync_file(self.tail(), self.offset)?;
        self.is_dirty = false;
        Ok(start.elapsed())
    }

    fn tail(&self) -> &Segment {
        self.segments.back().expect("a log has at least one segment")
    }

    /// Ends this segment and starts the next one, with the records that a reader needs to begin there. If the disk is full, the
    /// log continues in this segment, and the next flush tries again.
    fn cut(&mut self) -> Result<(), Error> {
        let Some(file) = self.take_next()? else { return Ok(()) };
        let before = (self.encoder.clone(), self.buffer.clone(), self.written);
        self.buffer.clear();
        self.written = 0;
        let result = self.cut_to(file);
        if let Err(error) = &result
            && error.is_shortage()
        {
            tracing::warn!(%error, "the log continues in a full segment");
            (self.encoder, self.buffer, self.written) = before;
            // If this fails, the next try replaces the file.
            let _ = self.fs.remove(&temporary_path(&self.dir, self.tail().name.sequence + 1));
            return Ok(());
        }
        result
    }

    fn cut_to(&mut self, file: Box<dyn File>) -> Result<(), Error> {
        let tail = self.tail();
        tail.file
            .set_size(self.offset)
            .map_err(|error| Error::io(Operation::Truncate, &tail.path, self.offset, error))?;
        sync_file(tail, self.offset)?;
        let sequence = tail.name.sequence + 1;
        self.allocated = self.offset;
        self.encoder.crc(&mut self.buffer);
        self.encoder.metadata(&mut self.buffer, &self.metadata);
        if self.hard_state != HardState::default() {
            self.encoder.state(&mut self.buffer, &self.hard_state);
        }
        self.start_segment(SegmentName { sequence, first_index: self.last_index + 1 }, file)?;
        // On a full disk the log keeps the former mark.
        end_mark::set(self.fs.as_ref(), &self.dir, sequence)
            .or_else(|error| if error.is_shortage() { Ok(()) } else { Err(error) })
    }

    /// Writes the buffer, which has the header, to a new segment, and renames it only then: a segment with its final
    /// name is always complete.
    fn start_segment(&mut self, name: SegmentName, file: Box<dyn File>) -> Result<(), Error> {
        let temporary = temporary_path(&self.dir, name.sequence);
        let size = file.size().map_err(|error| Error::io(Operation::Read, &temporary, 0, error))?;
        file.write_at(&self.buffer, 0)
            .map_err(|error| Error::io(Operation::Write, &temporary, 0, error))?;
        file.sync().map_err(|error| Error::io(Operation::Sync, &temporary, 0, error))?;
        let path = name.path(&self.dir);
        self.fs
            .rename(&temporary, &path)
            .map_err(|error| Error::io(Operation::Rename, &temporary, 0, error))?;
        if !is_on(Mutant::ForgetSegmentName) {
            sync_dir(self.fs.as_ref(), &self.dir)?;
        }
        self.offset = self.buffer.len() as u64;
        self.allocated = self.offset.max(size);
        self.full_at = size;
        self.is_dirty = false;
        self.has_data = false;
        self.direct = DirectSegment::open(self.fs.as_ref(), &path);
        self.keep_last_block();
        (self.bulk_bytes, self.padded_bytes) = (0, 0);
        self.segments.push_back(Segment { name, path, file });
        Ok(())
    }

    /// Starts preparing the next segment once half of this segment is used.
    fn prepare_next(&mut self) {
        let is_due = self.offset >= self.full_at / 2 || self.has_former_key();
        if is_due && self.next.is_none() && self.options.prepares_in_background {
            let path = temporary_path(&self.dir, self.tail().name.sequence + 1);
            let (size, shortage) = (self.options.segment_bytes, self.shortage.clone());
            let fill = match self.offset / 2 {
                half if self.padded_bytes > half => Fill::Paced,
                half if self.bulk_bytes > half => Fill::Direct,
                _ => Fill::Cached,
            };
            self.next = Preparation::start(&self.fs, path, size, fill, shortage);
        }
        if let Some(next) = &self.next
            && (self.offset >= self.full_at / 4 * 3 || self.has_former_key())
        {
            next.hurry();
        }
    }

    /// The file of the next segment; `None` while the disk is full.
    fn take_next(&mut self) -> Result<Option<Box<dyn File>>, Error> {
        let Some(preparation) = &mut self.next else {
            let path = temporary_path(&self.dir, self.tail().name.sequence + 1);
            let (size, control) = (self.options.segment_bytes, Control::new(Fill::Cached));
            return preparation::prepare(self.fs.as_ref(), &path, size, &control, &self.shortage);
        };
        let file = preparation.take()?;
        if file.is_some() {
            self.next = None;
        }
        Ok(file)
    }

    /// Writes the records from `offset` on again, so that the next sync covers them. After a failed
    /// sync, Linux keeps the pages in its cache and marks them as clean, although the disk lacks them.
    fn rewrite_tail(&self, mut offset: u64) -> Result<(), Error> {
        let (tail, mut buffer) = (self.tail(), vec![0; COPIED_AT_ONCE_BYTES]);
        let is_full =
            || self.fs.free_bytes(&self.dir).is_ok_and(|free| free < fs::FULL_BELOW_BYTES);
        while offset < self.offset {
            let read = tail.file.read_at(&mut buffer, offset);
            let read =
                read.map_err(|error| Error::io(Operation::Read, &tail.path, offset, error))?;
            match tail.file.write_at(fs::prefix(&buffer[..read], self.offset - offset), offset) {
                // Only a copy-on-write file system needs space for this, and it drops such pages.
                Err(error) if fs::is_shortage(&error) && is_full() => break,
                Err(error) => return Err(Error::io(Operation::Write, &tail.path, offset, error)),
                Ok(()) => offset += buffer.len() as u64,
            }
        }
        Ok(())
    }

    /// Keeps a copy of the last segment for inspection, and truncates it after the last valid record.
    fn cut_torn_tail(&mut self) -> Result<(), Error> {
        let tail = self.tail();
        tracing::warn!(file = %tail.path.display(), offset = self.offset, "cutting the torn tail of the log");
        let mut broken = tail.path.clone().into_os_string();
        broken.push(".broken");
        let broken = PathBuf::from(broken);
        match copy(self.fs.as_ref(), tail, &broken) {
            Err(error) if error.is_shortage() => {
                tracing::warn!(%error, "the torn tail is not kept");
                // Remove the incomplete copy. If this fails, the next copy replaces it.
                let _ = self.fs.remove(&broken);
            }
            copied => copied?,
        }
        tail.file
            .set_size(self.offset)
            .map_err(|error| Error::io(Operation::Truncate, &tail.path, self.offset, error))?;
        sync_file(tail, self.offset)?;
        sync_dir(self.fs.as_ref(), &self.dir)
    }

    /// Overwrites all bytes after the last record with zeros, and extends the segment to its full size: old bytes must never be
    /// read as records. If the disk is full, the segment keeps its size.
    fn clear_tail(&mut self, zeros_from: u64) -> Result<(), Error> {
        let tail = self.tail();
        let failed = |error| Error::io(Operation::Write, &tail.path, self.offset, error);
        let size = tail.file.size().map_err(failed)?;
        fs::write_zeros(tail.file.as_ref(), self.offset, zeros_from.min(size)).map_err(failed)?;
        let space = self.fs.free_bytes(&self.dir).map_err(failed)?.saturating_add(size);
        let full_size =
            size.max(preparation::fitting(self.options.segment_bytes, space).unwrap_or(0));
        self.allocated = match fs::write_zeros(tail.file.as_ref(), size, full_size) {
            Err(error) if fs::is_shortage(&error) => {
                tracing::warn!(%error, file = %tail.path.display(), "no free space to extend the segment");
                tail.file.set_size(size).map_err(failed)?;
                size
            }
            written => written.map(|()| full_size).map_err(failed)?,
        };
        self.full_at = self.allocated.min(self.options.segment_bytes);
        Ok(())
    }

    /// Prepares direct writes after the records that were read.
    fn open_direct(&mut self) -> Result<(), Error> {
        let tail = self.tail();
        let direct = DirectSegment::open(self.fs.as_ref(), &tail.path);
        let block = direct.as_ref().map_or(1, DirectSegment::block_bytes) as u64;
        let start = self.offset - self.offset % block;
        let mut last_block = vec![0; usize::try_from(self.offset - start).unwrap_or(0)];
        let read = tail.file.read_at(&mut last_block, start);
        read.map_err(|error| Error::io(Operation::Read, &tail.path, start, error))?;
        self.written = last_block.len();
        self.buffer = last_block;
        self.direct = direct;
        Ok(())
    }

    /// Removes prepared segments that an earlier process did not use.
    fn remove_leftovers(&self) -> Result<(), Error> {
        for sequence in 0..2 {
            let path = temporary_path(&self.dir, sequence);
            match self.fs.remove(&path) {
                Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                    return Err(Error::io(Operation::Remove, &path, 0, error));
                }
                _ => {}
            }
        }
        Ok(())
    }
}

/// The temporary name of the next segment, one of two, as in etcd.
fn temporary_path(dir: &Path, sequence: u64) -> PathBuf {
    dir.join(format!("{}.tmp", sequence % 2))
}

fn sync_file(segment: &Segment, offset: u64) -> Result<(), Error> {
    segment.file.sync().map_err(|error| Error::io(Operation::Sync, &segment.path, offset, error))
}

fn sync_dir(fs: &dyn Fs, dir: &Path) -> Result<(), Error> {
    fs.sync_dir(dir).map_err(|error| Error::io(Operation::Sync, dir, 0, error))
}

fn copy(fs: &dyn Fs, from: &Segment, to: &Path) -> Result<(), Error> {
    let target = segment::open(fs, to, Access::Replace)?;
    let mut buffer = vec![0; COPIED_AT_ONCE_BYTES];
    let mut offset = 0;
    loop {
        let read = from
            .file
            .read_at(&mut buffer, offset)
            .map_err(|error| Error::io(Operation::Read, &from.path, offset, error))?;
        if read == 0 {
            break;
        }
        target
            .write_at(&buffer[..read], offset)
            .map_err(|error| Error::io(Operation::Write, to, offset, error))?;
        offset += read as u64;
    }
    target.sync().map_err(|error| Error::io(Operation::Sync, to, offset, error))
}
