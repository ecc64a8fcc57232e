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
//! The copy is encrypted with the key that was current when it began.
//!
//! A file that fits in one step is copied by LMDB's compacting copy. Unlike a series of commits, that leaves no free pages, which would
//! count against a small quota.

use std::ops::ControlFlow;
use std::path::{Path, PathBuf};

use heed::CompactionOption;
use retcd_state_machine::backend::{Batch, Item};
use retcd_state_machine::schema::Bucket;

use super::compressed::{Compressed, append_crc};
use super::env::Env;
use super::read::View;
use super::{Error, Loader, Options, files};
use crate::progress_log::ProgressLog;

/// Bytes that one step copies, unless a single record is larger: a commit waits for a step.
pub(super) const STEP_BYTES: usize = 8 << 20;

/// An incomplete copy. Dropped before [`finish`](Self::finish), it is removed.
#[derive(Debug)]
pub(super) struct Copy {
    loader: Loader,
    /// The key of the first record that is not copied yet.
    next: Vec<u8>,
    progress: ProgressLog,
}

impl Copy {
    /// `in_use_bytes`: the size of the source without its free pages.
    pub(super) fn create(
        path: &Path,
        options: &Options,
        in_use_bytes: u64,
        records: u64,
    ) -> Result<Self, Error> {
        let env = Env::create_unsynced(path, options).inspect_err(|_| remove(path))?;
        let mut loader = Loader::new(path, env, options);
        loader.expect_bytes(in_use_bytes);
        Ok(Copy { loader, next: Vec::new(), progress: ProgressLog::new("defragmenting", records) })
    }

    /// Mirrors a commit's compaction in the copy. Returns false if the commit writes to the copied range, which invalidates the copy.
    pub(super) fn follow(&mut self, batch: &Batch) -> bool {
        let is_new = |key: &[u8]| key >= &self.next[..];
        self.loader.drop_records(batch.dropped.iter().filter(|key| !is_new(key.as_bytes())));
        batch.records.first().is_none_or(|(key, _)| is_new(key.as_bytes()))
            && batch
                .changes
                .iter()
                .all(|change| change.bucket != Bucket::Key || is_new(&change.key))
    }

    /// Copies the next records, and after the last one the other buckets. Returns whether there is more.
    pub(super) fn step(&mut self, source: View<'_>) -> Result<bool, Error> {
        let (mut bytes, mut records, mut outcome) = (0, 0, Ok(false));
        source.stream(&std::mem::take(&mut self.next), &mut |item| {
            if let Item::Entry { bucket: Bucket::Key, key, value }
            | Item::Compressed { key, stored: value, .. } = item
            {
                if bytes >= STEP_BYTES {
                    (self.next, outcome) = (key.to_vec(), Ok(true));
                    return ControlFlow::Break(());
                }
                (bytes, records) = (bytes + key.len() + value.len(), records + 1);
            }
            outcome = self.add(item, source).map(|()| false);
            if outcome.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
        let has_more = outcome?;
        // Sync each step: one large sync at the end would delay the WAL's syncs.
        self.loader.sync()?;
        self.progress.add(records);
        Ok(has_more)
    }

    /// Copies an item. A record that an older release has compressed gets its CRC.
    fn add(&mut self, item: Item<'_>, source: View<'_>) -> Result<(), Error> {
        if let Item::Compressed { key, head, stored } = item
            && let Some(record) = Compressed::decode(stored).filter(|it| it.crc().is_none())
        {
            let mut stored = stored.to_vec();
            append_crc(source.compute_crc(key, &record, &mut Vec::new())?, &mut stored);
            return self.loader.add(Item::Compressed { key, head, stored: &stored });
        }
        self.loader.add(item)
    }

    /// Returns the complete file. No commit may come after the last step.
    pub(super) fn finish(self) -> Result<(PathBuf, Env), Error> {
        self.loader.into_env()
    }
}

/// An upper estimate of the bytes that a record takes in a file. LMDB gives large values whole pages.
pub(super) fn space_for_record(len: usize, page_bytes: usize) -> usize {
    /// Key, checksum, envelope and LMDB's headers.
    const OVERHEAD_BYTES: usize = 80;
    let bytes = len + OVERHEAD_BYTES;
    if bytes > page_bytes / 2 {
        bytes.next_multiple_of(page_bytes) + OVERHEAD_BYTES
    } else {
        page_bytes / (page_bytes / bytes)
    }
}

/// Copies a small file in one step, and syncs the copy.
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
