//! Data directory: its paths, permissions, and lock.
//!
//! The directory itself is locked by `flock`, so there is no lock file beside `member`. Log segments have locks of
//! their own, as in Go etcd, so neither program starts on a log that the other is writing.

use std::fs::{DirBuilder, File, Permissions, TryLockError};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use crate::fs::{Fs, RealFs, is_shortage};
use crate::sys;

/// The name of `member` while a tool [creates](crate::new_data_dir) it.
pub(crate) const UNFINISHED: &str = ".restoring";
const DIR_MODE: u32 = 0o700;
const FILE_MODE: u32 = 0o600;
/// See [`Layout::divergence_mark`].
pub const DIVERGENCE_MARK: &str = "diverged";
/// Magic number of a bbolt file, after the 16-byte header of its first and of its second page.
const BBOLT_MAGIC: u32 = 0xED0C_DAED;
const BBOLT_MAGIC_OFFSETS: [u64; 2] = [16, 4096 + 16];
/// Magic number of an LMDB file, after the 16-byte header of its first page.
const LMDB_MAGIC: u32 = 0xBEEF_C0DE;
const LMDB_MAGIC_OFFSETS: [u64; 1] = [16];

/// Why a data directory cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("data dir: cannot {operation} {}: {source}", path.display())]
    Io { operation: &'static str, path: PathBuf, source: io::Error },

    #[error("data dir: {} is in use: another process holds its lock", path.display())]
    Locked { path: PathBuf },

    #[error(
        "data dir: {} was left by a restore, recovery or export that did not finish: repeat that \
         command, or remove this directory to start without its data",
        path.display()
    )]
    Unfinished { path: PathBuf },
}

/// The paths inside a data directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Layout {
    data_dir: PathBuf,
    wal_dir: Option<PathBuf>,
    /// The name of the directory with the member's files.
    member: &'static str,
}

impl Layout {
    /// `wal_dir`: etcd's `--wal-dir`; `None` or empty for the place inside the data dir.
    pub fn new(data_dir: impl Into<PathBuf>, wal_dir: Option<PathBuf>) -> Self {
        let wal_dir = wal_dir.filter(|dir| !dir.as_os_str().is_empty());
        Layout { data_dir: data_dir.into(), wal_dir, member: "member" }
    }

    /// An arbiter's layout, with `arbiter` instead of `member`, so that no program mistakes its files for those of a full
    /// member.
    pub fn of_arbiter(data_dir: impl Into<PathBuf>) -> Self {
        Layout { data_dir: data_dir.into(), wal_dir: None, member: "arbiter" }
    }

    /// Where a tool [creates](crate::new_data_dir) a member's files.
    pub(crate) fn unfinished(data_dir: PathBuf, wal_dir: Option<PathBuf>) -> Self {
        Layout { data_dir, wal_dir, member: UNFINISHED }
    }

    /// Whether a tool is creating the member's files, or was killed while it did.
    pub fn is_unfinished(&self) -> bool {
        // Older releases have started members beside that directory.
        self.data_dir.join(UNFINISHED).exists() && !has_member_files(&self.member_dir())
    }

    pub fn data_dir(&self) -> &Path {
        &self.data_dir
    }

    /// `<data-dir>/member`.
    pub fn member_dir(&self) -> PathBuf {
        self.data_dir.join(self.member)
    }

    /// `<data-dir>/member.damaged`: see [`DataDir::set_aside`].
    pub fn damaged_dir(&self) -> PathBuf {
        self.member_dir().with_extension("damaged")
    }

    /// The file that marks a database which a majority of the voters has outvoted. It lies beside
    /// the database, so that both are set aside together.
    pub fn divergence_mark(&self) -> PathBuf {
        self.snap_dir().join(DIVERGENCE_MARK)
    }

    /// `<data-dir>/member/wal`, or the dedicated directory.
    pub fn wal_dir(&self) -> PathBuf {
        self.wal_dir.clone().unwrap_or_else(|| self.member_dir().join("wal"))
    }

    /// `<data-dir>/member/snap`.
    pub fn snap_dir(&self) -> PathBuf {
        self.member_dir().join("snap")
    }

    /// `<data-dir>/member/snap/db`.
    pub fn backend_path(&self) -> PathBuf {
        self.snap_dir().join("db")
    }
}

/// A data directory that this process may write, and no other: the lock lasts as long as this value.
#[derive(Debug)]
pub struct DataDir {
    layout: Layout,
    lock: File,
}

impl Drop for DataDir {
    fn drop(&mut self) {
        // Closing is not enough: a child process that another thread starts shares the lock until it executes its program.
        let _ = self.lock.unlock();
    }
}

