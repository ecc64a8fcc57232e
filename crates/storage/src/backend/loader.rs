//! [`Loader`]: fills a new database file from a record stream, and encrypts it with the current key.

use std::fs::File;
use std::ops::Range;
use std::path::{Path, PathBuf};

use retcd_state_machine::backend::Item;
use retcd_state_machine::mvcc::RecordKey;
use retcd_state_machine::schema::Bucket;

use super::compressed::compressible_value;
use super::copy_compression::{CopyCompression, GROUP_BYTES};
use super::dictionaries::{DATABASE_BYTES_MIN, Dictionaries};
use super::env::Env;
use super::sums::Content;
use super::write::Writer;
use super::{Error, Options, files};
use crate::sys;

/// The size of a transaction. It bounds memory use, since LMDB keeps dirty pages in memory.
pub(super) const BATCH_BYTES: usize = GROUP_BYTES;
/// Size of a transaction when no dictionary is trained. Such a batch stays in the CPU's cache.
const SMALL_BATCH_BYTES: usize = 512 << 10;
/// What is buffered until the database is known to be large, with room for one more record.
#[expect(clippy::cast_possible_truncation, reason = "a few megabytes")]
const BUFFER_BYTES: usize = DATABASE_BYTES_MIN as usize + GROUP_BYTES;
/// What an entry adds to a batch besides its key and value.
pub(super) const PENDING_BYTES: usize = size_of::<Pending>();

/// Fills a new database file. The file is removed if this is dropped before [`finish`](Self::finish).
#[derive(Debug)]
pub struct Loader {
    path: PathBuf,
    /// `None` once finished.
    env: Option<Env>,
    compression: CopyCompression,
    /// The entries that are not written yet, and their keys and values.
    pending: Vec<Pending>,
    bytes: Vec<u8>,
    dropped: Vec<RecordKey>,
    /// Whether the database is large enough to be compressed. Nothing is written until that is known.
    is_large: bool,
    /// Writeback has been started up to this offset.
    writeback_end: u64,
}

#[derive(Debug)]
struct Pending {
    bucket: Bucket,
    is_compressed: bool,
    key: Range<usize>,
    value_end: usize,
}

impl Loader {
    /// Creates the file, mode 0600, which is not synced until the end. An existing one, left by a crash, is replaced.
    ///
    /// # Errors
    /// I/O.
    pub fn create(path: &Path, options: &Options) -> Result<Self, Error> {
        files::remove_database(path)?;
        let options = Options { expands_up_to: None, ..options.clone() };
        Ok(Loader::new(path, Env::create_unsynced(path, &options)?, &options))
    }

    /// `env`: an empty file at `path`.
    pub(super) fn new(path: &Path, env: Env, options: &Options) -> Self {
        Loader {
            path: path.to_path_buf(),
            env: Some(env),
            compression: CopyCompression::new(options),
            pending: Vec::new(),
            bytes: Vec::new(),
            dropped: Vec::new(),
            is_large: !options.compresses,
            writeback_end: 0,
        }
    }

    /// Sets the size of the source, so that a large database need not be buffered to find that out.
    pub(super) fn expect_bytes(&mut self, bytes: u64) {
        self.is_large |= bytes >= 2 * DATABASE_BYTES_MIN;
    }

    /// Adds or replaces an entry.
    ///
    /// # Errors
    /// As [`add`](Self::add).
    pub fn put(&mut self, bucket: Bucket, key: &[u8], value: &[u8]) -> Result<(), Error> {
        self.add(Item::Entry { bucket, key, value })
    }

    /// Adds an item. Records should come in order: then they are appended, which is faster and fills the pages.
    ///
    /// # Errors
    /// A key of bucket `key` that is no revision; a compressed record before its dictionary; I/O.
    pub fn add(&mut self, item: Item<'_>) -> Result<(), Error> {
        let (bucket, key, content) = match item {
            Item::Dictionary(bytes) => {
                self.is_large = true;
                return self.compression.inherit(bytes);
            }
            Item::Entry { bucket, key, value } => (bucket, key, Content::Plain(value)),
            Item::Compressed { key, stored, .. } => {
                (Bucket::Key, key, self.compression.carry(stored)?)
            }
        };
        if bucket == Bucket::Key && RecordKey::decode(key).is_none() {
            return Err(Error::RecordKey { len: key.len() });
        }
        let start = self.bytes.len();
        if !self.is_large && start >= GROUP_BYTES {
            // Growing in steps would hold two copies at a time.
            self.bytes.reserve_exact(BUFFER_BYTES.saturating_sub(start));
        }
        self.bytes.extend_from_slice(key);
        self.bytes.extend_from_slice(content.bytes());
        self.pending.push(Pending {
            bucket,
            is_compressed: matches!(content, Content::Compressed(_)),
            key: start..start + key.len(),
            value_end: self.bytes.len(),
        });
        let held_bytes = self.bytes.len() + self.pending.len() * PENDING_BYTES;
        self.is_large |= held_bytes as u64 >= DATABASE_BYTES_MIN;
        let batch_bytes =
            if self.compression.may_train() { BATCH_BYTES } else { SMALL_BATCH_BYTES };
        if self.is_large && held_bytes >= batch_bytes { self.write_pending(false) } else { Ok(()) }
    }

