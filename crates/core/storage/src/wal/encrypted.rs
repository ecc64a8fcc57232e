//! Encrypted entries: their data is a marker, then an [envelope](crate::encryption) bound to their type, term and index.
//!
//! All entries of a segment have the same key, or none. So the first one with data tells which key a segment needs.

use std::path::Path;

use retcd_api::raftpb::Entry;

use super::error::{Error, Operation};
use super::reader::Reader;
use super::record::{EntryRef, RecordType, decode_entry};
use super::segment::{self, SegmentName};
use crate::encryption::{KeyId, Keys, OpenError, Opener, Sealer};
use crate::fs::Fs;

/// The prefix of encrypted data. No protobuf message begins with a zero byte.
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

/// Checks that `keys` has the encryption keys of all segments, without changing the log. Returns their IDs.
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
    /// No segment has a former key. The log begins with this index.
    None(u64),
    /// The segments can be removed once the log has a snapshot at this index or later.
    BeforeSnapshot(u64),
    /// The segments cannot be removed yet: one is still being written, or their entries are still needed.
    Kept,
}

/// Removes the segments up to the last one whose key is not `current`, stopping at one that the writer still locks. Removes nothing unless
/// the segment after them starts at or before index `dispensable`.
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
        // While the last segment has no data, a batch that was encrypted with a former key may still be on its way there.
        if !matches!(segments.last(), Some((_, Ok(Some(_))))) {
            return Ok(FormerKeys::Kept);
        }
        // A crash must not bring removed segments back.
        fs.sync_dir(dir).map_err(|error| Error::io(Operation::Sync, dir, 0, error))?;
        return Ok(FormerKeys::None(segments[0].0.first_index));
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

/// Checks that all entries after `index` are encrypted.
///
/// # Errors
/// [`Error::Damaged`]; I/O.
pub fn check_encrypted_after(fs: &dyn Fs, dir: &Path, index: u64) -> Result<(), Error> {
    let segments = segment_keys(fs, dir).into_iter();
    for (name, _) in segments.filter(|(_, key)| matches!(key, Ok(Some(KeyId::NONE)))) {
        let mut reader = Reader::of(fs, dir, &[name])?;
        while let Some(item) = reader.next_item()? {
            if item.kind == RecordType::Entry
                && decode_entry(&item.data)
                    .is_some_and(|it| it.index > index && !it.data.is_empty())
            {
                let reason = "an entry is not encrypted; if encryption was being switched off, start with `none` as the first key";
                return Err(Error::damaged(&item.file, item.offset, reason));
            }
        }
    }
    Ok(())
}

/// Whether a stored entry has the key of its segment. The first one with data sets that key.
pub(super) fn has_segment_key(entry: &Entry, segment_key: &mut Option<KeyId>) -> bool {
    key_of(entry).is_none_or(|key| key == *segment_key.get_or_insert(key))
}

/// The key of an entry as it is stored; `None` without data.
fn key_of(entry: &Entry) -> Option<KeyId> {
    match entry.data.strip_prefix(MARK) {
        Some(envelope) => Opener::key_of(envelope),
        None => (!entry.data.is_empty()).then_some(KeyId::NONE),
    }
}

/// Encrypts the data of an entry into `out`, replacing its content.
pub(super) fn encrypt(sealer: &mut Sealer, entry: &EntryRef<'_>, out: &mut Vec<u8>) {
    out.clear();
    out.extend_from_slice(MARK);
    sealer.seal(&place(entry), entry.data, out);
}

/// Decrypts a stored entry. An unencrypted entry is returned unchanged.
pub(super) fn decrypt(keys: &Keys, stored: Entry) -> Result<Entry, OpenError> {
    let Some(envelope) = stored.data.strip_prefix(MARK) else { return Ok(stored) };
    let mut data = Vec::new();
    Opener::default().open(keys, &place(&EntryRef::from(&stored)), envelope, &mut data)?;
    Ok(Entry { data: data.into(), ..stored })
}

/// The associated data of an entry: term, index and type. The type uses the highest byte of the index, which no index reaches.
fn place(entry: &EntryRef<'_>) -> [u8; 16] {
    let index = entry.index ^ (entry.entry_type as u64) << 56;
    (u128::from(entry.term) << 64 | u128::from(index)).to_be_bytes()
}

#[cfg(test)]
mod tests {
    use super::super::record::Encoder;
    use super::*;
    use crate::encryption::KeyList;
    use crate::fs::RealFs;

    #[test]
    fn a_plain_entry_in_an_encrypted_segment_is_damage_and_is_not_salvaged() {
        let keys = Keys::new(&KeyList { keys: vec![[1; 32]], encrypts: true });
        let [first, second] =
            [1, 2].map(|index| Entry { term: 2, index, data: "put".into(), ..Entry::default() });
        let (mut encoder, mut bytes, mut sealed) = (Encoder::new(0), Vec::new(), Vec::new());
        encrypt(&mut Sealer::current(&keys).unwrap(), &EntryRef::from(&first), &mut sealed);
        encoder.crc(&mut bytes);
        encoder.metadata(&mut bytes, b"ids");
        encoder.entry(&mut bytes, &EntryRef { data: &sealed, ..EntryRef::from(&first) });
        encoder.entry(&mut bytes, &EntryRef::from(&second));
        bytes.resize(4096, 0);
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(SegmentName { sequence: 0, first_index: 0 }.path(dir.path()), bytes)
            .unwrap();
        let salvaged = super::super::salvage(&RealFs, dir.path(), 0, &keys).unwrap();
        assert!(salvaged.damage.unwrap().to_string().contains("not encrypted like the others"));
        assert_eq!(
            salvaged.fragments.into_iter().flat_map(|it| it.entries).collect::<Vec<_>>(),
            [first]
        );
    }
}