impl DataDir {
    /// Locks an existing directory, to work on it while the member is stopped. Creates nothing.
    ///
    /// # Errors
    /// [`Error::Locked`]; I/O.
    pub fn open_existing(layout: Layout) -> Result<Self, Error> {
        let lock = lock(&layout.data_dir)?;
        let data_dir = DataDir { layout, lock };
        // A stopping member unlocks its directory before the last reader closes the database.
        if is_open_for_writing(&data_dir.layout.backend_path()) {
            return Err(Error::Locked { path: data_dir.layout.data_dir.clone() });
        }
        Ok(data_dir)
    }

    /// Creates missing directories (mode 0700), locks the data dir, and tests that it can be written.
    ///
    /// The directory of the log is not created: without it the member is a new one.
    ///
    /// # Errors
    /// [`Error::Locked`]; [`Error::Unfinished`]; I/O.
    pub fn open(layout: Layout) -> Result<Self, Error> {
        create_dir(&layout.data_dir)?;
        let data_dir = Self::open_existing(layout)?;
        let layout = &data_dir.layout;
        if layout.is_unfinished() {
            return Err(Error::Unfinished { path: layout.data_dir.join(UNFINISHED) });
        }
        warn_about_mode(&layout.data_dir)?;
        for dir in [layout.member_dir(), layout.snap_dir()] {
            create_dir(&dir)?;
            test_writable(&dir)?;
        }
        sync_dir(&layout.member_dir())?;
        sync_dir(&layout.data_dir)?;
        Ok(data_dir)
    }

    /// For a member that has waited for a tool. If the tool has failed, the directory is marked as
    /// unfinished again, so that no start bootstraps an empty cluster in it.
    ///
    /// # Errors
    /// [`Error::Unfinished`]; I/O.
    pub fn expect_files(self) -> Result<Self, Error> {
        let (member_dir, path) = (self.layout.member_dir(), self.layout.data_dir.join(UNFINISHED));
        if has_member_files(&member_dir) {
            return Ok(self);
        }
        rename(&member_dir, &path)?;
        Err(Error::Unfinished { path })
    }

    pub fn layout(&self) -> &Layout {
        &self.layout
    }

    /// Moves the member's files aside, from `member` to `member.damaged`, and returns the new locations. A separate WAL
    /// directory, a mount point or a symbolic link keeps its files, in a subdirectory `damaged`. Files set aside earlier are
    /// removed. An interrupted call can be repeated.
    ///
    /// # Errors
    /// I/O.
    pub fn set_aside(&self) -> Result<Vec<PathBuf>, Error> {
        let layout = &self.layout;
        let member = layout.member_dir();
        let inside = [member.join("wal"), layout.snap_dir()];
        let mut places = Vec::new();
        if inside.iter().chain([&member]).any(|dir| is_fixed(dir)) {
            for dir in &inside {
                places.extend(set_content_aside(dir)?);
            }
        } else if inside.iter().any(|dir| has_files(dir)) {
            let aside = layout.damaged_dir();
            remove_dir(&aside)?;
            rename(&member, &aside)?;
            places.push(aside);
        }
        if let Some(wal_dir) = &layout.wal_dir {
            places.extend(set_content_aside(wal_dir)?);
        }
        for dir in [&member, &layout.snap_dir()] {
            create_dir(dir)?;
            sync_dir(dir)?;
        }
        sync_dir(&layout.data_dir)?;
        Ok(places)
    }
}

fn has_files(dir: &Path) -> bool {
    let mut files = std::fs::read_dir(dir).into_iter().flatten().flatten();
    files.any(|file| file.file_type().is_ok_and(|kind| !kind.is_dir()))
}

/// Whether a directory must stay in place: a mount point cannot be renamed, and replacing a symlink may put new files on another disk.
fn is_fixed(dir: &Path) -> bool {
    dir.is_symlink() || sys::is_mount_point(dir)
}

/// Moves the files of a directory to `damaged` in it.
fn set_content_aside(dir: &Path) -> Result<Option<PathBuf>, Error> {
    let (aside, incomplete) = (dir.join("damaged"), dir.join("damaged.part"));
    if !has_files(dir) && !incomplete.exists() {
        return Ok(None);
    }
    create_dir(&incomplete)?;
    for file in list(dir)?.iter().filter(|file| !file.is_dir()) {
        rename(file, &incomplete.join(file.file_name().unwrap_or_default()))?;
    }
    remove_dir(&aside)?;
    rename(&incomplete, &aside)?;
    sync_dir(dir)?;
    Ok(Some(aside))
}

