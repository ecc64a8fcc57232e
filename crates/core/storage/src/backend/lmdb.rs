//! [`LmdbBackend`]: reads, durable commits, and the replacement of its file.

use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::{Mutex, RwLock};
use retcd_failpoints::hit;
use retcd_state_machine::backend::{
    Backend, Batch, Failure, Size, Visit, VisitCrc, VisitHead, VisitItem,
};
use retcd_state_machine::mvcc::RecordKey;
use retcd_state_machine::schema::{Bucket, meta};

use super::defragment::{self, Copy};
use super::dictionaries::DATABASE_BYTES_MIN;
use super::env::Env;
use super::file_lock::FileLock;
use super::files::{copy_path, database_error, inspect_error, io_error};
use super::read::{Resident, View};
use super::rekey::{self, Rekeyed};
use super::{Error, Format, Pinned, PinnedFile, check, files, key, write};
use crate::directories::{Directories, FileId};
use crate::encryption::{KeyId, Keys, Opener};
use crate::progress_log::ProgressLog;
use crate::{data_dir, sys};

/// Address space of the memory map, which is the maximum size of the file, in bytes. Costs nothing until it is used.
const MAP_BYTES: usize = 1 << 40;
/// Map sizes are rounded up to this, which is a multiple of any page size.
const MAP_UNIT: u64 = 1 << 20;

/// For larger records, reading only the first and the last page is faster than reading the whole record with read-ahead.
const LARGE_RECORD_BYTES: u64 = 64 << 10;
/// Scanned bytes after which the pages that were read are released.
const RESIDENT_BYTES_MAX: usize = 32 << 20;

/// How the file is opened.
#[derive(Debug, Clone)]
pub struct Options {
    /// The size of the memory map, which limits the file's size until it is reopened. Must be a multiple of the page size. It is raised to
    /// twice the file's size if that is more.
    pub map_bytes: usize,
    /// Whether values are compressed once the database is large. Compressed values stay readable either way.
    pub compresses: bool,
    /// If set, a defragmentation decompresses all values, provided that the file then has at most this many bytes.
    pub expands_up_to: Option<u64>,
    /// A new file gets the current key, an existing file by [`LmdbBackend::use_current_key`].
    pub keys: Keys,
    /// Resolves the paths of the files that replace the database.
    pub directories: Directories,
}

impl Default for Options {
    fn default() -> Self {
        Options {
            map_bytes: MAP_BYTES,
            compresses: true,
            expands_up_to: None,
            keys: Keys::default(),
            directories: Directories::default(),
        }
    }
}

impl Options {
    pub fn with_keys(keys: &Keys) -> Self {
        Options { keys: keys.clone(), ..Options::default() }
    }

    fn resolve(&self, path: &Path) -> Result<PathBuf, Error> {
        self.directories.resolve(path).map_err(|source| io_error("replace", path, source))
    }
}

/// Result of [`LmdbBackend::defragment`]: the size of the file before and after.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Defragmented {
    pub before_bytes: u64,
    pub after_bytes: u64,
}

/// The database file of a member.
///
/// Calls may come from any thread. A visitor must not defragment or replace the file it reads from.
#[derive(Debug)]
pub struct LmdbBackend {
    path: PathBuf,
    options: Options,
    /// Held during every change of the file; locked before `env`. Contains the copy during a defragmentation.
    writer: Mutex<Option<Copy>>,
    /// The progress of a key rotation; locked after `writer`.
    rekeying: Mutex<rekey::Progress>,
    /// Changes only when the file is replaced.
    env: RwLock<Arc<Env>>,
    /// As of the last commit.
    size: Mutex<Size>,
    /// A commit has failed: the content of the disk is unknown until the file is opened again.
    is_failed: AtomicBool,
    /// Counts the records that are read during [`skim`](Self::skim).
    skimming: Mutex<Option<ProgressLog>>,
}

