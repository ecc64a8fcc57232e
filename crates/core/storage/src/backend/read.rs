//! Reads within one LMDB transaction, which belongs to a call or to a [`Pinned`](super::Pinned) state.

use std::ops::{Bound, ControlFlow};
use std::path::Path;
use std::sync::atomic::Ordering;

use heed::{RoTxn, WithoutTls};
use retcd_state_machine::backend::{Item, Visit, VisitCrc, VisitHead, VisitItem};
use retcd_state_machine::mvcc::RecordKey;
use retcd_state_machine::schema::Bucket;

use super::Error;
use super::compressed::Compressed;
use super::env::{Buffers, Decryption, Env};
use super::key::{self, Stored};
use super::sums::Content;

/// Bytes of a record stream after which the resident memory of its pages is released.
const TRIM_BYTES: usize = 8 << 20;

/// Key and value, as they are in the file.
type StoredEntry<'a> = (&'a [u8], &'a [u8]);

/// Key and value, decoded.
type Row = (Vec<u8>, Vec<u8>);

/// The content of a database file in one transaction.
#[derive(Clone, Copy)]
pub(super) struct View<'a> {
    pub(super) env: &'a Env,
    pub(super) txn: &'a RoTxn<'a, WithoutTls>,
    /// For error messages.
    pub(super) path: &'a Path,
}

