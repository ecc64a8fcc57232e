//! Defragmentation: copies all entries to a new file, which then replaces the old one.
//!
//! ```text
//! steps       the next records              db ───► db.tmp.defragment.N      between them, commits change db
//! last step   the newest records, all other buckets ───► db.tmp.defragment.N ───► db
//! ```
//!
//! New records come after all others, so copying in order misses none. What compaction drops meanwhile is dropped from
//! the copy, too. The other buckets are small. Pages of the copy are full, whatever they were before.
//!
//! The copy has the newest dictionary only. Records that were compressed with another one, or not at all, are compressed with it.
//!
//! All entries of the copy get the key that was current when it began.
//!
//! A file of one step is copied by LMDB itself. That leaves no free page, where several commits leave some: they would count
//! against a small quota.

use std::ops::Bound;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use heed::CompactionOption;
use retcd_state_machine::backend::Batch;
use retcd_state_machine::mvcc::RecordKey;
use retcd_state_machine::schema::{Bucket, meta};

use super::compressed::Compressed;
use super::env::{Buffers, Decryption, Env};
use super::read::View;
use super::sums::Content;
use super::write::Writer;
use super::{Error, dictionaries, files, key};

/// Bytes that one step copies, unless a single record is larger: a commit waits for a step.
pub(super) const STEP_BYTES: usize = 8 << 20;

/// An incomplete copy. Dropped before [`finish`](Self::finish), it is removed.
#[derive(Debug)]
pub(super) struct Copy {
    pub(super) path: PathBuf,
    /// `None` once finished.
    env: Option<Env>,
    /// Key of the last record that was copied.
    last: Vec<u8>,
    /// Records that were dropped from the database since the last step.
    dropped: Vec<RecordKey>,
}

impl Copy {
    /// `env`: an empty file at `copy_path`. `path`: of the database, for errors.
    pub(super) fn new(
        copy_path: PathBuf,
        env: Env,
        from: &Env,
        path: &Path,
    ) -> Result<Self, Error> {
        let prepared =
            if env.compresses { dictionaries::prepare_copy(from, &env, path) } else { Ok(()) };
        let copy = Copy { path: copy_path, env: Some(env), last: Vec::new(), dropped: Vec::new() };
        prepared.map(|()| copy)
    }

    /// Notes a commit of the database. Returns false if it changes what was copied, so that the copy is of no use.
    pub(super) fn follow(&mut self, batch: &Batch) -> bool {
        let is_new = |key: &[u8]| key > &self.last[..];
        let is_appended = batch.records.first().is_none_or(|(key, _)| is_new(key.as_bytes()))
            && batch
                .changes
                .iter()
                .all(|change| change.bucket != Bucket::Key || is_new(&change.key));
        self.dropped.extend_from_slice(&batch.dropped);
        is_appended
    }

    /// Copies the next records. Returns whether there are more. `path`: of the database, for errors.
    pub(super) fn step(&mut self, from: &Env, path: &Path) -> Result<bool, Error> {
        let Some(env) = &self.env else { return Ok(false) };
        let failed = |source| files::database_error("defragment", path, env.explain(source));
        let source = from.read_txn().map_err(failed)?;
        let mut writer = Writer::begin(env).map_err(failed)?;
        for key in self.dropped.drain(..) {
            writer.delete(Bucket::Key, key.as_bytes()).map_err(failed)?;
        }
        let last = std::mem::take(&mut self.last);
        let start = if last.is_empty() { Bound::Unbounded } else { Bound::Excluded(&last[..]) };
        let mut bytes = 0;
        let mut has_more = false;
        let mut reached = None;
        let (mut buffer, mut decryption) = (Buffers::default(), Decryption::default());
        let kept = env.dictionaries.newest();
        let is_kept = |stored: &[u8]| {
            let found =
                from.dictionaries.of(&Compressed::decode(stored)?, |used| Some(used.clone()))?;
            Some(Arc::ptr_eq(&found, kept.as_ref()?))
        };
        let records = from.bucket(Bucket::Key).range(&source, &(start, Bound::Unbounded));
        for entry in records.map_err(failed)? {
            if bytes >= STEP_BYTES {
                has_more = true;
                break;
            }
            let (key, stored) = entry.map_err(failed)?;
            let content = match from.content(path, Bucket::Key, key, stored, &mut decryption)? {
                Content::Compressed(record) if is_kept(record) != Some(true) => {
                    Content::Plain(from.value(path, Bucket::Key, key, stored, &mut buffer)?)
                }
                content => content,
            };
            writer.append(Bucket::Key, key, content).map_err(failed)?;
            bytes += key.len() + content.bytes().len();
            reached = Some(key);
        }
        writer.commit().map_err(failed)?;
        self.last = reached.map_or(last, <[u8]>::to_vec);
        Ok(has_more)
    }

    /// Copies the other buckets. All records are copied, and no commit comes in between.
    pub(super) fn finish(mut self, from: &Env, path: &Path) -> Result<Env, Error> {
        let env = self.env.as_ref().expect("taken here only");
        for bucket in Bucket::ALL.into_iter().filter(|bucket| *bucket != Bucket::Key) {
            copy_bucket(from, env, bucket, path)?;
        }
        Ok(self.env.take().expect("taken here only"))
    }
}

impl Drop for Copy {
    fn drop(&mut self) {
        if self.env.take().is_some() {
            remove(&self.path);
        }
    }
}

/// Copies a small file durably, and at once.
pub(super) fn copy_whole(from: &Env, path: &Path) -> heed::Result<()> {
    let mut file = files::open_or_create(path)?;
    from.inner.copy_to_file(&mut file, CompactionOption::Enabled)?;
    file.sync_all()?;
    Ok(())
}

/// Removes a copy that is not used. If this fails, it is removed at the next start.
pub(super) fn remove(path: &Path) {
    let _ = files::remove_database(path);
}

fn copy_bucket(from: &Env, to: &Env, bucket: Bucket, path: &Path) -> Result<(), Error> {
    let failed = |source| files::database_error("defragment", path, to.explain(source));
    let read = from.read_txn().map_err(failed)?;
    if key::has_names(bucket) {
        let mut writer = Writer::begin(to).map_err(failed)?;
        for (name, value) in (View { env: from, txn: &read, path }).rows(bucket)? {
            writer.change(path, bucket, &name, Some(&value))?;
        }
        return writer.commit().map_err(failed);
    }
    let limits = key::stored(Bucket::Meta, meta::LIMITS)?;
    let mut decryption = Decryption::default();
    let mut entries = from.bucket(bucket).iter(&read).map_err(failed)?.peekable();
    while entries.peek().is_some() {
        let mut writer = Writer::begin(to).map_err(failed)?;
        let mut bytes = 0;
        while bytes < STEP_BYTES
            && let Some(entry) = entries.next()
        {
            let (key, stored) = entry.map_err(failed)?;
            let content = from.content(path, bucket, key, stored, &mut decryption)?;
            writer.append(bucket, key, content).map_err(failed)?;
            writer.description.has_limits |= bucket == Bucket::Meta && key == limits;
            bytes += key.len() + stored.len();
        }
        writer.commit().map_err(failed)?;
    }
    Ok(())
}
