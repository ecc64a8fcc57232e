//! LMDB environment: opens a database file, and releases the resident memory of its pages.
//!
//! JUSTIFICATION: an LMDB environment is a memory map, which is unsafe to open in heed; and releasing mapped pages
//! needs a system call. After a scan of a database of 350 MB all of it is resident; [`Env::trim`] releases it in 3 ms,
//! and the next read finds the pages in the page cache.
#![allow(unsafe_code, reason = "memory maps")]

use std::ops::Range;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use heed::types::Bytes;
use heed::{CommitOrAbort, Database, EnvFlags, EnvOpenOptions, MdbError, RoTxn, RwTxn, WithoutTls};
use parking_lot::{Mutex, RwLock};
use retcd_state_machine::backend::Size;
use retcd_state_machine::schema::{Bucket, meta};

use super::compressed::{Compressed, Dictionary};
use super::dictionaries::Dictionaries;
use super::file_lock::FileLock;
use super::format::{
    self, DICTIONARY_PREFIX, Description, FILE_DATABASE, FORMAT_KEY, Format, KEY_IDS_KEY,
    MAY_COMPRESS_KEY, PLAIN_PERMIT_KEY,
};
use super::lock_table::{self, READERS_MAX};
use super::read_ahead::{ReadAhead, RunningScan};
use super::reserve::Reserve;
use super::sums::{self, Checked, Content, KeySum, Start};
use super::{Error, Options, files, key};
use crate::encryption::{KeyId, Keys, OpenError, Opener, Sealer};
use crate::sys;

/// How long a read waits before it looks for a free slot again.
const READER_PAUSE: Duration = Duration::from_micros(100);
/// For smaller values, the system call of a prefetch costs too much when they are in memory.
const PREFETCH_BYTES_MIN: usize = 16 << 10;
/// The kernel may ignore the rest of a larger request.
const PREFETCH_BYTES_MAX: usize = 128 << 10;
/// The least address space to map.
const MAP_BYTES_MIN: usize = 1 << 20;
/// The buckets and [`FILE_DATABASE`], with some reserve.
const DATABASES_MAX: u32 = 16;
/// LMDB's two meta pages belong to no tree.
pub(super) const META_PAGES: usize = 2;

pub(super) type BucketDatabase = Database<'static, Bytes, Bytes>;

/// An open database file of our format.
#[derive(Debug)]
pub(super) struct Env {
    pub(super) inner: heed::Env<WithoutTls>,
    buckets: Vec<BucketDatabase>,
    file: BucketDatabase,
    has_sums: bool,
    /// The file's description as of the last commit.
    pub(super) description: RwLock<Description>,
    pub(super) keys: Keys,
    /// Encrypts new entries. Locked for the duration of a write transaction.
    pub(super) sealer: Mutex<Option<Sealer>>,
    /// Whether unencrypted entries are valid in this file. Once true, it stays true.
    pub(super) may_be_plain: AtomicBool,
    /// The key list allows unencrypted entries, but the file has no [permit](PLAIN_PERMIT_KEY). That is legitimate only while a file is
    /// encrypted for the first time, when no envelope [excludes](Opener::excludes_plain) unencrypted entries.
    lacks_plain_permit: bool,
    /// Counts the pinned states: each holds a clone.
    pub(super) pins: Arc<()>,
    pub(super) dictionaries: Dictionaries,
    /// Whether new records are compressed.
    pub(super) compresses: bool,
    /// Addresses of the memory map; `None` where `/proc/self/maps` does not show it.
    map: Option<Range<usize>>,
    read_ahead: ReadAhead,
    /// See [`Resident`](super::read::Resident).
    pub(super) scanned_bytes: AtomicUsize,
    pub(super) reserve: Reserve,
    /// The last field, so that it is released after the file is unmapped.
    _lock: FileLock,
}

