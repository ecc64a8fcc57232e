//! [`BackupSource`]: gives the backup's writer the member's log, database and hash.

use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::poll_fn;
use retcd_backup::writer::{self, Memory, Snapshot};
use retcd_backup::{Clocks, Error, Manifest, Position, Proof};
use retcd_config::Config;
use retcd_peer::chunks;
use retcd_state_machine::backend::Size;
use retcd_state_machine::state_hash::StateHash;
use retcd_state_machine::{DurableState, Reader};
use retcd_storage::encryption::Keys;
use retcd_storage::fs::RealFs;
use retcd_storage::wal::{Excerpt, ExcerptReader};
use retcd_storage_thread::{Destination, Export};
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio_stream::Stream;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::task::AbortOnDropHandle;

use super::headroom;
use crate::membership::publish::publish_backup_copy;
use crate::node::Node;

/// The pauses before the attempts to read the WAL. A write or a purge may disturb one, and a leader
/// may apply an entry before it has written it.
const WAL_PAUSES: [Duration; 4] =
    [Duration::ZERO, Duration::from_millis(200), Duration::from_secs(2), Duration::from_secs(10)];

pub(super) struct BackupSource {
    pub(super) config: Arc<Config>,
    /// The location of the backup.
    pub(super) location: String,
    pub(super) node: Node,
    pub(super) reader: Reader,
    /// The keys of the WAL.
    pub(super) disk_keys: Keys,
    /// The runtime for proposals and read barriers, since the backup thread has no mailbox for their answers.
    pub(super) background: Handle,
}

impl writer::Member for BackupSource {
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

    fn read_wal(
        &self,
        mut after: u64,
        until: Position,
        bytes: usize,
    ) -> impl Stream<Item = Excerpt> + Send {
        let dir = self.node.local.profile().layout.wal_dir();
        let mut reader = ExcerptReader::new(dir, self.disk_keys.clone(), bytes);
        let (sender, excerpts) = mpsc::channel(1);
        tokio::task::spawn_blocking(move || {
            // The term is unknown after a database has come from another member.
            while after < until.index && until.term > 0 {
                let Some(excerpt) = WAL_PAUSES.into_iter().find_map(|pause| {
                    std::thread::sleep(pause);
                    let read = reader.read(&RealFs, after, (until.index, until.term));
                    read.inspect_err(|error| tracing::debug!(%error, "cannot read the WAL")).ok()?
                }) else {
                    return;
                };
                after = excerpt.last_index();
                if sender.blocking_send(excerpt).is_err() {
                    return;
                }
            }
        });
        ReceiverStream::new(excerpts)
    }

    async fn snapshot(&self) -> Result<Snapshot, Error> {
        let (node, reader) = (&self.node, &self.reader);
        let mut space_runs_short = Box::pin(headroom::watch(node, reader, &self.config).await);
        let destination = Destination::Backup { expected_bytes: reader.size().in_use_bytes };
        let export = node.database.exporter().for_client(destination).await;
        let Export { state, chunks: mut source, .. } =
            export.map_err(|error| Error::Source(error.message().to_owned()))?;
        // The export pins the database until its receiver is dropped, however slow the upload is.
        let (sender, mut chunks) = chunks();
        self.background.spawn(async move {
            let forward = async {
                while let Some(chunk) = source.next().await? {
                    sender.send(chunk).await?;
                }
                Ok(())
            };
            let result = tokio::select! {
                result = forward => result,
                error = &mut space_runs_short => Err(error),
            };
            drop(source);
            match result {
                Ok(()) => drop(sender.finish().await),
                Err(error) => sender.fail(error).await,
            }
        });
        let DurableState { index, term, .. } = state;
        // Read after the export, so it is an upper bound for the exported state.
        let revision = self.reader.revision();
        let file = poll_fn(move |context| chunks.poll_next(context).map(Result::transpose));
        Ok(Snapshot { index, term, revision, file: Box::pin(file) })
    }

    fn clocks(&self) -> Clocks {
        let (own_ms, own_id) = (writer::now_ms(), self.node.local.member_id());
        let network = self.node.membership.network();
        let clock =
            |id| if id == own_id { Some(own_ms) } else { network.clock(id).map(writer::epoch_ms) };
        let voters = self.reader.members().into_iter().filter(|member| !member.is_learner);
        Clocks { own_ms, voters_ms: voters.map(|voter| clock(voter.id)).collect() }
    }

    fn manifest(&self) -> Manifest {
        let history = self.reader.history_record();
        let members = self.reader.members();
        let unstarted = members.iter().filter(|it| !it.is_published()).map(|it| it.id).collect();
        let peer_urls = members.into_iter().flat_map(|it| it.peer_urls).collect();
        let writer = self.config.initial_advertise_peer_urls.to_strings().join(",");
        Manifest { history, writer, peer_urls, unstarted }
    }

    fn key_count(&self) -> u64 {
        self.reader.census().live_versions
    }

    fn database_size(&self) -> Size {
        let (size, pending) = (self.reader.size(), self.reader.pending_bytes() as u64);
        let in_use_bytes = size.in_use_bytes + pending;
        Size { total_bytes: size.total_bytes.max(in_use_bytes), in_use_bytes }
    }

    async fn hash(&self) -> Result<Proof, Error> {
        // The hash keeps the keys of an unfinished compaction in memory.
        let finished =
            self.node.database.storage().compacted(self.reader.compacted_revision()).await;
        finished.map_err(|error| Error::Source(error.message().to_owned()))?;
        let space_runs_short = headroom::watch(&self.node, &self.reader, &self.config).await;
        let exporter = self.node.database.exporter();
        let hashed = tokio::select! {
            hashed = exporter.hash() => hashed,
            error = space_runs_short => return Err(Error::Source(error.to_string())),
        };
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
