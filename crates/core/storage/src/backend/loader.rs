//! [`Loader`]: fills a new database file from a record stream, and encrypts it with the current key.
//!
//! Records go to a [`RecordTree`] as long as they ascend and nothing else needs a transaction. From
//! then on they are written through LMDB, like the entries of the other buckets.

use std::fs::File;
use std::ops::Range;
use std::path::{Path, PathBuf};

use retcd_state_machine::backend::{Change, Item};
use retcd_state_machine::mvcc::RecordKey;
use retcd_state_machine::schema::Bucket;

use super::compressed::{compressible_value, is_small};
use super::copy_compression::{CopyCompression, GROUP_BYTES};
use super::dictionaries::{DATABASE_BYTES_MIN, Dictionaries};
use super::env::Env;
use super::record_tree::RecordTree;
use super::sums::Content;
use super::write::Writer;
use super::{Error, Options, files};
use crate::sys;

/// The size of a batch, which bounds memory use.
pub(super) const BATCH_BYTES: usize = GROUP_BYTES;
/// The size of a batch when no dictionary is trained. Such a batch stays in the CPU's cache.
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
    target: Target,
    /// The records that are not written yet, and their keys and values.
    pending: Vec<Pending>,
    bytes: Vec<u8>,
    dropped: Vec<RecordKey>,
    /// The entries of other buckets that are not written yet, and their size in memory.
    others: Vec<Change>,
    others_bytes: usize,
    /// The size of all entries so far.
    added_bytes: u64,
    /// Whether the database is large enough to be compressed. No record that could be compressed is
    /// written until that is known.
    is_large: bool,
    /// Writeback has been started up to this offset.
    writeback_end: u64,
}

/// Where records are written.
#[derive(Debug)]
enum Target {
    /// There has been no record yet.
    Undecided,
    Tree(Box<RecordTree>),
    Lmdb,
}

impl Target {
    /// Appends a record to the tree. Returns false if it must be written through LMDB instead.
    fn append(&mut self, env: &Env, key: &[u8], content: Content<'_>) -> heed::Result<bool> {
        if matches!(self, Target::Undecided) {
            *self = Target::Tree(Box::new(RecordTree::begin(env)?));
        }
        match self {
            Target::Tree(tree) if tree.can_append(key) => {
                tree.append(env, key, content).map(|()| true)
            }
            Target::Undecided | Target::Tree(_) | Target::Lmdb => Ok(false),
        }
    }

    /// Begins a transaction, which completes the tree if there is one.
    fn begin_writer<'a>(&mut self, env: &'a Env) -> heed::Result<Writer<'a>> {
        match std::mem::replace(self, Target::Lmdb) {
            Target::Undecided => *self = Target::Undecided,
            Target::Tree(tree) => tree.attach(env)?,
            Target::Lmdb => {}
        }
        Writer::begin(env)
    }
}

