//! Writes one batch in one LMDB transaction.

use std::path::Path;

use heed::{PutFlags, RwTxn};
use parking_lot::MutexGuard;
use retcd_failpoints::hit;
use retcd_state_machine::backend::{Batch, Change, Encoded};
use retcd_state_machine::mvcc::RecordKey;
use retcd_state_machine::schema::Bucket;

use super::dictionaries::{self, Writing};
use super::env::Env;
use super::sums::{self, Content, KeySum};
use super::{Error, files, key};

/// Writes a batch atomically. It is durable on return, unless the file was opened without syncs.
pub(super) fn batch(env: &Env, path: &Path, batch: &Batch) -> Result<(), Error> {
    let failed = |source| files::database_error("write", path, env.explain(source));
    if env.compresses {
        dictionaries::prepare_for(env, path, &batch.records)?;
    }
    hit("beforeStartDBTxn");
    let mut writer = Writer::begin(env).map_err(failed)?;
    hit("afterStartDBTxn");
    writer.put_records(&batch.records).map_err(failed)?;
    for key in &batch.dropped {
        writer.delete(Bucket::Key, key.as_bytes()).map_err(failed)?;
    }
    hit("commitBeforePreCommitHook");
    for Change { bucket, key, value } in &batch.changes {
        let stored = key::stored(*bucket, key)?;
        match value {
            None => writer.delete(*bucket, &stored),
            Some(value) if *bucket != Bucket::Key && key::is_long(key) => {
                writer.put(*bucket, &stored, &key::long_value(key, value))
            }
            Some(value) => writer.put(*bucket, &stored, value),
        }
        .map_err(failed)?;
    }
    hit("commitAfterPreCommitHook");
    hit("beforeCommit");
    writer.commit().map_err(failed)?;
    hit("afterCommit");
    Ok(())
}

/// A transaction that compresses records, gives entries their checksums, and keeps the sum over all keys.
pub(super) struct Writer<'a> {
    env: &'a Env,
    txn: RwTxn<'a>,
    /// `None` in a format without checksums.
    sum: Option<KeySum>,
    /// `None` if nothing is to be compressed.
    compression: Option<MutexGuard<'a, Writing>>,
    compressed: Vec<u8>,
    /// A value with its checksum.
    sealed: Vec<u8>,
}

impl<'a> Writer<'a> {
    pub(super) fn begin(env: &'a Env) -> heed::Result<Self> {
        let txn = env.inner.write_txn()?;
        let sum = env.key_sum(&txn)?;
        let compression = env.compresses.then(|| env.dictionaries.writing());
        Ok(Writer { env, txn, sum, compression, compressed: Vec::new(), sealed: Vec::new() })
    }

    /// Puts records, which are sorted and normally above the existing ones: then they are appended, which fills pages
    /// completely.
    fn put_records(&mut self, records: &[(RecordKey, Encoded)]) -> heed::Result<()> {
        let last = self.env.bucket(Bucket::Key).last(&self.txn)?;
        let mut last = last.map(|(key, _)| key.to_vec()).unwrap_or_default();
        for (key, value) in records {
            let key = key.as_bytes();
            if key > &last[..] {
                self.append(Bucket::Key, key, Content::Plain(value))?;
                last.clear();
                last.extend_from_slice(key);
            } else {
                self.put(Bucket::Key, key, value)?;
            }
        }
        Ok(())
    }

    pub(super) fn put(&mut self, bucket: Bucket, key: &[u8], value: &[u8]) -> heed::Result<()> {
        if let Some(sum) = &mut self.sum
            && self.env.bucket(bucket).get(&self.txn, key)?.is_none()
        {
            sum.add(bucket.name(), key);
        }
        self.write(bucket, key, Content::Plain(value), PutFlags::empty())
    }

    /// Puts an entry whose key comes after all others. The file must have the dictionary of a compressed one.
    pub(super) fn append(
        &mut self,
        bucket: Bucket,
        key: &[u8],
        content: Content<'_>,
    ) -> heed::Result<()> {
        if let Some(sum) = &mut self.sum {
            sum.add(bucket.name(), key);
        }
        self.write(bucket, key, content, PutFlags::APPEND)
    }

    fn write(
        &mut self,
        bucket: Bucket,
        key: &[u8],
        content: Content<'_>,
        flags: PutFlags,
    ) -> heed::Result<()> {
        let compressor = self.compression.as_mut().and_then(|writing| writing.compressor.as_mut());
        self.compressed.clear();
        let is_compressed = match (content, compressor) {
            (Content::Plain(record), Some(compressor)) if bucket == Bucket::Key => {
                compressor.compress(record, &mut self.compressed)
            }
            _ => false,
        };
        let content = if is_compressed { Content::Compressed(&self.compressed) } else { content };
        let stored = match content {
            Content::Plain(value) if self.sum.is_none() => value,
            content => {
                self.sealed.clear();
                sums::seal(bucket.name(), key, content, &mut self.sealed);
                &self.sealed
            }
        };
        self.env.bucket(bucket).put_with_flags(&mut self.txn, flags, key, stored)
    }

    pub(super) fn delete(&mut self, bucket: Bucket, key: &[u8]) -> heed::Result<()> {
        if self.env.bucket(bucket).delete(&mut self.txn, key)?
            && let Some(sum) = &mut self.sum
        {
            sum.remove(bucket.name(), key);
        }
        Ok(())
    }

    pub(super) fn commit(mut self) -> heed::Result<()> {
        if let Some(sum) = self.sum {
            self.env.put_key_sum(&mut self.txn, sum)?;
        }
        self.txn.commit()
    }
}
