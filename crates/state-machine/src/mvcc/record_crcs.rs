//! [`RecordCrcs`]: the CRCs of compressed records, kept from one `HashKV` to the next.
//!
//! Decompression is most of the cost of a hash. A repeated hash skips it, but still reads each
//! record from the backend, which verifies its checksum. So it finds damaged and missing records.

use std::collections::VecDeque;
use std::ops::ControlFlow;

use super::index::Version;
use super::{RecordKey, Revision, encoded_key};
use crate::backend::{Backend, Failure};

/// Records that are read in one transaction.
const SLICE_RECORDS: usize = 256;

/// A stored record without its value.
pub(super) struct SummedRecord {
    pub(super) version: Version,
    pub(super) key: Vec<u8>,
    /// The CRC and the length of the encoded `KeyValue`.
    pub(super) crc: u32,
    pub(super) len: usize,
}

/// Main revision, sub revision and CRC, ascending: 16 bytes for a record of at least 400.
#[derive(Debug, Default)]
pub(super) struct RecordCrcs(VecDeque<(i64, u32, u32)>);

impl RecordCrcs {
    /// Visits the records up to main revision `to` in slices. No record may be dropped meanwhile.
    pub(super) fn scan(
        &mut self,
        backend: &dyn Backend,
        to: i64,
        mut visit: impl FnMut(&[SummedRecord]),
    ) -> Result<(), Failure> {
        let mut known = std::mem::take(self);
        let mut from = Revision::default();
        loop {
            let (mut records, compressed) = read_heads(backend, from, to)?;
            let Some(last) = records.last() else { break };
            from = last.version.next();
            let mut unknown = Vec::new();
            for &position in &compressed {
                match known.pop(records[position].version) {
                    Some(crc) => records[position].crc = crc,
                    None => unknown.push(position),
                }
            }
            read_values(backend, &mut records, &unknown)?;
            let kept = compressed.iter().map(|position| &records[*position]);
            self.0.extend(kept.map(|it| (it.version.main, it.version.sub, it.crc)));
            visit(&records);
        }
        self.0.extend(known.0.into_iter().filter(|(main, ..)| *main > to));
        self.0.shrink_to_fit();
        Ok(())
    }

    /// Removes all CRCs up to that of `version`, and returns it.
    fn pop(&mut self, version: Version) -> Option<u32> {
        let wanted = (version.main, version.sub);
        while let Some(&(main, sub, crc)) = self.0.front().filter(|it| (it.0, it.1) <= wanted) {
            self.0.pop_front();
            if (main, sub) == wanted {
                return Some(crc);
            }
        }
        None
    }
}

/// Returns a slice of records, and the positions of those whose CRC lacks the value.
fn read_heads(
    backend: &dyn Backend,
    from: Revision,
    to: i64,
) -> Result<(Vec<SummedRecord>, Vec<usize>), Failure> {
    let (mut records, mut compressed, mut result) = (Vec::new(), Vec::new(), Ok(()));
    backend.scan_heads(RecordKey::new(from, false).as_bytes(), &mut |key, head, len| {
        let Some((revision, is_tombstone)) = RecordKey::decode(key) else {
            result = Err(Failure::damage("a key of bucket `key` is no revision"));
            return ControlFlow::Break(());
        };
        if revision.main > to || records.len() == SLICE_RECORDS {
            return ControlFlow::Break(());
        }
        compressed.extend((head.len() != len).then_some(records.len()));
        let (version, crc) = (Version::new(revision, is_tombstone, len), crc32c::crc32c(head));
        records.push(SummedRecord { version, key: encoded_key(head).to_vec(), crc, len });
        ControlFlow::Continue(())
    })?;
    result.map(|()| (records, compressed))
}

/// Sets the CRCs of the records at these positions.
fn read_values(
    backend: &dyn Backend,
    records: &mut [SummedRecord],
    positions: &[usize],
) -> Result<(), Failure> {
    if positions.is_empty() {
        return Ok(());
    }
    let keys: Vec<_> = positions.iter().map(|at| records[*at].version.record_key()).collect();
    let mut result = Ok(());
    backend.get_records(&keys, &mut |at, record| match record {
        Some(record) => records[positions[at]].crc = crc32c::crc32c(record),
        None => result = Err(Failure::new("a record disappeared while it was hashed")),
    })?;
    result
}
