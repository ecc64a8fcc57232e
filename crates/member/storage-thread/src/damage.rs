//! Reports of damage to this member's files, and the damage note: a marker file that the next start reads.
//!
//! ```text
//!  found by                                       then
//!  ────────                                       ────
//!  commits, reads, database, corruption checks ─► note, restart at once: answers depend on the damaged data
//!  exports, scrubbing, default comparisons     ─► report ─► wait until replaceable ─► stop ─► note, restart
//!  the next start                              ─► reads note and files, and decides
//! ```
//!
//! At the next start, `startup/src/files.rs` decides how to handle the note.

use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use retcd_storage::data_dir::{self, Layout, write_durably};
use retcd_storage::directories::Directories;
use retcd_storage::fs::{Fs, RealFs};
use tokio::sync::SetOnce;

/// The name of the damage note in the data directory.
const NOTE: &str = "damage.txt";
/// A database file that changed this long after the note was written counts as replaced.
const REPLACED_SECS: i64 = 2;

/// Collects damage reports; clones share them. The default reporter is for a member that is never replaced, and leaves no note.
#[derive(Debug, Clone, Default)]
pub struct Reporter(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    /// Where the note goes, if the next start may replace the member.
    data_dir: Option<PathBuf>,
    directories: Directories,
    reported: SetOnce<String>,
}

impl Reporter {
    /// For a member that is replaced when its files are damaged.
    pub fn new(data_dir: &Path, directories: Directories) -> Self {
        let data_dir = Some(data_dir.to_path_buf());
        Reporter(Arc::new(Shared { data_dir, directories, reported: SetOnce::new() }))
    }

    /// Whether the next start may replace this member.
    pub fn is_enabled(&self) -> bool {
        self.0.data_dir.is_some()
    }

    /// Reports damage that no answer to a client depends on: the member keeps serving until it can be replaced. Only the
    /// first report counts.
    pub fn report(&self, damage: String) {
        if !self.0.reported.initialized() {
            tracing::error!(damage, "files of this member are damaged");
            let _ = self.0.reported.set(damage);
        }
    }

    pub fn first_report(&self) -> Option<&str> {
        self.0.reported.get().map(String::as_str)
    }

    /// Waits for a report.
    pub async fn reported(&self) -> &str {
        self.0.reported.wait().await
    }

    /// Leaves a note for the next start, durably. Returns true if the note was written.
    pub fn leave_note(&self, damage: &str) -> bool {
        let Some(data_dir) = &self.0.data_dir else { return false };
        let written = write_durably(
            &self.0.directories.through_handle(data_dir).join(NOTE),
            damage.as_bytes(),
        );
        if let Err(error) = &written {
            tracing::error!(%error, "cannot record the damage");
        }
        written.is_ok()
    }
}

/// The damage note of an earlier run.
#[derive(Debug, PartialEq, Eq)]
pub enum Note {
    /// Damage in the member's files, which may have been repaired since.
    Files(String),
    /// The data differed from that of a majority. A check of the files cannot detect this.
    OtherData(String),
}

/// The note's text if this member's data differ from a majority's.
pub const OTHER_DATA: &str = "the data of this member differ from those of the others";

/// Reads the note of an earlier run, even if the note itself is damaged.
pub fn read_note(layout: &Layout) -> Option<Note> {
    let path = layout.data_dir().join(NOTE);
    let text = String::from_utf8_lossy(&std::fs::read(&path).ok()?).into_owned();
    if !text.contains(OTHER_DATA) {
        return Some(Note::Files(text));
    }
    // Ignore the note if the database file was replaced since: its data will be compared again.
    let changed = |path: &Path| path.metadata().map_or(0, |found| found.ctime());
    let is_replaced = changed(&layout.backend_path()) > changed(&path) + REPLACED_SECS;
    (!is_replaced).then_some(Note::OtherData(text))
}

/// Removes the note, durably, once something else makes sure that the damaged files are not used.
///
/// # Errors
/// I/O.
pub fn remove_note(data_dir: &Path) -> Result<(), data_dir::Error> {
    let path = data_dir.join(NOTE);
    match std::fs::remove_file(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed.and_then(|()| RealFs.sync_dir(data_dir)),
    }
    .map_err(|source| data_dir::Error::Io { operation: "remove", path, source })
}

#[cfg(test)]
mod tests {
    use std::future::Future;
    use std::task::{Context, Poll, Waker};

    use super::*;

    fn poll_reported(reporter: &Reporter) -> Poll<String> {
        let reported = std::pin::pin!(reporter.reported());
        reported.poll(&mut Context::from_waker(Waker::noop())).map(str::to_owned)
    }

    #[test]
    fn the_first_report_counts_for_all_who_wait() {
        let reporter = Reporter::new(Path::new("unused"), Directories::default());
        assert_eq!(poll_reported(&reporter), Poll::Pending);
        reporter.clone().report("a page".to_owned());
        reporter.report("another page".to_owned());
        for _ in 0..2 {
            assert_eq!(poll_reported(&reporter), Poll::Ready("a page".to_owned()));
        }
    }

    #[test]
    fn a_member_that_is_not_replaced_leaves_no_note() {
        let reporter = Reporter::default();
        reporter.report("a page".to_owned());
        assert_eq!(reporter.first_report(), Some("a page"));
        assert!(!reporter.leave_note("a page"));
    }

    #[test]
    fn a_note_stays_until_it_is_removed() {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout::new(dir.path(), None);
        assert_eq!(read_note(&layout), None);
        let reporter = Reporter::new(dir.path(), Directories::default());
        assert!(reporter.leave_note("a page") && reporter.leave_note("another page"));
        for _ in 0..2 {
            assert_eq!(read_note(&layout), Some(Note::Files("another page".to_owned())));
        }
        remove_note(dir.path()).unwrap();
        assert_eq!(read_note(&layout), None);
        remove_note(dir.path()).unwrap();
    }

    #[test]
    fn the_note_of_an_older_release_is_found_even_if_it_is_damaged() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("damage.txt"), b"page 7\xff").unwrap();
        let note = read_note(&Layout::new(dir.path(), None));
        assert_eq!(note, Some(Note::Files("page 7\u{fffd}".to_owned())));
        std::fs::write(dir.path().join("damage.txt"), OTHER_DATA).unwrap();
        let note = read_note(&Layout::new(dir.path(), None));
        assert_eq!(note, Some(Note::OtherData(OTHER_DATA.to_owned())));
    }

    #[test]
    fn the_note_of_a_failure_with_other_data_is_recognized() {
        let dir = tempfile::tempdir().unwrap();
        let text = retcd_state_machine::backend::Failure::new(OTHER_DATA).to_string();
        assert!(Reporter::new(dir.path(), Directories::default()).leave_note(&text));
        assert_eq!(read_note(&Layout::new(dir.path(), None)), Some(Note::OtherData(text)));
    }

    #[test]
    fn without_space_for_a_note_there_is_none() {
        let dir = tempfile::tempdir().unwrap();
        assert!(
            !Reporter::new(&dir.path().join("missing"), Directories::default())
                .leave_note("a page")
        );
    }
}
