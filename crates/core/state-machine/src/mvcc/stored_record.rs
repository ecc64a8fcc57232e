//! [`StoredRecord`]: what hashes and compactions need of a record, and how they read it in slices.
//!
//! The backend verifies the checksum of each record that it reads, but does not decompress it.

use std::ops::ControlFlow;

use super::crc::Sum;
use super::index::Version;
use super::{Record, RecordKey, Revision, encoded_key};
use crate::backend::{Backend, Failure};

/// Bytes that one slice of records may have before it ends early.
pub(crate) const SLICE_BYTES: usize = 4 << 20;

/// A record without its value.
#[derive(Debug)]
pub(crate) struct StoredRecord {
    pub(crate) version: Version,
    pub(crate) key: Vec<u8>,
    /// The length of the encoded `KeyValue`.
    pub(crate) len: usize,
    /// The record's part of a hash: its record key, followed by its `KeyValue`.
    pub(crate) sum: Sum,
}

impl StoredRecord {
    /// `whole` has the length and the CRC of the `KeyValue`, if `kv` lacks the value.
    pub(crate) fn new(
        revision: Revision,
        is_tombstone: bool,
        kv: &[u8],
        whole: Option<(usize, u32)>,
    ) -> Self {
        let record_key = RecordKey::new(revision, is_tombstone);
        let before = crc32c::crc32c(record_key.as_bytes());
        let (len, crc) = match whole {
            None => (kv.len(), crc32c::crc32c_append(before, kv)),
            Some((len, crc)) => (len, Sum::new(crc, len as u64).append_to(before)),
        };
        StoredRecord {
            version: Version::new(revision, is_tombstone, len),
            key: encoded_key(kv).to_vec(),
            len,
            sum: Sum::new(crc, (record_key.as_bytes().len() + len) as u64),
        }
    }

    pub(crate) fn record_key(&self) -> RecordKey {
        self.version.record_key()
    }
}

impl From<&Record> for StoredRecord {
    fn from(record: &Record) -> Self {
        StoredRecord::new(record.revision, record.is_tombstone, &record.kv, None)
    }
}

/// The total length of the records.
pub(crate) fn bytes_of(records: &[StoredRecord]) -> usize {
    records.iter().map(|record| record.len).sum()
}

/// A bound above all records of a main revision, and below those of the next one.
pub(crate) fn end_of(main: i64) -> Revision {
    Revision::new(main, i64::MAX)
}

/// Reads up to `limit` records of `from..end`. Returns them, and whether that was all.
pub(crate) fn read_slice(
    backend: &dyn Backend,
    from: Revision,
    end: Revision,
    limit: usize,
) -> Result<(Vec<StoredRecord>, bool), Failure> {
    let (mut records, mut bytes, mut outcome) = (Vec::new(), 0, Ok(true));
    backend.scan_crcs(RecordKey::new(from, false).as_bytes(), &mut |key, kv, whole| {
        let Some((revision, is_tombstone)) = RecordKey::decode(key) else {
            outcome = Err(Failure::damage("a key of bucket `key` is no revision"));
            return ControlFlow::Break(());
        };
        if revision >= end || records.len() >= limit || bytes > SLICE_BYTES {
            outcome = Ok(revision >= end);
            return ControlFlow::Break(());
        }
        let record = StoredRecord::new(revision, is_tombstone, kv, whole);
        bytes += record.len;
        records.push(record);
        ControlFlow::Continue(())
    })?;
    outcome.map(|is_end| (records, is_end))
}

/// See [`Reader::verify_records`](crate::Reader::verify_records).
pub(crate) fn verify_slice(
    backend: &dyn Backend,
    from: Revision,
) -> Result<Option<Revision>, Failure> {
    const RECORDS_MAX: usize = 10_000;
    let (records, is_end) = read_slice(backend, from, end_of(i64::MAX), RECORDS_MAX)?;
    Ok(records.last().filter(|_| !is_end).map(|last| last.version.next()))
}
