//! [`StorageLoop`]: the storage thread's loop of flushes, compaction, cache eviction, Raft snapshots and requests.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::RecvTimeoutError;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use retcd_api::{raftpb, walpb};
use retcd_config::host::mapped_bytes;
use retcd_config::logging;
use retcd_http_server::memory_budget::Use;
use retcd_replica::{
    Compaction, DatabaseEnvironment, DatabaseWriter, FLUSH_BYTES_MAX, SnapshotSaved,
};
use retcd_state_machine::Reader;
use retcd_state_machine::backend::{Backend, Batch, Failure};
use retcd_storage::backend::LmdbBackend;
use retcd_storage::data_dir::DataDir;
use retcd_storage::fs::{Fs, RealFs};
use retcd_storage::progress_log::ProgressLog;
use retcd_storage::snapshot::{SaveTimes, Snapshots};
use retcd_storage::wal;
use retcd_telemetry::metrics::Metrics;

use crate::defragment::Defragmentation;
use crate::encryption::Encryption;
use crate::error::Error;
use crate::exporter::snapshot_of;
use crate::file_check::FileCheck;
use crate::handle::{Install, LastCommit, Request, Shared, StorageRequests};
use crate::importer::Importer;
use crate::log_retention::{purge_unneeded, segments_kept};
use crate::rekeying::{Need, Rekeying};
use crate::slow_readers::SlowReaders;
use crate::throttle;

/// How old the known size of the database may be when a caller asks for it.
const SIZE_AGE_MAX: Duration = Duration::from_millis(100);
/// How often the mapped pages that reads and compactions have made resident are released.
const TRIM_INTERVAL: Duration = Duration::from_secs(5);
/// How often files that are no longer needed are removed.
const PURGE_INTERVAL: Duration = Duration::from_secs(30);
/// The purge interval while the disk is too full for the log's next segment.
const SHORTAGE_PURGE_INTERVAL: Duration = Duration::from_secs(5);
/// The purge interval of a log with a size limit.
const EAGER_PURGE_INTERVAL: Duration = Duration::from_millis(50);
/// The uptime after which an older release's database is upgraded to the newest format. That release cannot read the new format,
/// so a downgrade is possible only until then.
const UPGRADE_DELAY: Duration = Duration::from_hours(24);
/// The retry pause of a compaction or a Raft snapshot on a full disk.
const SHORTAGE_PAUSE: Duration = Duration::from_secs(5);
/// Pause between two slices that fill the value cache after a start, so that clients keep most of the CPU.
const WARMING_PAUSE: Duration = Duration::from_millis(10);
/// How often a flush checks whether a slow log has made the applied entries durable.
const LOG_POLL: Duration = Duration::from_millis(2);
/// Keys that one slice of filling or evicting the value cache looks at.
const CACHE_SLICE_KEYS: usize = 4096;
/// Values that are loaded between two checks of the mapped memory. The kernel maps up to 2 MiB
/// around each of them.
const WARMING_STEP_KEYS: usize = 32;
/// The growth of the mapped memory at which warming and compaction release it early.
const MAPPED_BYTES_MAX: u64 = 32 << 20;

/// The storage thread's part of the configuration.
#[derive(Debug, Clone)]
pub struct Settings {
    /// The time between periodic flushes.
    pub flush_interval: Duration,
    /// Records that one compaction slice looks at.
    pub compaction_records: usize,
    /// Pause between compaction slices.
    pub compaction_pause: Duration,
    /// Applied entries between Raft snapshots.
    pub snapshot_entries: u64,
    /// How many log segments and snapshot files to keep; 0 keeps all.
    pub wal_files_max: usize,
    pub snapshots_max: usize,
    /// The size limit of an arbiter's log. Old segments are purged as soon as a new segment begins.
    pub log_bytes: Option<u64>,
}

/// The arguments of [`StorageLoop::new`].
pub struct Inputs {
    pub member_id: u64,
    pub reader: Reader,
    pub metrics: Arc<Metrics>,
    pub backend: Arc<LmdbBackend>,
    pub snapshots: Snapshots,
    /// Index of the last Raft snapshot.
    pub snapshot_index: u64,
    /// The bytes of the log entries after that snapshot.
    pub log_bytes: u64,
    pub settings: Settings,
    pub importer: Importer,
    pub data_dir: DataDir,
    pub encryption: Arc<Encryption>,
}

