//! [`DryRunFs`]: lets the code of a real start run on files that must not change.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::{Access, DirectFile, File, Fs, RealFs};

/// Reads the real files. Writes, renames, removals and locks succeed without effect, and later reads do not see them.
#[derive(Debug, Default)]
pub struct DryRunFs {
    pinned_dir: Option<PathBuf>,
    pinned: BTreeMap<String, ReadOnly>,
}

impl DryRunFs {
    /// The most files that are held open. A start reads the newest valid one.
    const PINNED_MAX: usize = 32;

    /// Shows `dir` with the `.snap` files that it has now, even if another process adds or purges some later.
    ///
    /// # Errors
    /// I/O.
    pub fn with_pinned_snapshots(dir: &Path) -> io::Result<Self> {
        let mut names = RealFs.list(dir)?;
        names.retain(|name| Path::new(name).extension().is_some_and(|end| end == "snap"));
        let mut pinned = BTreeMap::new();
        for name in names.into_iter().rev().take(Self::PINNED_MAX) {
            match ReadOnly::open(&dir.join(&name)) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                file => drop(pinned.insert(name, file?)),
            }
        }
        Ok(DryRunFs { pinned_dir: Some(dir.to_owned()), pinned })
    }

    fn pinned(&self, path: &Path) -> Option<&ReadOnly> {
        self.pinned.get(path.strip_prefix(self.pinned_dir.as_ref()?).ok()?.to_str()?)
    }
}

impl Fs for DryRunFs {
    fn open(&self, path: &Path, access: Access) -> io::Result<Box<dyn File>> {
        Ok(Box::new(match (access, self.pinned(path)) {
            (Access::Replace, _) => ReadOnly(None),
            (Access::Read | Access::Write, Some(file)) => file.clone(),
            (Access::Read | Access::Write, None) => ReadOnly::open(path)?,
        }))
    }

    fn open_direct(&self, _: &Path) -> io::Result<Box<dyn DirectFile>> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn rename(&self, _: &Path, _: &Path) -> io::Result<()> {
        Ok(())
    }

    fn remove(&self, _: &Path) -> io::Result<()> {
        Ok(())
    }

    fn create_dir_all(&self, _: &Path) -> io::Result<()> {
        Ok(())
    }

    fn sync_dir(&self, _: &Path) -> io::Result<()> {
        Ok(())
    }

    fn free_bytes(&self, _: &Path) -> io::Result<u64> {
        Ok(u64::MAX)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        if self.pinned_dir.as_deref() == Some(dir) {
            return Ok(self.pinned.keys().cloned().collect());
        }
        RealFs.list(dir)
    }
}

/// A file that is open for reading only. `None` stands for a new, empty file.
#[derive(Debug, Clone)]
struct ReadOnly(Option<Arc<dyn File>>);

impl ReadOnly {
    fn open(path: &Path) -> io::Result<Self> {
        Ok(ReadOnly(Some(RealFs.open(path, Access::Read)?.into())))
    }
}

impl File for ReadOnly {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        self.0.as_ref().map_or(Ok(0), |file| file.read_at(buffer, offset))
    }

    fn write_at(&self, _: &[u8], _: u64) -> io::Result<()> {
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        Ok(())
    }

    fn size(&self) -> io::Result<u64> {
        self.0.as_ref().map_or(Ok(0), |file| file.size())
    }

    fn set_size(&self, _: u64) -> io::Result<()> {
        Ok(())
    }

    fn try_lock(&self) -> io::Result<bool> {
        Ok(true)
    }
}
