//! Marks a log that its member does not use: an empty file `unused` in its directory.
//!
//! A log that was copied to a `--wal-dir` stays in `member/wal`. It looks whole, so tools that are
//! not given the other directory would take it for the member's last writes.

use std::io;
use std::path::Path;

use crate::fs::{Fs, RealFs};

const NAME: &str = "unused";

pub fn is_set(dir: &Path) -> bool {
    dir.join(NAME).exists()
}

/// # Errors
/// I/O.
pub fn set(dir: &Path, is_unused: bool) -> io::Result<()> {
    match (is_set(dir), is_unused) {
        (false, true) => std::fs::File::create(dir.join(NAME)).map(drop)?,
        (true, false) => std::fs::remove_file(dir.join(NAME))?,
        (false, false) | (true, true) => return Ok(()),
    }
    RealFs.sync_dir(dir)
}
