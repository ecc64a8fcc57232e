//! [`BackupSource`]: gives the backup's writer the member's log, database and hash.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use retcd_backup::writer::{self, Memory, Snapshot};
use retcd_backup::{Clocks, Error, Logged, Manifest, Position, Proof};
use retcd_config::Config;
use retcd_peer::Chunks;
use retcd_state_machine::backend::Size;
use retcd_state_machine::state_hash::StateHash;
use retcd_state_machine::{DurableState, Reader};
use retcd_storage_thread::{Destination, Export};
use tokio::runtime::Handle;
use tokio_stream::Stream;
use tokio_util::task::AbortOnDropHandle;

use crate::membership::publish::publish_backup_copy;
use crate::node::Node;

pub(super) struct BackupSource {
    pub(super) config: Arc<Config>,
    /// The location of the backup.
    pub(super) location: String,
    pub(super) node: Node,
    pub(super) reader: Reader,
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

    fn entry(&self, index: u64) -> Option<Logged> {
        self.node.status.logged(index)
    }

    async fn snapshot(&self) -> Result<Snapshot, Error> {
        let export = self.node.database.exporter().for_client(Destination::Backup).await;
        let Export { state, chunks, .. } =
            export.map_err(|error| Error::Source(error.message().to_owned()))?;
        let DurableState { index, term, .. } = state;
        // Read after the export, so it is an upper bound for the exported state.
        let revision = self.reader.revision();
        Ok(Snapshot { index, term, revision, file: Box::pin(File(chunks)) })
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
        let unstarted = self.reader.members().into_iter().filter(|it| !it.is_published());
        let writer = self.config.initial_advertise_peer_urls.to_strings().join(",");
        Manifest { history, writer, unstarted: unstarted.map(|member| member.id).collect() }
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
