//! [`FileCheck`]: detects that a restart would not find the files that this member writes.
//!
//! Writes to a deleted file succeed, so nothing else would notice.

use std::io;
use std::path::Path;
use std::time::{Duration, Instant};

use retcd_state_machine::backend::Failure;
use retcd_storage::backend::LmdbBackend;
use retcd_storage::data_dir::Layout;
use retcd_storage::directories::FileId;
use retcd_storage::fs::RealFs;
use retcd_storage::wal::{self, SegmentName};

const INTERVAL: Duration = Duration::from_secs(1);

pub(crate) struct FileCheck {
    due: Instant,
    /// The newest segment of the log so far. The member removes it only after it has a newer one.
    segment: Option<(SegmentName, FileId)>,
}

impl FileCheck {
    pub(crate) fn new(layout: &Layout) -> Self {
        let dir = layout.wal_dir();
        let segment = wal::newest_segment(&RealFs, &dir).and_then(|name| identify(name, &dir));
        FileCheck { due: Instant::now() + INTERVAL, segment }
    }

    pub(crate) fn until_due(&self) -> Duration {
        self.due.saturating_duration_since(Instant::now())
    }

    /// Checks the database, the newest segment of the log and their directories, if that is due.
    pub(crate) fn run(&mut self, backend: &LmdbBackend, layout: &Layout) -> Result<(), Failure> {
        if Instant::now() < self.due {
            return Ok(());
        }
        self.due = Instant::now() + INTERVAL;
        self.check(backend, layout).map_err(|error| {
            Failure::new(format!(
                "{error}; stopping, because a restart would not find further writes"
            ))
        })
    }

    fn check(&mut self, backend: &LmdbBackend, layout: &Layout) -> io::Result<()> {
        let (directories, dir) = (backend.directories(), layout.wal_dir());
        directories.resolve(layout.data_dir())?;
        backend.check_path()?;
        let resolved = directories.resolve(&dir)?;
        let newest = match wal::list_segments(&RealFs, &resolved) {
            // Without a listing it is unknown whether a newer segment exists.
            Err(wal::Error::Io { .. }) => return Ok(()),
            listed => listed.ok().and_then(|mut segments| segments.pop()),
        };
        match (self.segment, newest) {
            (Some((known, id)), newest) if newest <= Some(known) => {
                directories.check_file(&known.path(&dir), id)
            }
            (_, newest) => {
                self.segment = newest.and_then(|name| identify(name, &resolved)).or(self.segment);
                Ok(())
            }
        }
    }
}

fn identify(name: SegmentName, dir: &Path) -> Option<(SegmentName, FileId)> {
    Some((name, FileId::of(&name.path(dir).metadata().ok()?)))
}
