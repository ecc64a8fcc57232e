//! Reader of the log: record by record ([`Reader`]), or replayed into the state from which Raft starts ([`read`],
//! [`Wal::open`]).
//!
//! A frame is read into a buffer of its own size, which all decoded values share, so replay needs little more memory
//! than the returned entries.
//!
//! [`Wal::open`]: super::Wal::open

use std::path::{Path, PathBuf};

use bytes::Bytes;
use prost::Message;
use retcd_api::raftpb::{Entry, HardState};
use retcd_api::walpb;
use retcd_mutants::{Mutant, is_on};

use super::encrypted;
use super::error::{Error, Operation};
use super::record::{
    self, CRC_FRAME_BYTES, FrameLength, HEAD_BYTES_MAX, LENGTH_BYTES, RecordType, decode_entry,
    decode_length_field, decode_record, decode_state,
};
use super::segment::{self, SegmentName};
use super::separator::Remainder;
use super::writer::Options;
use crate::encryption::{KeyId, Keys, OpenError};
use crate::fs::{Access, File, Fs};

/// The unit that a disk writes completely or not at all, in bytes.
const SECTOR_BYTES: u64 = 512;
/// Bytes read at once. Records above it are read directly.
const WINDOW_BYTES: usize = 256 << 10;
/// Records at the start of every segment: crc, metadata.
const HEADER_RECORDS: u64 = 2;

/// Replay keeps at most this many bytes of applied entries' data, for lagging members.
pub const APPLIED_BYTES_MAX: usize = 16 << 20;

/// Content of a log after a snapshot.
#[derive(Debug, Clone, PartialEq)]
pub struct Replayed {
    /// Encoded `etcdserverpb.Metadata`: ids of the member and the cluster.
    pub metadata: Bytes,
    /// The last saved hard state; all zero if there is none.
    pub hard_state: HardState,
    /// Consecutive entries from the snapshot's index + 1. Those above `hard_state.commit` may still be overwritten.
    pub entries: Vec<Entry>,
    /// This many leading entries are applied, and their data was dropped: see
    /// [`Options::applied_index`].
    pub forgotten: usize,
    /// The size of the data of all entries that were read.
    pub data_bytes: u64,
    /// The tail, if it was torn by a crash. None of its entries were acknowledged.
    pub torn_tail: Option<Tail>,
}

/// The end of the valid records of a log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Tail {
    pub file: PathBuf,
    /// Length of the valid part of that file, in bytes.
    pub offset: u64,
}

/// Reads a log without changing or locking it, from the snapshot on (index 0: from its first entry).
///
/// # Errors
/// See [`Error`]. A torn tail is not an error.
pub fn read(
    fs: &dyn Fs,
    dir: &Path,
    from: &walpb::Snapshot,
    keys: &Keys,
) -> Result<Replayed, Error> {
    read_with(fs, dir, from, &Options { keys: keys.clone(), ..Options::default() })
}

/// As [`read`], with only the data that `options` ask for.
///
/// # Errors
/// As [`read`].
pub fn read_with(
    fs: &dyn Fs,
    dir: &Path,
    from: &walpb::Snapshot,
    options: &Options,
) -> Result<Replayed, Error> {
    let names = segment::from_index(fs, dir, from.index)?;
    Ok(replay(&mut Reader::of(fs, dir, &names)?, from, options)?.replayed)
}

/// The snapshot records whose index is committed, oldest first: a `.snap` file counts only when it is among them.
///
/// `applied`: the applied index of the member's database, 0 if unknown. A power failure may lose the log's latest commit index, but applied
/// entries are known to be committed.
///
/// # Errors
/// See [`Error`]. A torn tail is not an error.
pub fn valid_snapshots(
    fs: &dyn Fs,
    dir: &Path,
    applied: u64,
) -> Result<Vec<walpb::Snapshot>, Error> {
    // The replay that follows checks the remainder.
    let mut reader = Reader { checks_remainder: false, ..Reader::open(fs, dir)? };
    let mut snapshots = Vec::new();
    let mut commit = 0;
    while let Some(item) = reader.next_item()? {
        match item.kind {
            RecordType::Snapshot => snapshots.push(item.snapshot()?),
            RecordType::State => commit = item.hard_state()?.commit,
            RecordType::Metadata | RecordType::Entry | RecordType::Crc => {}
        }
    }
    snapshots.retain(|snapshot| snapshot.index <= commit.max(applied));
    Ok(snapshots)
}

