//! The end mark of a log: an empty file `<sequence>.newest` that names the newest segment.
//!
//! Without its last segment a log looks complete, and its member would vote as if it had never acknowledged those entries. The mark
//! moves after the segment's name is durable, so it may lag but is never ahead. etcd and older releases ignore it.

use std::path::{Path, PathBuf};

use super::error::{Error, Operation};
use super::segment::{self, SegmentName};
use crate::fs::{Access, Fs};

/// Checks that no segment is missing after these.
pub(super) fn check(fs: &dyn Fs, dir: &Path, names: &[SegmentName]) -> Result<(), Error> {
    let next = names.last().map_or(0, |last| last.sequence + 1);
    if marks(fs, dir)?.into_iter().any(|marked| marked >= next) {
        return Err(Error::MissingSegment { dir: dir.to_path_buf(), sequence: next });
    }
    Ok(())
}

/// Marks a segment as the newest. The first one needs no mark.
pub(super) fn set(fs: &dyn Fs, dir: &Path, sequence: u64) -> Result<(), Error> {
    if sequence > 0 {
        segment::open(fs, &path(dir, sequence), Access::Replace)?;
    }
    for former in marks(fs, dir)?.into_iter().filter(|marked| *marked != sequence) {
        let path = path(dir, former);
        fs.remove(&path).map_err(|error| Error::io(Operation::Remove, &path, 0, error))?;
    }
    Ok(())
}

fn marks(fs: &dyn Fs, dir: &Path) -> Result<Vec<u64>, Error> {
    let names = fs.list(dir).map_err(|error| Error::io(Operation::List, dir, 0, error))?;
    Ok(names.iter().filter_map(|name| segment::hex(name.strip_suffix(".newest")?)).collect())
}

fn path(dir: &Path, sequence: u64) -> PathBuf {
    dir.join(format!("{sequence:016x}.newest"))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use retcd_api::raftpb::Entry;
    use retcd_api::walpb::Snapshot;

    use super::super::{EntryRef, Options, Reader, Wal};
    use super::*;
    use crate::fs::RealFs;

    #[test]
    fn a_log_without_its_last_segment_is_damaged() {
        let dir = tempfile::tempdir().unwrap();
        let (dir, options) = (dir.path(), || Options { segment_bytes: 4096, ..Options::default() });
        let create = || Wal::create(Arc::new(RealFs), dir, b"ids", options()).unwrap();
        let open = || Wal::open(Arc::new(RealFs), dir, &Snapshot::default(), options());
        let remove_last = || {
            std::fs::remove_file(segment::newest_segment(&RealFs, dir).unwrap().path(dir)).unwrap();
        };
        let mut wal = create();
        let entry = Entry { term: 1, index: 1, data: vec![1; 5000].into(), ..Entry::default() };
        wal.append(None, [EntryRef::from(&entry)].into_iter()).unwrap();
        wal.flush(true).unwrap();
        drop(wal);
        open().unwrap();
        remove_last();
        assert!(
            open().unwrap_err().is_damage() && Reader::open(&RealFs, dir).unwrap_err().is_damage()
        );
        remove_last();
        drop(create());
        open().unwrap();
    }
}
