//! How many WAL segments are kept: for members that are catching up, and by size for an arbiter.

use std::path::{Path, PathBuf};

use retcd_storage::fs::Fs;
use retcd_storage::wal;

/// The number of segments to keep; 0 keeps all. Beyond `files_max`, these are the segments with
/// the entries after `needed`, as long as they take no more space than is still free. If they do,
/// or if some are gone, the others are of no use either.
pub(crate) fn segments_for_catch_up(
    fs: &dyn Fs,
    dir: &Path,
    files_max: usize,
    needed: Option<u64>,
) -> usize {
    let Some(index) = needed.filter(|_| files_max > 0) else { return files_max };
    let (Ok(names), Ok(free_bytes)) = (wal::list_segments(fs, dir), fs.free_bytes(dir)) else {
        return 0;
    };
    let Some(first) = names.iter().rposition(|name| name.first_index <= index + 1) else {
        return files_max;
    };
    // A reader begins in the segment of the entry before the first one that it needs.
    let names = &names[first - usize::from(first > 0 && names[first].first_index > index)..];
    let extra = &names[..names.len().saturating_sub(files_max)];
    let bytes = extra.iter().map(|name| name.path(dir).metadata().map_or(0, |file| file.len()));
    if bytes.sum::<u64>() <= free_bytes { files_max + extra.len() } else { files_max }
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
    fn segments_stay_for_a_member_while_all_of_them_exist_and_fit() {
        let dir = tempfile::tempdir().unwrap();
        let create = |sequence: u64, bytes| {
            let name = wal::SegmentName { sequence, first_index: 100 * sequence };
            std::fs::File::create(name.path(dir.path())).unwrap().set_len(bytes).unwrap();
        };
        (1..=9).for_each(|sequence| create(sequence, 1000));
        let kept = |files_max, needed| {
            segments_for_catch_up(&retcd_storage::fs::RealFs, dir.path(), files_max, needed)
        };
        assert_eq!([None, Some(950), Some(350), Some(299)].map(|it| kept(2, it)), [2, 2, 7, 8]);
        assert_eq!((kept(2, Some(99)), kept(2, Some(98))), (9, 2));
        assert_eq!(kept(0, Some(350)), 0);
        // A sparse file that is larger than the disk.
        create(4, 8 << 40);
        assert_eq!((kept(2, Some(350)), kept(2, Some(550))), (2, 5));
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
