//! [`Exporter`]: sends the database to other members, to clients and to the backup.

use std::io::{self, Write};
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use retcd_api::error::{Code, RpcError};
use retcd_api::raftpb::{Message, Snapshot, SnapshotMetadata};
use retcd_bbolt::{Layout, PageSize, Writer};
use retcd_conversion::{Membership, Recipient, durable_state, write_records};
use retcd_http_server::memory_budget::{Reservation, Use};
use retcd_peer::{
    BoxFuture, ChunkSender, Chunks, Encoding, OutgoingSnapshot, SnapshotSource, chunks,
};
use retcd_replica::with_snapshot;
use retcd_state_machine::DurableState;
use retcd_state_machine::backend::Failure;
use retcd_state_machine::schema::meta;
use retcd_state_machine::state_hash::StateHash;
use retcd_storage::backend::Pinned;
use retcd_storage::progress_log::ProgressLog;
use retcd_telemetry::metrics::Metrics;
use tokio::sync::{OwnedSemaphorePermit, oneshot};

use crate::damage;
use crate::error::Error;
use crate::handle::StorageHandle;
use crate::throttle::Throttle;

/// The maximum size of a piece of the file. A few pieces are queued for the connection.
const PIECE_BYTES_MAX: usize = 128 << 10;

/// Memory that an export takes: pieces in the queue, and pages that are being built.
const EXPORT_BYTES: usize = 2 << 20;

/// Opens exports. Clones share the limits.
#[derive(Clone)]
pub struct Exporter {
    storage: StorageHandle,
    metrics: Arc<Metrics>,
    damage: damage::Reporter,
}

/// The recipient of an export, which determines its format.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Destination {
    Member(Encoding),
    /// Gets a bbolt file.
    Client,
    /// Gets a record stream, whose length is not measured.
    Backup {
        expected_bytes: u64,
    },
}

/// A database that is being sent.
pub struct Export {
    /// The applied index, term and Raft configuration of the exported state.
    pub state: DurableState,
    /// The membership, encoded as the data of a Raft snapshot.
    pub membership: Vec<u8>,
    /// For example `3.7.0`; empty for a database older than 3.6.
    pub storage_version: String,
    /// The length of the file.
    pub bytes: u64,
    /// The file, in pieces of up to 128 KiB.
    pub chunks: Chunks,
}

impl Exporter {
    pub fn new(storage: StorageHandle, metrics: Arc<Metrics>, damage: damage::Reporter) -> Self {
        Exporter { storage, metrics, damage }
    }

    /// Exports the current state for a member. Waits while there are too many exports to members.
    ///
    /// # Errors
    /// A failure of the disk; nothing to send yet; the member stops.
    pub(crate) async fn for_member(&self, encoding: Encoding) -> Result<Export, RpcError> {
        let permits = self.storage.member_exports.clone();
        let permit = permits.acquire_owned().await.map_err(|_| RpcError::Stopped)?;
        let memory = self.storage.memory().take(Use::Snapshots, EXPORT_BYTES);
        self.export(permit, memory, Destination::Member(encoding)).await
    }

    /// Exports the current state for a client or the backup.
    ///
    /// A client that reads slowly keeps the pages of its state in use for as long as it takes: see [`Pinned`].
    ///
    /// # Errors
    /// As `for_member`, and when there are too many exports to clients, or too little memory.
    pub async fn for_client(&self, destination: Destination) -> Result<Export, RpcError> {
        let permits = self.storage.client_exports.clone();
        let permit = permits.try_acquire_owned().map_err(|_| {
            RpcError::other(Code::ResourceExhausted, "too many snapshots are being taken")
        })?;
        let memory = self.storage.memory().reserve(Use::Snapshots, EXPORT_BYTES)?;
        self.export(permit, memory, destination).await
    }

