//! How many WAL segments are kept: for members that are catching up, and by size for an arbiter.

use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use retcd_storage::fs::Fs;
use retcd_storage::wal;

/// See [`StorageHandle::keep_log_for`](crate::StorageHandle::keep_log_for).
#[derive(Debug, Default)]
pub(crate) struct NeededLog {
    pub(crate) needed: Vec<(u64, u64)>,
    pub(crate) abandoned: Vec<u64>,
}

/// Removes the segments beyond `files_max` (0 keeps all), except for those that members need. These
/// stay if they take no more space than is still free, unless the disk `is_short` of space.
pub(crate) fn purge_unneeded(
    fs: &dyn Fs,
    dir: &Path,
    files_max: usize,
    is_short: bool,
    needed_log: &Mutex<NeededLog>,
) -> Result<(), wal::Error> {
    let needed = needed_log.lock().needed.clone();
    if needed.is_empty() || files_max == 0 {
        return wal::purge(fs, dir, files_max).map(drop);
    }
    let names = wal::list_segments(fs, dir)?;
    let free_bytes = if is_short { 0 } else { fs.free_bytes(dir).unwrap_or(0) };
    let bytes_of = |name: &wal::SegmentName| name.path(dir).metadata().map_or(0, |file| file.len());
    let surplus = &names[..names.len().saturating_sub(files_max)];
    // The position of each member's first segment. A reader begins with the entry that it follows.
    let first_of = |index: u64| {
        let last = names.iter().rposition(|name| name.first_index <= index);
        last.or_else(|| (names[0].first_index == index + 1).then_some(0))
    };
    let firsts = needed.iter().filter_map(|(member, index)| Some((*member, first_of(*index)?)));
    let extra = firsts.clone().filter_map(|(_, first)| surplus.get(first..));
    let extra = extra.filter(|extra| extra.iter().map(bytes_of).sum::<u64>() <= free_bytes);
    let removed = wal::purge(fs, dir, files_max + extra.map(<[_]>::len).max().unwrap_or(0))?;
    let abandoned = firsts.filter(|(_, first)| *first < removed.len()).map(|(member, _)| member);
    needed_log.lock().abandoned.extend(abandoned);
    Ok(())
}

/// How many WAL segments in `dir` hold the newest `log_bytes`. Uses the file sizes, since a large write extends a segment.
/// Returns 0 (keep all) if `dir` cannot be read.
pub(crate) fn segments_kept(dir: &Path, log_bytes: u64) -> usize {
    let Ok(files) = std::fs::read_dir(dir) else { return 0 };
    let mut segments: Vec<PathBuf> = files.flatten().map(|file| file.path()).collect();
    segments.retain(|path| path.extension().is_some_and(|ending| ending == "wal"));
    segments.sort();
    let mut bytes = 0;
    let is_needed = |path: &&PathBuf| {
        let newer = bytes;
        bytes += path.metadata().map_or(0, |file| file.len());
        newer < log_bytes
    };
    // The newest segment is preallocated and may be empty, so its size does not count.
    1 + segments.iter().rev().skip(1).take_while(is_needed).count()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn segments_stay_for_each_member_whose_segments_all_exist_and_fit() {
        // Returns how many of nine segments are left, and the abandoned members.
        let purge = |files_max, is_short, needed: &[(u64, u64)]| {
            let dir = tempfile::tempdir().unwrap();
            for sequence in 1..=9 {
                let name = wal::SegmentName { sequence, first_index: 100 * sequence };
                // The second one is a sparse file that is larger than the disk.
                let bytes = if sequence == 2 { 8 << 40 } else { 1000 };
                std::fs::File::create(name.path(dir.path())).unwrap().set_len(bytes).unwrap();
            }
            let needed_log =
                Mutex::new(NeededLog { needed: needed.to_vec(), abandoned: Vec::new() });
            let fs = &retcd_storage::fs::RealFs;
            purge_unneeded(fs, dir.path(), files_max, is_short, &needed_log).unwrap();
            (wal::list_segments(fs, dir.path()).unwrap().len(), needed_log.into_inner().abandoned)
        };
        assert_eq!(purge(2, false, &[]), (2, vec![]));
        assert_eq!(purge(2, false, &[(1, 950), (2, 98)]), (2, vec![]));
        assert_eq!(purge(2, false, &[(1, 350), (2, 499)]), (7, vec![]));
        assert_eq!(purge(2, false, &[(1, 99), (2, 499)]), (6, vec![1]));
        assert_eq!(purge(1, true, &[(1, 950), (2, 499)]), (1, vec![2]));
        assert_eq!(purge(0, false, &[(1, 150)]), (9, vec![]));
    }

    #[test]
    fn fewer_segments_stay_if_they_are_long() {
        for (bytes, kept) in [(4_000_000, 15), (20_000_000, 4)] {
            let dir = tempfile::tempdir().unwrap();
            for name in (10..40).map(|number| format!("{number}.wal")).chain(["9.tmp".to_owned()]) {
                std::fs::File::create(dir.path().join(name)).unwrap().set_len(bytes).unwrap();
            }
            assert_eq!(segments_kept(dir.path(), 56_000_000), kept);
        }
    }
}