pub(crate) fn rename(from: &Path, to: &Path) -> Result<(), Error> {
    std::fs::rename(from, to).map_err(io_error("rename", from))
}

pub(crate) fn remove_dir(path: &Path) -> Result<(), Error> {
    match std::fs::remove_dir_all(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(io_error("remove", path)(error))
        }
        _ => Ok(()),
    }
}

/// Removes everything in a directory.
pub(crate) fn clear_dir(dir: &Path) -> Result<(), Error> {
    for path in list(dir)? {
        if path.is_dir() {
            remove_dir(&path)?;
        } else {
            std::fs::remove_file(&path).map_err(io_error("remove", &path))?;
        }
    }
    Ok(())
}

pub(crate) fn list(dir: &Path) -> Result<Vec<PathBuf>, Error> {
    let entries = std::fs::read_dir(dir).map_err(io_error("list", dir))?;
    entries.map(|entry| entry.map(|entry| entry.path()).map_err(io_error("list", dir))).collect()
}

fn io_error(operation: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Error {
    let path = path.to_path_buf();
    move |source| Error::Io { operation, path, source }
}

/// Whether a file is a bbolt database, as etcd keeps it. An absent one is not.
///
/// # Errors
/// I/O.
pub fn is_bbolt(path: &Path) -> Result<bool, Error> {
    has_magic(path, BBOLT_MAGIC, &BBOLT_MAGIC_OFFSETS)
}

/// Whether a file is an LMDB database, as ours are. An absent one is not.
///
/// # Errors
/// I/O.
pub fn is_lmdb(path: &Path) -> Result<bool, Error> {
    has_magic(path, LMDB_MAGIC, &LMDB_MAGIC_OFFSETS)
}

fn has_magic(path: &Path, magic: u32, offsets: &[u64]) -> Result<bool, Error> {
    let failed = |source| Error::Io { operation: "read", path: path.to_path_buf(), source };
    let mut file = match File::open(path) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        Err(error) => return Err(failed(error)),
    };
    for offset in offsets {
        let mut found = [0; 4];
        file.seek(SeekFrom::Start(*offset)).map_err(failed)?;
        match file.read_exact(&mut found) {
            Ok(()) if u32::from_le_bytes(found) == magic => return Ok(true),
            Ok(()) => {}
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {}
            Err(error) => return Err(failed(error)),
        }
    }
    Ok(false)
}

pub(crate) fn create_dir(path: &Path) -> Result<(), Error> {
    DirBuilder::new().recursive(true).mode(DIR_MODE).create(path).map_err(|source| Error::Io {
        operation: "create",
        path: path.to_path_buf(),
        source,
    })
}

pub(crate) fn lock(path: &Path) -> Result<File, Error> {
    let failed = |source| Error::Io { operation: "lock", path: path.to_path_buf(), source };
    let dir = File::open(path).map_err(failed)?;
    // A tool that fails removes the directory that it has made, and then releases the lock.
    let is_removed = || dir.metadata().is_ok_and(|it| it.nlink() == 0) && !path.exists();
    if sys::try_flock(&dir).map_err(failed)? && !is_removed() {
        Ok(dir)
    } else {
        Err(Error::Locked { path: path.to_path_buf() })
    }
}

/// Whether a writer has locked this LMDB file. Other errors are reported when it is opened.
fn is_open_for_writing(database: &Path) -> bool {
    is_lmdb(database).unwrap_or(false)
        && File::open(database).is_ok_and(|file| {
            let attempt = file.try_lock_shared();
            let _ = file.unlock();
            matches!(attempt, Err(TryLockError::WouldBlock))
        })
}

/// Warns about other modes than 0700. As in etcd they are allowed.
fn warn_about_mode(path: &Path) -> Result<(), Error> {
    let metadata = path.metadata().map_err(|source| Error::Io {
        operation: "inspect",
        path: path.to_path_buf(),
        source,
    })?;
    let mode = metadata.permissions().mode() & 0o777;
    if Permissions::from_mode(mode) != Permissions::from_mode(DIR_MODE) {
        tracing::warn!(
            path = %path.display(),
            mode = format!("{mode:o}"),
            recommended = format!("{DIR_MODE:o}"),
            "the data dir is accessible to other users"
        );
    }
    Ok(())
}