    /// Hashes the current state on a blocking thread, which ends early if the call is dropped.
    ///
    /// # Errors
    /// A failure of the disk; nothing was applied yet; the member stops.
    pub async fn hash(&self) -> Result<(DurableState, StateHash), RpcError> {
        let pinned = self.storage.pin().await?.map_err(|failure| unknown(&failure))?;
        let database = OpenDatabase::new(pinned, self.metrics.clone());
        let state = durable_state(&database.pinned).map_err(|failure| unknown(&failure))?;
        let state = state.ok_or_else(|| unknown(&Error::Empty))?;
        let (sender, hashed) = oneshot::channel();
        tokio::task::spawn_blocking(move || {
            let hash = retcd_conversion::hash_pinned(&database.pinned, &|| sender.is_closed());
            drop(database);
            let _ = sender.send(hash);
        });
        let hash = hashed.await.map_err(|_| RpcError::Stopped)?.map_err(|failure| {
            if failure.is_damage {
                self.damage.report(failure.to_string());
            }
            unknown(&failure)
        })?;
        Ok((state, hash))
    }

    async fn export(
        &self,
        permit: OwnedSemaphorePermit,
        memory: Reservation,
        destination: Destination,
    ) -> Result<Export, RpcError> {
        let pinned = self.storage.pin().await?.map_err(|failure| unknown(&failure))?;
        let database = OpenDatabase::new(pinned, self.metrics.clone());
        let state = durable_state(&database.pinned).map_err(|failure| unknown(&failure))?;
        let state = state.ok_or_else(|| unknown(&Error::Empty))?;
        let (opened, measured) = oneshot::channel();
        let (sender, chunks) = chunks();
        let (damage, storage) = (self.damage.clone(), self.storage.clone());
        let task = Task {
            database,
            destination,
            sender,
            storage,
            damage,
            _permit: permit,
            _memory: memory,
        };
        tokio::task::spawn_blocking(move || task.run(opened));
        let measured = measured.await.map_err(|_| RpcError::Stopped)?;
        let Opened { membership, storage_version, bytes, .. } =
            measured.map_err(|error| unknown(&error))?;
        Ok(Export { state, membership, storage_version, bytes, chunks })
    }
}

/// A state of the database as a Raft snapshot; `None` before an entry was applied to it.
///
/// # Errors
/// A disk failure or damaged data.
pub fn snapshot_of(state: &Pinned) -> Result<Option<Snapshot>, Failure> {
    let Some(DurableState { index, term, conf_state }) = durable_state(state)? else {
        return Ok(None);
    };
    let metadata = Some(SnapshotMetadata { conf_state: Some(conf_state), index, term });
    Ok(Some(Snapshot { data: Membership::read(state)?.to_store_json().into(), metadata }))
}

/// The client's error for a local failure, with its causes.
fn unknown(error: &dyn std::error::Error) -> RpcError {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(cause) = source {
        text = format!("{text}: {cause}");
        source = cause.source();
    }
    RpcError::other(Code::Unknown, text)
}

impl SnapshotSource for Exporter {
    fn open(
        &self,
        message: Message,
        encoding: Encoding,
    ) -> BoxFuture<io::Result<OutgoingSnapshot>> {
        let exporter = self.clone();
        Box::pin(async move {
            let export = exporter
                .for_member(encoding)
                .await
                .map_err(|error| io::Error::other(error.to_string()))?;
            let Export { state, membership, bytes, chunks, .. } = export;
            let DurableState { index, term, conf_state } = state;
            let metadata = Some(SnapshotMetadata { conf_state: Some(conf_state), index, term });
            let snapshot = Snapshot { data: membership.into(), metadata };
            let leader = message.from;
            let message = with_snapshot(message, leader, snapshot).map_err(Error::from)?;
            Ok(OutgoingSnapshot { message, bytes, chunks })
        })
    }
}

/// The first pass's result: what is known before the first byte is sent.
struct Opened {
    membership: Vec<u8>,
    storage_version: String,
    bytes: u64,
    form: Form,
}

#[derive(Clone, Copy)]
enum Form {
    Bbolt(Recipient, Layout),
    /// A record stream that omits these keys of the `meta` bucket.
    Records(&'static [&'static [u8]]),
}

/// A pinned state of the database, counted as an open read transaction.
struct OpenDatabase {
    pinned: Pinned,
    metrics: Arc<Metrics>,
}

impl OpenDatabase {
    fn new(pinned: Pinned, metrics: Arc<Metrics>) -> Self {
        metrics.mvcc_db_open_read_transactions.increment();
        OpenDatabase { pinned, metrics }
    }
}

impl Drop for OpenDatabase {
    fn drop(&mut self) {
        self.metrics.mvcc_db_open_read_transactions.decrement();
    }
}

