//! Leftovers: files with keys and values that a member keeps but does not use. Encryption cannot
//! rewrite them, so it removes them.

use std::io;
use std::path::{Path, PathBuf};

use retcd_storage::backend::LmdbBackend;
use retcd_storage::data_dir::Layout;
use retcd_storage::encryption::{KeyId, Keys};
use retcd_storage::fs::RealFs;
use retcd_storage::wal;

use crate::received::{BBOLT_SUFFIX, TEMPORARY_PREFIX};

/// The leftovers that may be unencrypted or use a former key: etcd's databases after their
/// conversion, copies of torn files, and what a self-repair has
/// [set aside](retcd_storage::data_dir::DataDir::set_aside) before the key became the current one.
pub(crate) fn find(layout: &Layout, keys: &Keys) -> Vec<PathBuf> {
    let (own, whole) = ([layout.snap_dir(), layout.wal_dir()], layout.damaged_dir());
    let parts = own.clone().map(|dir| dir.join("damaged"));
    let set_aside = [[whole.join("snap"), whole.join("wal")], parts.clone()].concat();
    let files = own.iter().chain(&set_aside).flat_map(std::fs::read_dir).flatten().flatten();
    let mut found: Vec<_> = files.map(|file| file.path()).filter(|path| is_copy(path)).collect();
    // Damage may hide the keys of all files.
    let ids: Vec<_> = set_aside.iter().flat_map(|dir| key_ids(dir, keys)).collect();
    if ids.is_empty() || ids.iter().any(|id| *id != keys.current()) {
        found.extend(parts.into_iter().chain([whole]).filter(|dir| dir.exists()));
    }
    found
}

pub(crate) fn remove(path: &Path) -> io::Result<()> {
    if path.is_dir() { std::fs::remove_dir_all(path) } else { std::fs::remove_file(path) }
}

fn is_copy(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let is_kept_database =
        name.trim_end_matches(|it: char| it == '.' || it.is_ascii_digit()) == "db.bbolt";
    let is_torn = [".wal.broken", ".snap.broken"].iter().any(|end| name.ends_with(end));
    let is_received = name.ends_with(BBOLT_SUFFIX) && !name.starts_with(TEMPORARY_PREFIX);
    (is_kept_database || is_torn || is_received) && path.is_file()
}

/// The keys of the log and the database in a directory. A key that is missing counts as none.
fn key_ids(dir: &Path, keys: &Keys) -> Vec<KeyId> {
    let of_log = wal::check_keys(&RealFs, dir, keys).ok();
    let of_database = LmdbBackend::check_keys(&dir.join("db"), keys).ok();
    [of_log, of_database].map(|ids| ids.unwrap_or_else(|| vec![KeyId::NONE])).concat()
}