impl View<'_> {
    pub(super) fn get(&self, bucket: Bucket, key: &[u8]) -> Result<Option<Vec<u8>>, Error> {
        if key::has_names(bucket) {
            let mut found = None;
            self.scan(bucket, key, &mut |name, value| {
                found = (name == key).then(|| value.to_vec());
                ControlFlow::Break(())
            })?;
            return Ok(found);
        }
        let stored = key::stored(bucket, key)?;
        let value = self.env.bucket(bucket).get(self.txn, &stored);
        let value = value.map_err(|source| self.error(source))?;
        let mut buffer = Buffers::default();
        match value.map(|value| self.value(bucket, &stored, value, &mut buffer)).transpose()? {
            Some(value) if bucket != Bucket::Key && key::is_long(key) => {
                let (_, value) = key::split_long_value(value).ok_or_else(|| self.long_key())?;
                Ok(Some(value.to_vec()))
            }
            value => Ok(value.map(<[u8]>::to_vec)),
        }
    }

    /// Visits entries in key order, from `from` (included) until `visit` breaks or the bucket ends.
    pub(super) fn scan(&self, bucket: Bucket, from: &[u8], visit: Visit<'_>) -> Result<(), Error> {
        let start = match bucket {
            Bucket::Key => from.to_vec(),
            // Pseudonyms do not preserve the order of names, so scan the whole bucket.
            _ if key::has_names(bucket) => Vec::new(),
            _ => key::seek_key(from),
        };
        let mut walk = Walk { from, group: Vec::new(), group_prefix: Vec::new() };
        let mut buffer = Buffers::default();
        for entry in self.entries(bucket, &start)? {
            let (key, value) = entry?;
            let value = self.value(bucket, key, value, &mut buffer)?;
            let flow = if bucket == Bucket::Key {
                visit(key, value)
            } else {
                walk.step(key, value, visit).ok_or_else(|| self.long_key())?
            };
            if flow.is_break() {
                return Ok(());
            }
        }
        // Whether the visitor breaks here does not matter: nothing follows.
        let _ = walk.end_group(visit).ok_or_else(|| self.long_key())?;
        Ok(())
    }

    /// All keys and values of a small bucket.
    pub(super) fn rows(&self, bucket: Bucket) -> Result<Vec<Row>, Error> {
        let mut rows = Vec::new();
        self.scan(bucket, &[], &mut |key, value| {
            rows.push((key.to_vec(), value.to_vec()));
            ControlFlow::Continue(())
        })?;
        Ok(rows)
    }

    /// Visits records in key order, without decompressing their values.
    pub(super) fn scan_heads(&self, from: &[u8], visit: VisitHead<'_>) -> Result<(), Error> {
        self.scan_stored(from, |key, head, compressed| {
            Ok(visit(key, head, compressed.map_or(head.len(), Compressed::record_len)))
        })
    }

    /// Like [`scan_heads`](Self::scan_heads), with the CRCs of compressed records.
    pub(super) fn scan_crcs(&self, from: &[u8], visit: VisitCrc<'_>) -> Result<(), Error> {
        let mut buffer = Vec::new();
        self.scan_stored(from, |key, head, compressed| {
            let Some(record) = compressed else { return Ok(visit(key, head, None)) };
            let crc =
                record.crc().map_or_else(|| self.compute_crc(key, record, &mut buffer), Ok)?;
            Ok(visit(key, head, Some((record.record_len(), crc))))
        })
    }

    /// Decompresses a record into `buffer`, and returns its CRC-32C.
    pub(super) fn compute_crc(
        &self,
        key: &[u8],
        record: &Compressed<'_>,
        buffer: &mut Vec<u8>,
    ) -> Result<u32, Error> {
        let done = self.env.dictionaries.of(record, |it| record.decompress(it, buffer));
        done.map(|()| crc32c::crc32c(buffer)).ok_or_else(|| Error::not_decompressed(self.path, key))
    }

    /// Visits the key of each record, with the whole record or else its head and compressed form.
    fn scan_stored(
        &self,
        from: &[u8],
        mut visit: impl FnMut(&[u8], &[u8], Option<&Compressed<'_>>) -> Result<ControlFlow<()>, Error>,
    ) -> Result<(), Error> {
        let mut decryption = Decryption::default();
        for entry in self.entries(Bucket::Key, from)? {
            let (key, stored) = entry?;
            let flow =
                match self.env.content(self.path, Bucket::Key, key, stored, &mut decryption)? {
                    Content::Plain(record) => visit(key, record, None)?,
                    Content::Compressed(bytes) => {
                        let record = Compressed::decode(bytes);
                        let record =
                            record.ok_or_else(|| Error::not_decompressed(self.path, key))?;
                        visit(key, record.head, Some(&record))?
                    }
                };
            if flow.is_break() {
                break;
            }
        }
        Ok(())
    }

    /// Visits the record stream, starting at record `from`. The other buckets come last, so that an incremental copy reads them in its
    /// final step.
    pub(super) fn stream(&self, from: &[u8], visit: VisitItem<'_>) -> Result<(), Error> {
        let dictionaries = self.env.dictionaries.all();
        if dictionaries.iter().try_for_each(|it| visit(Item::Dictionary(&it.bytes))).is_break() {
            return Ok(());
        }
        let (mut decryption, mut resident) =
            (Decryption::default(), Resident::up_to(TRIM_BYTES, self.env));
        for entry in self.entries(Bucket::Key, from)? {
            let (key, stored) = entry?;
            resident.add(key.len() + stored.len());
            let item =
                match self.env.content(self.path, Bucket::Key, key, stored, &mut decryption)? {
                    Content::Plain(value) => Item::Entry { bucket: Bucket::Key, key, value },
                    Content::Compressed(stored) => Compressed::item(key, stored)
                        .ok_or_else(|| Error::not_decompressed(self.path, key))?,
                };
            if visit(item).is_break() {
                return Ok(());
            }
        }
        let mut flow = ControlFlow::Continue(());
        for bucket in Bucket::ALL {
            if bucket != Bucket::Key && flow.is_continue() {
                self.scan(bucket, &[], &mut |key, value| {
                    flow = visit(Item::Entry { bucket, key, value });
                    flow
                })?;
            }
        }
        Ok(())
    }

    /// The stored keys and values of a bucket, from a stored key on.
    pub(super) fn entries(
        &self,
        bucket: Bucket,
        start: &[u8],
    ) -> Result<impl Iterator<Item = Result<StoredEntry<'_>, Error>>, Error> {
        // LMDB has no empty keys, and refuses to search for one.
        let start = if start.is_empty() { Bound::Unbounded } else { Bound::Included(start) };
        let entries = self.env.bucket(bucket).range(self.txn, &(start, Bound::Unbounded));
        let entries = entries.map_err(|source| self.error(source))?;
        let scan = (bucket == Bucket::Key).then(|| self.env.begin_scan(true));
        Ok(entries.map(move |entry| {
            let _running = &scan;
            entry.map_err(|source| self.error(source))
        }))
    }

    /// Looks up many records at once.
    pub(super) fn get_records(
        &self,
        keys: &[RecordKey],
        visit: &mut dyn FnMut(usize, Option<&[u8]>),
    ) -> Result<(), Error> {
        let records = self.env.bucket(Bucket::Key);
        let _scan = are_adjacent(keys).then(|| self.env.begin_scan(true));
        self.env.begin_lookup();
        let mut buffer = Buffers::default();
        for (position, key) in keys.iter().enumerate() {
            let key = key.as_bytes();
            let stored = records.get(self.txn, key).map_err(|source| self.error(source))?;
            self.env.prefetch(stored.unwrap_or_default());
            let value = stored.map(|stored| self.value(Bucket::Key, key, stored, &mut buffer));
            visit(position, value.transpose()?);
        }
        Ok(())
    }

    fn value<'a>(
        &self,
        bucket: Bucket,
        key: &[u8],
        stored: &'a [u8],
        buffer: &'a mut Buffers,
    ) -> Result<&'a [u8], Error> {
        self.env.value(self.path, bucket, key, stored, buffer)
    }

    fn error(&self, source: heed::Error) -> Error {
        Error::Database { operation: "read", path: self.path.to_path_buf(), source }
    }

    fn long_key(&self) -> Error {
        Error::LongKey { path: self.path.to_path_buf() }
    }
}

