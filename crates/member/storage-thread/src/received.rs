//! Files of received databases: their names, conversion, installation and recovery after a crash.

use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use retcd_api::walpb;
use retcd_consensus::InitialState;
use retcd_conversion::{BboltFile, Found, RecordReceiver, SnapshotAndLog};
use retcd_peer::Chunks;
use retcd_peer::wire::own::Row;
use retcd_replica::start::{Databases, open_database};
use retcd_state_machine::backend::Failure;
use retcd_state_machine::schema::Bucket;
use retcd_storage::backend::{LmdbBackend, Loader, Options};
use retcd_storage::data_dir::{Layout, is_bbolt, is_lmdb};
use retcd_storage::encryption::Keys;
use retcd_storage::fs::{Fs, RealFs, start_writeback};
use retcd_storage::progress_log::ProgressLog;

use crate::error::Error;

/// A complete LMDB database. The name begins with the index of its snapshot.
const CONVERTED_SUFFIX: &str = ".snap.lmdb";
/// Its lock file, left by a crash.
const CONVERTED_LOCK_SUFFIX: &str = ".snap.lmdb-lock";
/// A complete bbolt database that etcd has received, named likewise.
pub(crate) const BBOLT_SUFFIX: &str = ".snap.db";
/// A partial download of an LMDB database. The name begins with the database's id. It survives a restart.
const PART_SUFFIX: &str = ".snap.part";
/// An older partial download cannot be resumed: its source has unpinned the file.
const PART_AGE_MAX: Duration = Duration::from_secs(300);
/// Incomplete files. etcd, too, removes files with such names at its start.
pub(crate) const TEMPORARY_PREFIX: &str = "tmp.";

/// Opens the database at startup, after converting it if it is etcd's. If it is older than `snapshot`, the newest
/// snapshot that the log confirms (the default for none), the database that was received for that snapshot replaces it.
/// Then all other received databases are removed. `initial`: the member's log.
///
/// # Errors
/// The database is older than the snapshot and none was received for it; a file of unknown format;
/// I/O.
pub fn recover(
    layout: &Layout,
    options: Options,
    snapshot: &walpb::Snapshot,
    initial: &InitialState,
) -> Result<LmdbBackend, Failure> {
    // A conversion needs all membership changes since the snapshot. If the start has dropped the
    // oldest entries to save memory, they are read again.
    if initial.snapshot_index <= snapshot.index {
        retcd_conversion::adopt(layout, &options, snapshot, &initial.entries)?;
    } else if is_bbolt(&layout.backend_path()).map_err(retcd_conversion::Error::from)? {
        let entries = retcd_conversion::read_entries(layout, &options.keys, snapshot)?;
        retcd_conversion::adopt(layout, &options, snapshot, &entries)?;
    }
    Ok(open_database(&Received::new(layout, options), snapshot)?)
}

/// The database's applied index at startup; 0 if unknown, as for an etcd database. Errors are left for [`recover`] to report.
pub fn applied_index(layout: &Layout, keys: &Keys) -> u64 {
    let path = layout.backend_path();
    if !is_lmdb(&path).unwrap_or(false) {
        return 0;
    }
    retcd_conversion::applied_index_of(&path, keys).unwrap_or(0)
}

/// The received databases in `member/snap`.
#[derive(Debug)]
pub(crate) struct Received {
    dir: PathBuf,
    layout: Layout,
    pub(crate) options: Options,
}

impl Received {
    pub(crate) fn new(layout: &Layout, options: Options) -> Self {
        let dir = options.directories.through_handle(&layout.snap_dir());
        Received { dir, layout: layout.clone(), options }
    }

    /// Checks that the disk has `needed` free bytes.
    pub(crate) fn check_free_space(&self, needed: u64) -> Result<(), Error> {
        let free = RealFs.free_bytes(&self.dir).map_err(Error::io("inspect", &self.dir))?;
        if free < needed { Err(Error::DiskFull { needed, free }) } else { Ok(()) }
    }

    /// Opens or creates the partial download of database `id`, whose full size is `bytes`. Other partial downloads are removed.
    pub(crate) fn part(&self, id: u64, bytes: u64) -> Result<Part, Error> {
        let own = format!("{id:016x}{PART_SUFFIX}");
        self.remove(|name| name.ends_with(PART_SUFFIX) && name != own)?;
        let path = self.dir.join(own);
        let opened = File::options().append(true).create(true).mode(0o600).open(&path);
        let file = opened.map_err(Error::io("create", &path))?;
        let name = Temporary { path, dir: self.dir.clone(), is_kept: false };
        let len = file.metadata().map_err(Error::io("inspect", name.path()))?.len();
        self.check_free_space(bytes.saturating_sub(len))?;
        let progress = ProgressLog::new("fetching the database", bytes.saturating_sub(len));
        Ok(Part { name, file, len, progress })
    }

