//! [`MemberFiles`]: this member's roles in the transfer of an LMDB file between members.
//!
//! As the leader it names sources; as a source it pins its file and reads from it; as the receiver it saves the
//! file ([`Importer`]). The transport has the protocol.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::io;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;
use retcd_api::raftpb::{Message, Snapshot};
use retcd_consensus::ProgressState;
use retcd_peer::wire::own::{Open, Opened, Row};
use retcd_peer::{BoxFuture, DatabaseFiles, Download, Leadership, snapshot_index};
use retcd_replica::with_snapshot;
use retcd_state_machine::Reader;
use retcd_state_machine::backend::Failure;
use retcd_state_machine::schema::{Bucket, is_kept_by_arbiter};
use retcd_storage::backend::{Format, Pinned, PinnedFile};
use retcd_storage::encryption::KeyId;
use retcd_storage_thread::{Importer, snapshot_of};

use crate::node::Node;

/// How long a file stays pinned without a read: its receiver may be restarting. A round trip is negligible beside it.
const IDLE_MAX: Duration = Duration::from_secs(60);
/// The polling interval while a source waits to apply the requested index. Polls only local state.
const APPLY_POLL: Duration = Duration::from_millis(5);
/// The maximum of concurrent receivers.
const PINNED_MAX: usize = 16;

#[derive(Clone)]
pub(crate) struct MemberFiles {
    node: Node,
    reader: Reader,
    importer: Importer,
    /// The pinned files, by the receiver's member ID.
    pinned: Arc<Mutex<BTreeMap<u64, Export>>>,
}

struct Export {
    id: u64,
    file: Arc<PinnedFile>,
    snapshot: Snapshot,
    used: Instant,
}

impl MemberFiles {
    pub(crate) fn new(node: Node, reader: Reader, importer: Importer) -> Self {
        MemberFiles { node, reader, importer, pinned: Arc::default() }
    }

    /// Checks that the receiver can use the export, and resets the export's idle timer.
    fn describe(&self, export: &mut Export, open: &Open) -> io::Result<Opened> {
        let format = export.file.format();
        // Without checksums the receiver could not verify the file.
        if format == Format::Plain || format as u32 > open.format_max {
            let text = format!("the receiver does not take a database of format {}", format as u32);
            return Err(io::Error::other(text));
        }
        if export.file.key_ids() != [KeyId(open.key_id)] {
            return Err(io::Error::other("the two members do not encrypt with the same key"));
        }
        let fitted = with_snapshot(
            open.message.clone(),
            self.node.local.member_id(),
            export.snapshot.clone(),
        );
        let snapshot = fitted.map_err(io::Error::other)?.snapshot.unwrap_or_default();
        export.used = Instant::now();
        Ok(Opened {
            id: export.id,
            bytes: export.file.bytes(),
            snapshot,
            rows: Vec::new(),
            key_id: open.key_id,
        })
    }

    async fn open_file(self, open: Open) -> io::Result<Opened> {
        if !self.node.local.profile().holds_keys {
            return Err(io::Error::other("an arbiter has no database to give"));
        }
        let receiver = open.message.to;
        {
            let mut pinned = self.pinned.lock();
            let known = pinned.get_mut(&receiver).map(|export| self.describe(export, &open));
            if let Some(Ok(opened)) = known {
                return Ok(opened);
            }
            pinned.remove(&receiver);
            if pinned.len() >= PINNED_MAX {
                return Err(io::Error::other("too many members fetch this database"));
            }
        }
        // A follower learns and applies what its leader has committed within an election timeout.
        let (wanted, began) = (snapshot_index(&open.message), Instant::now());
        while self.reader.applied_index() < wanted
            && began.elapsed() < self.node.local.election_timeout()
        {
            tokio::time::sleep(APPLY_POLL).await;
        }
        if self.reader.member(receiver).is_none() {
            return Err(io::Error::other("the receiver is not known as a member"));
        }
        if open.without_keys {
            return self.open_rows(open.message).await;
        }
        let file = self.node.database.storage().pin_file().await;
        let file =
            file.map_err(|error| io::Error::other(error.to_string()))?.map_err(io::Error::other)?;
        let snapshot = file.with_state(snapshot_of).map_err(io::Error::other)?;
        let snapshot = snapshot.ok_or_else(|| io::Error::other("the database is empty"))?;
        let id = retcd_tokens::random_id();
        let mut export = Export { id, file: Arc::new(file), snapshot, used: Instant::now() };
        let opened = self.describe(&mut export, &open)?;
        self.pinned.lock().insert(receiver, export);
        tokio::spawn(self.close_when_idle(id));
        Ok(opened)
    }

