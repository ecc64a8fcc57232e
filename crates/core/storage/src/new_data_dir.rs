//! [`NewDataDir`]: a data directory that a tool creates, all at once or not at all.
//!
//! ```text
//! 1  <data-dir>                     is locked as by a member, so a member that starts waits
//! 2  <data-dir>/.restoring          gets the member's files
//! 3  <data-dir>/member              is the new name of that directory
//! ```
//!
//! A separate WAL directory is built as `<wal-dir>.restoring`, and is renamed just before step 3.
//! A tool that is killed leaves `.restoring`, and a member [refuses](data_dir::Error::Unfinished)
//! the data directory until another attempt succeeds. A tool removes nothing else.

use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use crate::data_dir::{
    self, DataDir, Layout, UNFINISHED, create_dir, remove_dir, rename, sync_dir,
};
use crate::fs::RealFs;
use crate::wal;

/// Begins the names of the directories of `etcdutl check`, which has no data in them.
pub const SCRATCH_PREFIX: &str = ".etcdutl-check-";
/// A file that identifies a separate WAL directory, while only that one has its final name.
const WAL_IDENTITY: &str = "wal-identity";

#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// etcd's words follow the name of the flag.
    #[error("{path:?} not empty or could not be read")]
    NotEmpty { path: PathBuf },

    #[error("wal-dir {path:?} exists")]
    WalExists { path: PathBuf },

    #[error(transparent)]
    DataDir(#[from] data_dir::Error),
}

/// Unless it is [committed](Self::commit), it removes what it has made when it is dropped.
#[derive(Debug)]
pub struct NewDataDir {
    /// As the user has named it, and without symbolic links.
    named: Layout,
    layout: Layout,
    staging: Layout,
    /// The directories to remove with their files, and the empty ones that were made for them.
    unfinished: Vec<PathBuf>,
    made: Vec<PathBuf>,
    wal_lock: Option<File>,
    lock: Option<DataDir>,
}

impl NewDataDir {
    /// # Errors
    /// The directories have other files; another process has locked them; I/O.
    pub fn begin(layout: Layout) -> Result<Self, Error> {
        Self::checked(layout)?.prepare()
    }

    /// Makes the checks of [`begin`](Self::begin) that change nothing.
    ///
    /// # Errors
    /// The directories have other files.
    pub fn check(layout: Layout) -> Result<(), Error> {
        Self::checked(layout).map(drop)
    }

    fn checked(layout: Layout) -> Result<Self, Error> {
        let (data_dir, wal_dir) = (resolved(layout.data_dir()), resolved(&layout.wal_dir()));
        let staged_wal = if data_dir.starts_with(&wal_dir) {
            None
        } else if let Ok(inside) = wal_dir.strip_prefix(data_dir.join("member")) {
            Some(data_dir.join(UNFINISHED).join(inside))
        } else {
            let mut name = wal_dir.clone().into_os_string();
            name.push(UNFINISHED);
            Some(name.into())
        };
        let new = NewDataDir {
            named: layout,
            layout: Layout::new(&data_dir, Some(wal_dir)),
            staging: Layout::unfinished(data_dir, staged_wal),
            unfinished: Vec::new(),
            made: Vec::new(),
            wal_lock: None,
            lock: None,
        };
        new.check_empty()?;
        if new.layout.wal_dir().exists() && !new.layout.is_unfinished() {
            return Err(Error::WalExists { path: new.named.wal_dir() });
        }
        Ok(new)
    }

    fn prepare(self) -> Result<Self, Error> {
        let (data_dir, mut new) = (self.layout.data_dir().to_owned(), self);
        new.make(&data_dir)?;
        new.lock = Some(DataDir::open_existing(new.layout.clone()).inspect_err(|_| {
            // The directory is another process's now.
            new.made.clear();
        })?);
        new.check_empty()?;
        let member_dir = new.staging.member_dir();
        if new.has_renamed_wal() {
            rename(&new.layout.wal_dir(), &new.staging.wal_dir())?;
        }
        if member_dir.exists() {
            // If this attempt fails too, a member must still be refused.
            let wal_dir = Some(new.staging.wal_dir()).filter(|dir| dir.starts_with(&member_dir));
            new.unfinished.extend(wal_dir.into_iter().chain([new.staging.snap_dir()]));
        } else {
            new.unfinished.push(member_dir.clone());
        }
        // The directory itself stays, so that a member is refused at every moment.
        create_dir(&member_dir)?;
        sync_dir(&data_dir)?;
        data_dir::clear_dir(&member_dir)?;
        create_dir(&new.staging.snap_dir())?;
        if let Some(wal_dir) = new.separate_wal_dir() {
            new.make(parent(&wal_dir))?;
            create_dir(&wal_dir)?;
            new.wal_lock = Some(data_dir::lock(&wal_dir)?);
            if !data_dir::list(&wal_dir)?.iter().all(|path| is_wal_file(path)) {
                return Err(Error::WalExists { path: wal_dir });
            }
            data_dir::clear_dir(&wal_dir)?;
            new.unfinished.insert(0, wal_dir);
        }
        Ok(new)
    }