impl LmdbBackend {
    /// Opens a database file, or creates it with mode 0600. Incomplete copies beside it are removed.
    ///
    /// # Errors
    /// [`Error::IsBbolt`], [`Error::Foreign`], [`Error::UnknownFormat`], [`Error::MissingKey`]: the file is left as it is. I/O.
    pub fn open(path: &Path, options: Options) -> Result<Self, Error> {
        if data_dir::is_bbolt(path).map_err(|error| inspect_error(path, error))? {
            return Err(Error::IsBbolt { path: path.to_path_buf() });
        }
        files::remove_copies(path)?;
        if !path.metadata().is_ok_and(|metadata| metadata.len() > 0) {
            create(path, &options)?;
        }
        let (env, size) = open_and_measure(path, &options)?;
        Ok(LmdbBackend::new(path, options, env, size))
    }

    /// Opens an existing file, also on a read-only disk. Changes no file; commits fail.
    ///
    /// # Errors
    /// As [`open`](Self::open); [`Error::InUse`] if the file is open for writing.
    pub fn open_read_only(path: &Path, options: Options) -> Result<Self, Error> {
        // Pages that change during their verification would look damaged.
        let _lock = FileLock::shared(path)?;
        let (env, size) = open_with(Env::open_read_only, path, &options)?;
        Ok(LmdbBackend::new(path, options, env, size))
    }

    /// Verifies all checksums of a file, including those of large values, which [`open`](Self::open) skips. Succeeds for a missing, empty
    /// or bbolt file.
    ///
    /// # Errors
    /// [`Error::Damaged`]; I/O.
    pub fn check_all(path: &Path) -> Result<(), Error> {
        let is_empty = !path.metadata().is_ok_and(|metadata| metadata.len() > 0);
        if is_empty || data_dir::is_bbolt(path).map_err(|error| inspect_error(path, error))? {
            return Ok(());
        }
        check::check(path, true).map(drop)
    }

    /// Checks that `keys` has all encryption keys of a file, without changing it. Returns their IDs: none if the file is missing, damaged
    /// or not ours.
    ///
    /// # Errors
    /// [`Error::MissingKey`].
    pub fn check_keys(path: &Path, keys: &Keys) -> Result<Vec<KeyId>, Error> {
        let ids = check::check(path, false).map_or_default(|needs| needs.key_ids);
        require_keys(path, keys, &ids).map(|()| ids)
    }

    /// Opens a complete, durable database file of our format and renames it to `path`, durably. An existing file is
    /// replaced; its space is released when its last reader ends.
    ///
    /// After a crash at any time one of the two files has the name, complete. `from` must be in the directory of
    /// `path`.
    ///
    /// # Errors
    /// As [`open`](Self::open): both files are left as they are. I/O.
    pub fn open_as(from: &Path, path: &Path, options: Options) -> Result<Self, Error> {
        if !from.exists() {
            return Err(io_error("open", from, std::io::ErrorKind::NotFound.into()));
        }
        let (env, size) = open_and_measure(from, &options)?;
        let target = options.resolve(path)?;
        files::rename_database(from, &target)?;
        files::sync_dir_of(&target)?;
        Ok(LmdbBackend::new(path, options, env, size))
    }