fn open_all(fs: &dyn Fs, dir: &Path, names: &[SegmentName]) -> Result<Vec<Segment>, Error> {
    let open = |name: &SegmentName| {
        let path = name.path(dir);
        let file = segment::open(fs, &path, Access::Read)?;
        Ok(Segment { name: *name, path, file })
    };
    names.iter().map(open).collect()
}

/// An open segment.
#[derive(Debug)]
pub(super) struct Segment {
    pub(super) name: SegmentName,
    pub(super) path: PathBuf,
    pub(super) file: Box<dyn File>,
}

/// A record whose checksum is correct, and its position.
#[derive(Debug, Clone, PartialEq)]
pub struct Item {
    pub kind: RecordType,
    /// CRC-32C of all data up to and with this record.
    pub crc: u32,
    /// Empty for [`RecordType::Crc`].
    pub data: Bytes,
    pub file: PathBuf,
    /// The offset of the frame, in bytes from the start of the file.
    pub offset: u64,
}

impl Item {
    /// # Errors
    /// When the data is not an entry, or its key is missing.
    pub fn entry(&self, keys: &Keys) -> Result<Entry, Error> {
        let stored =
            decode_entry(&self.data).ok_or_else(|| self.damaged("the data is not an entry"))?;
        encrypted::decrypt(keys, stored).map_err(|error| match error {
            OpenError::MissingKey(missing) => {
                Error::MissingKey { file: self.file.clone(), missing }
            }
            OpenError::Altered => self.damaged("an encrypted entry was altered"),
        })
    }

    /// # Errors
    /// When the data is not a hard state.
    pub fn hard_state(&self) -> Result<HardState, Error> {
        decode_state(&self.data).ok_or_else(|| self.damaged("the data is not a hard state"))
    }

    /// # Errors
    /// When the data is not a snapshot record.
    pub fn snapshot(&self) -> Result<walpb::Snapshot, Error> {
        walpb::Snapshot::decode(self.data.clone())
            .map_err(|error| self.damaged(format!("the data is not a snapshot record: {error}")))
    }

    fn damaged(&self, reason: impl Into<String>) -> Error {
        Error::damaged(&self.file, self.offset, reason)
    }
}

/// Reads records in order, over all segments of a log.
#[derive(Debug)]
pub struct Reader {
    dir: PathBuf,
    segments: Vec<Segment>,
    /// The segment being read.
    current: usize,
    /// Size of that segment; `None` before its first read.
    size: Option<u64>,
    offset: u64,
    /// Records read from that segment.
    records: u64,
    /// Where the last writes of the current segment begin, oldest first; 0 if there are fewer.
    last_writes: [u64; super::WRITES_MAX + 1],
    /// The key of that segment, once an entry with data was read from it.
    key: Option<KeyId>,
    crc: u32,
    metadata: Option<Bytes>,
    window: Window,
    is_torn: bool,
    /// Whether reaching the end also checks the bytes after it. That is wrong for a log that is being written.
    checks_remainder: bool,
}

impl Reader {
    /// Opens all segments of a log that no process writes, without locks.
    ///
    /// # Errors
    /// When there is no log, a segment is missing in between or cannot be opened.
    pub fn open(fs: &dyn Fs, dir: &Path) -> Result<Self, Error> {
        let names = segment::list(fs, dir)?;
        segment::check_complete(fs, dir, &names)?;
        Ok(Reader { checks_remainder: true, ..Reader::of(fs, dir, &names)? })
    }

    /// Opens these segments, without locks.
    pub(super) fn of(fs: &dyn Fs, dir: &Path, names: &[SegmentName]) -> Result<Self, Error> {
        Ok(Reader::new(dir, open_all(fs, dir, names)?))
    }

    /// `segments`: at least one, in order.
    pub(super) fn new(dir: &Path, segments: Vec<Segment>) -> Self {
        Reader {
            dir: dir.to_path_buf(),
            segments,
            current: 0,
            size: None,
            offset: 0,
            records: 0,
            last_writes: Default::default(),
            key: None,
            crc: 0,
            metadata: None,
            window: Window::default(),
            is_torn: false,
            checks_remainder: false,
        }
    }

