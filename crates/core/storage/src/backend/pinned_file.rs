//! [`PinnedFile`]: the bytes of a database file as of one commit, while commits go on.
//!
//! LMDB never changes a page that an open read transaction uses. Only the two meta pages are overwritten, so they are copied at the time of
//! the pin. Free pages may change while they are read, which is harmless: nothing refers to them.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;

use super::env::{Env, META_PAGES};
use super::{Error, Format, Pinned, files};
use crate::encryption::KeyId;

/// Reads a [`Pinned`] state as the raw bytes of a database file. Like any pin, it keeps old pages from being reused.
#[derive(Debug)]
pub struct PinnedFile {
    state: Mutex<Pinned>,
    file: File,
    path: PathBuf,
    meta_pages: Vec<u8>,
    bytes: u64,
    format: Format,
    key_ids: Vec<KeyId>,
}

impl PinnedFile {
    /// The caller must prevent commits from the pin of `state` until this returns.
    pub(super) fn new(state: Pinned, env: &Env, path: &Path) -> Result<Self, Error> {
        let failed = |source| files::database_error("pin", path, source);
        let file = env.inner.try_clone_inner_file().map_err(failed)?;
        let total_bytes = env.size().map_err(failed)?.total_bytes;
        let failed = |source| files::io_error("read", path, source);
        let mut meta_pages =
            vec![0; META_PAGES * env.inner.unnamed_database_stat().page_size as usize];
        file.read_exact_at(&mut meta_pages, 0).map_err(failed)?;
        // Free pages at the end may never have been written.
        let bytes = total_bytes.min(file.metadata().map_err(failed)?.len());
        let (state, path) = (Mutex::new(state), path.to_path_buf());
        Ok(PinnedFile {
            state,
            file,
            path,
            meta_pages,
            bytes,
            format: env.format(),
            key_ids: env.key_ids(),
        })
    }

    /// Runs `read` on the pinned state.
    pub fn with_state<T>(&self, read: impl FnOnce(&Pinned) -> T) -> T {
        read(&self.state.lock())
    }

    /// The length of the file.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    pub fn format(&self) -> Format {
        self.format
    }

    /// The encryption keys that the file's entries may use.
    pub fn key_ids(&self) -> &[KeyId] {
        &self.key_ids
    }

    /// Reads `len` bytes, or those up to the end.
    ///
    /// # Errors
    /// I/O.
    pub fn read(&self, offset: u64, len: usize) -> Result<Vec<u8>, Error> {
        let rest = usize::try_from(self.bytes.saturating_sub(offset)).unwrap_or(usize::MAX);
        let mut piece = vec![0; len.min(rest)];
        let read = self.file.read_exact_at(&mut piece, offset);
        read.map_err(|source| files::io_error("read", &self.path, source))?;
        let kept = usize::try_from(offset).ok().and_then(|offset| self.meta_pages.get(offset..));
        for (byte, kept) in piece.iter_mut().zip(kept.unwrap_or_default()) {
            *byte = *kept;
        }
        Ok(piece)
    }
}
