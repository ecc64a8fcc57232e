//! Salvage: reads the intact parts of a damaged log.
//!
//! A member's reader stops at the first damage. This reader skips a record with a wrong checksum, and continues with the next
//! segment after a damaged length. Each run of intact entries is a [`Fragment`].

use std::path::Path;

use bytes::Bytes;
use prost::Message;
use retcd_api::raftpb::{Entry, HardState};
use retcd_api::walpb;

use super::error::{Error, Operation};
use super::record::{
    CRC_FRAME_BYTES, Record, RecordType, decode_entry, decode_length_field, decode_record,
    decode_state,
};
use super::segment;
use super::{Reader, encrypted};
use crate::encryption::{KeyId, Keys};
use crate::fs::{Access, Fs, is_zero};

/// Bytes of the length field in front of a record.
const LENGTH_FIELD: usize = 8;

/// Entries without a gap; at least one.
#[derive(Debug, Clone, PartialEq)]
pub struct Fragment {
    /// Term and index of the entry before the first one, if known. `(0, 0)` proves that the cluster was bootstrapped without data.
    pub before: Option<(u64, u64)>,
    pub entries: Vec<Entry>,
}

impl Fragment {
    /// The entries after a position, if this log has that position.
    ///
    /// Logs that share an entry share all earlier entries. So an entry of the same term right after the position is proof
    /// enough.
    pub fn behind(&self, term: u64, index: u64) -> Option<&[Entry]> {
        let first = self.entries.first()?;
        if self.before == Some((term, index)) || (first.term, first.index) == (term, index + 1) {
            return Some(&self.entries);
        }
        let at = usize::try_from(index.checked_sub(first.index)?).ok()?;
        (self.entries.get(at)?.term == term).then(|| &self.entries[at + 1..])
    }
}

/// All that could be read of a log.
#[derive(Debug, Default)]
pub struct Salvaged {
    /// Encoded `etcdserverpb.Metadata`; empty if none could be read.
    pub metadata: Bytes,
    /// The last hard state.
    pub hard_state: HardState,
    pub fragments: Vec<Fragment>,
    /// The error that would keep a member from starting on this log.
    pub damage: Option<Error>,
    /// Entries after the last one may be lost: the last segment is cut short, has a hole or ends with a damaged record.
    pub is_end_lost: bool,
}

/// Reads a log, damaged or not, without changing or locking it. The data of entries before `from` is replaced by its checksum.
///
/// # Errors
/// There is no log; a file cannot be read; a key is missing.
pub fn salvage(fs: &dyn Fs, dir: &Path, from: u64, keys: &Keys) -> Result<Salvaged, Error> {
    let names = segment::list(fs, dir)?;
    encrypted::check_keys(fs, dir, keys)?;
    let mut salvage = Salvage { from, keys: keys.clone(), ..Salvage::default() };
    salvage.salvaged.damage = first_damage(fs, dir, keys).err();
    for name in names {
        salvage.salvaged.is_end_lost = match salvage.segment(&read_file(fs, &name.path(dir))?) {
            End::Zeros => false,
            // A member treats this as a torn write, which loses nothing, unless its reader reports damage.
            End::BadRecord => salvage.salvaged.damage.is_some(),
            End::Abrupt => true,
        };
    }
    salvage.end_fragment();
    Ok(salvage.salvaged)
}

/// Reads the log with a member's strict reader, and returns the first error.
fn first_damage(fs: &dyn Fs, dir: &Path, keys: &Keys) -> Result<(), Error> {
    let mut reader = Reader::open(fs, dir)?;
    while let Some(item) = reader.next_item()? {
        match item.kind {
            RecordType::Entry => drop(item.entry(keys)?),
            RecordType::State => drop(item.hard_state()?),
            RecordType::Snapshot => drop(item.snapshot()?),
            RecordType::Metadata | RecordType::Crc => {}
        }
    }
    Ok(())
}

fn read_file(fs: &dyn Fs, path: &Path) -> Result<Bytes, Error> {
    let failed = |error| Error::io(Operation::Read, path, 0, error);
    let file = segment::open(fs, path, Access::Read)?;
    let size = file.size().map_err(failed)?;
    let mut bytes = vec![0; usize::try_from(size).unwrap_or(usize::MAX)];
    file.read_at(&mut bytes, 0).map_err(failed)?;
    Ok(bytes.into())
}

/// How a segment ends. The last one of a log has zeros up to its full size; the others were truncated after their last record.
enum End {
    Zeros,
    /// Zeros after a record that is not intact.
    BadRecord,
    Abrupt,
}

#[derive(Default)]
struct Salvage {
    from: u64,
    keys: Keys,
    segment_key: Option<KeyId>,
    salvaged: Salvaged,
    before: Option<(u64, u64)>,
    entries: Vec<Entry>,
}