/// Scratch buffers for decryption and decompression, reused across the entries of one read.
#[derive(Default)]
pub(super) struct Buffers {
    pub(super) decryption: Decryption,
    decompressed: Vec<u8>,
}

#[derive(Default)]
pub(super) struct Decryption {
    opener: Opener,
    content: Vec<u8>,
}

impl Env {
    /// Creates an empty file of our format, durably. No file of that name exists.
    pub(super) fn create(path: &Path, options: &Options) -> Result<(), Error> {
        let env = open(path, options.map_bytes, EnvFlags::empty())?;
        let created = create_databases(&env, Some(options.keys.current()));
        created.map(drop).map_err(|source| error("create", path, source))
    }

    /// Creates an empty file of our format, to be filled without syncs: the caller must sync it, and after a crash
    /// before that the file is unusable.
    pub(super) fn create_unsynced(path: &Path, options: &Options) -> Result<Self, Error> {
        Env::new(EnvFlags::NO_SYNC, path, options, None)
    }

    /// Makes further commits durable, after [`create_unsynced`](Self::create_unsynced).
    pub(super) fn enable_syncs(&mut self) -> heed::Result<()> {
        // SAFETY: no other thread uses the environment, since the reference is exclusive.
        unsafe { self.inner.set_flags(EnvFlags::NO_SYNC, heed::FlagSetMode::Disable) }
    }

    /// Opens an existing file of a known format, unless another process uses it.
    pub(super) fn open(path: &Path, options: &Options, format: Format) -> Result<Self, Error> {
        Env::new(EnvFlags::empty(), path, options, Some(format))
    }

    /// As [`open`](Self::open), but writes nothing, not even a lock file.
    pub(super) fn open_read_only(
        path: &Path,
        options: &Options,
        format: Format,
    ) -> Result<Self, Error> {
        Env::new(EnvFlags::READ_ONLY | EnvFlags::NO_LOCK, path, options, Some(format))
    }

    /// `format`: the format of an existing file, or `None` to initialize a new one.
    fn new(
        flags: EnvFlags,
        path: &Path,
        options: &Options,
        format: Option<Format>,
    ) -> Result<Self, Error> {
        let failed = |source| error(if format.is_some() { "open" } else { "create" }, path, source);
        let first_key = format.is_none().then(|| options.keys.current());
        let is_read_only = flags.contains(EnvFlags::READ_ONLY);
        let lock = if is_read_only { FileLock::shared(path) } else { FileLock::exclusive(path) }?;
        let env = open(path, options.map_bytes, flags)?;
        let databases =
            if is_read_only { open_databases(&env) } else { create_databases(&env, first_key) };
        let (file, buckets) = databases.map_err(failed)?;
        let txn = env.read_txn().map_err(failed)?;
        let may_compress = file.get(&txn, MAY_COMPRESS_KEY).map_err(failed)?.is_some();
        let key_ids = file.get(&txn, KEY_IDS_KEY).map_err(failed)?;
        let key_ids =
            format::key_ids(key_ids.and_then(|ids| sums::open(FILE_DATABASE, KEY_IDS_KEY, ids)));
        let limits =
            buckets[Bucket::Meta as usize].get(&txn, &key::stored(Bucket::Meta, meta::LIMITS)?);
        // An older release may have received limits from another member.
        let has_limits = limits.map_err(failed)?.is_some() && format == Some(Format::Protected);
        drop(txn);
        let sealer = Sealer::new(&options.keys, key_ids[0]);
        let sealer =
            sealer.map_err(|missing| Error::MissingKey { path: path.to_owned(), missing })?;
        let has_sums = format != Some(Format::Plain);
        // Not a duplicate of LMDB's descriptor: see `check_synced`.
        let inner_file = std::fs::File::options().read(true).write(!is_read_only).open(path);
        let inner_file = inner_file.map_err(|source| failed(source.into()))?;
        let mut env = Env {
            buckets,
            file,
            has_sums,
            may_be_plain: AtomicBool::new(key_ids.contains(&KeyId::NONE)),
            description: RwLock::new(Description {
                has_sums,
                has_dictionaries: false,
                has_limits,
                key_ids,
            }),
            keys: options.keys.clone(),
            sealer: Mutex::new(sealer),
            lacks_plain_permit: false,
            pins: Arc::default(),
            dictionaries: Dictionaries::new(Vec::new()),
            compresses: options.compresses && may_compress,
            map: find_map(path),
            read_ahead: ReadAhead::default(),
            scanned_bytes: AtomicUsize::new(0),
            reserve: Reserve::new(inner_file, env.info().map_size as u64),
            inner: env,
            _lock: lock,
        };
        env.lacks_plain_permit = options.keys.current() != KeyId::NONE
            && env.key_ids().contains(&KeyId::NONE)
            && !env.has_plain_permit(path).map_err(failed)?;
        env.dictionaries = Dictionaries::new(env.read_dictionaries(path)?);
        env.description.get_mut().has_dictionaries = env.dictionaries.count() > 0;
        if format.is_some_and(|format| format != env.format()) {
            let reason = "its dictionaries do not fit its format".to_owned();
            return Err(Error::Damaged { path: path.to_path_buf(), reason });
        }
        Ok(env)
    }