/// The state of the storage thread.
pub struct StorageLoop {
    writer: DatabaseWriter,
    database: Database,
    reader: Reader,
    snapshots: Snapshots,
    requests: StorageRequests,
    settings: Settings,
    started: Instant,
    last_flush: Instant,
    /// The earliest retry of a Raft snapshot that failed on a full disk.
    snapshot_due: Instant,
    defragmentation: Option<Defragmentation>,
    rekeying: Rekeying,
    is_warming: bool,
    trimmed: Instant,
    /// The resident bytes of this process's mapped files after the last trim.
    mapped_bytes: u64,
    compaction_due: Instant,
    /// When the running compaction began, and how many keys it has dropped.
    compacting: Option<(Instant, u64)>,
    /// Compactions may have skipped records that their hashes still need.
    is_hashing: bool,
    /// The phase of the running compaction, the work that it has left, and its log.
    compaction_log: Option<(&'static str, u64, ProgressLog)>,
    purged: Option<Instant>,
    /// The newest log segment at the last purge.
    segment: Option<wal::SegmentName>,
    slow_readers: SlowReaders,
    importer: Importer,
    data_dir: DataDir,
    /// Confined to the directories that the member has opened.
    fs: Arc<dyn Fs>,
    file_check: FileCheck,
}

impl StorageLoop {
    /// `requests` come from the handles of the same [`channel`](super::channel). `note_snapshot` has the commit loop
    /// write the record of a saved snapshot to the log.
    pub fn new(
        inputs: Inputs,
        requests: StorageRequests,
        note_snapshot: impl Fn(walpb::Snapshot) + Send + 'static,
    ) -> Self {
        let Inputs { reader, backend, snapshots, snapshot_index, log_bytes, settings, .. } = inputs;
        let writer =
            DatabaseWriter::new(reader.clone(), snapshots.clone(), snapshot_index, log_bytes);
        let fs = backend.directories().confine(Arc::new(RealFs));
        let database = Database {
            member_id: inputs.member_id,
            snapshot_entries: settings.snapshot_entries,
            note_snapshot: Box::new(note_snapshot),
            shared: requests.shared.clone(),
            backend,
            metrics: inputs.metrics,
        };
        StorageLoop {
            writer,
            database,
            reader,
            snapshots,
            requests,
            settings,
            started: Instant::now(),
            last_flush: Instant::now(),
            snapshot_due: Instant::now(),
            defragmentation: None,
            rekeying: Rekeying::new(inputs.encryption),
            is_warming: true,
            trimmed: Instant::now(),
            mapped_bytes: 0,
            compaction_due: Instant::now(),
            compacting: None,
            is_hashing: false,
            compaction_log: None,
            purged: None,
            segment: None,
            slow_readers: SlowReaders::default(),
            fs,
            file_check: FileCheck::new(inputs.data_dir.layout()),
            importer: inputs.importer,
            data_dir: inputs.data_dir,
        }
    }

    /// Runs until it is stopped.
    ///
    /// # Errors
    /// A failure of the disk or damaged data: the member must end.
    pub fn run(mut self) -> Result<(), Failure> {
        self.requests.compacted.send_replace(self.reader.finished_compaction_revision());
        self.report_free_space();
        self.schedule_snapshot();
        loop {
            let request = self.requests.requests.recv_timeout(self.until_next_task());
            if self.requests.shared.is_abandoned() {
                return Ok(());
            }
            match request {
                Ok(Request::Flush) | Err(RecvTimeoutError::Timeout) => {}
                Ok(Request::FlushForHash(reply)) => {
                    let is_written = self.flush()?;
                    let _ = reply.send(Ok((self.reader.clone(), is_written)));
                }
                Ok(Request::Defragment(reply)) => {
                    let running = match self.defragmentation.take() {
                        Some(running) => running,
                        None => Defragmentation::start(&self.database.backend)?,
                    };
                    self.defragmentation.insert(running).add(reply);
                }
                Ok(Request::Pin(reply)) => {
                    // If the disk is full, the pinned state lacks the newest changes.
                    self.flush()?;
                    let _ = reply.send(Ok(self.database.backend.pin().map_err(Failure::from)));
                }
                Ok(Request::PinFile(reply)) => {
                    self.flush()?;
                    let _ = reply.send(Ok(self.database.backend.pin_file().map_err(Failure::from)));
                }
                Ok(Request::Measure(reply)) => {
                    if self.last_flush.elapsed() >= SIZE_AGE_MAX {
                        self.flush()?;
                    }
                    let _ = reply.send(Ok(()));
                }
                Ok(Request::Install(request)) => {
                    if !self.install(&request) {
                        return Ok(());
                    }
                }
                // No Raft snapshot here: the commit loop has ended and cannot write its record to the log, and a
                // snapshot without a record makes the next start read the whole log.
                Ok(Request::Stop) | Err(RecvTimeoutError::Disconnected) => {
                    self.database.backend.stop_defragment();
                    // Changes that cannot be flushed are still in the log.
                    return self.flush().map(drop);
                }
            }
            self.run_due_tasks()?;
        }
    }

