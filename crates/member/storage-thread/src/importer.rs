//! [`Importer`]: receives a database from another member: converts a bbolt file, loads a record stream, or checks an LMDB file.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use retcd_conversion::{BboltFile, SnapshotAndLog};
use retcd_http_server::memory_budget::{MemoryBudget, Use};
use retcd_peer::wire::own::Row;
use retcd_peer::{BoxFuture, Download, IncomingSnapshot, SnapshotReceiver, chunks};
use retcd_storage::backend::stream::is_stream;
use retcd_storage::backend::{LmdbBackend, Options};
use retcd_storage::data_dir::Layout;
use retcd_storage::encryption::{KeyId, Keys, ScratchFile};
use retcd_storage::progress_log::ProgressLog;
use retcd_telemetry::metrics::Metrics;

use crate::error::Error;
use crate::received::{Received, Temporary};

/// Memory that an import takes: a batch of entries, and the pages that it changes.
const IMPORT_BYTES: usize = 24 << 20;
/// Memory that the download of a database file takes.
const DOWNLOAD_BYTES: usize = 4 << 20;
/// Delays a refusal for lack of space, because the sender retries at once and reads its whole database again.
const REFUSAL_PAUSE: Duration = Duration::from_secs(10);

/// Receives databases, and opens them when Raft has accepted their snapshot. Clones share the directory.
#[derive(Clone)]
pub struct Importer {
    received: Arc<Received>,
    metrics: Arc<Metrics>,
    memory: Arc<MemoryBudget>,
    /// Allows only one download at a time.
    download: Arc<tokio::sync::Mutex<()>>,
    pub holds_keys: bool,
}

impl Importer {
    pub fn new(
        layout: &Layout,
        options: Options,
        metrics: Arc<Metrics>,
        memory: Arc<MemoryBudget>,
    ) -> Self {
        let received = Arc::new(Received::new(layout, options));
        Importer { received, metrics, memory, download: Arc::default(), holds_keys: true }
    }

    /// The importer of an arbiter, which takes only [rows](Self::save_rows).
    #[must_use]
    pub fn without_keys(self) -> Self {
        Importer { holds_keys: false, ..self }
    }

    /// Saves `rows` durably as the database for the snapshot at `index`.
    ///
    /// # Errors
    /// A full disk; I/O.
    pub async fn save_rows(self, rows: Vec<Row>, index: u64) -> io::Result<()> {
        paused(tokio::task::spawn_blocking(move || self.received.load(&rows, index)).await?).await
    }

    /// The encryption key that a database file must use for this member to accept it without conversion.
    pub fn key_id(&self) -> KeyId {
        self.received.options.keys.current()
    }

    /// Starts or resumes the download of the file with this id and length, for the snapshot at `index`.
    ///
    /// # Errors
    /// A full disk; I/O.
    pub async fn download(self, id: u64, bytes: u64, index: u64) -> io::Result<Download> {
        let guard = self.download.clone().lock_owned().await;
        let received = self.received.clone();
        let open = move || Ok((received.part(id, bytes)?, guard));
        let (part, guard) = paused(tokio::task::spawn_blocking(open).await?).await?;
        let (offset, started) = (part.len, Instant::now());
        let (sender, chunks) = chunks();
        let work = tokio::task::spawn_blocking(move || {
            let _held = (guard, self.memory.take(Use::Snapshots, DOWNLOAD_BYTES));
            let sync_took = part.complete(chunks, &self.received.converted_path(index))?;
            self.note_saved(started, sync_took);
            Ok(())
        });
        Ok(Download { offset, sender, saved: Box::pin(async move { paused(work.await?).await }) })
    }

    /// Replaces the member's database by the one that was received for the snapshot at `index`, durably, and opens it.
    /// Older received ones are removed. Open reads of the replaced database stay valid.
    ///
    /// # Errors
    /// I/O; or the received database is missing or damaged, in which case the member's database is unchanged.
    pub(crate) fn take(&self, index: u64) -> Result<LmdbBackend, Error> {
        let backend = self.received.take(index)?;
        self.purge(index);
        Ok(backend)
    }

