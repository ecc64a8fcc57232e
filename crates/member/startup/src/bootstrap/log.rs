//! The log of a starting member: its creation, and the ids in its metadata.

use std::path::Path;

use prost::Message;
use retcd_api::{etcdserverpb, walpb};
use retcd_consensus::InitialState;
use retcd_peer::Ids;
use retcd_state_machine::cluster::Member;
use retcd_state_machine::history::HistoryRecord;
use retcd_storage::wal::{self, Wal, history_mark};

use super::error::Error;
use crate::context::StartContext;

/// The open log, and Raft's initial state.
pub(super) struct Start {
    pub(super) ids: Ids,
    pub(super) wal: Wal,
    pub(super) initial: InitialState,
    /// The newest snapshot that is recorded in the WAL; the default value if there is none.
    pub(super) snapshot: walpb::Snapshot,
    /// The size of the WAL entries after that snapshot.
    pub(super) log_bytes: u64,
    pub(super) is_new: bool,
    pub(super) peers: Vec<Member>,
}

impl Start {
    /// The state of a new member with an empty log.
    pub(super) fn empty(ids: Ids, wal: Wal, peers: Vec<Member>) -> Self {
        Start {
            ids,
            wal,
            initial: InitialState::default(),
            snapshot: walpb::Snapshot::default(),
            log_bytes: 0,
            is_new: true,
            peers,
        }
    }
}

/// The member and the cluster that wrote the log in `dir`.
pub fn ids_of(log: &wal::Replayed, dir: &Path) -> Result<Ids, Error> {
    let metadata = etcdserverpb::Metadata::decode(log.metadata.clone())
        .map_err(|source| Error::Metadata { dir: dir.to_owned(), source })?;
    Ok(Ids { member: metadata.node_id, cluster: metadata.cluster_id })
}

pub(super) fn create_log(
    dir: &Path,
    ids: Ids,
    context: &StartContext<'_>,
) -> Result<Wal, wal::Error> {
    let metadata = etcdserverpb::Metadata { node_id: ids.member, cluster_id: ids.cluster };
    let fs = context.log_fs();
    // The directory may have the mark of a log that was deleted.
    history_mark::write(&*fs, dir, &HistoryRecord::default())?;
    Wal::create(fs, dir, &metadata.encode_to_vec(), context.log_options())
}
