//! Start of a member from what is on its disk, also after a crash.
//!
//! | on the disk | is |
//! |---|---|
//! | log | all that was ever acknowledged or promised, from the last snapshot on |
//! | `.snap` files | valid if the log has their record, and log or database prove that their index is committed |
//! | database | behind the log, at some entry; behind the snapshot only if a crash came before a received database was installed |

use std::path::Path;
use std::sync::Arc;

use retcd_api::{raftpb, walpb};
use retcd_consensus::{Config, InitialState, Node};
use retcd_mutants::{Mutant, is_on};
use retcd_state_machine::StateMachine;
use retcd_storage::fs::Fs;
use retcd_storage::snapshot::{self, Snapshots};
use retcd_storage::wal::{self, Replayed, Wal};

/// Why the log cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Wal(#[from] wal::Error),
    #[error(transparent)]
    Snapshot(#[from] snapshot::Error),
}

/// The WAL record of a snapshot: its index, term and members.
pub fn wal_record(snapshot: &raftpb::Snapshot) -> walpb::Snapshot {
    let raftpb::SnapshotMetadata { conf_state, index, term } =
        snapshot.metadata.clone().unwrap_or_default();
    walpb::Snapshot { index, term, conf_state }
}

/// Opens the log at the newest valid snapshot, and returns that snapshot too (the default value if there is none).
///
/// Almost always that is the newest snapshot file, and the log need not be read from its beginning. If that one is not
/// valid (a crash came between the file and the record), the whole log is searched for snapshots.
///
/// `applied`: the last entry in the member's database, 0 if unknown.
///
/// # Errors
/// A damaged log, I/O.
pub fn open_log(
    fs: Arc<dyn Fs>,
    dir: &Path,
    snapshots: &Snapshots,
    applied: u64,
    options: wal::Options,
) -> Result<(walpb::Snapshot, Wal, Replayed), Error> {
    let applied = if is_on(Mutant::CutUnconfirmed) { 0 } else { applied };
    let newest = snapshots.newest()?.as_ref().map(wal_record);
    if let Some(from) = newest {
        match Wal::open(fs.clone(), dir, &from, options.clone()) {
            Ok((wal, replayed)) if from.index <= replayed.hard_state.commit.max(applied) => {
                return Ok((from, wal, replayed));
            }
            Ok(_)
            | Err(wal::Error::SnapshotNotFound { .. } | wal::Error::SnapshotMismatch { .. }) => {}
            Err(error) => return Err(error.into()),
        }
    }
    let valid = wal::valid_snapshots(fs.as_ref(), dir, applied)?;
    let from = snapshots.load_newest(&valid)?.as_ref().map_or_default(wal_record);
    let (wal, replayed) = Wal::open(fs, dir, &from, options)?;
    Ok((from, wal, replayed))
}

/// Raft's state in a log that was opened at the snapshot `from`.
pub fn initial_state(from: &walpb::Snapshot, mut replayed: Replayed) -> InitialState {
    // Forgotten entries are in the database, like the entries before a snapshot.
    let last = replayed.entries.drain(..replayed.forgotten).next_back();
    InitialState {
        hard_state: replayed.hard_state,
        conf_state: from.conf_state.clone().unwrap_or_default(),
        snapshot_index: last.as_ref().map_or(from.index, |entry| entry.index),
        snapshot_term: last.as_ref().map_or(from.term, |entry| entry.term),
        entries: replayed.entries,
        applied: 0,
    }
}

/// The databases on a member's disk: its own, and those that it has received from other members.
pub trait Databases {
    type Database;
    type Error;

    /// Opens the member's own database, and returns it with its applied index.
    fn open_own(&self) -> Result<(Self::Database, u64), Self::Error>;

    /// Replaces the member's database, which is at index `applied`, with the database that was received for `snapshot`.
    fn take_received(
        &self,
        applied: u64,
        snapshot: &walpb::Snapshot,
    ) -> Result<Self::Database, Self::Error>;

    /// Removes all received databases, also incomplete ones.
    fn remove_received(&self) -> Result<(), Self::Error>;
}

/// Opens the database of a member whose log confirms `snapshot`. If a crash came between logging that snapshot and installing
/// its database, the installation is completed now.
///
/// # Errors
/// Those of `databases`.
pub fn open_database<D: Databases>(
    databases: &D,
    snapshot: &walpb::Snapshot,
) -> Result<D::Database, D::Error> {
    let (own, applied) = databases.open_own()?;
    let database = if applied < snapshot.index {
        drop(own);
        databases.take_received(applied, snapshot)?
    } else {
        own
    };
    databases.remove_received()?;
    Ok(database)
}

/// Builds a Raft node that continues after the state machine's applied index.
///
/// # Errors
/// When log and database do not fit together.
pub fn start_raft(
    config: &Config,
    mut initial: InitialState,
    machine: &StateMachine,
) -> Result<Node, retcd_consensus::Error> {
    initial.applied = machine.applied_index();
    if let Some(conf_state) = machine.conf_state() {
        initial.conf_state = conf_state;
    }
    let mut node = Node::new(config, initial)?;
    node.compact_first_entry();
    Ok(node)
}
