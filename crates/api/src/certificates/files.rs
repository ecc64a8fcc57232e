//! Reading certificate and key files, which may be pipes.

use std::collections::BTreeMap;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::Path;
use std::sync::{Mutex, PoisonError};
use std::{fs, io};

/// Reads a file. A pipe, as in `--cacert=<(command)`, can be read only once, but every connection
/// needs its content. So the process keeps that.
pub fn read_file(path: &Path) -> io::Result<Vec<u8>> {
    static PIPES: Mutex<BTreeMap<(u64, u64), Vec<u8>>> = Mutex::new(BTreeMap::new());
    let metadata = fs::metadata(path)?;
    if !metadata.file_type().is_fifo() {
        return fs::read(path);
    }
    let mut pipes = PIPES.lock().unwrap_or_else(PoisonError::into_inner);
    let content = pipes.entry((metadata.dev(), metadata.ino())).or_default();
    if content.is_empty() {
        *content = fs::read(path)?;
    }
    Ok(content.clone())
}