    /// Removes received databases of snapshots up to `index`, which are not needed any more. A failure is only logged.
    pub(crate) fn purge(&self, index: u64) {
        if let Err(error) =
            self.received.purge(index).and_then(|()| self.received.remove_parts(false))
        {
            tracing::warn!(%error, "could not remove received databases");
        }
    }

    /// The work of [`receive`](SnapshotReceiver::receive). Blocks until the database is durable.
    pub(crate) fn receive_blocking(&self, snapshot: IncomingSnapshot) -> Result<(), Error> {
        let started = Instant::now();
        let _memory = self.memory.take(Use::Snapshots, IMPORT_BYTES);
        let IncomingSnapshot { message, bytes, mut chunks } = snapshot;
        let (snapshot, bytes) = (message.snapshot.unwrap_or_default(), bytes.unwrap_or_default());
        let index = snapshot.metadata.as_ref().map_or(0, |metadata| metadata.index);
        if index == 0 {
            return Err(Error::NoIndex);
        }
        self.received.remove_parts(true)?;
        self.received.check_free_space(bytes)?;
        let pieces =
            std::iter::from_fn(|| chunks.blocking_next().map_err(Error::Interrupted).transpose());
        let mut progress = ProgressLog::new("receiving the database", bytes);
        let pieces =
            pieces.inspect(|piece| progress.add(piece.as_ref().map_or(0, Bytes::len) as u64));
        let mut pieces =
            pieces.filter(|piece| !piece.as_ref().is_ok_and(Bytes::is_empty)).peekable();
        let sync_took = if matches!(pieces.peek(), Some(Ok(first)) if is_stream(first)) {
            self.received.load_records(pieces, index)?
        } else {
            // Space for the received file and for its converted copy.
            self.received.check_free_space(bytes.saturating_mul(2))?;
            // Never synced, and removed when this returns: only the converted database is kept.
            let temporary = self.received.temporary("snap.db");
            let file = save(&temporary, pieces, &self.received.options.keys)?;
            self.received
                .convert(&BboltFile::of(file)?, &SnapshotAndLog { snapshot, entries: &[] })?
        };
        self.note_saved(started, sync_took);
        Ok(())
    }

    fn note_saved(&self, started: Instant, sync_took: Duration) {
        self.metrics.snap_db_fsync_duration_seconds.observe_duration(sync_took);
        self.metrics.snap_db_save_total_duration_seconds.observe_duration(started.elapsed());
    }
}

impl SnapshotReceiver for Importer {
    fn receive(&self, snapshot: IncomingSnapshot) -> BoxFuture<io::Result<()>> {
        let importer = self.clone();
        Box::pin(async move {
            if !importer.holds_keys {
                tokio::time::sleep(REFUSAL_PAUSE).await;
                return Err(io::Error::other(
                    "the leader sends an arbiter all keys: it is etcd or an older release, which knows no arbiters",
                ));
            }
            let work = tokio::task::spawn_blocking(move || importer.receive_blocking(snapshot));
            paused(work.await?).await
        })
    }
}

/// The result, after a [`REFUSAL_PAUSE`] if the disk was full.
async fn paused<T>(result: Result<T, Error>) -> io::Result<T> {
    if result.as_ref().is_err_and(Error::is_shortage) {
        tokio::time::sleep(REFUSAL_PAUSE).await;
    }
    result.map_err(io::Error::from)
}

fn save(
    temporary: &Temporary,
    pieces: impl Iterator<Item = Result<Bytes, Error>>,
    keys: &Keys,
) -> Result<ScratchFile, Error> {
    let mut file = ScratchFile::new(temporary.create()?, keys);
    for piece in pieces {
        file.append(&piece?).map_err(Error::io("write", temporary.path()))?;
    }
    Ok(file)
}
