//! The file `fenced`, which keeps a member of a replaced cluster from starting again.

use std::path::{Path, PathBuf};

use retcd_storage::data_dir::{self, Layout, write_durably};

#[derive(Debug, thiserror::Error)]
#[error(
    "this member is fenced: `etcdutl recover --fence` has replaced its cluster. Move its data \
     directory aside and join the new cluster. To read the old data, use `etcdutl recover`; to run \
     the old cluster again, stop the new one and delete {}",
    .0.display()
)]
pub struct Fenced(pub PathBuf);

pub fn path(layout: &Layout) -> PathBuf {
    layout.member_dir().join("fenced")
}

/// Creates the file at `path`. `by` is the peer URL at which the new cluster has responded.
///
/// # Errors
/// I/O.
pub fn write(path: &Path, by: &str) -> Result<(), data_dir::Error> {
    let text = format!("The cluster at {by} has replaced this member's cluster.\n");
    // An empty file may still fit on a full disk.
    write_durably(path, text.as_bytes()).or_else(|_| write_durably(path, &[]))
}

pub fn check(layout: &Layout) -> Result<(), Fenced> {
    let path = path(layout);
    if path.exists() { Err(Fenced(path)) } else { Ok(()) }
}