    /// The next record that is not a separator; `None` at the end of the log, then see [`Reader::torn_tail`].
    ///
    /// # Errors
    /// [`Error::Damaged`] for anything but a torn tail.
    pub fn next_item(&mut self) -> Result<Option<Item>, Error> {
        let end_of_previous = self.offset;
        loop {
            self.skip_separators();
            let offset = self.offset;
            match self.next_frame()? {
                Frame::Record(item)
                    if item.kind == RecordType::Crc && self.records > HEADER_RECORDS => {}
                Frame::Record(item) => {
                    if offset > end_of_previous {
                        self.last_writes.rotate_left(1);
                        self.last_writes[super::WRITES_MAX] = end_of_previous;
                    }
                    return Ok(Some(item));
                }
                Frame::End if self.records < HEADER_RECORDS => {
                    return Err(self.damaged("the segment ends within its header"));
                }
                Frame::End if self.is_in_last() => break,
                Frame::Torn if self.is_in_last() && self.records >= HEADER_RECORDS => {
                    self.is_torn = true;
                    break;
                }
                Frame::Torn => return Err(self.damaged("the segment is cut short")),
                Frame::End => {
                    self.current += 1;
                    self.size = None;
                    self.offset = 0;
                    self.records = 0;
                    self.last_writes.fill(0);
                    self.key = None;
                    self.window = Window::default();
                }
            }
        }
        if self.checks_remainder {
            self.check_remainder()?;
        }
        Ok(None)
    }

    /// The end of the valid records, if the rest was torn by a crash. Known after the last record was read.
    pub fn torn_tail(&self) -> Option<Tail> {
        self.is_torn
            .then(|| Tail { file: self.segments[self.current].path.clone(), offset: self.offset })
    }

    /// The key of the segment that is being read, if it is known yet.
    pub(super) fn segment_key(&self) -> Option<KeyId> {
        self.key
    }

    /// The state with which a writer continues: segments, offset in the last one, running crc.
    pub(super) fn into_parts(self) -> (Vec<Segment>, u64, u32) {
        (self.segments, self.offset, self.crc)
    }

    /// Checks the bytes after the last record of a log that no process writes. Returns the offset from which they are zero.
    fn check_remainder(&self) -> Result<u64, Error> {
        let segment = &self.segments[self.current];
        let remainder = Remainder::scan(segment.file.as_ref(), self.offset)
            .map_err(|error| Error::io(Operation::Read, &segment.path, self.offset, error))?;
        if !remainder.may_be_torn() {
            return Err(self.damaged("synced records are missing, and later records follow them"));
        }
        if remainder.end > self.offset && !self.is_torn {
            tracing::warn!(
                file = %segment.path.display(),
                offset = self.offset,
                "the log has a gap among its last writes, as after a crash; discarding the writes after it"
            );
        }
        Ok(remainder.end)
    }

    /// Skips the intact separators that are in the window. A padded write ends with up to 256 of them.
    fn skip_separators(&mut self) {
        let frame = |offset| self.window.piece(offset, CRC_FRAME_BYTES);
        let first = frame(self.offset);
        if self.records >= HEADER_RECORDS && first.and_then(record::crc_of_frame) == Some(self.crc)
        {
            let size = self.size.unwrap_or_default();
            while self.offset + CRC_FRAME_BYTES as u64 <= size && frame(self.offset) == first {
                self.offset += CRC_FRAME_BYTES as u64;
            }
        }
    }

    /// The offset in the current segment before which a sync is known to have succeeded. Separators
    /// divide the writes, and only the last few can have been in flight.
    pub(super) fn synced_offset(&self) -> u64 {
        self.last_writes[0]
    }

    fn is_in_last(&self) -> bool {
        self.current + 1 == self.segments.len()
    }

