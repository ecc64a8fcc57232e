//! The member's part of a continuous backup: hands the database and the log to [`retcd_backup`], on a thread of its own.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};
use std::thread::JoinHandle;
use std::time::Duration;

use bytes::Bytes;
use retcd_api::retcdpb::BackupState;
use retcd_backup::writer::{self, Memory, Retention, Settings, Snapshot, Status, Writer};
use retcd_backup::{BackupLocation, Error, Keys, Logged, Manifest, Position, Proof, Tail};
use retcd_config::{self as config, Config};
use retcd_peer::Chunks;
use retcd_ports::runtime;
use retcd_state_machine::state_hash::StateHash;
use retcd_state_machine::{DurableState, Reader};
use retcd_storage_thread::{Destination, Export};
use retcd_telemetry::metrics::Metrics;
use tokio::runtime::Handle;
use tokio_stream::Stream;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::publish::publish_backup_copy;
use crate::node::Node;

/// The backup thread mostly compresses, and has a lower priority than client work.
const NICE: i32 = 10;
/// A backup that is further behind is reported like an alarm.
const LAG_MAX: Duration = Duration::from_secs(60);

/// A running backup.
pub(crate) struct Backup {
    tail: Arc<Tail>,
    status: Arc<Status>,
    stop: CancellationToken,
    thread: JoinHandle<()>,
}

/// The backup's progress, for metrics and the member's status. Clones share the state.
#[derive(Clone)]
pub(crate) struct BackupStatus {
    tail: Arc<Tail>,
    status: Arc<Status>,
}

impl Backup {
    /// # Errors
    /// The location's scheme is unknown, the key file has no key, or the thread cannot be started.
    pub(crate) fn start(
        config: Arc<Config>,
        backup: &config::Backup,
        node: Node,
        reader: Reader,
        tail: Arc<Tail>,
        background: Handle,
    ) -> Result<Self, Error> {
        let keys = backup.key_file.as_deref().map(Keys::read).transpose()?;
        let place = BackupLocation::new(&backup.location, &config.data_dir)?;
        let settings = Settings {
            cluster_id: node.local.cluster_id(),
            member_id: node.local.member_id(),
            keys: keys.map(Arc::new),
            copy_interval: backup.copy_interval,
            retention: Retention { age: backup.max_age, copies: backup.max_copies },
        };
        let location = backup.location.clone();
        let (status, stop) = (Arc::new(Status::default()), CancellationToken::new());
        let backup = (tail.clone(), status.clone(), stop.clone());
        let member = Arc::new(Member { config, location, node, reader, background });
        let run = move || {
            // Niceness is per thread (and inherited by new threads) only on Linux. Elsewhere it would affect the whole process.
            if cfg!(target_os = "linux") {
                let _ = rustix::process::nice(NICE);
            }
            match runtime::new() {
                Ok(runtime) => {
                    let writer = Writer::new(place, member, tail, status, settings);
                    runtime.block_on(writer.run(stop.cancelled()));
                    // Do not wait for blocking tasks: a network file system may hang.
                    runtime.shutdown_background();
                }
                Err(error) => {
                    tracing::error!(%error, "there is no backup: cannot start its runtime");
                }
            }
        };
        let thread = std::thread::Builder::new().name("backup".to_owned()).spawn(run);
        let thread = thread.map_err(|error| Error::Source(format!("start a thread: {error}")))?;
        let (tail, status, stop) = backup;
        Ok(Backup { tail, status, stop, thread })
    }

    pub(crate) fn status(&self) -> BackupStatus {
        BackupStatus { tail: self.tail.clone(), status: self.status.clone() }
    }

    /// Backs up the last applied entries, and stops the thread.
    pub(crate) fn stop(self) {
        self.stop.cancel();
        let _ = self.thread.join();
    }
}

impl BackupStatus {
    pub(crate) fn sample(&self, metrics: &Metrics) {
        let Status { is_writing, failures, written_bytes, copied_ms, .. } = &*self.status;
        metrics.backup_lag_seconds.set(self.tail.lag().as_secs_f64());
        metrics.backup_has_problem.set_bool(self.problem().is_some());
        metrics.backup_is_writing.set_bool(is_writing.load(Ordering::Relaxed));
        metrics.backup_failures_total.copy_from(failures.load(Ordering::Relaxed));
        metrics.backup_written_bytes_total.copy_from(written_bytes.load(Ordering::Relaxed));
        let copied = copied_ms.load(Ordering::Relaxed) / 1000;
        metrics.backup_last_copy_timestamp_seconds.set_count(u64::try_from(copied).unwrap_or(0));
    }