    /// Where the files are written.
    pub fn staging(&self) -> &Layout {
        &self.staging
    }

    /// The directories that a signal handler must remove.
    pub fn unfinished(&self) -> &[PathBuf] {
        &self.unfinished
    }

    /// Gives the files their final names, durably. They must be synced and closed.
    ///
    /// # Errors
    /// A program that ignores the lock, such as etcd, has created files meanwhile; I/O.
    pub fn commit(mut self) -> Result<(), Error> {
        assert!(self.staging.backend_path().is_file(), "a member has a database");
        assert!(self.staging.wal_dir().is_dir(), "a member has a WAL");
        self.check_empty()?;
        let (staged, wal_dir) = (self.staging.wal_dir(), self.layout.wal_dir());
        if self.separate_wal_dir().is_some() {
            let identity = identity(&staged).unwrap_or_default();
            data_dir::write_durably(&self.staging.member_dir().join(WAL_IDENTITY), &identity)?;
            rename(&staged, &wal_dir)?;
            self.unfinished[0].clone_from(&wal_dir);
            sync_dir(parent(&wal_dir))?;
        } else if self.is_inside_wal_dir() {
            for file in data_dir::list(&staged)? {
                rename(&file, &wal_dir.join(file.file_name().unwrap_or_default()))?;
            }
            remove_dir(&staged)?;
            sync_dir(&wal_dir)?;
        }
        sync_dir(&self.staging.member_dir())?;
        rename(&self.staging.member_dir(), &self.layout.member_dir())?;
        self.unfinished.clear();
        // It is harmless if it stays.
        let _ = std::fs::remove_file(self.layout.member_dir().join(WAL_IDENTITY));
        sync_dir(self.layout.data_dir())?;
        for made in std::mem::take(&mut self.made) {
            sync_dir(parent(&made))?;
        }
        Ok(())
    }

    /// Releases the locks and leaves all files, as the death of the process does. For tests.
    #[doc(hidden)]
    pub fn abandon(mut self) {
        self.unfinished.clear();
        self.made.clear();
    }

    fn separate_wal_dir(&self) -> Option<PathBuf> {
        Some(self.staging.wal_dir()).filter(|dir| !dir.starts_with(self.staging.member_dir()))
    }

    /// Such a WAL directory cannot be renamed, so its files are.
    fn is_inside_wal_dir(&self) -> bool {
        self.layout.data_dir().starts_with(self.layout.wal_dir())
    }

    /// Whether an earlier attempt was killed between its two renames, and nothing has used the WAL.
    fn has_renamed_wal(&self) -> bool {
        let recorded = std::fs::read(self.staging.member_dir().join(WAL_IDENTITY)).ok();
        recorded.is_some() && recorded == identity(&self.layout.wal_dir())
    }

    /// A volume that is mounted as the data directory has the `lost+found` of its file system.
    fn check_empty(&self) -> Result<(), Error> {
        let (path, wal_dir) = (self.layout.data_dir(), self.layout.wal_dir());
        let has_renamed_wal = self.has_renamed_wal();
        let mut allowed =
            vec![self.staging.member_dir(), path.join("lost+found"), self.staging.wal_dir()];
        allowed.extend(has_renamed_wal.then(|| wal_dir.clone()));
        if path.exists() && !has_only(path, &allowed) {
            return Err(Error::NotEmpty { path: self.named.data_dir().to_owned() });
        }
        let has_wal = if self.is_inside_wal_dir() {
            wal::exists(&RealFs, &wal_dir)
        } else {
            wal_dir.symlink_metadata().is_ok() && !has_renamed_wal
        };
        if has_wal { Err(Error::WalExists { path: self.named.wal_dir() }) } else { Ok(()) }
    }

    fn make(&mut self, dir: &Path) -> Result<(), Error> {
        let missing = dir.ancestors().take_while(|it| !it.as_os_str().is_empty() && !it.exists());
        let missing: Vec<PathBuf> = missing.map(Path::to_owned).collect();
        self.made.extend(missing.into_iter().rev());
        Ok(create_dir(dir)?)
    }
}

impl Drop for NewDataDir {
    fn drop(&mut self) {
        for dir in &self.unfinished {
            // What stays is refused by a member, and cleared by the next attempt.
            let _ = remove_dir(dir);
        }
        for dir in self.made.iter().rev() {
            // This fails if another process has put something there.
            let _ = std::fs::remove_dir(dir);
        }
    }
}

fn is_wal_file(path: &Path) -> bool {
    path.extension().is_some_and(|it| it == "wal" || it == "history" || it == "tmp")
}

/// Whether a directory has nothing but these paths and the directories above them.
fn has_only(dir: &Path, allowed: &[PathBuf]) -> bool {
    let is_allowed = |path: PathBuf| {
        allowed.contains(&path)
            || path.file_name().is_some_and(|it| it.to_string_lossy().starts_with(SCRATCH_PREFIX))
            || allowed.iter().any(|it| it.starts_with(&path)) && has_only(&path, allowed)
    };
    data_dir::list(dir).is_ok_and(|paths| paths.into_iter().all(is_allowed))
}

