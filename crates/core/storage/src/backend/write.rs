//! Writes one batch in one LMDB transaction.

use std::path::Path;
use std::sync::atomic::Ordering;

use heed::{PutFlags, RwTxn};
use parking_lot::MutexGuard;
use retcd_failpoints::hit;
use retcd_state_machine::backend::{Batch, Change, Encoded};
use retcd_state_machine::mvcc::RecordKey;
use retcd_state_machine::schema::{Bucket, meta};

use super::dictionaries::{self, WriteState};
use super::env::Env;
use super::format::Description;
use super::sums::{self, Content, KeySum};
use super::{Error, files, key};
use crate::encryption::{KeyId, Sealer};

/// Writes a batch atomically. It is durable on return, unless the file was opened without syncs.
pub(super) fn batch(env: &Env, path: &Path, batch: &Batch) -> Result<(), Error> {
    let failed = |source| files::write_error(path, source);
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
        writer.change(path, *bucket, key, value.as_deref())?;
    }
    hit("commitAfterPreCommitHook");
    hit("beforeCommit");
    writer.commit().map_err(failed)?;
    hit("afterCommit");
    Ok(())
}

/// A transaction that compresses records, encrypts entries, gives them their checksums, and keeps the sum over all keys.
pub(super) struct Writer<'a> {
    env: &'a Env,
    txn: RwTxn<'a>,
    /// `None` in a format without checksums.
    sum: Option<KeySum>,
    /// `None` if nothing is to be compressed.
    compression: Option<MutexGuard<'a, WriteState>>,
    /// Replaces the file's description on commit.
    pub(super) description: Description,
    sealer: MutexGuard<'a, Option<Sealer>>,
    compressed: Vec<u8>,
    /// A value with its checksum.
    sealed: Vec<u8>,
}

impl<'a> Writer<'a> {
    pub(super) fn begin(env: &'a Env) -> heed::Result<Self> {
        let txn = env.inner.write_txn()?;
        let sum = env.key_sum(&txn)?;
        let compression = env.compresses.then(|| env.dictionaries.writing());
        let (description, sealer) = (env.description.read().clone(), env.sealer.lock());
        let (compressed, sealed) = (Vec::new(), Vec::new());
        let mut writer =
            Writer { env, txn, sum, compression, description, sealer, compressed, sealed };
        // Reset the sealer: a failed transaction may have left it with another key.
        writer.use_key(writer.description.key_ids[0]);
        Ok(writer)
    }

    /// Encrypts further entries with key `id`, which must be the current key or in the file's key list.
    pub(super) fn use_key(&mut self, id: KeyId) {
        if Sealer::id_of(self.sealer.as_ref()) != id {
            *self.sealer =
                Sealer::new(&self.env.keys, id).expect("the file was opened with its keys");
        }
        if self.description.key_ids[0] != id {
            self.description.key_ids.retain(|other| *other != id);
            self.description.key_ids.insert(0, id);
            self.env.may_be_plain.fetch_or(id == KeyId::NONE, Ordering::Release);
        }
        if let Some(sealer) = &mut *self.sealer {
            sealer.excludes_plain = self.env.keys.is_all_encrypted()
                && !self.description.key_ids.contains(&KeyId::NONE);
        }
    }

    /// Returns another sealer that encrypts as this transaction does.
    pub(super) fn new_sealer(&self) -> Option<Sealer> {
        let own = self.sealer.as_ref()?;
        let sealer = Sealer::new(&self.env.keys, Sealer::id_of(Some(own)));
        let mut sealer = sealer.expect("the file was opened with its keys")?;
        sealer.excludes_plain = own.excludes_plain;
        Some(sealer)
    }

    /// Accounts for keys that were added without a writer.
    pub(super) fn add_to_key_sum(&mut self, added: KeySum) {
        if let Some(sum) = &mut self.sum {
            sum.add_all(added);
        }
    }

    /// Writes the permit for unencrypted entries, sealed with the file's current key.
    pub(super) fn permit_plain(&mut self) -> heed::Result<()> {
        self.env.put_plain_permit(&mut self.txn, self.sealer.as_mut())
    }

    /// Puts an entry, or deletes it if `value` is `None`. `key` is not yet encoded for LMDB. `path` is for error messages.
    pub(super) fn change(
        &mut self,
        path: &Path,
        bucket: Bucket,
        key: &[u8],
        value: Option<&[u8]>,
    ) -> Result<(), Error> {
        let (stored, is_long) = match self.sealer.as_ref().filter(|_| key::has_names(bucket)) {
            Some(sealer) => (key::hidden(sealer, key), true),
            None => (key::stored(bucket, key)?, bucket != Bucket::Key && key::is_long(key)),
        };
        if bucket == Bucket::Meta && key == meta::LIMITS {
            self.description.has_limits = value.is_some();
        }
        let changed = match value {
            None => self.delete(bucket, &stored),
            Some(value) if is_long => {
                self.put(bucket, &stored, Content::Plain(&key::long_value(key, value)))
            }
            Some(value) => self.put(bucket, &stored, Content::Plain(value)),
        };
        changed.map_err(|source| files::write_error(path, source))
    }

    /// Overwrites an existing entry, so the key sum does not change.
    pub(super) fn replace(
        &mut self,
        bucket: Bucket,
        key: &[u8],
        content: Content<'_>,
    ) -> heed::Result<()> {
        self.write(bucket, key, content, PutFlags::empty())
    }

    pub(super) fn put_dictionary(&mut self, number: usize, bytes: &[u8]) -> heed::Result<()> {
        self.description.has_dictionaries = true;
        self.env.put_dictionary(&mut self.txn, number, bytes, self.sealer.as_mut())
    }

    fn put_records(&mut self, records: &[(RecordKey, Encoded)]) -> heed::Result<()> {
        let mut last = self.last_record_key()?;
        for (key, value) in records {
            self.put_record(&mut last, key.as_bytes(), Content::Plain(value))?;
        }
        Ok(())
    }

    /// Empty if there is no record.
    pub(super) fn last_record_key(&self) -> heed::Result<Vec<u8>> {
        let last = self.env.bucket(Bucket::Key).last(&self.txn)?;
        Ok(last.map_or_default(|(key, _)| key.to_vec()))
    }

    /// Puts a record, and updates the `last` key. A record after all others is appended, which fills pages completely.
    pub(super) fn put_record(
        &mut self,
        last: &mut Vec<u8>,
        key: &[u8],
        content: Content<'_>,
    ) -> heed::Result<()> {
        if key <= &last[..] {
            return self.put(Bucket::Key, key, content);
        }
        key.clone_into(last);
        if let Some(sum) = &mut self.sum {
            sum.add(Bucket::Key.name(), key);
        }
        self.write(Bucket::Key, key, content, PutFlags::APPEND)
    }

    fn put(&mut self, bucket: Bucket, key: &[u8], content: Content<'_>) -> heed::Result<()> {
        if let Some(sum) = &mut self.sum
            && self.env.bucket(bucket).get(&self.txn, key)?.is_none()
        {
            sum.add(bucket.name(), key);
        }
        self.write(bucket, key, content, PutFlags::empty())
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
                sums::seal(bucket.name(), key, content, self.sealer.as_mut(), &mut self.sealed);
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
            self.env.describe(&mut self.txn, &self.description, sum)?;
        }
        self.txn.commit()?;
        *self.env.description.write() = self.description;
        Ok(())
    }
}