#[derive(Debug)]
struct Pending {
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
            target: Target::Undecided,
            pending: Vec::new(),
            bytes: Vec::new(),
            dropped: Vec::new(),
            others: Vec::new(),
            others_bytes: 0,
            added_bytes: 0,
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
        let entry_bytes = key.len() + content.bytes().len() + PENDING_BYTES;
        self.added_bytes += entry_bytes as u64;
        self.is_large |= self.added_bytes >= DATABASE_BYTES_MIN;
        if bucket != Bucket::Key {
            let (key, value) = (key.to_vec(), Some(content.bytes().to_vec()));
            self.others.push(Change { bucket, key, value });
            self.others_bytes += entry_bytes + size_of::<Change>();
            return if self.others_bytes >= BATCH_BYTES {
                self.write_others(false)
            } else {
                Ok(())
            };
        }
        if RecordKey::decode(key).is_none() {
            return Err(Error::RecordKey { len: key.len() });
        }
        let is_compressed = matches!(content, Content::Compressed(_));
        // A record that is stored as it is need not wait for the choice of a dictionary.
        if (is_compressed || is_small(content.bytes()))
            && self.pending.is_empty()
            && self.dropped.is_empty()
        {
            let env = self.env.as_ref().expect("taken at the end only");
            let appended = self.target.append(env, key, content);
            if appended.map_err(|source| files::write_error(&self.path, source))? {
                return Ok(());
            }
        }
        let start = self.bytes.len();
        if !self.is_large && start >= GROUP_BYTES {
            // Growing in steps would hold two copies at a time.
            self.bytes.reserve_exact(BUFFER_BYTES.saturating_sub(start));
        }
        self.bytes.extend_from_slice(key);
        self.bytes.extend_from_slice(content.bytes());
        self.pending.push(Pending {
            is_compressed,
            key: start..start + key.len(),
            value_end: self.bytes.len(),
        });
        let held_bytes = self.bytes.len() + self.pending.len() * PENDING_BYTES;
        let batch_bytes =
            if self.compression.may_train() { BATCH_BYTES } else { SMALL_BATCH_BYTES };
        if self.is_large && held_bytes >= batch_bytes { self.write_records() } else { Ok(()) }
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
        self.write_records()?;
        self.write_others(true)?;
        self.sync()?;
        let enabled = self.env.as_mut().expect("taken below only").enable_syncs();
        enabled.map_err(|source| files::database_error("open", &self.path, source))?;
        let mut env = self.env.take().expect("taken here only");
        env.dictionaries = Dictionaries::new(self.compression.needed());
        Ok((self.path.clone(), env))
    }

    /// Compresses and writes the pending records, and deletes the dropped ones.
    fn write_records(&mut self) -> Result<(), Error> {
        let Loader { path, env, compression, target, pending, bytes, dropped, is_large, .. } = self;
        let env = env.as_ref().expect("taken at the end only");
        let failed = |source| files::write_error(path, source);
        let value = |entry: &Pending| &bytes[entry.key.end..entry.value_end];
        for group in pending.chunk_by(|a, b| a.key.start / GROUP_BYTES == b.key.start / GROUP_BYTES)
        {
            let plain: Vec<_> = group.iter().filter(|it| !it.is_compressed).map(value).collect();
            if *is_large {
                compression.prepare_for(plain.iter().copied().filter_map(compressible_value));
            }
            let compressed = compression.compress(&plain);
            let mut compressed = compressed.iter().map(Option::as_deref);
            let records = group.iter().map(|entry| {
                let value = value(entry);
                let content = if entry.is_compressed {
                    Content::Compressed(value)
                } else {
                    compressed.next().flatten().map_or(Content::Plain(value), Content::Compressed)
                };
                (&bytes[entry.key.clone()], content)
            });
            write_group(env, target, records).map_err(failed)?;
        }
        if !dropped.is_empty() {
            let mut writer = target.begin_writer(env).map_err(failed)?;
            for key in dropped.drain(..) {
                writer.delete(Bucket::Key, key.as_bytes()).map_err(failed)?;
            }
            writer.commit().map_err(failed)?;
        }
        pending.clear();
        bytes.clear();
        if bytes.capacity() >= BUFFER_BYTES {
            (*pending, *bytes) = Default::default();
        }
        self.start_writeback();
        Ok(())
    }

    /// Commits the pending entries of the other buckets. Dictionaries go in the last commit, when
    /// it is known which ones are needed.
    fn write_others(&mut self, is_last: bool) -> Result<(), Error> {
        let env = self.env.as_ref().expect("taken at the end only");
        let failed = |source| files::write_error(&self.path, source);
        let mut writer = self.target.begin_writer(env).map_err(failed)?;
        for Change { bucket, key, value } in self.others.drain(..) {
            writer.change(&self.path, bucket, &key, value.as_deref())?;
        }
        self.others_bytes = 0;
        if is_last {
            for (number, dictionary) in self.compression.needed().iter().enumerate() {
                writer.put_dictionary(number, &dictionary.bytes).map_err(failed)?;
            }
        }
        writer.commit().map_err(failed)?;
        self.start_writeback();
        Ok(())
    }

    /// Has the disk write what LMDB has committed, while the next batch is prepared.
    fn start_writeback(&mut self) {
        let env = self.env.as_ref().expect("taken at the end only");
        let end = env.used_bytes() as u64;
        let start = std::mem::replace(&mut self.writeback_end, end);
        // A length of zero would mean the rest of the file.
        if end > start {
            sys::start_writeback(env.reserve.file(), start, end - start);
        }
    }
}

/// Writes records to the tree, and from the first one that it does not take, in one transaction.
fn write_group<'a>(
    env: &Env,
    target: &mut Target,
    mut records: impl Iterator<Item = (&'a [u8], Content<'a>)>,
) -> heed::Result<()> {
    let first = loop {
        let Some((key, content)) = records.next() else { return Ok(()) };
        if !target.append(env, key, content)? {
            break (key, content);
        }
    };
    let mut writer = target.begin_writer(env)?;
    let mut last = writer.last_record_key()?;
    for (key, content) in std::iter::once(first).chain(records) {
        writer.put_record(&mut last, key, content)?;
    }
    writer.commit()
}

impl Drop for Loader {
    fn drop(&mut self) {
        if self.env.take().is_some() {
            // If this fails, the file is removed at the next start.
            let _ = files::remove_database(&self.path);
        }
    }
}