/// One export, on a thread of its own.
struct Task {
    database: OpenDatabase,
    destination: Destination,
    sender: ChunkSender,
    storage: StorageHandle,
    damage: damage::Reporter,
    _permit: OwnedSemaphorePermit,
    _memory: Reservation,
}

impl Task {
    fn run(self, opened: oneshot::Sender<Result<Opened, Error>>) {
        let started = Instant::now();
        let measured = match self.measure() {
            Ok(measured) => measured,
            Err(error) => {
                self.report_damage(&error);
                let _ = opened.send(Err(error));
                return;
            }
        };
        let (form, bytes) = (measured.form, measured.bytes);
        if opened.send(Ok(measured)).is_err() {
            // The requester has gone.
            return;
        }
        match self.stream(form, bytes) {
            Ok(()) => {
                // This fails only if the receiver has gone.
                let _ = self.sender.blocking_finish();
                self.database
                    .metrics
                    .disk_backend_snapshot_duration_seconds
                    .observe_duration(started.elapsed());
            }
            // The error is dropped if the receiver has gone.
            Err(error) => {
                self.report_damage(&error);
                self.sender.blocking_fail(error.into());
            }
        }
    }

    /// Reports damage without stopping the member: no damaged data reaches the receiver.
    fn report_damage(&self, error: &Error) {
        if error.is_damage() {
            self.damage.report(error.to_string());
        }
    }

    fn measure(&self) -> Result<Opened, Error> {
        let membership = Membership::read(&self.database.pinned)?.to_store_json();
        let storage_version = retcd_conversion::storage_version(&self.database.pinned)?;
        let (bytes, form) = match self.destination {
            Destination::Member(Encoding::Bbolt) => self.measure_bbolt(Recipient::Member)?,
            Destination::Client => self.measure_bbolt(Recipient::Client)?,
            Destination::Member(Encoding::Records) => self.measure_records()?,
            Destination::Backup { expected_bytes } => {
                (expected_bytes, Form::Records(&[meta::BACKUP]))
            }
        };
        Ok(Opened { membership, storage_version, bytes, form })
    }

    fn measure_bbolt(&self, recipient: Recipient) -> Result<(u64, Form), Error> {
        let mut writer = Writer::measuring(PageSize::DEFAULT);
        retcd_conversion::write(&self.database.pinned, &mut writer, recipient)?;
        let layout = writer.finish()?;
        Ok((layout.size_bytes(), Form::Bbolt(recipient, layout)))
    }

    fn measure_records(&self) -> Result<(u64, Form), Error> {
        let mut bytes = 0;
        write_records::<Error>(&self.database.pinned, &[], |piece| {
            bytes += piece.len() as u64;
            Ok(())
        })?;
        Ok((bytes, Form::Records(&[])))
    }

    fn stream(&self, form: Form, bytes: u64) -> Result<(), Error> {
        let (state, progress) =
            (&self.database.pinned, ProgressLog::new("sending the database", bytes));
        // A member that waits for its database is more urgent than the latency of writes.
        let throttle = (!matches!(self.destination, Destination::Member(_))).then(Throttle::new);
        let mut output = ToChunks { task: self, progress, throttle };
        match form {
            Form::Bbolt(recipient, layout) => {
                let mut writer = Writer::streaming(output, layout)?;
                retcd_conversion::write(state, &mut writer, recipient)?;
                writer.finish()?;
            }
            Form::Records(omitted) => {
                write_records(state, omitted, |piece| {
                    output.write_all(piece).map_err(Error::Interrupted)
                })?;
            }
        }
        Ok(state.trim_resident()?)
    }
}

struct ToChunks<'a> {
    task: &'a Task,
    progress: ProgressLog,
    throttle: Option<Throttle>,
}

impl Write for ToChunks<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let piece = &bytes[..bytes.len().min(PIECE_BYTES_MAX)];
        if let Some(throttle) = &mut self.throttle {
            throttle.pause(|| self.task.storage.last_apply());
        }
        let sending = Instant::now();
        self.task.sender.blocking_send(Bytes::copy_from_slice(piece))?;
        if let Some(throttle) = &mut self.throttle {
            throttle.exclude(sending.elapsed());
        }
        self.progress.add(piece.len() as u64);
        Ok(piece.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