    /// Reads the rows of the current state that an arbiter stores.
    async fn open_rows(&self, message: Message) -> io::Result<Opened> {
        let state = self.node.database.storage().pin().await;
        let state = state
            .map_err(|error| io::Error::other(error.to_string()))?
            .map_err(io::Error::other)?;
        let read = move || Ok::<_, Failure>((snapshot_of(&state)?, rows_without_keys(&state)?));
        let (snapshot, rows) =
            tokio::task::spawn_blocking(read).await?.map_err(io::Error::other)?;
        let fitted =
            with_snapshot(message, self.node.local.member_id(), snapshot.unwrap_or_default());
        let snapshot = fitted.map_err(io::Error::other)?.snapshot.unwrap_or_default();
        Ok(Opened { id: 0, bytes: 0, snapshot, rows, key_id: 0 })
    }

    fn with_export<T>(&self, id: u64, with: impl FnOnce(&mut Export) -> T) -> Option<T> {
        self.pinned.lock().values_mut().find(|export| export.id == id).map(with)
    }

    async fn close_when_idle(self, id: u64) {
        let left = |export: &mut Export| IDLE_MAX.checked_sub(export.used.elapsed());
        while let Some(left) = self.with_export(id, left).flatten() {
            tokio::time::sleep(left).await;
        }
        self.close(id);
    }
}

fn rows_without_keys(state: &Pinned) -> Result<Vec<Row>, Failure> {
    let mut rows = Vec::new();
    for bucket in Bucket::ALL.into_iter().filter(|bucket| is_kept_by_arbiter(*bucket, &[])) {
        state.scan(bucket, &[], &mut |key, value| {
            if is_kept_by_arbiter(bucket, key) {
                let (bucket, key, value) = (bucket.name().to_owned(), key.to_vec(), value.to_vec());
                rows.push(Row { bucket, key, value });
            }
            ControlFlow::Continue(())
        })?;
    }
    Ok(rows)
}

impl DatabaseFiles for MemberFiles {
    fn holds_keys(&self) -> bool {
        self.importer.holds_keys
    }

    fn save_rows(&self, rows: Vec<Row>, index: u64) -> BoxFuture<io::Result<()>> {
        Box::pin(self.importer.clone().save_rows(rows, index))
    }

    fn lead(&self, message: &Message) -> Box<dyn Leadership> {
        let node = self.node.clone();
        let (term, reader) = (message.term, self.reader.clone());
        let (receiver, index) = (message.to, snapshot_index(message));
        Box::new(Leader { id: node.channels.new_request_id(), term, receiver, index, node, reader })
    }

    fn open(&self, open: Open) -> BoxFuture<io::Result<Opened>> {
        Box::pin(self.clone().open_file(open))
    }

    fn read(&self, id: u64, offset: u64, len: usize) -> BoxFuture<io::Result<Bytes>> {
        let file = self.with_export(id, |export| {
            export.used = Instant::now();
            export.file.clone()
        });
        Box::pin(async move {
            let file =
                file.ok_or_else(|| io::Error::other("the database is not pinned any more"))?;
            let piece = tokio::task::spawn_blocking(move || file.read(offset, len)).await?;
            piece.map(Bytes::from).map_err(io::Error::other)
        })
    }

    fn close(&self, id: u64) {
        self.pinned.lock().retain(|_, export| export.id != id);
    }

    fn format_max(&self) -> u32 {
        Format::Protected as u32
    }

    fn key_id(&self) -> u32 {
        self.importer.key_id().0
    }

    fn download(&self, id: u64, bytes: u64, index: u64) -> BoxFuture<io::Result<Download>> {
        Box::pin(self.importer.clone().download(id, bytes, index))
    }
}

struct Leader {
    id: u64,
    term: u64,
    receiver: u64,
    index: u64,
    node: Node,
    reader: Reader,
}

impl Leadership for Leader {
    fn id(&self) -> u64 {
        self.id
    }

    fn followers(&self) -> Vec<u64> {
        let mut peers = self.node.replica.status().progress;
        peers.retain(|peer| {
            let holds_keys = self.reader.member(peer.id).is_some_and(|it| it.holds_keys());
            peer.id != self.node.local.member_id()
                && peer.state == ProgressState::Replicate
                && !peer.report.is_installing
                && holds_keys
        });
        peers.sort_by_key(|peer| Reverse(peer.matched));
        peers.into_iter().map(|peer| peer.id).collect()
    }

    fn is_held(&self) -> bool {
        self.node.status.leading_term() == Some(self.term)
    }

    fn is_acknowledged(&self) -> bool {
        let peers = self.node.replica.status().progress;
        peers.iter().any(|peer| peer.id == self.receiver && peer.matched >= self.index)
    }
}