    fn has_plain_permit(&self, path: &Path) -> heed::Result<bool> {
        let (txn, key) = (self.inner.read_txn()?, PLAIN_PERMIT_KEY);
        Ok(self.file.get(&txn, key)?.is_some_and(|stored| {
            self.checked(path, FILE_DATABASE, key, stored).is_ok_and(|entry| entry.is_encrypted)
                && self
                    .content_in(path, FILE_DATABASE, key, stored, &mut Decryption::default())
                    .is_ok()
        }))
    }

    pub(super) fn put_plain_permit(
        &self,
        txn: &mut RwTxn<'_>,
        sealer: Option<&mut Sealer>,
    ) -> heed::Result<()> {
        put_sealed(self.file, txn, PLAIN_PERMIT_KEY, &[], sealer)
    }

    fn read_dictionaries(&self, path: &Path) -> Result<Vec<Arc<Dictionary>>, Error> {
        let failed = |source| error("open", path, source);
        let txn = self.inner.read_txn().map_err(failed)?;
        let (mut dictionaries, mut decryption) = (Vec::new(), Decryption::default());
        for entry in self.file.prefix_iter(&txn, DICTIONARY_PREFIX).map_err(failed)? {
            let (key, stored) = entry.map_err(failed)?;
            let content = self.content_in(path, FILE_DATABASE, key, stored, &mut decryption)?;
            let dictionary = Dictionary::new(content.bytes().to_vec());
            dictionaries
                .push(Arc::new(dictionary.ok_or_else(|| sums::damaged(path, FILE_DATABASE, key))?));
        }
        Ok(dictionaries)
    }

    pub(super) fn format(&self) -> Format {
        self.description.read().format()
    }

    /// See [`Description::key_ids`].
    pub(super) fn key_ids(&self) -> Vec<KeyId> {
        self.description.read().key_ids.clone()
    }

    pub(super) fn bucket(&self, bucket: Bucket) -> BucketDatabase {
        self.buckets[bucket as usize]
    }

