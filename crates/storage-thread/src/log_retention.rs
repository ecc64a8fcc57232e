//! Retention of the log by size, for an arbiter.

use std::path::{Path, PathBuf};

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
