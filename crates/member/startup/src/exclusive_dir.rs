//! `--exclusive-dir`: refuses a volume that etcd or another member has written, before anything on it changes.
//!
//! A member with a database of its own always starts. Otherwise it would convert etcd's files in the data directory, or start empty
//! next to data at another path.

use std::io;
use std::path::{Path, PathBuf};

use retcd_config::Config;
use retcd_storage::data_dir::{self, Layout, is_bbolt, is_lmdb};

/// Bitnami's scripts write these next to etcd's data.
const SCRIPT_FILES: [&str; 2] = ["member_id", "member_removal.log"];

/// Why a member does not use its directory.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(
        "--exclusive-dir: {} belongs to etcd or to another member, and nothing was changed; use an empty volume, and restore a snapshot \
         to move the data",
        .0.display()
    )]
    Foreign(PathBuf),
    #[error("--exclusive-dir: read {}: {source}", path.display())]
    Read { path: PathBuf, source: io::Error },
    #[error("--exclusive-dir: {0}")]
    File(#[from] data_dir::Error),
}

pub fn check(config: &Config) -> Result<(), Error> {
    let Some(dir) = &config.exclusive_dir else { return Ok(()) };
    let layouts = [Layout::new(&config.data_dir, None), Layout::of_arbiter(&config.data_dir)];
    for database in layouts.iter().map(Layout::backend_path) {
        if is_bbolt(&database)? {
            return Err(Error::Foreign(database));
        }
        if is_lmdb(&database)? {
            return Ok(());
        }
    }
    // They may have a log without a database, after damage or an interrupted start.
    let own = [&config.data_dir].into_iter().chain(&config.wal_dir);
    let own: Vec<_> = own.filter_map(|dir| dir.canonicalize().ok()).collect();
    let mut dirs = vec![dir.canonicalize().map_err(unreadable(dir))?];
    while let Some(dir) = dirs.pop() {
        for entry in dir.read_dir().map_err(unreadable(&dir))? {
            let entry = entry.map_err(unreadable(&dir))?;
            let path = entry.path();
            if !entry.file_type().map_err(unreadable(&path))?.is_dir() {
                check_file(path, &own)?;
            } else if !is_of_file_system(&entry.file_name().to_string_lossy()) {
                dirs.push(path);
            }
        }
    }
    Ok(())
}

fn check_file(path: PathBuf, own_dirs: &[PathBuf]) -> Result<(), Error> {
    let is_log = path.extension().is_some_and(|it| it == "wal");
    let is_foreign = SCRIPT_FILES.iter().any(|name| path.ends_with(name))
        || (is_log && !own_dirs.iter().any(|own| path.starts_with(own)))
        || (path.ends_with("db") && is_bbolt(&path)?);
    if is_foreign { Err(Error::Foreign(path)) } else { Ok(()) }
}

/// Directories that a new volume may have, and that only root may read.
fn is_of_file_system(name: &str) -> bool {
    name == "lost+found" || name.starts_with('.')
}

fn unreadable(path: &Path) -> impl FnOnce(io::Error) -> Error + '_ {
    move |source| Error::Read { path: path.to_owned(), source }
}