    /// How long to wait for a request before the next task is due.
    fn until_next_task(&self) -> Duration {
        let flush = self.settings.flush_interval.saturating_sub(self.last_flush.elapsed());
        if let Some(running) = &self.defragmentation {
            return flush.min(running.due.saturating_duration_since(Instant::now()));
        }
        let flush = self.rekeying.until_due().map_or(flush, |due| due.min(flush));
        let flush = flush.min(self.file_check.until_due());
        if self.is_warming {
            return flush.min(WARMING_PAUSE);
        }
        if self.settings.log_bytes.is_some() {
            flush.min(EAGER_PURGE_INTERVAL)
        } else if self.has_compaction() || self.is_hashing {
            flush.min(self.compaction_due.saturating_duration_since(Instant::now()))
        } else {
            flush
        }
    }

    fn has_compaction(&self) -> bool {
        self.reader.compacted_revision() > self.reader.finished_compaction_revision()
    }

    fn run_due_tasks(&mut self) -> Result<(), Failure> {
        self.file_check.run(&self.database.backend, self.data_dir.layout())?;
        let is_requested = self.requests.shared.is_flush_requested.swap(false, Ordering::AcqRel);
        if is_requested || self.last_flush.elapsed() >= self.settings.flush_interval {
            self.flush()?;
            self.reader.cache_offered();
            while self.reader.evict(CACHE_SLICE_KEYS) {}
            let is_due = self.writer.is_snapshot_due(self.settings.snapshot_entries);
            if is_due && Instant::now() >= self.snapshot_due {
                self.snapshot()?;
            }
            self.schedule_snapshot();
        }
        if self.has_compaction() && Instant::now() >= self.compaction_due {
            let is_full = self.compact()? == Compaction::DiskFull;
            self.trim_if_grown();
            let pause = if is_full { SHORTAGE_PAUSE } else { self.settings.compaction_pause };
            self.compaction_due = Instant::now() + pause;
        } else if self.is_hashing && Instant::now() >= self.compaction_due {
            self.is_hashing = self.reader.compaction_hash_step(self.settings.compaction_records)?;
            if self.is_hashing {
                self.compaction_due = Instant::now() + self.settings.compaction_pause;
            }
        }
        if self.started.elapsed() >= UPGRADE_DELAY
            && self.defragmentation.is_none()
            && self.database.backend.is_outdated()
        {
            self.started = Instant::now();
            tracing::info!("upgrading the database to the current format in the background");
            self.defragmentation = Some(Defragmentation::start(&self.database.backend)?);
        }
        self.rekey()?;
        self.defragment_step()?;
        self.purge()?;
        if self.trimmed.elapsed() >= TRIM_INTERVAL {
            self.trim();
        }
        if self.is_warming {
            self.warm()?;
        }
        Ok(())
    }

    /// Loads a slice of values into the cache.
    fn warm(&mut self) -> Result<(), Failure> {
        for _ in 0..CACHE_SLICE_KEYS / WARMING_STEP_KEYS {
            self.is_warming = self.reader.warm(WARMING_STEP_KEYS)?;
            if !self.is_warming {
                self.trim();
                break;
            }
            self.trim_if_grown();
        }
        Ok(())
    }

    /// Tells the commit loop at which index the next Raft snapshot is due. An overdue snapshot is retried at the periodic flushes.
    fn schedule_snapshot(&self) {
        let due = self.writer.snapshot_index() + self.settings.snapshot_entries + 1;
        let is_ahead = due > self.reader.applied_index();
        self.requests
            .shared
            .snapshot_due
            .store(if is_ahead { due } else { u64::MAX }, Ordering::Relaxed);
    }