    fn next_frame(&mut self) -> Result<Frame, Error> {
        let size = self.size()?;
        let Some(field) = self.length_field(size)? else { return Ok(Frame::Torn) };
        if field == 0 {
            // Sectors are written atomically, so a zero length followed by data in the same sector is damage, not a torn write.
            if !self.is_unwritten(self.offset, size)? {
                return Err(self.damaged("there is no length in front of a record"));
            }
            return Ok(Frame::End);
        }
        let Some(length) = decode_length_field(field) else {
            return Err(self.damaged(format!("{field:#018x} is not a length field")));
        };
        if length.whole() > size - self.offset {
            if self.may_be_torn(length, size)? {
                return Ok(Frame::Torn);
            }
            return Err(self.damaged("the record is longer than the rest of the segment"));
        }
        let frame = match self.record(length)? {
            Ok(item) => {
                if item.kind == RecordType::Entry
                    && decode_entry(&item.data)
                        .is_some_and(|entry| !encrypted::has_segment_key(&entry, &mut self.key))
                {
                    return Err(
                        self.damaged("an entry is not encrypted like the others of its segment")
                    );
                }
                self.offset += length.whole();
                self.records += 1;
                Frame::Record(item)
            }
            Err(_)
                if self.may_be_torn(length, size)?
                    && self.has_unwritten_sector(length, size)? =>
            {
                Frame::Torn
            }
            Err(reason) => return Err(self.damaged(reason)),
        };
        Ok(frame)
    }

    fn size(&mut self) -> Result<u64, Error> {
        if let Some(size) = self.size {
            return Ok(size);
        }
        let segment = &self.segments[self.current];
        let size = segment
            .file
            .size()
            .map_err(|error| Error::io(Operation::Read, &segment.path, 0, error))?;
        self.size = Some(size);
        Ok(size)
    }

    /// The length field at the offset; 0 at the end of the file, `None` when only a part of it is there.
    fn length_field(&mut self, size: u64) -> Result<Option<u64>, Error> {
        let mut bytes = [0; 8];
        let there = (size - self.offset).min(LENGTH_BYTES);
        self.read(self.offset, &mut bytes[..usize::try_from(there).unwrap_or(8)])?;
        let field = u64::from_le_bytes(bytes);
        Ok((there == LENGTH_BYTES || field == 0).then_some(field))
    }

    /// Reads and checks the record of a frame. Inner error: what is wrong with it.
    fn record(&mut self, length: FrameLength) -> Result<Result<Item, String>, Error> {
        let bytes = self.read_vec(self.offset + LENGTH_BYTES, length.record)?;
        let Some(record) = decode_record(&Bytes::from(bytes)) else {
            return Ok(Err("not a record".to_owned()));
        };
        if let Err(reason) = self.check(&record) {
            return Ok(Err(reason));
        }
        self.crc = record.crc;
        Ok(Ok(Item {
            kind: record.kind,
            crc: record.crc,
            data: record.data.unwrap_or_default(),
            file: self.segments[self.current].path.clone(),
            offset: self.offset,
        }))
    }

    fn check(&mut self, record: &record::Record) -> Result<(), String> {
        match (self.records, record.kind) {
            (0, RecordType::Crc) | (1, RecordType::Metadata) | (HEADER_RECORDS.., _) => {}
            (position, kind) => {
                return Err(format!("record {position} of a segment is of kind {kind:?}"));
            }
        }
        // The first segment that is read may start with any value.
        let is_start = self.current == 0 && self.records == 0;
        let data = record.data.as_deref().unwrap_or_default();
        let expected = crc32c::crc32c_append(self.crc, data);
        if record.crc != expected && !is_start && !is_on(Mutant::TakeTornRecord) {
            return Err(format!("crc {:08x} does not match {expected:08x}", record.crc));
        }
        if record.kind == RecordType::Metadata {
            let known = self.metadata.get_or_insert_with(|| data.to_vec().into());
            if known != data {
                return Err("the metadata differs from that of an earlier segment".to_owned());
            }
        }
        Ok(())
    }

    /// Whether an invalid frame may be an incomplete last one. Its length field is complete, as it never crosses a
    /// sector; so the start of the record must be consistent with it, as far as it was written.
    ///
    /// Without this check a flipped bit in a length would be taken for a torn tail, and all records after it would be
    /// lost.
    fn may_be_torn(&mut self, length: FrameLength, size: u64) -> Result<bool, Error> {
        if !self.is_in_last() {
            return Ok(false);
        }
        let start = self.offset + LENGTH_BYTES;
        let wanted = length.record.min(HEAD_BYTES_MAX);
        if size - start < wanted {
            return Ok(true);
        }
        let head = self.read_vec(start, wanted)?;
        let sector = start.next_multiple_of(SECTOR_BYTES);
        Ok(record::head_agrees(&head, length.record)
            || sector < start + wanted && self.is_unwritten(sector, size)?)
    }