    /// Verifies and strips the checksum of an entry, if the format has checksums.
    pub(super) fn checked<'a>(
        &self,
        path: &Path,
        bucket: &str,
        key: &[u8],
        stored: &'a [u8],
    ) -> Result<Checked<'a>, Error> {
        if !self.has_sums {
            return Ok(Checked { content: Content::Plain(stored), is_encrypted: false });
        }
        Start::of(bucket).with_key(key).open(stored).ok_or_else(|| sums::damaged(path, bucket, key))
    }

    /// Verifies and decrypts an entry, but does not decompress it.
    pub(super) fn content<'a>(
        &self,
        path: &Path,
        bucket: Bucket,
        key: &[u8],
        stored: &'a [u8],
        decryption: &'a mut Decryption,
    ) -> Result<Content<'a>, Error> {
        self.content_in(path, bucket.name(), key, stored, decryption)
    }

    fn content_in<'a>(
        &self,
        path: &Path,
        bucket: &str,
        key: &[u8],
        stored: &'a [u8],
        decryption: &'a mut Decryption,
    ) -> Result<Content<'a>, Error> {
        let Checked { content, is_encrypted } = self.checked(path, bucket, key, stored)?;
        if self.lacks_plain_permit && is_encrypted && Opener::excludes_plain(content.bytes()) {
            let reason = "its list of keys was altered to allow plain entries".to_owned();
            return Err(Error::Damaged { path: path.to_owned(), reason });
        }
        let Decryption { opener, content: out } = decryption;
        let opened = if is_encrypted {
            sums::with_aad(bucket, key, content, |place| {
                opener.open(&self.keys, place, content.bytes(), out)
            })
        } else if self.may_be_plain.load(Ordering::Acquire) {
            return Ok(content);
        } else {
            Err(OpenError::Altered)
        };
        match opened {
            Ok(()) => Ok(content.with(out)),
            Err(OpenError::MissingKey(missing)) => {
                Err(Error::MissingKey { path: path.to_owned(), missing })
            }
            Err(OpenError::Altered) => {
                let reason = format!("entry {} in bucket {bucket} was altered", key.escape_ascii());
                Err(Error::Damaged { path: path.to_owned(), reason })
            }
        }
    }

    /// Verifies, decrypts and decompresses an entry.
    pub(super) fn value<'a>(
        &self,
        path: &Path,
        bucket: Bucket,
        key: &[u8],
        stored: &'a [u8],
        buffers: &'a mut Buffers,
    ) -> Result<&'a [u8], Error> {
        let Buffers { decryption, decompressed: buffer } = buffers;
        match self.content(path, bucket, key, stored, decryption)? {
            Content::Plain(value) => Ok(value),
            Content::Compressed(bytes) => {
                let record = Compressed::decode(bytes);
                let decompressed = record.and_then(|record| {
                    self.dictionaries
                        .of(&record, |dictionary| record.decompress(dictionary, buffer))
                });
                decompressed.ok_or_else(|| Error::not_decompressed(path, key))?;
                Ok(buffer)
            }
        }
    }

    /// The sum over the keys of all buckets; `None` in a format without one.
    pub(super) fn key_sum(&self, txn: &RoTxn<'_, WithoutTls>) -> heed::Result<Option<KeySum>> {
        let Some(key) = self.format().sum_key() else { return Ok(None) };
        let sum =
            self.file.get(txn, key)?.and_then(|stored| sums::open(FILE_DATABASE, key, stored));
        Ok(Some(sum.and_then(KeySum::of_bytes).unwrap_or_default()))
    }

    /// Writes the sum over all keys, and the description if it differs from that of the last commit.
    pub(super) fn describe(
        &self,
        txn: &mut RwTxn<'_>,
        description: &Description,
        sum: KeySum,
    ) -> heed::Result<()> {
        if *description != *self.description.read() {
            for key in self.format().sum_key().into_iter().chain([KEY_IDS_KEY]) {
                self.file.delete(txn, key)?;
            }
            if description.key_ids.len() == 1 {
                self.file.delete(txn, PLAIN_PERMIT_KEY)?;
            }
            put_description(self.file, txn, description)?;
        }
        put_key_sum(self.file, txn, description.format(), sum)
    }

    /// Stores dictionary `number`. A dictionary contains fragments of values, so it is encrypted like them.
    pub(super) fn put_dictionary(
        &self,
        txn: &mut RwTxn<'_>,
        number: usize,
        bytes: &[u8],
        sealer: Option<&mut Sealer>,
    ) -> heed::Result<()> {
        let number = u32::try_from(number).unwrap_or(u32::MAX).to_be_bytes();
        put_sealed(self.file, txn, &[DICTIONARY_PREFIX, &number].concat(), bytes, sealer)
    }

    /// Fails if the disk has refused a page of this file. LMDB reports `ENOSPC` of a sync like that
    /// of a write, but Linux reports a failed writeback once to each handle that was opened by itself.
    pub(super) fn check_synced(&self, path: &Path) -> Result<(), Error> {
        self.reserve.file().sync_data().map_err(|source| files::io_error("sync", path, source))
    }

    /// Begins a read transaction. If all reader slots are taken it waits for one, since nearly all reads are short.
    pub(super) fn read_txn(&self) -> heed::Result<RoTxn<'_, WithoutTls>> {
        loop {
            match self.inner.read_txn() {
                Err(heed::Error::Mdb(MdbError::ReadersFull)) => std::thread::sleep(READER_PAUSE),
                begun => return begun,
            }
        }
    }

    /// Size of the file up to the highest page ever used, and size without free pages. Reads a dozen tree roots.
    pub(super) fn size(&self) -> heed::Result<Size> {
        let txn = self.read_txn()?;
        let main = self.inner.unnamed_database_stat();
        let mut in_use = META_PAGES * main.page_size as usize + main.non_free_page_size();
        for database in self.buckets.iter().chain([&self.file]) {
            in_use += database.stat(&txn)?.non_free_page_size();
        }
        Ok(Size { total_bytes: self.used_bytes() as u64, in_use_bytes: in_use as u64 })
    }

    /// Size of the file up to the highest page ever used.
    pub(super) fn used_bytes(&self) -> usize {
        (self.inner.info().last_page_number + 1)
            * self.inner.unnamed_database_stat().page_size as usize
    }

    /// Releases the resident memory of the pages read so far. They stay in the page cache.
    pub(super) fn trim(&self) -> std::io::Result<()> {
        self.advise(0..self.used_bytes(), libc::MADV_DONTNEED)
    }

    /// Announces reads of adjacent records, for which the kernel should read ahead or not.
    pub(super) fn begin_scan(&self, reads_ahead: bool) -> RunningScan<'_> {
        self.read_ahead.begin_scan(reads_ahead, |is_on| self.set_read_ahead(is_on))
    }

    /// Announces reads of scattered records.
    pub(super) fn begin_lookup(&self) {
        self.read_ahead.begin_lookup(|is_on| self.set_read_ahead(is_on));
    }

    /// Has the kernel read a large value in a few requests, instead of one for each page.
    pub(super) fn prefetch(&self, stored: &[u8]) {
        let Some(map) = self.map.as_ref().filter(|_| stored.len() >= PREFETCH_BYTES_MIN) else {
            return;
        };
        let offset = stored.as_ptr().addr().saturating_sub(map.start);
        let (first, end) = (offset - offset % rustix::param::page_size(), offset + stored.len());
        for start in (first..end).step_by(PREFETCH_BYTES_MAX) {
            // A failure only costs time.
            let _ = self.advise(start..end.min(start + PREFETCH_BYTES_MAX), libc::MADV_WILLNEED);
        }
    }

    fn set_read_ahead(&self, is_on: bool) {
        // A failure only costs time.
        let _ =
            self.advise(0..usize::MAX, if is_on { libc::MADV_NORMAL } else { libc::MADV_RANDOM });
    }

    /// `part` has offsets in the file, and begins at a page.
    fn advise(&self, part: Range<usize>, advice: libc::c_int) -> std::io::Result<()> {
        let Some(map) = self.map.as_ref().filter(|map| part.start < map.len()) else {
            return Ok(());
        };
        let len = part.end.min(map.len()) - part.start;
        let start = std::ptr::with_exposed_provenance_mut(map.start + part.start);
        // SAFETY: the range is within the map of this environment's file, which lives as long as `self.inner`; it was
        // looked up as a shared mapping of that very file. For a shared mapping these advices drop page table entries
        // or change how pages are read, no more: concurrent readers find the same bytes.
        let code = unsafe { libc::madvise(start, len, advice) };
        match std::io::Error::last_os_error() {
            _ if code == 0 => Ok(()),
            // Pages that are locked in memory (mlock) must stay.
            error if error.raw_os_error() == Some(libc::EINVAL) => Ok(()),
            error => Err(error),
        }
    }
}

