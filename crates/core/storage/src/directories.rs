//! [`Directories`]: handles of the directories that a running member writes to.
//!
//! An operator may delete a data directory, move it away, or mount another volume over it. The
//! member must then neither go on writing to files that no restart will find, nor change the files
//! that have taken their place. So each path is [resolved](Directories::resolve) before its use.
//!
//! On Linux the result goes through the handle, as `/proc/self/fd/N/NAME`. Unlike `openat`, that
//! also works for LMDB, which takes only paths. Without `/proc` the path is only checked.

use std::cmp::Reverse;
use std::fs::Metadata;
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use crate::data_dir::{self, Layout};
use crate::fs::{Access, DirectFile, File, Fs, is_shortage};

/// Clones share the handles. Until they are [opened](Self::open), each path resolves to itself.
#[derive(Debug, Clone, Default)]
pub struct Directories(Arc<OnceLock<Vec<Directory>>>);

#[derive(Debug)]
struct Directory {
    configured: PathBuf,
    /// Checked instead of `configured`, since a program may change its working directory.
    absolute: PathBuf,
    through_handle: PathBuf,
    id: FileId,
    _handle: std::fs::File,
}

impl Directories {
    /// Opens the handles, once the start has put all directories in their final place.
    ///
    /// # Errors
    /// A directory cannot be opened.
    pub fn open(&self, layout: &Layout) -> Result<(), data_dir::Error> {
        let open = |path: PathBuf| {
            Directory::open(&path).map_err(|source| data_dir::Error::Io {
                operation: "open",
                path,
                source,
            })
        };
        let paths = [layout.data_dir().to_owned(), layout.snap_dir(), layout.wal_dir()];
        let mut opened = paths.into_iter().map(open).collect::<Result<Vec<_>, _>>()?;
        // A path belongs to the innermost directory.
        opened.sort_by_key(|directory| Reverse(directory.configured.components().count()));
        assert!(self.0.set(opened).is_ok(), "the directories are opened once");
        Ok(())
    }

    /// The path under which `path` is reached in the directory that was opened. It is valid as
    /// long as this value or a clone exists.
    ///
    /// # Errors
    /// The directory is no longer at its path.
    pub fn resolve(&self, path: &Path) -> io::Result<PathBuf> {
        if let Some((directory, _)) = self.find(path) {
            directory.id.compare(&directory.configured, directory.absolute.metadata())?;
        }
        Ok(self.through_handle(path))
    }

    /// Like [`resolve`](Self::resolve) without the check, for a path that is kept.
    pub fn through_handle(&self, path: &Path) -> PathBuf {
        self.find(path)
            .map_or_else(|| path.into(), |(directory, rest)| directory.through_handle.join(rest))
    }

    fn find<'a>(&self, path: &'a Path) -> Option<(&Directory, &'a Path)> {
        self.0.get()?.iter().find_map(|it| Some((it, path.strip_prefix(&it.configured).ok()?)))
    }

    /// Checks that `path` still leads to the file `id`.
    ///
    /// # Errors
    /// The file or its directory was deleted, moved or replaced.
    pub fn check_file(&self, path: &Path, id: FileId) -> io::Result<()> {
        id.compare(path, self.resolve(path)?.metadata())
    }

    /// A file system that resolves each path, and passes it to `inner`.
    pub fn confine(&self, inner: Arc<dyn Fs>) -> Arc<dyn Fs> {
        Arc::new(ConfinedFs { directories: self.clone(), inner })
    }
}

impl Directory {
    fn open(path: &Path) -> io::Result<Self> {
        let (handle, absolute) = (std::fs::File::open(path)?, std::path::absolute(path)?);
        let id = FileId::of(&handle.metadata()?);
        let link = PathBuf::from(format!("/proc/self/fd/{}", handle.as_raw_fd()));
        let has_link = link.metadata().is_ok_and(|found| FileId::of(&found) == id);
        let through_handle = if has_link { link } else { absolute.clone() };
        Ok(Directory { configured: path.to_owned(), absolute, through_handle, id, _handle: handle })
    }
}

/// The identity of a file or directory. It is unique only while the file is open.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FileId {
    device: u64,
    inode: u64,
}

impl FileId {
    pub fn of(metadata: &Metadata) -> Self {
        FileId { device: metadata.dev(), inode: metadata.ino() }
    }

    fn compare(self, path: &Path, found: io::Result<Metadata>) -> io::Result<()> {
        let problem = match found {
            Ok(found) if FileId::of(&found) == self => return Ok(()),
            Ok(_) => "was replaced while this member was running".to_owned(),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                "was deleted, moved or unmounted while this member was running".to_owned()
            }
            // These errors say nothing about the file.
            Err(error)
                if is_shortage(&error) || error.kind() == io::ErrorKind::PermissionDenied =>
            {
                return Ok(());
            }
            Err(error) => format!("cannot be reached any more: {error}"),
        };
        Err(io::Error::other(format!("{} {problem}", path.display())))
    }
}

#[derive(Debug)]
struct ConfinedFs {
    directories: Directories,
    inner: Arc<dyn Fs>,
}

impl Fs for ConfinedFs {
    fn open(&self, path: &Path, access: Access) -> io::Result<Box<dyn File>> {
        self.inner.open(&self.directories.resolve(path)?, access)
    }

    fn open_direct(&self, path: &Path) -> io::Result<Box<dyn DirectFile>> {
        self.inner.open_direct(&self.directories.resolve(path)?)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.inner.rename(&self.directories.resolve(from)?, &self.directories.resolve(to)?)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.inner.remove(&self.directories.resolve(path)?)
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.inner.create_dir_all(&self.directories.resolve(path)?)
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.inner.sync_dir(&self.directories.resolve(path)?)
    }

    fn free_bytes(&self, path: &Path) -> io::Result<u64> {
        self.inner.free_bytes(&self.directories.resolve(path)?)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.inner.list(&self.directories.resolve(dir)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fs::RealFs;

    fn create(layout: &Layout) {
        std::fs::create_dir_all(layout.snap_dir()).unwrap();
        std::fs::create_dir_all(layout.wal_dir()).unwrap();
        std::fs::write(layout.wal_dir().join("file"), "").unwrap();
    }

    #[test]
    fn a_directory_that_takes_the_place_of_the_opened_one_is_not_changed() {
        let top = tempfile::tempdir().unwrap();
        let (layout, directories) =
            (Layout::new(top.path().join("data"), None), Directories::default());
        create(&layout);
        directories.open(&layout).unwrap();
        let (fs, file) = (directories.confine(Arc::new(RealFs)), layout.wal_dir().join("file"));
        assert_eq!(fs.list(&layout.wal_dir()).unwrap(), ["file"]);
        let resolved_before = directories.resolve(&file).unwrap();

        std::fs::rename(layout.data_dir(), top.path().join("old")).unwrap();
        assert!(fs.remove(&file).unwrap_err().to_string().contains("was deleted, moved"));
        create(&layout);
        assert!(fs.remove(&file).unwrap_err().to_string().contains("was replaced"));
        if cfg!(target_os = "linux") {
            std::fs::remove_file(resolved_before).unwrap();
        }
        assert!(file.exists());
    }
}