    /// Removes partial downloads: all, or only those not written for [`PART_AGE_MAX`].
    pub(crate) fn remove_parts(&self, all: bool) -> Result<(), Error> {
        let age = |name: &str| self.dir.join(name).metadata().ok()?.modified().ok()?.elapsed().ok();
        let is_old = |name: &str| age(name).is_some_and(|age| age > PART_AGE_MAX);
        self.remove(|name| name.ends_with(PART_SUFFIX) && (all || is_old(name)))
    }

    pub(crate) fn converted_path(&self, index: u64) -> PathBuf {
        self.dir.join(format!("{index:016x}{CONVERTED_SUFFIX}"))
    }

    /// A unique name for an incomplete file.
    pub(crate) fn temporary(&self, what: &str) -> Temporary {
        static NUMBER: AtomicU64 = AtomicU64::new(0);
        let number = NUMBER.fetch_add(1, Ordering::Relaxed);
        let path = self.dir.join(format!("{TEMPORARY_PREFIX}{number}.{what}"));
        Temporary { path, dir: self.dir.clone(), is_kept: false }
    }

    /// Converts a complete bbolt file to an LMDB database, durable under its name when this returns.
    /// Returns how long the sync at the end took.
    pub(crate) fn convert(
        &self,
        database: &BboltFile,
        history: &SnapshotAndLog<'_>,
    ) -> Result<Duration, Error> {
        let temporary = self.temporary("snap.lmdb");
        let mut loader = Loader::create(temporary.path(), &self.options)?;
        let found = retcd_conversion::convert(database, history, &mut loader)?;
        let index = history.snapshot.metadata.as_ref().map_or(0, |metadata| metadata.index);
        self.finish(temporary, loader, &found, index)
    }

    /// As [`convert`](Self::convert), for the pieces of a record stream and the snapshot at `index`.
    pub(crate) fn load_records(
        &self,
        pieces: impl Iterator<Item = Result<Bytes, Error>>,
        index: u64,
    ) -> Result<Duration, Error> {
        let temporary = self.temporary("snap.lmdb");
        let mut receiver = RecordReceiver::create(temporary.path(), &self.options)?;
        for piece in pieces {
            receiver.push(&piece?)?;
        }
        let (found, loader) = receiver.end()?;
        self.finish(temporary, loader, &found, index)
    }

    fn finish(
        &self,
        temporary: Temporary,
        loader: Loader,
        found: &Found,
        index: u64,
    ) -> Result<Duration, Error> {
        if found.index < index {
            return Err(Error::Old { found: found.index, announced: index });
        }
        let started = Instant::now();
        loader.finish()?;
        temporary.rename(&self.converted_path(index))?;
        Ok(started.elapsed())
    }

    /// Makes a database of rows, durable under its name when this returns. Buckets that this release does not know are left out.
    pub(crate) fn load(&self, rows: &[Row], index: u64) -> Result<(), Error> {
        let temporary = self.temporary("snap.lmdb");
        let mut loader = Loader::create(temporary.path(), &self.options)?;
        for bucket in Bucket::ALL {
            for row in rows.iter().filter(|row| row.bucket == bucket.name()) {
                loader.put(bucket, &row.key, &row.value)?;
            }
        }
        loader.finish()?;
        temporary.rename(&self.converted_path(index))
    }

    pub(crate) fn take(&self, index: u64) -> Result<LmdbBackend, Error> {
        let path = self.converted_path(index);
        Ok(LmdbBackend::open_as(&path, &self.layout.backend_path(), self.options.clone())?)
    }

    /// Removes received databases of snapshots up to `index`.
    pub(crate) fn purge(&self, index: u64) -> Result<(), Error> {
        self.remove(|name| index_of(name).is_some_and(|at| at <= index))
    }

    fn remove(&self, is_obsolete: impl Fn(&str) -> bool) -> Result<(), Error> {
        let failed = |source| Error::io("read", &self.dir)(source);
        for entry in std::fs::read_dir(&self.dir).map_err(failed)? {
            let name = entry.map_err(failed)?.file_name();
            if name.to_str().is_some_and(&is_obsolete) {
                remove(&self.dir.join(name))?;
            }
        }
        Ok(())
    }
}

impl Databases for Received {
    type Database = LmdbBackend;
    type Error = Error;

