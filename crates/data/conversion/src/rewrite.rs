//! Rewrites a database file of etcd without its free pages, and with other meta data if asked to.

use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, fchown};
use std::path::Path;

use retcd_bbolt::{Database, Writer};
use retcd_state_machine::schema::Bucket;

use crate::Error;
use crate::adopt::{sync_dir, with_suffix};

/// Both meta pages, of the largest size.
const META_BYTES_MAX: usize = 128 << 10;

/// A key of bucket `meta` and its new value; `None` removes it.
pub type MetaChange<'a> = (&'a [u8], Option<&'a [u8]>);

/// The size of a file before and after.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Rewritten {
    pub before_bytes: u64,
    pub after_bytes: u64,
}

/// Replaces a bbolt file, durably, by one with the same buckets. The caller has locked it.
///
/// Memory does not grow with the database; the disk needs room for a second one.
///
/// # Errors
/// The file is damaged; I/O. It is not changed then.
pub fn rewrite(path: &Path, change: Option<MetaChange<'_>>) -> Result<Rewritten, Error> {
    let new = with_suffix(path, ".tmp.rewrite");
    let old = OpenOptions::new().read(true).write(true).open(path);
    let old = old.map_err(Error::io("open", path))?;
    let replaced = copy(&old, &new, change).and_then(|after_bytes| {
        let before_bytes = old.metadata().map_err(Error::io("inspect", path))?.len();
        std::fs::rename(&new, path).map_err(Error::io("rename", &new))?;
        Ok(Rewritten { before_bytes, after_bytes })
    });
    let rewritten = replaced.inspect_err(|_| {
        // The first error is returned.
        let _ = std::fs::remove_file(&new);
    })?;
    sync_dir(path.parent().unwrap_or(path))?;
    // A server that waits for the lock of the old file must not go on with it. It stays whole if it has another name.
    if old.metadata().map_err(Error::io("inspect", path))?.nlink() == 0 {
        (&old).write_all(&vec![0; META_BYTES_MAX]).map_err(Error::io("end", path))?;
    }
    Ok(rewritten)
}

/// Whoever runs this, the server has to open the new file, and nobody else may read it.
fn keep_access(old: &File, new: &File) -> io::Result<()> {
    let (old, own) = (old.metadata()?, new.metadata()?);
    new.set_permissions(old.permissions())?;
    if (old.uid(), old.gid()) == (own.uid(), own.gid()) {
        return Ok(());
    }
    fchown(new, Some(old.uid()), Some(old.gid()))
}

fn copy(old: &File, new: &Path, change: Option<MetaChange<'_>>) -> Result<u64, Error> {
    let database = Database::open(old.try_clone().map_err(Error::io("open", new))?)?;
    let file = File::options().write(true).create(true).truncate(true).mode(0o600).open(new);
    let file = file.map_err(Error::io("create", new))?;
    keep_access(old, &file).map_err(Error::io("set the owner of", new))?;
    let mut writer = Writer::new(file, database.page_size())?;
    let mut buckets = database.buckets();
    while let Some(bucket) = buckets.next()? {
        writer.bucket(bucket.name())?;
        let is_meta = bucket.name() == Bucket::Meta.name().as_bytes();
        let mut change = change.filter(|_| is_meta);
        let mut entries = database.entries(&bucket);
        while let Some((key, value)) = entries.next()? {
            let Some((changed, new_value)) = change.filter(|(changed, _)| *changed <= key) else {
                writer.put(key, value)?;
                continue;
            };
            change = None;
            if let Some(new_value) = new_value {
                writer.put(changed, new_value)?;
            }
            if changed != key {
                writer.put(key, value)?;
            }
        }
        if let Some((changed, Some(new_value))) = change {
            writer.put(changed, new_value)?;
        }
    }
    let file = writer.finish()?;
    file.sync_all().map_err(Error::io("sync", new))?;
    Ok(file.metadata().map_err(Error::io("inspect", new))?.len())
}