/// Opens a file with a map of `map_bytes`, or of as much address space as there is.
fn open(path: &Path, map_bytes: usize, flags: EnvFlags) -> Result<heed::Env<WithoutTls>, Error> {
    if !flags.contains(EnvFlags::NO_LOCK) {
        lock_table::allocate_file(path)?;
    }
    // Under `ulimit -v`, leave address space for the rest of the process and for a copy of the file.
    let quarter = sys::address_space_limit().map(|bytes| bytes / 4 / (1 << 20) * (1 << 20));
    let quarter = quarter.and_then(|bytes| usize::try_from(bytes).ok()).unwrap_or(usize::MAX);
    let mut bytes = map_bytes.min(quarter).max(MAP_BYTES_MIN);
    loop {
        match open_mapped(path, bytes, flags) {
            Err(heed::Error::Io(error))
                if error.raw_os_error() == Some(libc::ENOMEM) && bytes > MAP_BYTES_MIN =>
            {
                bytes /= 2;
            }
            opened => return opened.map_err(|source| error("open", path, source)),
        }
    }
}

fn open_mapped(
    path: &Path,
    map_bytes: usize,
    flags: EnvFlags,
) -> heed::Result<heed::Env<WithoutTls>> {
    let mut options = EnvOpenOptions::new().read_txn_without_tls();
    options.map_size(map_bytes).max_readers(READERS_MAX).max_dbs(DATABASES_MAX);
    // SAFETY: `NO_SUB_DIR` says that the path is the file itself. `NO_SYNC` gives up the file in case of a crash, never the
    // memory: it is for files that are not used before they are synced. `NO_LOCK` comes only with `READ_ONLY`, and a
    // `FileLock` keeps writers away.
    unsafe { options.flags(EnvFlags::NO_SUB_DIR | flags) };
    // SAFETY: the map is read only, and the file under it is written by LMDB alone: a `FileLock` or the data dir's lock
    // keeps other processes away, and within this one heed refuses to open a path twice. A file whose name is given to another is
    // not changed by that, and stays mapped until its environment is closed. The one exception is
    // `RecordTree`, which writes a new file while that has no transaction.
    let env = unsafe { options.open(path) }?;
    // LMDB leaves the database open across `exec`. A child process could then read and write it, and would keep a removed one on disk.
    sys::close_original_on_exec(&env.try_clone_inner_file()?)?;
    if !flags.contains(EnvFlags::NO_LOCK)
        && let Some(map) = find_map(&files::lock_file(env.path()))
    {
        // SAFETY: this is the only map of the lock file, which the environment has just made.
        unsafe { lock_table::move_to_memory(map) }?;
    }
    Ok(env)
}