    /// Whether a sector of the frame was never written.
    ///
    /// After the records the file has only zeros, so such a sector is zero from the start of the frame or of the sector
    /// to the end of the sector, also after the frame. (Zeros up to the end of the frame alone could be the end of a
    /// value.)
    fn has_unwritten_sector(&mut self, length: FrameLength, size: u64) -> Result<bool, Error> {
        let end = self.offset + length.whole();
        let mut from = self.offset + LENGTH_BYTES;
        while from < end {
            if self.is_unwritten(from, size)? {
                return Ok(true);
            }
            from = (from / SECTOR_BYTES + 1) * SECTOR_BYTES;
        }
        Ok(false)
    }

    /// Whether all bytes from here to the end of the sector are zero.
    fn is_unwritten(&mut self, from: u64, size: u64) -> Result<bool, Error> {
        let to = (from / SECTOR_BYTES + 1) * SECTOR_BYTES;
        let rest = self.read_vec(from, to.min(size) - from)?;
        Ok(rest.iter().all(|byte| *byte == 0))
    }

    fn read_vec(&mut self, offset: u64, len: u64) -> Result<Vec<u8>, Error> {
        let len = usize::try_from(len).map_err(|_| self.damaged("the record is too large"))?;
        let mut bytes = vec![0; len];
        self.read(offset, &mut bytes)?;
        Ok(bytes)
    }

    fn read(&mut self, offset: u64, out: &mut [u8]) -> Result<(), Error> {
        let segment = &self.segments[self.current];
        self.window
            .read(segment.file.as_ref(), offset, out)
            .map_err(|error| Error::io(Operation::Read, &segment.path, offset, error))
    }

    fn damaged(&self, reason: impl Into<String>) -> Error {
        Error::damaged(&self.segments[self.current].path, self.offset, reason)
    }
}

enum Frame {
    Record(Item),
    End,
    Torn,
}

/// Read-ahead buffer.
#[derive(Debug, Default)]
struct Window {
    bytes: Vec<u8>,
    start: u64,
}

impl Window {
    /// Fills `out`, whose bytes are known to be within the file.
    fn read(&mut self, file: &dyn File, offset: u64, out: &mut [u8]) -> std::io::Result<()> {
        if out.len() >= WINDOW_BYTES {
            return exact(file.read_at(out, offset)?, out.len());
        }
        if self.piece(offset, out.len()).is_none() {
            self.bytes.resize(WINDOW_BYTES, 0);
            let read = file.read_at(&mut self.bytes, offset)?;
            self.bytes.truncate(read);
            self.start = offset;
        }
        match self.piece(offset, out.len()) {
            Some(piece) => out.copy_from_slice(piece),
            None => return exact(0, out.len()),
        }
        Ok(())
    }

    fn piece(&self, offset: u64, len: usize) -> Option<&[u8]> {
        let from = usize::try_from(offset.checked_sub(self.start)?).ok()?;
        self.bytes.get(from..from.checked_add(len)?)
    }
}

fn exact(read: usize, wanted: usize) -> std::io::Result<()> {
    if read == wanted { Ok(()) } else { Err(std::io::ErrorKind::UnexpectedEof.into()) }
}

/// Result of a replay, with the additional state that a writer needs.
pub(super) struct Replay {
    pub(super) replayed: Replayed,
    /// Index of the last entry or snapshot record.
    pub(super) last_index: u64,
    /// The last segment has only zeros from this offset on.
    pub(super) zeros_from: u64,
}

/// Replays a log from the snapshot on.
pub(super) fn replay(
    reader: &mut Reader,
    from: &walpb::Snapshot,
    options: &Options,
) -> Result<Replay, Error> {
    let mut fold = Fold::new(from, options);
    while let Some(item) = reader.next_item()? {
        fold.add(&item)?;
    }
    let zeros_from = reader.check_remainder()?;
    if !fold.found_snapshot {
        return Err(Error::SnapshotNotFound { dir: reader.dir.clone(), index: from.index });
    }
    let replayed = Replayed {
        metadata: reader.metadata.clone().unwrap_or_default(),
        hard_state: fold.hard_state,
        entries: fold.entries,
        forgotten: fold.forgotten,
        data_bytes: fold.read_bytes,
        torn_tail: reader.torn_tail(),
    };
    Ok(Replay { replayed, last_index: fold.last_index, zeros_from })
}