    pub(crate) fn state(&self) -> BackupState {
        let mut state = BackupState::default();
        state.is_writing = self.status.is_writing.load(Ordering::Relaxed);
        state.lag_seconds = self.tail.lag().as_secs_f64();
        state.copy_time_ms = self.status.copied_ms.load(Ordering::Relaxed);
        state.problem = self.problem().unwrap_or_default();
        state
    }

    /// The backup's problem, if any, for the errors in the member's status.
    pub(crate) fn problem(&self) -> Option<String> {
        if let Some(problem) = &*self.status.problem.lock() {
            return Some(format!("etcdserver: backup: {problem}"));
        }
        let lag = self.tail.lag();
        if lag <= LAG_MAX {
            return None;
        }
        let behind = format!("etcdserver: the backup is {} s behind", lag.as_secs());
        Some(match &*self.status.last_error.lock() {
            Some(error) => format!("{behind}: {error}"),
            None => behind,
        })
    }
}

struct Member {
    config: Arc<Config>,
    /// The location of the backup.
    location: String,
    node: Node,
    reader: Reader,
    /// The runtime for proposals and read barriers, since the backup thread has no mailbox for their answers.
    background: Handle,
}

impl writer::Member for Member {
    fn is_leader(&self) -> bool {
        self.node.status.is_leader()
    }

    async fn catch_up(&self) -> bool {
        if self.node.replica.is_linearizable() {
            return true;
        }
        let reads = self.node.reads.clone();
        let barrier = self.background.spawn(async move { reads.read_barrier().await });
        matches!(barrier.await, Ok(Ok(())))
    }

    fn entry(&self, index: u64) -> Option<Logged> {
        self.node.status.logged(index)
    }

    async fn snapshot(&self) -> Result<Snapshot, Error> {
        let export = self.node.database.exporter().for_client(Destination::Backup).await;
        let Export { state, chunks, .. } =
            export.map_err(|error| Error::Source(error.message().to_owned()))?;
        let DurableState { index, term, .. } = state;
        // Read after the export, so both are upper bounds for the exported state.
        let (revision, time_ms) = (self.reader.revision(), writer::now_ms());
        Ok(Snapshot { index, term, revision, time_ms, file: Box::pin(File(chunks)) })
    }

    fn manifest(&self) -> Manifest {
        let history = self.reader.history_record();
        let unstarted = self.reader.members().into_iter().filter(|it| !it.is_published());
        let writer = self.config.initial_advertise_peer_urls.to_strings().join(",");
        Manifest { history, writer, unstarted: unstarted.map(|member| member.id).collect() }
    }

    fn key_count(&self) -> u64 {
        self.reader.census().live_versions
    }

    fn database_bytes(&self) -> u64 {
        self.reader.size().in_use_bytes + self.reader.pending_bytes() as u64
    }

    async fn hash(&self) -> Result<Proof, Error> {
        let hashed = self.node.database.exporter().hash().await;
        let (DurableState { term, index, .. }, StateHash { revision, hash }) =
            hashed.map_err(|error| Error::Source(error.message().to_owned()))?;
        Ok(Proof { position: Position { term, index }, revision, hash })
    }

    fn memory(&self) -> Memory {
        let members = self.reader.members();
        // A member's publication includes its backup settings.
        let is_partial = members.iter().any(|member| !member.is_published());
        let known = self.reader.backup();
        if known.location != self.location {
            return Memory { is_partial, ..Memory::default() };
        }
        Memory {
            // After a restore the cluster may have other members.
            is_encrypted: members.iter().any(|member| known.with_key.contains(&member.id)),
            has_copy: known.has_copy,
            was_mounted: known.with_mount.contains(&self.node.local.member_id()),
            is_partial,
        }
    }

    async fn remember_copy(&self, is_mounted: bool) {
        let (node, reader, config) = (self.node.clone(), self.reader.clone(), self.config.clone());
        // The task is aborted with this call, so it does not wait for a quorum forever.
        let publish = AbortOnDropHandle::new(self.background.spawn(async move {
            publish_backup_copy(&node, &reader, &config, is_mounted).await;
        }));
        let _ = publish.await;
    }
}

struct File(Chunks);

impl Stream for File {
    type Item = io::Result<Bytes>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.0.poll_next(context).map(Result::transpose)
    }
}