fn error(operation: &'static str, path: &Path, source: heed::Error) -> Error {
    Error::Database { operation, path: path.to_path_buf(), source }
}

fn put_key_sum(
    file: Database<'_, Bytes, Bytes>,
    txn: &mut RwTxn<'_>,
    format: Format,
    sum: KeySum,
) -> heed::Result<()> {
    format.sum_key().map_or(Ok(()), |key| put_sealed(file, txn, key, &sum.to_bytes(), None))
}

fn put_description(
    file: Database<'_, Bytes, Bytes>,
    txn: &mut RwTxn<'_>,
    description: &Description,
) -> heed::Result<()> {
    file.put(txn, FORMAT_KEY, description.format().name().as_bytes())?;
    let key_ids = description.stored_key_ids();
    key_ids.map_or(Ok(()), |ids| put_sealed(file, txn, KEY_IDS_KEY, &ids, None))
}

/// Puts an entry of [`FILE_DATABASE`] with its checksum.
fn put_sealed(
    file: Database<'_, Bytes, Bytes>,
    txn: &mut RwTxn<'_>,
    key: &[u8],
    value: &[u8],
    sealer: Option<&mut Sealer>,
) -> heed::Result<()> {
    let mut stored = Vec::new();
    sums::seal(FILE_DATABASE, key, Content::Plain(value), sealer, &mut stored);
    file.put(txn, key, &stored)
}