impl Salvage {
    fn segment(&mut self, bytes: &Bytes) -> End {
        self.segment_key = None;
        // The segment's first record supplies the running CRC.
        let mut crc = None;
        let mut at = 0;
        let mut last = End::Abrupt;
        loop {
            let field = bytes.get(at..).and_then(<[u8]>::first_chunk::<LENGTH_FIELD>);
            let field = field.map_or(0, |field| u64::from_le_bytes(*field));
            if field == 0 {
                let rest = bytes.get(at..).unwrap_or_default();
                return if !rest.is_empty() && is_zero(rest) { last } else { End::Abrupt };
            }
            let before = std::mem::replace(&mut last, End::BadRecord);
            let Some(length) = decode_length_field(field) else { break };
            let start = at + LENGTH_FIELD;
            let end = usize::try_from(length.record).ok().and_then(|len| start.checked_add(len));
            let Some(end) = end.filter(|end| *end <= bytes.len()) else { break };
            at += usize::try_from(length.whole()).unwrap_or(usize::MAX);
            let Some(record) = decode_record(&bytes.slice(start..end)) else {
                crc = None;
                self.end_fragment();
                continue;
            };
            let data = record.data.as_deref().unwrap_or_default();
            let is_whole = match crc {
                None => record.kind == RecordType::Crc,
                Some(crc) => crc32c::crc32c_append(crc, data) == record.crc,
            };
            // Continue from the stored CRC even after a mismatch. The CRC does not cover the record type, so a metadata record
            // after the segment's header is another record with a flipped bit.
            crc = Some(record.crc);
            let is_after_header = start > CRC_FRAME_BYTES + LENGTH_FIELD;
            let is_misplaced = record.kind == RecordType::Metadata && is_after_header;
            if is_whole && record.kind == RecordType::Crc && is_after_header {
                // A separator does not show that the record before it is intact.
                last = before;
            } else if !is_whole || is_misplaced || self.record(record).is_none() {
                self.end_fragment();
            } else {
                last = End::Zeros;
            }
        }
        self.end_fragment();
        End::Abrupt
    }

    /// `None` for data that cannot be decoded.
    fn record(&mut self, record: Record) -> Option<()> {
        let data = record.data.unwrap_or_default();
        match record.kind {
            RecordType::Crc => {}
            RecordType::Metadata => self.salvaged.metadata = data,
            RecordType::State => self.salvaged.hard_state = decode_state(&data)?,
            RecordType::Entry => {
                let stored = decode_entry(&data)
                    .filter(|entry| encrypted::has_segment_key(entry, &mut self.segment_key))?;
                self.entry(encrypted::decrypt(&self.keys, stored).ok()?);
            }
            RecordType::Snapshot => {
                let snapshot = walpb::Snapshot::decode(data).ok()?;
                let is_known =
                    self.entries.last().is_some_and(|entry| entry.index >= snapshot.index);
                // A restore writes the bootstrap entries and then a snapshot record. The restored data is in no entry.
                let is_restore = snapshot.index > 0 && self.has_only_bootstrap_entries();
                if !is_known || is_restore {
                    self.end_fragment();
                    self.before = Some((snapshot.term, snapshot.index));
                }
            }
        }
        Some(())
    }

    /// Adds an entry, which replaces any entry with the same or a higher index.
    fn entry(&mut self, mut entry: Entry) {
        if entry.index < self.from {
            entry.data = Bytes::copy_from_slice(&crc32c::crc32c(&entry.data).to_le_bytes());
        }
        if let Some(first) = self.entries.first() {
            let at = entry.index.saturating_sub(first.index);
            let at = usize::try_from(at).unwrap_or(usize::MAX);
            if at <= self.entries.len() {
                self.entries.truncate(at);
            } else {
                self.end_fragment();
            }
        }
        if self.entries.is_empty() && self.before.is_none_or(|(_, index)| index + 1 != entry.index)
        {
            self.before = (entry.index == 1).then_some((0, 0));
        }
        self.entries.push(entry);
    }

    /// Whether the fragment has only bootstrap entries, which add the initial members in term 1. The first leader has a later term.
    fn has_only_bootstrap_entries(&self) -> bool {
        self.entries.last().is_some_and(|entry| entry.term == 1)
    }

    fn end_fragment(&mut self) {
        if self.before == Some((0, 0)) && self.has_only_bootstrap_entries() {
            // The next record may be a restore's snapshot, so it is not proven that the cluster began empty.
            self.before = None;
        }
        let (before, entries) = (self.before.take(), std::mem::take(&mut self.entries));
        if !entries.is_empty() {
            self.salvaged.fragments.push(Fragment { before, entries });
        }
    }
}