    /// Writes everything that was applied until now. Returns false when the file cannot grow.
    fn flush(&mut self) -> Result<bool, Failure> {
        self.last_flush = Instant::now();
        let target = self.reader.applied_index();
        self.writer.limit_batches(self.requests.shared.memory.limit() / 8);
        while self.reader.flushed_index() < target && self.is_compaction_urgent() {
            if matches!(self.compact()?, Compaction::Held | Compaction::DiskFull) {
                break;
            }
        }
        let is_written = self.writer.flush_to(target, &mut self.database)?;
        self.requests.shared.memory.set(Use::Unwritten, self.reader.unwritten_bytes());
        self.report_free_space();
        Ok(is_written)
    }

    /// Whether a backlog of changes could take the file to its quota, unless compactions free their
    /// pages first. A follower that catches up applies hours of writes and compactions in seconds.
    fn is_compaction_urgent(&self) -> bool {
        let pending_bytes = self.reader.pending_bytes();
        let margin = self.reader.size().total_bytes / 2;
        self.has_compaction()
            && pending_bytes > FLUSH_BYTES_MAX.min(self.requests.shared.memory.limit() / 8)
            && !self.reader.fits_quota(2 * pending_bytes as u64 + margin)
            && !self.requests.shared.is_abandoned()
    }

    /// Reports a shortage of space, so that writes are refused before the reserve is used up.
    fn report_free_space(&self) {
        let is_short = self.writer.is_delayed() || !self.database.backend.has_free_space();
        // A failed member also delays its last batch, whatever space is free.
        if self.requests.shared.is_abandoned()
            || !self.requests.shared.disk_space.set_database_short(is_short)
        {
            return;
        }
        if is_short {
            tracing::warn!(
                path = %self.database.backend.path().display(),
                "no free space for the database file to grow, refusing writes that need more"
            );
        } else {
            tracing::info!("the database file can grow again");
        }
    }

    /// Releases the memory of pages that were read. The system's page cache has them anyway.
    fn trim(&mut self) {
        self.trimmed = Instant::now();
        if let Err(error) = self.database.backend.trim_resident() {
            tracing::debug!(%error, "pages of the database stay in memory");
        }
        self.mapped_bytes = mapped_bytes();
    }

    fn trim_if_grown(&mut self) {
        if mapped_bytes() > self.mapped_bytes + MAPPED_BYTES_MAX {
            self.trim();
        }
    }

    /// Drops a slice of compacted records.
    fn compact(&mut self) -> Result<Compaction, Failure> {
        self.is_hashing = true;
        let (began, _) = *self.compacting.get_or_insert_with(|| (Instant::now(), 0));
        let started = Instant::now();
        let step = self.writer.compact(self.settings.compaction_records, &mut self.database)?;
        self.requests.shared.memory.set(Use::Unwritten, self.reader.unwritten_bytes());
        if step != Compaction::Held {
            self.slow_readers = SlowReaders::default();
        }
        match step {
            Compaction::Idle | Compaction::Flushed => {}
            Compaction::Held => {
                let needs_space = self.requests.shared.disk_space.is_database_short()
                    || !self.reader.fits_quota(self.reader.size().total_bytes / 4);
                let progress_bytes = self.reader.held_progress_bytes();
                if self.slow_readers.are_overdue(progress_bytes, needs_space, started) {
                    tracing::warn!(
                        waited = %logging::took(began.elapsed()),
                        "compaction continues without waiting for hashes and for clients that are still reading large responses"
                    );
                    self.reader.break_holds();
                }
            }
            Compaction::DiskFull => {
                self.report_free_space();
                return Ok(step);
            }
            Compaction::Dropped(count) => {
                if let Some((_, dropped)) = &mut self.compacting {
                    *dropped += count as u64;
                }
                self.log_compaction_progress();
                let pause_ms = started.elapsed().as_secs_f64() * 1000.0;
                let metrics = &self.database.metrics;
                metrics.mvcc_db_compaction_keys_total.add(count as u64);
                metrics.mvcc_db_compaction_pause_duration_milliseconds.observe(pause_ms);
            }
        }
        let finished = self.reader.finished_compaction_revision();
        let has_advanced = self
            .requests
            .compacted
            .send_if_modified(|last| std::mem::replace(last, finished) != finished);
        if has_advanced {
            let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
            self.database.metrics.mvcc_db_compaction_last.set_count(now.as_secs());
            let (_, dropped) = self.compacting.take().unwrap_or((began, 0));
            let total_ms = began.elapsed().as_secs_f64() * 1000.0;
            self.database.metrics.mvcc_db_compaction_total_duration_milliseconds.observe(total_ms);
            let size = self.database.backend.size()?;
            tracing::info!(
                compact_revision = finished,
                took = %logging::took(began.elapsed()),
                number_of_keys_compacted = dropped,
                current_db_size_bytes = size.total_bytes,
                current_db_size = logging::size(size.total_bytes),
                current_db_size_in_use_bytes = size.in_use_bytes,
                current_db_size_in_use = logging::size(size.in_use_bytes),
                "finished scheduled compaction"
            );
        }
        Ok(step)
    }