/// Creates all LMDB databases in one transaction with the format version, so that a file with any page has a version.
/// `first_key`: the encryption key of a new file; `None` for an existing file.
fn create_databases(
    env: &heed::Env<WithoutTls>,
    first_key: Option<KeyId>,
) -> heed::Result<(BucketDatabase, Vec<BucketDatabase>)> {
    let txn = env.write_txn()?;
    let databases = env.create_databases_and_commit(txn, |opener, txn| {
        let file = opener.create_database::<Bytes, Bytes>(txn, Some(FILE_DATABASE))?;
        if let Some(id) = first_key {
            let description = Description {
                has_sums: true,
                has_dictionaries: false,
                has_limits: false,
                key_ids: vec![id],
            };
            put_description(file, txn, &description)?;
            file.put(txn, MAY_COMPRESS_KEY, &[])?;
            put_key_sum(file, txn, description.format(), KeySum::default())?;
        }
        let mut buckets = [None; Bucket::ALL.len()];
        for bucket in Bucket::ALL {
            buckets[bucket as usize] =
                Some(opener.create_database::<Bytes, Bytes>(txn, Some(bucket.name()))?);
        }
        heed::Result::Ok(CommitOrAbort::<_, ()>::Commit((file, buckets)))
    })?;
    let (file, buckets) = databases.unwrap_commit();
    Ok((file, buckets.into_iter().flatten().collect()))
}

fn open_databases(
    env: &heed::Env<WithoutTls>,
) -> heed::Result<(BucketDatabase, Vec<BucketDatabase>)> {
    let databases = env.open_databases_and_commit(env.read_txn()?, |opener, txn| {
        let open = |name| {
            let database = opener.open_database::<Bytes, Bytes>(txn, Some(name))?;
            database.ok_or(heed::Error::Mdb(MdbError::Corrupted))
        };
        let mut buckets = [None; Bucket::ALL.len()];
        for bucket in Bucket::ALL {
            buckets[bucket as usize] = Some(open(bucket.name())?);
        }
        heed::Result::Ok(CommitOrAbort::<_, ()>::Commit((open(FILE_DATABASE)?, buckets)))
    })?;
    let (file, buckets) = databases.unwrap_commit();
    Ok((file, buckets.into_iter().flatten().collect()))
}

/// Finds the addresses of the memory map in `/proc/self/maps`. Only a shared map of exactly this file counts.
fn find_map(path: &Path) -> Option<Range<usize>> {
    let inode = path.metadata().ok()?.ino().to_string();
    let path = path.canonicalize().ok()?;
    let maps = std::fs::read_to_string("/proc/self/maps").ok()?;
    let mut found = None;
    for line in maps.lines() {
        let mut words = line.split_ascii_whitespace();
        let (range, flags) = (words.next()?, words.next()?);
        // The path is the rest of the line, and may contain spaces.
        let mapped_path = line.find('/').map(|start| Path::new(&line[start..]));
        let is_ours = words.nth(2)? == inode && mapped_path == Some(&path);
        if is_ours && flags.ends_with('s') {
            let (start, end) = range.split_once('-')?;
            let start = usize::from_str_radix(start, 16).ok()?;
            let end = usize::from_str_radix(end, 16).ok()?;
            if found.replace(start..end).is_some() {
                return None;
            }
        }
    }
    found
}