struct Fold<'a> {
    from: &'a walpb::Snapshot,
    options: &'a Options,
    found_snapshot: bool,
    /// The term of the entry at the snapshot's index, while the log has it.
    term_at_snapshot: Option<u64>,
    hard_state: HardState,
    entries: Vec<Entry>,
    last_index: u64,
    /// The number of leading entries whose data was dropped.
    forgotten: usize,
    /// The data size of the remaining entries.
    data_bytes: usize,
    read_bytes: u64,
}

impl<'a> Fold<'a> {
    fn new(from: &'a walpb::Snapshot, options: &'a Options) -> Self {
        Fold {
            from,
            options,
            found_snapshot: false,
            term_at_snapshot: None,
            hard_state: HardState::default(),
            entries: Vec::new(),
            last_index: 0,
            forgotten: 0,
            data_bytes: 0,
            read_bytes: 0,
        }
    }

    fn add(&mut self, item: &Item) -> Result<(), Error> {
        match item.kind {
            RecordType::Crc | RecordType::Metadata => Ok(()),
            RecordType::Entry => self.add_entry(item, item.entry(&self.options.keys)?),
            RecordType::State => self.add_state(item),
            RecordType::Snapshot => self.add_snapshot(item),
        }
    }

    fn add_entry(&mut self, item: &Item, mut entry: Entry) -> Result<(), Error> {
        self.last_index = entry.index;
        if entry.index <= self.from.index {
            // It replaces all later entries.
            self.truncate(0);
            self.term_at_snapshot = (entry.index == self.from.index).then_some(entry.term);
            return Ok(());
        }
        let position = entry.index - self.from.index - 1;
        let position = usize::try_from(position).unwrap_or(usize::MAX);
        if position > self.entries.len() {
            let last = self.from.index + self.entries.len() as u64;
            return Err(item.damaged(format!("entry {} follows entry {last}", entry.index)));
        }
        self.truncate(position);
        let term_before = self.entries.last().map_or(0, |before| before.term);
        if entry.term < term_before {
            return Err(item.damaged(format!(
                "entry {} has term {}, the one before it {term_before}",
                entry.index, entry.term
            )));
        }
        self.read_bytes += entry.data.len() as u64;
        if !(self.options.needs_data)(&entry) {
            entry.data = Bytes::new();
        }
        self.data_bytes += entry.data.len();
        self.entries.push(entry);
        self.forget();
        Ok(())
    }

    fn truncate(&mut self, len: usize) {
        let removed = self.entries.drain(len..);
        self.data_bytes -= removed.map(|entry| entry.data.len()).sum::<usize>();
        self.forgotten = self.forgotten.min(len);
    }

    /// Drops the data of the oldest applied entries while the total exceeds [`APPLIED_BYTES_MAX`].
    fn forget(&mut self) {
        while self.data_bytes > APPLIED_BYTES_MAX
            && let Some(entry) = self.entries.get_mut(self.forgotten)
            && entry.index <= self.options.applied_index
        {
            self.data_bytes -= std::mem::take(&mut entry.data).len();
            self.forgotten += 1;
        }
    }

    fn add_state(&mut self, item: &Item) -> Result<(), Error> {
        let state = item.hard_state()?;
        if state.term < self.hard_state.term {
            return Err(item.damaged(format!(
                "the hard state goes back from term {} to {}",
                self.hard_state.term, state.term
            )));
        }
        self.hard_state = state;
        Ok(())
    }

    fn add_snapshot(&mut self, item: &Item) -> Result<(), Error> {
        let snapshot = item.snapshot()?;
        self.last_index = self.last_index.max(snapshot.index);
        if snapshot.index != self.from.index {
            return Ok(());
        }
        if snapshot.term != self.from.term {
            return Err(Error::SnapshotMismatch {
                file: item.file.clone(),
                index: snapshot.index,
                expected: self.from.term,
                found: snapshot.term,
            });
        }
        if self.term_at_snapshot.is_some_and(|term| term != snapshot.term) {
            // A snapshot from another member, which has replaced uncommitted entries.
            self.truncate(0);
        }
        self.found_snapshot = true;
        Ok(())
    }
}
