//! Encrypted entries: their data is a mark and an [envelope](crate::encryption) for their type, term and index.
//!
//! All entries of a segment have the same key, or none. So the first one with data tells which key a segment needs.

use std::path::Path;

use retcd_api::raftpb::Entry;

use super::error::Error;
use super::reader::Reader;
use super::record::EntryRef;
use super::segment::{self, SegmentName};
use crate::encryption::{KeyId, Keys, OpenError, Opener, Sealer};
use crate::fs::Fs;

/// No protobuf message begins with a zero.
const MARK: &[u8] = b"\0\xe7C\x01";

/// The segments of a log, oldest first, with their keys: `None` for one without data.
fn segment_keys(fs: &dyn Fs, dir: &Path) -> Vec<(SegmentName, Result<Option<KeyId>, Error>)> {
    let key_of_segment = |name| {
        let mut reader = Reader::of(fs, dir, &[name])?;
        while reader.segment_key().is_none() && reader.next_item()?.is_some() {}
        Ok(reader.segment_key())
    };
    let names = segment::list(fs, dir).unwrap_or_default();
    names.into_iter().map(|name| (name, key_of_segment(name))).collect()
}

/// Checks that the keys of all segments are there, without changing anything. Returns these keys.
///
/// # Errors
/// [`Error::MissingKey`].
pub fn check_keys(fs: &dyn Fs, dir: &Path, keys: &Keys) -> Result<Vec<KeyId>, Error> {
    let check = |(name, id): (SegmentName, Result<Option<KeyId>, Error>)| {
        let missing = |missing| Error::MissingKey { file: name.path(dir), missing };
        // Damage is for the reader to report.
        id.ok()?.map(|id| keys.require(id).map(|()| id).map_err(missing))
    };
    segment_keys(fs, dir).into_iter().filter_map(check).collect()
}

/// Result of [`purge_former_keys`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FormerKeys {
    /// No segment has one. The log begins with this index.
    None(u64),
    /// They can be removed once the log has a snapshot at this index or later.
    BeforeSnapshot(u64),
    /// They wait for the next segment, or hold entries that are needed.
    Kept,
}

/// Removes the segments with other keys than `current`, as far as the log has released them, and none with entries behind
/// `dispensable`.
///
/// # Errors
/// As [`purge`](super::purge).
pub fn purge_former_keys(
    fs: &dyn Fs,
    dir: &Path,
    current: KeyId,
    dispensable: u64,
) -> Result<FormerKeys, Error> {
    let segments = segment_keys(fs, dir);
    let is_clean = |key: &Result<Option<KeyId>, Error>| {
        key.as_ref().is_ok_and(|key| key.is_none_or(|key| key == current))
    };
    let Some(last) = segments.iter().rposition(|(_, key)| !is_clean(key)) else {
        return Ok(segments
            .first()
            .map_or(FormerKeys::Kept, |(first, _)| FormerKeys::None(first.first_index)));
    };
    match segments.get(last + 1) {
        Some((next, _)) if next.first_index <= dispensable => {
            let former: Vec<_> = segments[..=last].iter().map(|(name, _)| *name).collect();
            segment::remove_unlocked(fs, dir, &former)?;
            Ok(FormerKeys::BeforeSnapshot(next.first_index + 1))
        }
        _ => Ok(FormerKeys::Kept),
    }
}

/// The key of an entry as it is stored; `None` without data.
pub(super) fn key_of(entry: &Entry) -> Option<KeyId> {
    match entry.data.strip_prefix(MARK) {
        Some(envelope) => Opener::key_of(envelope),
        None => (!entry.data.is_empty()).then_some(KeyId::NONE),
    }
}

/// Replaces what `out` has by the encrypted data of an entry.
pub(super) fn encrypt(sealer: &mut Sealer, entry: &EntryRef<'_>, out: &mut Vec<u8>) {
    out.clear();
    out.extend_from_slice(MARK);
    sealer.seal(&place(entry), entry.data, out);
}

/// An entry as it was appended.
pub(super) fn decrypt(keys: &Keys, stored: Entry) -> Result<Entry, OpenError> {
    let Some(envelope) = stored.data.strip_prefix(MARK) else { return Ok(stored) };
    let mut data = Vec::new();
    Opener::default().open(keys, &place(&EntryRef::from(&stored)), envelope, &mut data)?;
    Ok(Entry { data: data.into(), ..stored })
}

/// No index comes near its highest byte, which takes the type.
fn place(entry: &EntryRef<'_>) -> [u8; 16] {
    let index = entry.index ^ (entry.entry_type as u64) << 56;
    (u128::from(entry.term) << 64 | u128::from(index)).to_be_bytes()
}
