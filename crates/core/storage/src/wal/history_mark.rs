//! The history of a log: a file `<ID>.history` in its directory, which etcd and older releases
//! ignore. Only the name is read. The content shows an operator the parent and the fork position.

use std::path::{Path, PathBuf};

use retcd_state_machine::history::{HistoryId, HistoryRecord};

use super::error::{Error, Operation};
use super::segment;
use crate::fs::{Access, Fs};

const SUFFIX: &str = ".history";

/// The recorded histories. There are several only if directories were merged.
pub fn read(fs: &dyn Fs, dir: &Path) -> Vec<HistoryId> {
    let id = |name: &String| segment::hex(name.strip_suffix(SUFFIX)?).map(HistoryId);
    fs.list(dir).unwrap_or_default().iter().filter_map(id).collect()
}

pub fn path(dir: &Path, id: HistoryId) -> PathBuf {
    dir.join(format!("{id}{SUFFIX}"))
}

/// Records a history in place of any other, durably. A record without an ID only removes others.
///
/// # Errors
/// I/O.
pub fn write(fs: &dyn Fs, dir: &Path, record: &HistoryRecord) -> Result<(), Error> {
    let path = |id| path(dir, id);
    let marked = read(fs, dir);
    if marked == record.id().as_slice() {
        return Ok(());
    }
    for path in marked.into_iter().map(path) {
        fs.remove(&path).map_err(|error| Error::io(Operation::Remove, &path, 0, error))?;
    }
    if let Some(path) = record.id().map(path) {
        let written = segment::open(fs, &path, Access::Replace)?.write_at(&record.to_json(), 0);
        written.map_err(|error| Error::io(Operation::Write, &path, 0, error))?;
    }
    fs.sync_dir(dir).map_err(|error| Error::io(Operation::Sync, dir, 0, error))
}
