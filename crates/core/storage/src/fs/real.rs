//! File system of the machine.

use std::fs::{DirBuilder, OpenOptions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt};
use std::path::Path;
use std::time::Duration;

use super::{Access, DirectFile, File, Fs, lacks_descriptors};
use crate::sys;

const FILE_MODE: u32 = 0o600;
const DIR_MODE: u32 = 0o700;

/// The file system of the machine.
#[derive(Debug, Clone, Copy, Default)]
pub struct RealFs;

impl Fs for RealFs {
    fn open(&self, path: &Path, access: Access) -> io::Result<Box<dyn File>> {
        let mut options = OpenOptions::new();
        options.read(true).mode(FILE_MODE);
        match access {
            Access::Read => {}
            Access::Write => {
                options.write(true);
            }
            Access::Replace => {
                options.write(true).create(true).truncate(true);
            }
        }
        Ok(Box::new(RealFile(options.open(path)?)))
    }

    #[cfg(target_os = "linux")]
    fn open_direct(&self, path: &Path) -> io::Result<Box<dyn DirectFile>> {
        let flags = libc::O_DIRECT | libc::O_DSYNC;
        let file = OpenOptions::new().write(true).custom_flags(flags).open(path)?;
        let block_bytes = sys::direct_block_bytes(&file).ok_or(io::ErrorKind::Unsupported)?;
        Ok(Box::new(RealDirectFile { file, block_bytes }))
    }

    #[cfg(not(target_os = "linux"))]
    fn open_direct(&self, _: &Path) -> io::Result<Box<dyn DirectFile>> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        std::fs::rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        std::fs::remove_file(path)
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        DirBuilder::new().recursive(true).mode(DIR_MODE).create(path)
    }

    /// The empty path, which is the parent of a bare name, is the working directory. The names have
    /// changed already, so this must not fail for lack of a descriptor: it waits until one is free.
    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        const PAUSE: Duration = Duration::from_millis(10);
        let path = if path.as_os_str().is_empty() { Path::new(".") } else { path };
        loop {
            match std::fs::File::open(path) {
                Err(error) if lacks_descriptors(&error) => std::thread::sleep(PAUSE),
                opened => return opened?.sync_all(),
            }
        }
    }

    fn free_bytes(&self, path: &Path) -> io::Result<u64> {
        sys::free_bytes(path)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in std::fs::read_dir(dir)? {
            let entry = entry?;
            if entry.file_type()?.is_file() {
                names.extend(entry.file_name().into_string());
            }
        }
        names.sort_unstable();
        Ok(names)
    }
}

#[derive(Debug)]
struct RealFile(std::fs::File);

impl Drop for RealFile {
    fn drop(&mut self) {
        // If this fails, the lock is still released when the file's last descriptor is closed.
        let _ = sys::unlock_segment(&self.0);
    }
}

impl File for RealFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        let mut filled = 0;
        while filled < buffer.len() {
            match self.0.read_at(&mut buffer[filled..], offset + filled as u64) {
                Ok(0) => break,
                Ok(read) => filled += read,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(filled)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.0.write_all_at(bytes, offset)
    }

    /// On macOS, whose `fsync` leaves data in the disk's cache, std makes this and `sync_all` an `F_FULLFSYNC`.
    fn sync(&self) -> io::Result<()> {
        self.0.sync_data().inspect_err(|_| sys::drop_cached_pages(&self.0))
    }

    fn size(&self) -> io::Result<u64> {
        Ok(self.0.metadata()?.len())
    }

    fn set_size(&self, size_bytes: u64) -> io::Result<()> {
        self.0.set_len(size_bytes)
    }

    fn try_lock(&self) -> io::Result<bool> {
        sys::try_lock_segment(&self.0)
    }
}

#[cfg(target_os = "linux")]
#[derive(Debug)]
struct RealDirectFile {
    file: std::fs::File,
    block_bytes: usize,
}

#[cfg(target_os = "linux")]
impl DirectFile for RealDirectFile {
    fn block_bytes(&self) -> usize {
        self.block_bytes
    }

    fn write_blocks(&self, blocks: &[u8], offset: u64) -> io::Result<()> {
        self.file.write_all_at(blocks, offset).map_err(|error| {
            // This write is also a sync. If the file system has space, `ENOSPC` comes from the
            // device, such as a thin volume, and must not pass for a shortage.
            let is_failed_sync = error.raw_os_error() == Some(libc::ENOSPC)
                && sys::free_bytes_beside(&self.file)
                    .is_ok_and(|free| free > super::FULL_BELOW_BYTES);
            if is_failed_sync { io::Error::other(error) } else { error }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lock_ends_with_its_handle_while_a_child_process_shares_the_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("0.wal");
        let holder = RealFile(std::fs::File::create(&path).unwrap());
        assert!(holder.try_lock().unwrap());
        let _inherited = holder.0.try_clone().unwrap();

        let next = RealFs.open(&path, Access::Write).unwrap();
        drop(RealFs.open(&path, Access::Read).unwrap());
        assert!(!next.try_lock().unwrap(), "another handle must not release the lock");
        drop(holder);
        assert!(next.try_lock().unwrap());
    }
}