    fn new(path: &Path, options: Options, env: Env, size: Size) -> Self {
        LmdbBackend {
            path: path.to_path_buf(),
            options,
            writer: Mutex::new(None),
            rekeying: Mutex::default(),
            env: RwLock::new(Arc::new(env)),
            size: Mutex::new(size),
            is_failed: AtomicBool::new(false),
            skimming: Mutex::default(),
        }
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    pub fn directories(&self) -> &Directories {
        &self.options.directories
    }

    /// Checks that the path still leads to the open file. Must not run beside a defragmentation step.
    ///
    /// # Errors
    /// As [`Directories::check_file`].
    pub fn check_path(&self) -> std::io::Result<()> {
        let id = FileId::of(&self.env().reserve.file().metadata()?);
        self.directories().check_file(&self.path, id)
    }

    /// Writes a batch atomically, and durably when this returns.
    ///
    /// # Errors
    /// [`Error::is_shortage`]: nothing was written, and the batch may be committed later. After any other error the
    /// backend refuses further commits: the content of the disk is known only when it is opened again.
    pub fn write(&self, batch: &Batch) -> Result<(), Error> {
        self.change(|env, copy| {
            self.begin_rekeying(env)?;
            write::batch(env, &self.path, batch)?;
            *copy = copy.take().and_then(|mut copy| copy.follow(batch).then_some(copy));
            Ok(())
        })
    }

    /// Runs `run` under the writer lock, with the defragmentation copy if there is one. Any error but a shortage blocks further writes.
    fn change<T>(
        &self,
        run: impl FnOnce(&Env, &mut Option<Copy>) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let mut copy = self.writer.lock();
        self.check()?;
        let env = self.env();
        let mut result = run(&env, &mut copy);
        if result.as_ref().is_err_and(Error::is_shortage) {
            result = env.check_synced(&self.path).and(result);
        }
        let result = result
            .inspect_err(|error| self.is_failed.store(!error.is_shortage(), Ordering::Relaxed))?;
        *self.size.lock() = env.size().map_err(|source| self.error("measure", source))?;
        Ok(result)
    }

    /// The encryption keys in use, including [`KeyId::NONE`] if entries may be unencrypted. New entries use the first one.
    pub fn key_ids(&self) -> Vec<KeyId> {
        self.env().key_ids()
    }

    /// Whether all of the member's data was encrypted at the last commit, and encryption has not been switched off since.
    ///
    /// # Errors
    /// Damage; I/O.
    pub fn excludes_plain(&self) -> Result<bool, Error> {
        if self.options.keys.current() == KeyId::NONE || self.key_ids().contains(&KeyId::NONE) {
            return Ok(false);
        }
        let key = key::stored(Bucket::Meta, meta::CONSISTENT_INDEX)?;
        self.read(|env| {
            let txn = env.read_txn()?;
            Ok(env.bucket(Bucket::Meta).get(&txn, &key)?.is_some_and(Opener::excludes_plain))
        })
    }

    /// Switches new entries to the current encryption key, as the next commit would. Older releases refuse an encrypted file.
    ///
    /// # Errors
    /// As [`write`](Self::write).
    pub fn use_current_key(&self) -> Result<(), Error> {
        self.change(|env, _| self.begin_rekeying(env).map(drop))
    }

    /// Re-encrypts a few megabytes of existing entries with the current key, in place.
    ///
    /// # Errors
    /// As [`write`](Self::write).
    pub fn rekey_step(&self) -> Result<Rekeyed, Error> {
        self.change(|env, _| {
            if !self.begin_rekeying(env)? {
                return Ok(Rekeyed::NeedsDefragmentation);
            }
            rekey::step(env, &self.path, &mut self.rekeying.lock())
        })
    }

    /// Switches new entries to the current key if needed. Returns false if the file has no checksums, and so cannot be encrypted.
    fn begin_rekeying(&self, env: &Env) -> Result<bool, Error> {
        let current = self.options.keys.current();
        if env.description.read().key_ids[0] == current {
            return Ok(true);
        }
        if env.format() == Format::Plain {
            return Ok(false);
        }
        *self.rekeying.lock() = rekey::Progress::default();
        rekey::begin(env, &self.path, current).map(|()| true)
    }

    pub fn format(&self) -> Format {
        self.env().format()
    }

    /// Whether the file is of an older release, and would get checksums or be compressed by [`defragment`](Self::defragment).
    pub fn is_outdated(&self) -> bool {
        let env = self.env();
        let is_large = self.size.lock().in_use_bytes >= DATABASE_BYTES_MIN;
        env.format() == Format::Plain || is_large && self.options.compresses && !env.compresses
    }

    /// Refills the reserve, which is kept for writes that were already accepted. Returns false if it falls short, even with free pages.
    pub fn has_free_space(&self) -> bool {
        let size = *self.size.lock();
        self.env().reserve.fill(size)
    }

    /// Rewrites the file without its free pages. Reads and commits continue.
    ///
    /// A crash at any time leaves the old file or the new one, both complete: the copy is durable before it is renamed,
    /// and there is no commit in between.
    ///
    /// # Errors
    /// I/O. Before the replacement the old file stays in use, and the copy is removed. A new file whose name is not
    /// durable closes the backend.
    pub fn defragment(&self) -> Result<Defragmented, Error> {
        loop {
            if let Some(done) = self.defragment_step()? {
                return Ok(done);
            }
        }
    }

    /// One step of [`defragment`](Self::defragment), of some megabytes. `None`: to be called again.
    ///
    /// # Errors
    /// Those of `defragment`. The next call starts from scratch.
    pub fn defragment_step(&self) -> Result<Option<Defragmented>, Error> {
        let mut writer = self.writer.lock();
        self.check()?;
        let env = self.env();
        let failed = |source| self.error("defragment", source);
        let mut copy = if let Some(copy) = writer.take() {
            copy
        } else {
            let path = self.path_of_copy()?;
            fail("defragOpenFileError", &path)?;
            hit("defragBeforeCopy");
            let (mut options, format) = (with_larger_map(&self.path, &self.options), env.format());
            if !self.can_expand(&env)? {
                options.expands_up_to = None;
            }
            let in_use_bytes = self.size.lock().in_use_bytes;
            let is_small = in_use_bytes <= defragment::STEP_BYTES as u64;
            let keeps_format = format != Format::Plain && options.expands_up_to.is_none();
            if is_small && keeps_format && env.key_ids() == [options.keys.current()] {
                let copied = defragment::copy_whole(&env, &path).map_err(failed);
                let opened = copied.and_then(|()| Env::open(&path, &options, format));
                let new = opened.inspect_err(|_| defragment::remove(&path))?;
                return self.finish_defragment(&path, new).map(Some);
            }
            Copy::create(&path, &options, in_use_bytes, self.count_of(Bucket::Key)?)?
        };
        if self.view(|view| copy.step(view))? {
            *writer = Some(copy);
            return Ok(None);
        }
        let (path, new) = copy.finish()?;
        self.finish_defragment(&path, new).map(Some)
    }

    /// Whether values are to be decompressed, and the result fits the quota and the disk.
    fn can_expand(&self, env: &Env) -> Result<bool, Error> {
        let quota_bytes = self.options.expands_up_to.filter(|_| env.dictionaries.count() > 0);
        let Some(quota_bytes) = quota_bytes else { return Ok(false) };
        let page_bytes = env.inner.unnamed_database_stat().page_size as usize;
        let mut needed_bytes = 0;
        self.view(|view| {
            view.scan_heads(&[], &mut |_, _, len| {
                needed_bytes += defragment::space_for_record(len, page_bytes) as u64;
                ControlFlow::Continue(())
            })
        })?;
        let free_bytes = sys::free_bytes(&self.path)
            .map_err(|source| io_error("inspect", &self.path, source))?;
        let fits = needed_bytes <= quota_bytes.min(free_bytes);
        if !fits {
            tracing::warn!(
                needed_bytes,
                quota_bytes,
                free_bytes,
                "values stay compressed, since the database would exceed the quota or the free space"
            );
        }
        Ok(fits)
    }

    fn finish_defragment(&self, path: &Path, new: Env) -> Result<Defragmented, Error> {
        let before_bytes = self.size.lock().total_bytes;
        fail("defragdbFail", path).inspect_err(|_| defragment::remove(path))?;
        hit("defragBeforeRename");
        let after_bytes = self.replace_file(path, new)?;
        Ok(Defragmented { before_bytes, after_bytes })
    }

    /// Ends a defragmentation that is not complete, and removes its copy.
    pub fn stop_defragment(&self) {
        *self.writer.lock() = None;
    }

    /// An unused path for a copy. Fails if the disk has too little free space.
    fn path_of_copy(&self) -> Result<PathBuf, Error> {
        let (operation, path) = ("defragment", self.path.clone());
        let needed = self.size.lock().in_use_bytes;
        let free = sys::free_bytes(&path).map_err(|source| io_error("inspect", &path, source))?;
        if free < needed {
            return Err(Error::DiskFull { operation, path, needed, free });
        }
        Ok(copy_path(&self.options.resolve(&path)?, operation))
    }

    /// Replaces the database file by a copy, and returns its size. The caller holds `writer`.
    ///
    /// If the old file is still pinned, it stays open after it is unlinked.
    fn replace_file(&self, from: &Path, new: Env) -> Result<u64, Error> {
        let measured = new.size().map_err(|source| self.error("measure", source));
        let renamed = measured.and_then(|size| {
            // A file that the operator has put in the database's place must not be overwritten.
            self.check_path().map_err(|source| io_error("replace", &self.path, source))?;
            files::rename_database(from, &self.options.resolve(&self.path)?)?;
            Ok(size)
        });
        let size = match renamed {
            Ok(size) => size,
            Err(error) => {
                drop(new);
                defragment::remove(from);
                return Err(error);
            }
        };
        // From the rename on only the new file may be written.
        *self.env.write() = Arc::new(new);
        *self.size.lock() = size;
        files::sync_dir_of(from).inspect_err(|_| self.is_failed.store(true, Ordering::Relaxed))?;
        Ok(size.total_bytes)
    }

    /// Pins the state of the last commit.
    ///
    /// # Errors
    /// I/O; too many readers.
    pub fn pin(&self) -> Result<Pinned, Error> {
        Pinned::new(&self.env(), self.path.clone()).map_err(|source| self.error("pin", source))
    }

    /// Pins the file as of the last commit, to be copied.
    ///
    /// # Errors
    /// As [`pin`](Self::pin).
    pub fn pin_file(&self) -> Result<PinnedFile, Error> {
        let _no_commit = self.writer.lock();
        self.check()?;
        PinnedFile::new(self.pin()?, &self.env(), &self.path)
    }

    /// Verifies a copy of a [`PinnedFile`], including its large values.
    ///
    /// # Errors
    /// [`Error::Damaged`], and the others of [`open`](Self::open).
    pub fn check_copy(path: &Path) -> Result<(), Error> {
        check::check(path, true).map(drop)
    }

    /// Releases the resident memory of pages that were read; they stay in the page cache. To be called after long
    /// scans.
    ///
    /// # Errors
    /// When the system refuses.
    pub fn trim_resident(&self) -> Result<(), Error> {
        self.env().trim().map_err(|source| io_error("trim", &self.path, source))
    }

    /// Runs something that reads all keys but no values, such as a start. If values are large on average, the kernel is
    /// advised not to read ahead.
    pub fn skim<T>(&self, run: impl FnOnce() -> T) -> T {
        let records = self.count_of(Bucket::Key).unwrap_or(0);
        let in_use_bytes = self.size.lock().in_use_bytes;
        let env = self.env();
        // Encrypted records must be read in full.
        let is_plain = env.key_ids() == [KeyId::NONE];
        let is_sparse = is_plain && records > 0 && in_use_bytes / records > LARGE_RECORD_BYTES;
        let _scan = env.begin_scan(!is_sparse);
        *self.skimming.lock() = Some(ProgressLog::new("building the key index", records));
        let result = run();
        *self.skimming.lock() = None;
        result
    }

    fn count_of(&self, bucket: Bucket) -> Result<u64, Error> {
        self.read(|env| {
            let txn = env.read_txn()?;
            env.bucket(bucket).len(&txn)
        })
    }

    fn check(&self) -> Result<(), Error> {
        if self.is_failed.load(Ordering::Relaxed) { Err(self.closed()) } else { Ok(()) }
    }

    fn closed(&self) -> Error {
        Error::Closed { path: self.path.clone() }
    }

    /// The current environment. The returned handle keeps it open even if the file is replaced.
    fn env(&self) -> Arc<Env> {
        Arc::clone(&self.env.read())
    }

    /// Runs a read and names the file in its error.
    fn read<T>(&self, run: impl FnOnce(&Env) -> heed::Result<T>) -> Result<T, Error> {
        run(&self.env()).map_err(|source| self.error("read", source))
    }

    fn error(&self, operation: &'static str, source: heed::Error) -> Error {
        database_error(operation, &self.path, source)
    }

    /// Runs `run` in one read transaction.
    fn view<T>(&self, run: impl FnOnce(View<'_>) -> Result<T, Error>) -> Result<T, Error> {
        let env = self.env();
        let txn = env.read_txn().map_err(|source| self.error("read", source))?;
        run(View { env: &env, txn: &txn, path: &self.path })
    }
}

impl Backend for LmdbBackend {
    fn get(&self, bucket: Bucket, key: &[u8]) -> Result<Option<Vec<u8>>, Failure> {
        Ok(self.view(|view| view.get(bucket, key))?)
    }

    fn get_records(
        &self,
        keys: &[RecordKey],
        visit: &mut dyn FnMut(usize, Option<&[u8]>),
    ) -> Result<(), Failure> {
        Ok(self.view(|view| view.get_records(keys, visit))?)
    }

    fn scan(&self, bucket: Bucket, from: &[u8], visit: Visit<'_>) -> Result<(), Failure> {
        Ok(self.view(|view| {
            let mut resident = Resident::up_to(RESIDENT_BYTES_MAX, view.env);
            view.scan(bucket, from, &mut |key, value| {
                resident.add(key.len() + value.len());
                visit(key, value)
            })
        })?)
    }

    fn scan_heads(&self, from: &[u8], visit: VisitHead<'_>) -> Result<(), Failure> {
        let mut records = 0;
        self.view(|view| {
            let mut resident = Resident::up_to(RESIDENT_BYTES_MAX, view.env);
            view.scan_heads(from, &mut |key, head, len| {
                resident.add(key.len() + len);
                records += 1;
                visit(key, head, len)
            })
        })?;
        if let Some(progress) = &mut *self.skimming.lock() {
            progress.add(records);
        }
        Ok(())
    }

    fn scan_crcs(&self, from: &[u8], visit: VisitCrc<'_>) -> Result<(), Failure> {
        Ok(self.view(|view| {
            let mut resident = Resident::up_to(RESIDENT_BYTES_MAX, view.env);
            view.scan_crcs(from, &mut |key, head, whole| {
                resident.add(key.len() + whole.map_or(head.len(), |(len, _)| len));
                visit(key, head, whole)
            })
        })?)
    }

    fn stream(&self, visit: VisitItem<'_>) -> Result<(), Failure> {
        Ok(self.view(|view| view.stream(&[], visit))?)
    }

    fn commit(&self, batch: &Batch) -> Result<(), Failure> {
        Ok(self.write(batch)?)
    }

    /// Number of entries, as counted by LMDB.
    fn count(&self, bucket: Bucket) -> Result<usize, Failure> {
        Ok(usize::try_from(self.count_of(bucket)?).unwrap_or(usize::MAX))
    }

    /// As of the last commit.
    fn size(&self) -> Result<Size, Failure> {
        Ok(*self.size.lock())
    }
}

fn require_keys(path: &Path, keys: &Keys, ids: &[KeyId]) -> Result<(), Error> {
    let required = ids.iter().try_for_each(|id| keys.require(*id));
    required.map_err(|missing| Error::MissingKey { path: path.to_owned(), missing })
}

fn open_and_measure(path: &Path, options: &Options) -> Result<(Env, Size), Error> {
    open_with(Env::open, path, options)
}

fn open_with(
    open: fn(&Path, &Options, Format) -> Result<Env, Error>,
    path: &Path,
    options: &Options,
) -> Result<(Env, Size), Error> {
    let needs = check::check(path, false)?;
    require_keys(path, &options.keys, &needs.key_ids)?;
    let env = open(path, &with_larger_map(path, options), needs.format)?;
    let size = env.size().map_err(|source| database_error("measure", path, source))?;
    Ok((env, size))
}

/// The options with a map in which the file has space to grow.
fn with_larger_map(path: &Path, options: &Options) -> Options {
    let file_bytes = path.metadata().map_or(0, |metadata| metadata.len());
    let doubled = usize::try_from((2 * file_bytes).next_multiple_of(MAP_UNIT)).unwrap_or(0);
    Options { map_bytes: doubled.max(options.map_bytes), ..options.clone() }
}

/// Creates the file with a temporary name first, so that a file with the final name is always complete.
fn create(path: &Path, options: &Options) -> Result<(), Error> {
    let new = copy_path(path, "create");
    Env::create(&new, options)?;
    files::remove_lock_file(&new)?;
    files::rename_database(&new, path)?;
    files::sync_dir_of(path)
}

/// Returns the error injected at failpoint `name`, if any.
fn fail(name: &'static str, path: &Path) -> Result<(), Error> {
    let error = retcd_failpoints::error(name).map(std::io::Error::other);
    error.map_or(Ok(()), |error| Err(io_error("defragment", path, error)))
}