    /// Deletes records that were added.
    pub(super) fn drop_records<'a>(&mut self, keys: impl Iterator<Item = &'a RecordKey>) {
        self.dropped.extend(keys);
    }

    /// Syncs the written batches. A failure discards the whole copy, so it counts as a failed write, which may be retried.
    pub(super) fn sync(&self) -> Result<(), Error> {
        let synced = self.env.as_ref().expect("taken at the end only").inner.force_sync();
        synced.map_err(|source| files::database_error("write", &self.path, source))
    }

    /// Writes the last batch and syncs the file, but not its name: the caller renames the file and syncs the directory.
    ///
    /// # Errors
    /// I/O; the file is removed then.
    pub fn finish(self) -> Result<(), Error> {
        let (path, env) = self.into_env()?;
        drop(env);
        let finish = || -> Result<(), Error> {
            files::remove_lock_file(&path)?;
            File::open(&path)
                .and_then(|file| file.sync_all())
                .map_err(|source| files::io_error("sync", &path, source))
        };
        finish().inspect_err(|_| {
            // The first error is returned.
            let _ = files::remove_database(&path);
        })
    }

    /// Writes the last batch, and returns the open file, which is synced now and at each further commit.
    pub(super) fn into_env(mut self) -> Result<(PathBuf, Env), Error> {
        self.write_pending(true)?;
        self.sync()?;
        let enabled = self.env.as_mut().expect("taken below only").enable_syncs();
        enabled.map_err(|source| files::database_error("open", &self.path, source))?;
        let mut env = self.env.take().expect("taken here only");
        env.dictionaries = Dictionaries::new(self.compression.needed());
        Ok((self.path.clone(), env))
    }

    /// Commits the pending entries. Dictionaries go in the last batch, when it is known which ones are needed.
    fn write_pending(&mut self, is_last: bool) -> Result<(), Error> {
        let Loader { path, env, compression, pending, bytes, dropped, is_large, writeback_end } =
            self;
        let env = env.as_ref().expect("taken at the end only");
        let failed = |source| files::write_error(path, source);
        let value = |entry: &Pending| &bytes[entry.key.end..entry.value_end];
        let mut writer = Writer::begin(env).map_err(failed)?;
        let mut last = writer.last_record_key().map_err(failed)?;
        for group in pending.chunk_by(|a, b| a.key.start / GROUP_BYTES == b.key.start / GROUP_BYTES)
        {
            if group[0].key.start > 0 {
                writer.commit().map_err(failed)?;
                writer = Writer::begin(env).map_err(failed)?;
            }
            let plain = group.iter().filter(|it| it.bucket == Bucket::Key && !it.is_compressed);
            let plain: Vec<_> = plain.map(value).collect();
            if *is_large {
                compression.prepare_for(plain.iter().copied().filter_map(compressible_value));
            }
            let compressed = compression.compress(&plain);
            let mut compressed = compressed.iter().map(Option::as_deref);
            for entry in group {
                let (key, value) = (&bytes[entry.key.clone()], value(entry));
                if entry.bucket == Bucket::Key {
                    let content = if entry.is_compressed {
                        Content::Compressed(value)
                    } else {
                        compressed
                            .next()
                            .flatten()
                            .map_or(Content::Plain(value), Content::Compressed)
                    };
                    writer.put_record(&mut last, key, content).map_err(failed)?;
                } else {
                    writer.change(path, entry.bucket, key, Some(value))?;
                }
            }
        }
        for key in dropped.drain(..) {
            writer.delete(Bucket::Key, key.as_bytes()).map_err(failed)?;
        }
        if is_last {
            for (number, dictionary) in compression.needed().iter().enumerate() {
                writer.put_dictionary(number, &dictionary.bytes).map_err(failed)?;
            }
        }
        pending.clear();
        bytes.clear();
        if bytes.capacity() >= BUFFER_BYTES {
            (*pending, *bytes) = Default::default();
        }
        writer.commit().map_err(failed)?;
        // The disk writes this batch while the next one is prepared.
        let end = env.used_bytes() as u64;
        let start = std::mem::replace(writeback_end, end);
        sys::start_writeback(env.reserve.file(), start, end - start);
        Ok(())
    }
}

impl Drop for Loader {
    fn drop(&mut self) {
        if self.env.take().is_some() {
            // If this fails, the file is removed at the next start.
            let _ = files::remove_database(&self.path);
        }
    }
}