/// Checks that `dir` is writable. A full disk passes, since the member can still serve its existing data.
fn test_writable(dir: &Path) -> Result<(), Error> {
    let path = dir.join(".touch");
    let write = || {
        std::fs::OpenOptions::new()
            .write(true)
            .create(true)
            .truncate(true)
            .mode(FILE_MODE)
            .open(&path)?;
        std::fs::remove_file(&path)
    };
    match write() {
        Err(source) if !is_shortage(&source) => Err(Error::Io { operation: "write", path, source }),
        _ => Ok(()),
    }
}

/// Checks that a file could be removed or replaced, and leaves it in place. A missing file passes.
///
/// # Errors
/// The directory is read-only or sticky, or the file is immutable or a mount point.
pub fn check_removable(file: &Path) -> Result<(), Error> {
    let failed = io_error("replace", file);
    let Ok(metadata) = file.symlink_metadata() else { return Ok(()) };
    if metadata.is_dir() {
        return Err(failed(io::ErrorKind::IsADirectory.into()));
    }
    if metadata.is_file() && sys::is_mount_point(file) {
        return Err(failed(io::Error::other("it is a mount point")));
    }
    // Linux makes the permission checks of `unlink` before it notices that this is no directory.
    match std::fs::remove_dir(file) {
        Err(error) if error.kind() != io::ErrorKind::NotADirectory => Err(failed(error)),
        _ => Ok(()),
    }
}

pub(crate) fn sync_dir(path: &Path) -> Result<(), Error> {
    RealFs.sync_dir(path).map_err(|source| Error::Io {
        operation: "sync",
        path: path.to_path_buf(),
        source,
    })
}

/// Replaces a file atomically and durably.
///
/// # Errors
/// I/O.
pub fn write_durably(path: &Path, content: &[u8]) -> Result<(), Error> {
    let write = || {
        let temporary = path.with_extension("tmp");
        let mut options = File::options();
        options.write(true).create(true).truncate(true).mode(FILE_MODE);
        let mut file = options.open(&temporary)?;
        file.write_all(content)?;
        file.sync_all()?;
        std::fs::rename(&temporary, path)?;
        RealFs.sync_dir(path.parent().unwrap_or(path))
    };
    let path = path.to_path_buf();
    write().map_err(|source| Error::Io { operation: "write", path, source })
}

/// Whether `dir` has a [file of a member](first_file).
pub fn has_member_files(dir: &Path) -> bool {
    first_file(dir).is_some()
}

