//! Keeps a backup in a directory from the other users of the host or share.
//!
//! The location itself often exists already, with any mode, and `object_store` creates files by the
//! umask. So the directories right under the location are made private before anything is written.

use std::fs::{self, DirBuilder, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::Path;

use retcd_storage::fs::{Fs, RealFs};

use crate::names::HistoryName;

const SET_GROUP_ID: u32 = 0o2000;

/// Creates the topmost directory of the object `name`, and closes those of all histories, which
/// earlier releases have left open.
pub(super) fn prepare(location: &Path, name: &str) -> io::Result<()> {
    let allowed = allowed_bits(location)?;
    if let Some((top, _)) = name.split_once('/') {
        match DirBuilder::new().mode(allowed).create(location.join(top)) {
            Ok(()) => RealFs.sync_dir(location)?,
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
            Err(error) => return Err(error),
        }
    }
    for entry in location.read_dir()?.flatten() {
        if entry.file_name().to_str().is_some_and(|name| name.parse::<HistoryName>().is_ok()) {
            restrict(&entry.path(), allowed);
        }
    }
    Ok(())
}

/// Makes a written file private too, so that it stays so in a copy.
pub(super) fn finish(location: &Path, name: &str) -> io::Result<()> {
    allowed_bits(location).map(|allowed| restrict(&location.join(name), allowed))
}

/// A location is shared with its group if it has the set-group-ID bit and is closed to others. The
/// bit alone may be inherited.
fn allowed_bits(location: &Path) -> io::Result<u32> {
    let is_shared =
        location.metadata()?.permissions().mode() & (SET_GROUP_ID | 0o007) == SET_GROUP_ID;
    Ok(if is_shared { SET_GROUP_ID | 0o770 } else { 0o700 })
}

/// Fails silently: the path may be another user's, or its file system may have no modes.
fn restrict(path: &Path, allowed: u32) {
    let mode = path.metadata().map_or(0, |it| it.permissions().mode() & 0o7777);
    if mode & !allowed != 0 {
        let _ = fs::set_permissions(path, Permissions::from_mode(mode & allowed));
    }
}