    fn log_compaction_progress(&mut self) {
        let before = self.compaction_log.take();
        self.compaction_log =
            self.reader.compaction_work_left().map(|(phase, left)| match before {
                Some((known, before, mut log)) if known == phase && before >= left => {
                    log.add(before - left);
                    (phase, left, log)
                }
                _ => (phase, left, ProgressLog::new(phase, left)),
            });
    }

    /// Replaces the database by a received one. Returns false on a failure, which the commit loop reports and which stops the member.
    fn install(&mut self, request: &Install) -> bool {
        self.database.metrics.server_snapshot_apply_in_progress_total.set_bool(true);
        // What was applied to the old state and is not flushed yet is dropped with it.
        self.writer.forget();
        let taken = match self.take_received(request.index) {
            Ok(backend) => Arc::new(backend),
            Err(error) => {
                let _ = request.taken.send(Err(error.into()));
                return false;
            }
        };
        if request.taken.send(Ok(taken.clone())).is_err() || request.installed.recv().is_err() {
            return false;
        }
        self.database.backend.stop_defragment();
        self.database.backend = taken;
        self.writer.installed(request.index);
        self.is_warming = true;
        self.compaction_due = Instant::now();
        self.requests.compacted.send_replace(self.reader.finished_compaction_revision());
        self.database.metrics.server_snapshot_apply_in_progress_total.set_bool(false);
        true
    }

    /// Opens a received database. Retries on a shortage of file descriptors or disk space, which may be temporary.
    fn take_received(&self, index: u64) -> Result<LmdbBackend, Error> {
        const PAUSE: Duration = Duration::from_millis(100);
        const TRIES: usize = 100;
        for _ in 1..TRIES {
            match self.importer.take(index) {
                Err(error) if error.is_shortage() => std::thread::sleep(PAUSE),
                result => return result,
            }
        }
        self.importer.take(index)
    }

    /// Saves a Raft snapshot, so that old segments of the log can be removed.
    fn snapshot(&mut self) -> Result<(), Failure> {
        if self.writer.snapshot(&mut self.database)? == SnapshotSaved::DiskFull {
            self.snapshot_due = Instant::now() + SHORTAGE_PAUSE;
        }
        Ok(())
    }

    /// Removes old received databases, snapshot files and log segments, now and then. A failure is only logged.
    ///
    /// While the disk is too full for the log's next segment, all unneeded files are removed, and a snapshot is saved to
    /// release more.
    fn purge(&mut self) -> Result<(), Failure> {
        let is_short = self.requests.shared.disk_space.is_log_short();
        let interval = match (is_short, self.settings.log_bytes.is_some()) {
            (true, _) => SHORTAGE_PURGE_INTERVAL,
            (false, true) => EAGER_PURGE_INTERVAL,
            (false, false) if retcd_failpoints::has_small_log() => EAGER_PURGE_INTERVAL,
            (false, false) => PURGE_INTERVAL,
        };
        if self.purged.is_some_and(|purged| purged.elapsed() < interval) {
            return Ok(());
        }
        self.purged = Some(Instant::now());
        // 0 keeps all.
        let limit = |files_max: usize| if is_short { files_max.min(1) } else { files_max };
        self.importer.purge(self.writer.snapshot_index());
        let purged = self
            .snapshots
            .purge(limit(self.settings.snapshots_max))
            .map_err(|error| error.to_string())
            .and_then(|_| {
                let dir = self.data_dir.layout().wal_dir();
                let files_max = match self.settings.log_bytes {
                    Some(bytes) => segments_kept(&dir, bytes),
                    None => self.settings.wal_files_max,
                };
                purge_unneeded(
                    &*self.fs,
                    &dir,
                    limit(files_max),
                    is_short,
                    &self.requests.shared.needed_log,
                )
                .map_err(|error| error.to_string())
            });
        if let Err(error) = purged {
            tracing::warn!(error, "could not remove old files");
        }
        let has_new_segment = self.settings.log_bytes.is_some() && {
            let newest = wal::newest_segment(&*self.fs, &self.data_dir.layout().wal_dir());
            std::mem::replace(&mut self.segment, newest) != newest
        };
        if has_new_segment {
            self.flush()?;
        }
        if (is_short || has_new_segment) && Instant::now() >= self.snapshot_due {
            self.snapshot()?;
        }
        Ok(())
    }