/// Any file under `path`, except the temporary files of an interrupted bootstrap, and the hidden files and `lost+found` of a new volume.
pub fn first_file(path: &Path) -> Option<PathBuf> {
    let Ok(entries) = path.read_dir() else { return path.is_file().then(|| path.to_owned()) };
    let is_ignored = |path: &PathBuf| {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        name.starts_with('.')
            || name == "lost+found"
            || path.extension().is_some_and(|it| it == "tmp")
    };
    let paths = entries.flatten().map(|entry| entry.path());
    paths.filter(|path| !is_ignored(path)).find_map(|path| first_file(&path))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_data_dir_is_created_with_mode_0700_and_without_other_files() {
        let root = tempfile::tempdir().unwrap();
        let layout = Layout::new(root.path().join("a/b"), None);
        let data_dir = DataDir::open(layout.clone()).unwrap();
        assert_eq!(data_dir.layout(), &layout);
        for dir in [layout.data_dir().to_path_buf(), layout.member_dir(), layout.snap_dir()] {
            let mode = dir.metadata().unwrap().permissions().mode() & 0o777;
            assert_eq!(mode, 0o700, "{}", dir.display());
        }
        assert!(!layout.wal_dir().exists());
        assert_eq!(std::fs::read_dir(layout.data_dir()).unwrap().count(), 1, "only member");
        assert_eq!(std::fs::read_dir(layout.snap_dir()).unwrap().count(), 0);
    }

    #[test]
    fn what_was_written_is_set_aside_and_kept_until_the_next_time() {
        let root = tempfile::tempdir().unwrap();
        let read = |name: &str| std::fs::read_to_string(root.path().join(name)).ok();
        for wal_dir in [None, Some(root.path().join("wal"))] {
            let data_dir = DataDir::open(Layout::new(root.path(), wal_dir)).unwrap();
            let layout = data_dir.layout();
            let kept =
                if layout.wal_dir.is_some() { "wal/damaged/0" } else { "member.damaged/wal/0" };
            for content in ["first", "second"] {
                std::fs::create_dir_all(layout.wal_dir()).unwrap();
                std::fs::write(layout.wal_dir().join("0"), content).unwrap();
                std::fs::write(layout.backend_path(), content).unwrap();
                // The second call finds nothing, and leaves what was saved.
                for _ in 0..2 {
                    data_dir.set_aside().unwrap();
                    assert_eq!(read("member.damaged/snap/db").as_deref(), Some(content));
                    assert_eq!(read(kept).as_deref(), Some(content));
                }
                assert!(!layout.backend_path().exists() && layout.snap_dir().exists());
                assert!(!layout.wal_dir().join("0").exists());
            }
        }
    }

    #[test]
    fn a_linked_directory_stays_where_it_is() {
        let root = tempfile::tempdir().unwrap();
        let (data, fast) = (root.path().join("data"), root.path().join("fast"));
        std::fs::create_dir_all(data.join("member")).unwrap();
        std::fs::create_dir(&fast).unwrap();
        std::os::unix::fs::symlink(&fast, data.join("member/wal")).unwrap();
        let data_dir = DataDir::open(Layout::new(&data, None)).unwrap();
        for content in ["first", "second"] {
            std::fs::write(fast.join("0.wal"), content).unwrap();
            std::fs::write(data_dir.layout().backend_path(), content).unwrap();
            // Simulate a crash during an earlier call.
            std::fs::create_dir_all(fast.join("damaged.part")).unwrap();
            std::fs::write(fast.join("damaged.part/1.wal"), content).unwrap();
            data_dir.set_aside().unwrap();
            assert!(!fast.join("0.wal").exists() && data.join("member/wal").is_symlink());
            for kept in ["0.wal", "1.wal"] {
                assert_eq!(
                    std::fs::read_to_string(fast.join("damaged").join(kept)).unwrap(),
                    content
                );
            }
            assert!(data.join("member/snap/damaged/db").exists());
        }
    }

    #[test]
    fn the_log_may_be_elsewhere() {
        let inside = Layout::new("/d", Some(PathBuf::new()));
        assert_eq!(inside.wal_dir(), Path::new("/d/member/wal"));
        let outside = Layout::new("/d", Some("/w".into()));
        assert_eq!(outside.wal_dir(), Path::new("/w"));
        assert_eq!(outside.backend_path(), Path::new("/d/member/snap/db"));
    }

    #[test]
    fn a_data_dir_is_locked() {
        let root = tempfile::tempdir().unwrap();
        let layout = Layout::new(root.path(), None);
        let first = DataDir::open(layout.clone()).unwrap();
        let error = DataDir::open(layout.clone()).unwrap_err();
        let text = error.to_string();
        assert!(text.contains(&root.path().display().to_string()), "{text}");
        assert!(text.contains("another process"), "{text}");
        drop(first);
        assert!(DataDir::open(layout).is_ok());
    }

    #[test]
    fn a_data_dir_is_in_use_until_its_database_is_closed() {
        use crate::backend::{LmdbBackend, Options};

        let root = tempfile::tempdir().unwrap();
        let layout = Layout::new(root.path(), None);
        let first = DataDir::open(layout.clone()).unwrap();
        let database = LmdbBackend::open(&layout.backend_path(), Options::default()).unwrap();
        drop(first);
        assert!(matches!(DataDir::open(layout.clone()), Err(Error::Locked { .. })));
        drop(database);

        let _reader =
            LmdbBackend::open_read_only(&layout.backend_path(), Options::default()).unwrap();
        DataDir::open(layout).unwrap();
    }

    #[test]
    fn the_lock_is_released_while_a_child_process_shares_the_directory() {
        let root = tempfile::tempdir().unwrap();
        let layout = Layout::new(root.path(), None);
        let first = DataDir::open(layout.clone()).unwrap();
        let _inherited = first.lock.try_clone().unwrap();
        drop(first);
        DataDir::open(layout).unwrap();
    }

    #[test]
    fn a_bbolt_file_is_recognised_by_either_meta_page() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("db");
        for offset in [16, 4096 + 16] {
            let mut bytes = vec![0; 16384];
            bytes[offset..offset + 4].copy_from_slice(&BBOLT_MAGIC.to_le_bytes());
            std::fs::write(&path, &bytes).unwrap();
            assert!(is_bbolt(&path).unwrap());
        }
        std::fs::write(&path, b"short").unwrap();
        assert!(!is_bbolt(&path).unwrap());
        assert!(!is_bbolt(&root.path().join("absent")).unwrap());
    }

    #[test]
    fn a_path_that_is_no_directory_is_an_error_that_names_it() {
        let root = tempfile::tempdir().unwrap();
        let file = root.path().join("file");
        std::fs::write(&file, b"").unwrap();
        let text = DataDir::open(Layout::new(&file, None)).unwrap_err().to_string();
        assert!(text.contains("file"), "{text}");
    }
}
