//! Leftovers: files with keys and values that a member keeps but does not use.
//!
//! Encryption cannot rewrite them. Copies of what the member has anyway are removed. Files that a
//! self-repair has set aside may be the only intact ones, so a member refuses to start with plain
//! ones, and removes only those of a repair that it has just completed.

use std::path::{Path, PathBuf};

use retcd_storage::backend::LmdbBackend;
use retcd_storage::data_dir::Layout;
use retcd_storage::encryption::{KeyId, Keys};
use retcd_storage::fs::RealFs;
use retcd_storage::wal;

use crate::received::{BBOLT_SUFFIX, TEMPORARY_PREFIX};

/// A directory that a self-repair has set aside before the member was encrypted.
#[derive(Debug, thiserror::Error)]
#[error(
    "{} has unencrypted data from before a self-repair; delete it or move it away to enable encryption",
    .0.display()
)]
pub struct PlainLeftover(PathBuf);

/// Removes etcd's databases after their conversion, and copies of torn log files.
pub(crate) fn remove_copies(layout: &Layout) {
    let set_aside = set_aside(layout).flat_map(|(_, dirs)| dirs);
    let dirs = [layout.snap_dir(), layout.wal_dir()].into_iter().chain(set_aside);
    for file in dirs.flat_map(std::fs::read_dir).flatten().flatten() {
        let (name, path) = (file.file_name().to_string_lossy().into_owned(), file.path());
        let is_copy = name.starts_with("db.bbolt")
            || path.extension().is_some_and(|end| end == "broken")
            || name.ends_with(BBOLT_SUFFIX) && !name.starts_with(TEMPORARY_PREFIX);
        if is_copy {
            log_removal(&path, std::fs::remove_file(&path));
        }
    }
}

pub(crate) fn remove_plain_set_aside(layout: &Layout, keys: &Keys) {
    for place in plain_set_aside(layout, keys) {
        log_removal(&place, std::fs::remove_dir_all(&place));
    }
}

fn log_removal(path: &Path, result: std::io::Result<()>) {
    let path = path.display();
    if let Err(error) = result {
        tracing::error!(%path, %error, "cannot remove a leftover that may be unencrypted");
    } else {
        tracing::info!(%path, "removed a leftover that encryption does not cover");
    }
}

/// Checks that no directory that was set aside has unencrypted entries.
pub(crate) fn check_set_aside(layout: &Layout, keys: &Keys) -> Result<(), PlainLeftover> {
    plain_set_aside(layout, keys).next().map_or(Ok(()), |place| Err(PlainLeftover(place)))
}

fn plain_set_aside(layout: &Layout, keys: &Keys) -> impl Iterator<Item = PathBuf> {
    let is_plain = |dir: &PathBuf| {
        let database = LmdbBackend::check_keys(&dir.join("db"), keys);
        wal::has_plain_segment(&RealFs, dir) || database.is_ok_and(|ids| ids.contains(&KeyId::NONE))
    };
    set_aside(layout).filter(move |(_, dirs)| dirs.iter().any(is_plain)).map(|(place, _)| place)
}

/// The places of [`set_aside`](retcd_storage::data_dir::DataDir::set_aside), each with the
/// directories that hold its files.
fn set_aside(layout: &Layout) -> impl Iterator<Item = (PathBuf, Vec<PathBuf>)> {
    let whole = layout.damaged_dir();
    let parts = [layout.snap_dir(), layout.wal_dir()].map(|dir| dir.join("damaged"));
    let parts = parts.map(|dir| (dir.clone(), vec![dir]));
    [(whole.clone(), vec![whole.join("snap"), whole.join("wal")])].into_iter().chain(parts)
}