    fn rekey(&mut self) -> Result<(), Failure> {
        if self.defragmentation.is_some() {
            return Ok(());
        }
        match self.rekeying.step(
            &self.database.backend,
            &self.snapshots,
            &*self.fs,
            self.data_dir.layout(),
        )? {
            Need::Snapshot(index)
                if self.writer.snapshot_index() < index && self.reader.applied_index() >= index =>
            {
                self.flush()?;
                self.snapshot()?;
            }
            Need::Defragmentation => {
                self.defragmentation = Some(Defragmentation::start(&self.database.backend)?);
            }
            Need::Snapshot(_) | Need::Nothing => {}
        }
        Ok(())
    }

    fn defragment_step(&mut self) -> Result<(), Failure> {
        let began = Instant::now();
        let Some(running) = self.defragmentation.as_mut().filter(|it| it.due <= began) else {
            return Ok(());
        };
        let error = match self.database.backend.defragment_step() {
            Ok(None) => {
                let since_apply = self.requests.shared.last_apply.lock().elapsed();
                running.due = Instant::now() + throttle::pause_after(began.elapsed(), since_apply);
                return Ok(());
            }
            Ok(Some(_)) => None,
            Err(error) => Some(error),
        };
        self.reader.refresh_size()?;
        let running = self.defragmentation.take();
        running.map_or(Ok(()), |running| running.end(error.as_ref(), &self.database.backend))
    }
}

/// The member's database file.
struct Database {
    member_id: u64,
    /// Applied entries between Raft snapshots.
    snapshot_entries: u64,
    /// Has the commit loop write the record of a saved snapshot to the log.
    note_snapshot: Box<dyn Fn(walpb::Snapshot) + Send>,
    shared: Arc<Shared>,
    backend: Arc<LmdbBackend>,
    metrics: Arc<Metrics>,
}

impl DatabaseEnvironment for Database {
    /// Blocks until a slow log has caught up. Returns false if its disk is full or the member has failed.
    fn is_logged(&mut self, index: u64) -> bool {
        *self.shared.last_commit.lock() = LastCommit::AwaitsLog(Instant::now());
        while self.shared.logged_index.load(Ordering::Acquire) < index {
            if self.shared.disk_space.is_log_full() || self.shared.is_abandoned() {
                *self.shared.last_commit.lock() = LastCommit::Ended(Instant::now());
                return false;
            }
            std::thread::sleep(LOG_POLL);
        }
        !self.shared.is_abandoned()
    }

    fn commit(&mut self, batch: &Batch) -> Result<bool, Failure> {
        let started = Instant::now();
        *self.shared.last_commit.lock() = LastCommit::Began(started);
        let written = self.backend.write(batch);
        *self.shared.last_commit.lock() = LastCommit::Ended(Instant::now());
        match written {
            Ok(()) => {
                let took = started.elapsed();
                self.metrics.disk_backend_commit_duration_seconds.observe_duration(took);
                Ok(true)
            }
            Err(error) if error.is_shortage() => {
                tracing::debug!(%error, "a batch waits for free space in the database file");
                Ok(false)
            }
            Err(error) => Err(error.into()),
        }
    }

    fn durable_snapshot(&mut self) -> Result<Option<raftpb::Snapshot>, Failure> {
        let pinned = match self.backend.pin() {
            Err(error) if error.is_shortage() => return Ok(None),
            pinned => pinned?,
        };
        snapshot_of(&pinned)
    }

    fn saves_snapshot(&mut self, index: u64, last_index: u64) {
        tracing::info!(
            local_member_id = %format!("{:x}", self.member_id),
            local_member_applied_index = index,
            local_member_snapshot_index = last_index,
            local_member_snapshot_count = self.snapshot_entries,
            snapshot_forced = false,
            "triggering snapshot"
        );
    }

    fn note_snapshot(&mut self, record: walpb::Snapshot, times: SaveTimes) {
        let walpb::Snapshot { index, term, .. } = record;
        tracing::info!(snapshot_index = index, snapshot_term = term, "saved snapshot");
        self.metrics.snapshot_saved(times.encode, times.sync, times.total);
        (self.note_snapshot)(record);
    }
}