/// Whether several records were written at about the same time, and so lie together in the file.
fn are_adjacent(keys: &[RecordKey]) -> bool {
    let revisions = keys.iter().filter_map(|key| Some(RecordKey::decode(key.as_bytes())?.0.main));
    let span = revisions.clone().max().unwrap_or(0) - revisions.min().unwrap_or(0);
    keys.len() >= 4 && span.unsigned_abs() <= 2 * keys.len() as u64
}

/// Bounds the resident memory of scans by releasing the mapped pages every `bytes_max` bytes. The
/// count of a scan carries over to the next one, since long work consists of many short scans.
pub(super) struct Resident<'a> {
    env: &'a Env,
    bytes: usize,
    bytes_max: usize,
}

impl<'a> Resident<'a> {
    pub(super) fn up_to(bytes_max: usize, env: &'a Env) -> Self {
        Resident { env, bytes: env.scanned_bytes.swap(0, Ordering::Relaxed), bytes_max }
    }

    pub(super) fn add(&mut self, bytes: usize) {
        self.bytes += bytes;
        if self.bytes > self.bytes_max {
            self.bytes = 0;
            // A failure only costs memory.
            let _ = self.env.trim();
        }
    }
}

impl Drop for Resident<'_> {
    fn drop(&mut self) {
        self.env.scanned_bytes.fetch_add(self.bytes, Ordering::Relaxed);
    }
}

/// A scan of a bucket with keys in the encoding of `key.rs`.
struct Walk<'a> {
    from: &'a [u8],
    /// Stored values of long keys with one prefix, to be sorted.
    group: Vec<Vec<u8>>,
    group_prefix: Vec<u8>,
}

impl Walk<'_> {
    /// `None` when a long key cannot be read.
    fn step(&mut self, stored: &[u8], value: &[u8], visit: Visit<'_>) -> Option<ControlFlow<()>> {
        match key::read_stored(stored) {
            Stored::Long(prefix) if !self.group.is_empty() && self.group_prefix == prefix => {
                self.group.push(value.to_vec());
                Some(ControlFlow::Continue(()))
            }
            Stored::Long(prefix) => {
                let flow = self.end_group(visit)?;
                self.group_prefix = prefix.to_vec();
                self.group.push(value.to_vec());
                Some(flow)
            }
            Stored::Plain(key) => {
                let flow = self.end_group(visit)?;
                if flow.is_break() || key < self.from {
                    return Some(flow);
                }
                Some(visit(key, value))
            }
        }
    }

    /// Visits the collected group in the order of its keys.
    fn end_group(&mut self, visit: Visit<'_>) -> Option<ControlFlow<()>> {
        let group = std::mem::take(&mut self.group);
        let mut entries: Vec<_> =
            group.iter().map(|stored| key::split_long_value(stored)).collect::<Option<_>>()?;
        entries.sort_unstable();
        for (key, value) in entries {
            if key >= self.from && visit(key, value).is_break() {
                return Some(ControlFlow::Break(()));
            }
        }
        Some(ControlFlow::Continue(()))
    }
}