    fn open_own(&self) -> Result<(LmdbBackend, u64), Error> {
        let own = LmdbBackend::open(&self.layout.backend_path(), self.options.clone())?;
        let applied = retcd_conversion::applied_index(&own.pin()?)?;
        Ok((own, applied))
    }

    fn take_received(
        &self,
        applied: u64,
        snapshot: &walpb::Snapshot,
    ) -> Result<LmdbBackend, Error> {
        let index = snapshot.index;
        tracing::info!(
            consistent_index = applied,
            snapshot_index = index,
            "Recovering from snapshot backend"
        );
        let bbolt_path = self.dir.join(format!("{index:016x}{BBOLT_SUFFIX}"));
        if !self.converted_path(index).exists() && bbolt_path.exists() {
            let file = BboltFile::open(&bbolt_path)?;
            self.convert(
                &file,
                &SnapshotAndLog::read(&self.layout, &self.options.keys, snapshot, &[])?,
            )?;
        }
        if !self.converted_path(index).exists() {
            return Err(Error::Missing { applied, snapshot: index });
        }
        self.take(index)
    }

    fn remove_received(&self) -> Result<(), Error> {
        self.purge(u64::MAX)?;
        // etcd's incomplete downloads have no dot after `tmp`.
        self.remove(|name| name.starts_with("tmp"))
    }
}

/// The index in the name of a received database, or of its lock.
fn index_of(name: &str) -> Option<u64> {
    let suffixes = [CONVERTED_SUFFIX, CONVERTED_LOCK_SUFFIX];
    let hex = suffixes.into_iter().find_map(|suffix| name.strip_suffix(suffix))?;
    if hex.len() == 16 { u64::from_str_radix(hex, 16).ok() } else { None }
}

fn remove(path: &Path) -> Result<(), Error> {
    match std::fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(Error::io("remove", path)(error))
        }
        _ => Ok(()),
    }
}

/// A partial download: the first `len` bytes of an LMDB database.
pub(crate) struct Part {
    name: Temporary,
    file: File,
    pub(crate) len: u64,
    progress: ProgressLog,
}

impl Part {
    /// Appends `rest`, verifies the whole file, and durably renames it to `name`. Returns how long the sync took. If the transfer is
    /// interrupted, the file is kept for resuming; after any other error it is removed.
    ///
    /// Nothing is synced before the end. The verification detects data that a power failure has corrupted in an earlier attempt.
    pub(crate) fn complete(mut self, mut rest: Chunks, name: &Path) -> Result<Duration, Error> {
        loop {
            match rest.blocking_next() {
                Ok(Some(piece)) => {
                    self.file.write_all(&piece).map_err(Error::io("write", self.name.path()))?;
                    start_writeback(&self.file, self.len, piece.len() as u64);
                    self.len += piece.len() as u64;
                    self.progress.add(piece.len() as u64);
                }
                Ok(None) => break,
                Err(error) => {
                    self.name.is_kept = true;
                    return Err(Error::Interrupted(error));
                }
            }
        }
        LmdbBackend::check_copy(self.name.path())?;
        let started = Instant::now();
        self.file.sync_all().map_err(Error::io("sync", self.name.path()))?;
        self.name.rename(name)?;
        Ok(started.elapsed())
    }
}

/// An incomplete file. Dropped before [`rename`](Self::rename), it is removed.
#[derive(Debug)]
pub(crate) struct Temporary {
    path: PathBuf,
    dir: PathBuf,
    is_kept: bool,
}

impl Temporary {
    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Creates the file with mode 0600, and replaces one that a crash has left.
    pub(crate) fn create(&self) -> Result<File, Error> {
        let mut options = File::options();
        options.read(true).write(true).create(true).truncate(true).mode(0o600);
        options.open(&self.path).map_err(Error::io("create", &self.path))
    }

    /// Renames the file and syncs the directory. The caller must have synced the file.
    pub(crate) fn rename(mut self, to: &Path) -> Result<(), Error> {
        std::fs::rename(&self.path, to).map_err(Error::io("rename", &self.path))?;
        self.is_kept = true;
        retcd_failpoints::hit("snapDBRenameBeforeDirSync");
        let fault = retcd_failpoints::error("snapDBDirSyncError").map(io::Error::other);
        let dir = fault.map_or(Ok(()), Err).and_then(|()| RealFs.sync_dir(&self.dir));
        dir.map_err(Error::io("sync", &self.dir))
    }
}

impl Drop for Temporary {
    fn drop(&mut self) {
        if !self.is_kept {
            // A leftover is removed at the next start.
            let _ = std::fs::remove_file(&self.path);
        }
    }
}
