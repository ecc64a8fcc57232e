//! The file `diverged`, which keeps a member from starting on data that a majority has outvoted.

use std::path::PathBuf;

use retcd_storage::data_dir::{Layout, write_durably};
use retcd_storage::directories::Directories;
use retcd_storage_thread::damage::OTHER_DATA;

#[derive(Debug, thiserror::Error)]
#[error(
    "{OTHER_DATA}, so it serves no clients and keeps its files. It does not replace itself, because \
     the others may have copied their data from each other, or --self-heal is off. Check their data, \
     then replace this member; see \"Members with different data\" in the manual. To start it on these \
     files again, delete {}",
    .0.display()
)]
pub struct Diverged(PathBuf);

/// Creates the file. If that fails, the next start compares the data again.
pub fn mark(layout: &Layout, directories: &Directories, revision: i64) -> Diverged {
    let (path, text) =
        (layout.divergence_mark(), format!("At revision {revision}, {OTHER_DATA}.\n"));
    let write = |content| write_durably(&directories.through_handle(&path), content);
    // An empty file may still fit on a full disk.
    if let Err(error) = write(text.as_bytes()).or_else(|_| write(&[])) {
        tracing::error!(%error, "cannot record that the data differs");
    }
    Diverged(path)
}

pub fn check(layout: &Layout) -> Result<(), Diverged> {
    let path = layout.divergence_mark();
    if path.exists() { Err(Diverged(path)) } else { Ok(()) }
}
