//! [`Rekeying`]: retires former encryption keys, in steps between the other work of the storage thread.
//!
//! 1. The log starts a new segment by itself. Once a Raft snapshot lies in it, the older segments and snapshot files are removed.
//! 2. The database is rewritten in place, or defragmented if it has held unencrypted entries.
//! 3. [Leftovers](crate::leftovers) are removed.
//!
//! The log comes first: older releases refuse an encrypted database, and must not start on an encrypted log either.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use retcd_state_machine::backend::Failure;
use retcd_storage::backend::{LmdbBackend, Rekeyed};
use retcd_storage::data_dir::Layout;
use retcd_storage::encryption::KeyId;
use retcd_storage::fs::Fs;
use retcd_storage::snapshot::Snapshots;
use retcd_storage::wal::{FormerKeys, purge_former_keys};

use crate::encryption::Encryption;

/// The pause between two steps, which leaves most of the disk bandwidth to clients.
const STEP_PAUSE: Duration = Duration::from_millis(10);
/// The polling interval while waiting for entries, readers or free space.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The pause after a failed defragmentation or removal.
const FAILURE_PAUSE: Duration = Duration::from_secs(60);

/// The action that the key rotation needs from the storage thread.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Need {
    Nothing,
    /// A Raft snapshot at this index or later.
    Snapshot(u64),
    Defragmentation,
}

pub(crate) struct Rekeying {
    encryption: Arc<Encryption>,
    /// The value of [`Encryption::current`] when the log was last found to use no other key.
    log_key: Option<(KeyId, u64)>,
    is_done: bool,
    due: Instant,
    defragmentation_due: Instant,
}

impl Rekeying {
    pub(crate) fn new(encryption: Arc<Encryption>) -> Self {
        let (due, defragmentation_due) = (Instant::now(), Instant::now());
        Rekeying { encryption, log_key: None, is_done: false, due, defragmentation_due }
    }

    /// The time until the next step; `None` while there is nothing to do.
    pub(crate) fn until_due(&self) -> Option<Duration> {
        let has_work = !self.is_done && self.encryption.has_source();
        has_work.then(|| self.due.saturating_duration_since(Instant::now()))
    }

    /// Runs the next step, if it is due. Must not be called during a defragmentation.
    pub(crate) fn step(
        &mut self,
        backend: &LmdbBackend,
        snapshots: &Snapshots,
        fs: &dyn Fs,
        layout: &Layout,
    ) -> Result<Need, Failure> {
        if !self.encryption.has_source() || Instant::now() < self.due {
            return Ok(Need::Nothing);
        }
        let current = self.encryption.current();
        if self.log_key == Some(current) && backend.key_ids() == [current.0] {
            if !self.is_done {
                self.finish(current, layout);
            }
            return Ok(Need::Nothing);
        }
        (self.is_done, self.due) = (false, Instant::now() + POLL_INTERVAL);
        // A database received from another member may use a former key.
        self.encryption.add_former(backend.key_ids());
        if self.log_key != Some(current) {
            self.log_key = None;
            return Ok(self.purge_log(current, snapshots, fs, layout));
        }
        match backend.rekey_step() {
            Ok(Rekeyed::All | Rekeyed::Partly) => self.due = Instant::now() + STEP_PAUSE,
            Ok(Rekeyed::NeedsDefragmentation) if Instant::now() >= self.defragmentation_due => {
                self.defragmentation_due = Instant::now() + FAILURE_PAUSE;
                return Ok(Need::Defragmentation);
            }
            Err(error) if !error.is_shortage() => return Err(error.into()),
            Ok(Rekeyed::Pinned | Rekeyed::NeedsDefragmentation) | Err(_) => {}
        }
        Ok(Need::Nothing)
    }

    fn finish(&mut self, current: (KeyId, u64), layout: &Layout) {
        match self.encryption.remove_leftovers(layout) {
            Ok(true) => {
                self.is_done = true;
                self.encryption.note_completion(current);
            }
            Ok(false) => self.due = Instant::now() + POLL_INTERVAL,
            Err(_) => self.due = Instant::now() + FAILURE_PAUSE,
        }
    }

    /// Purges the segments that use former keys, as far as the log has released them. After a failure a later step retries.
    fn purge_log(
        &mut self,
        current: (KeyId, u64),
        snapshots: &Snapshots,
        fs: &dyn Fs,
        layout: &Layout,
    ) -> Need {
        let dispensable = self.encryption.purgeable_index.load(Ordering::Relaxed);
        let former = purge_former_keys(fs, &layout.wal_dir(), current.0, dispensable);
        if let Ok(FormerKeys::None(first_index)) = former {
            // Snapshots before the first segment are unusable, and were saved with former keys.
            if snapshots.purge_before(first_index).is_ok() {
                (self.log_key, self.due) = (Some(current), Instant::now());
            }
            return Need::Nothing;
        }
        self.encryption.needs_entries.store(true, Ordering::Relaxed);
        match former.inspect_err(|error| tracing::warn!(%error, "could not remove old files")) {
            Ok(FormerKeys::BeforeSnapshot(index)) => Need::Snapshot(index),
            _ => Need::Nothing,
        }
    }
}