/// An absolute path whose existing part has no symbolic links and no `..`.
fn resolved(path: &Path) -> PathBuf {
    match (path.canonicalize(), path.file_name()) {
        (Ok(path), _) => path,
        (Err(_), Some(name)) => resolved(parent(path)).join(name),
        (Err(_), None) if path.ends_with("..") => parent(&resolved(parent(path))).to_owned(),
        (Err(_), None) => path.to_owned(),
    }
}

/// It stays the same when the directory is renamed, but not when its files are replaced.
fn identity(dir: &Path) -> Option<Vec<u8>> {
    let found = dir.symlink_metadata().ok()?;
    Some(format!("{} {}.{}", found.ino(), found.mtime(), found.mtime_nsec()).into_bytes())
}

fn parent(path: &Path) -> &Path {
    path.parent().filter(|it| !it.as_os_str().is_empty()).unwrap_or_else(|| Path::new("."))
}

#[cfg(test)]
mod tests {
    use super::*;

    const WAL_DIRS: [Option<&str>; 7] = [
        None,
        Some("logs/wal/"),
        Some("a/data/wal"),
        Some("a/data/member/wal"),
        Some("a/data/../data/wal"),
        Some("a/data"),
        Some("a"),
    ];

    fn layout(root: &Path, wal_dir: Option<&str>) -> Layout {
        Layout::new(root.join("a/data"), wal_dir.map(|it| root.join(it)))
    }

    fn filled(layout: &Layout) -> NewDataDir {
        let new = NewDataDir::begin(layout.clone()).unwrap();
        create_dir(&new.staging().wal_dir()).unwrap();
        for file in [new.staging().backend_path(), new.staging().wal_dir().join("0.wal")] {
            File::create_new(file).unwrap();
        }
        new
    }

    #[test]
    fn a_member_never_opens_a_part_of_the_files() {
        for wal_dir in WAL_DIRS {
            let root = tempfile::tempdir().unwrap();
            let layout = &layout(root.path(), wal_dir);
            let open = || DataDir::open(layout.clone());
            drop(filled(layout));
            assert_eq!(root.path().read_dir().unwrap().count(), 0, "{layout:?}");

            let killed = filled(layout);
            assert!(matches!(open(), Err(data_dir::Error::Locked { .. })));
            assert!(NewDataDir::begin(layout.clone()).is_err());
            assert!(killed.staging().backend_path().exists());
            killed.abandon();
            assert!(matches!(open(), Err(data_dir::Error::Unfinished { .. })));
            drop(filled(layout));
            assert!(matches!(open(), Err(data_dir::Error::Unfinished { .. })));
            assert!(!layout.data_dir().join(UNFINISHED).join("snap").exists());

            filled(layout).commit().unwrap();
            assert!(layout.backend_path().exists() && layout.wal_dir().join("0.wal").exists());
            assert!(NewDataDir::begin(layout.clone()).is_err());
            assert!(layout.backend_path().exists());
            open().unwrap();
        }
    }

    #[test]
    fn an_attempt_that_was_killed_between_its_renames_can_be_repeated() {
        let root = tempfile::tempdir().unwrap();
        let layout = &layout(root.path(), Some("wal"));
        let killed = filled(layout);
        let staged = killed.staging().clone();
        killed.abandon();
        let recorded = identity(&staged.wal_dir()).unwrap();
        rename(&staged.wal_dir(), &layout.wal_dir()).unwrap();
        assert!(matches!(NewDataDir::begin(layout.clone()), Err(Error::WalExists { .. })));
        std::fs::write(staged.member_dir().join(WAL_IDENTITY), recorded).unwrap();
        filled(layout).commit().unwrap();
    }

    #[test]
    fn a_member_that_has_waited_for_a_failed_tool_does_not_bootstrap() {
        let root = tempfile::tempdir().unwrap();
        let layout = &layout(root.path(), None);
        drop(filled(layout));
        assert!(DataDir::open(layout.clone()).unwrap().expect_files().is_err());
        assert!(matches!(DataDir::open(layout.clone()), Err(data_dir::Error::Unfinished { .. })));
        filled(layout).commit().unwrap();
        DataDir::open(layout.clone()).unwrap().expect_files().unwrap();
    }

    #[test]
    fn the_files_of_a_program_that_ignores_the_lock_stay() {
        for wal_dir in WAL_DIRS {
            let root = tempfile::tempdir().unwrap();
            let layout = &layout(root.path(), wal_dir);
            let new = filled(layout);
            let theirs = layout.wal_dir().join("0000000000000000-0000000000000000.wal");
            create_dir(&layout.wal_dir()).unwrap();
            File::create_new(&theirs).unwrap();
            assert!(new.commit().is_err());
            assert!(theirs.exists() && !layout.backend_path().exists(), "{layout:?}");
        }
    }
}
