//! Progress of work that does not report it: by the growth of a directory, or by a backup's reads.

use std::path::Path;

use retcd_backup::Store;
use retcd_command_line::progress::{Progress, Unit};

/// Counts the bytes that are added to `dir`.
pub(crate) fn of_directory(progress: Progress, dir: &Path) -> Progress {
    let growth = growth(dir);
    progress.polling(move |count| count.done = growth())
}

/// Counts the bytes that are added to `dir`. The remaining time follows the reads from `store`.
pub(crate) fn of_backup_restore(store: &Store, dir: &Path) -> Progress {
    let (store, growth) = (store.clone(), growth(dir));
    Progress::new("read the backup", Unit::Bytes, 0)
        .polling(move |count| (count.done, count.share) = (growth(), Some(store.read_progress())))
}

/// Counts the bytes that are read from `store`, on a terminal only.
pub(crate) fn of_backup_reads(title: &str, store: &Store) -> Progress {
    let store = store.clone();
    Progress::on_terminal(title, Unit::Bytes, 0)
        .polling(move |count| (count.done, count.total) = store.read_progress())
}

fn growth(dir: &Path) -> impl Fn() -> u64 + Send + use<> {
    let (dir, before) = (dir.to_owned(), files_bytes(dir));
    move || files_bytes(&dir).saturating_sub(before)
}

/// The bytes of all files directly in a directory; 0 while there is none.
fn files_bytes(dir: &Path) -> u64 {
    let files = std::fs::read_dir(dir).into_iter().flatten().flatten();
    files.filter_map(|file| file.metadata().ok()).map(|data| data.len()).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_files_of_a_directory_count() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("a"), [0; 10]).unwrap();
        std::fs::write(dir.path().join("b"), [0; 5]).unwrap();
        assert_eq!(files_bytes(dir.path()), 15);
        assert_eq!(files_bytes(&dir.path().join("none")), 0);
        let growth = growth(dir.path());
        std::fs::write(dir.path().join("c"), [0; 3]).unwrap();
        assert_eq!(growth(), 3);
    }
}
