//! Restart with `--force-new-cluster`: this member becomes the only one.

use std::collections::BTreeSet;
use std::path::Path;

use prost::Message;
use retcd_api::raftpb::{ConfChange, ConfChangeType, Entry, EntryType};
use retcd_consensus::InitialState;
use retcd_state_machine::backend::Failure;
use retcd_state_machine::cluster::Member;
use retcd_storage::encryption::Keys;
use retcd_storage::wal::{EntryRef, Wal};

use super::error::Error;

/// The database state that [`force_new_cluster`] needs.
pub(super) struct Database {
    applied: u64,
    members: Vec<u64>,
}

impl Database {
    pub(super) fn read(path: &Path, keys: &Keys) -> Result<Self, Failure> {
        let applied = retcd_conversion::applied_index_of(path, keys)?;
        Ok(Database { applied, members: retcd_conversion::member_ids_of(path, keys)? })
    }
}

/// Makes this member the only one: drops uncommitted entries, and adds committed removals of all others.
///
/// Entries that the database has applied are committed, even if the log's commit index, which is written without a sync, is
/// lower. The database may list members that the log does not know.
pub(super) fn force_new_cluster(
    wal: &mut Wal,
    initial: &mut InitialState,
    own: u64,
    database: &Database,
) -> Result<(), Error> {
    let commit = initial.hard_state.commit.max(database.applied);
    let last = initial.entries.last().map_or(initial.snapshot_index, |entry| entry.index);
    if commit > last {
        tracing::error!(
            adjusted_commit_index = commit,
            last_wal_entry_index = last,
            "adjusted commit index is ahead of the last WAL entry"
        );
        return Err(Error::DatabaseAhead { commit, last });
    }
    let before = initial.entries.len();
    initial.entries.retain(|entry| entry.index <= commit);
    tracing::info!(
        discarded = before - initial.entries.len(),
        commit_index = commit,
        "discarding uncommitted WAL entries and removing all other members"
    );
    let mut changes = Vec::new();
    let conf_state = initial.logged_conf_state(commit).unwrap_or_default();
    let is_other = |id: &u64| *id != own;
    let known = conf_state.voters.iter().chain(&conf_state.learners).chain(&database.members);
    let others: BTreeSet<u64> = known.copied().filter(is_other).collect();
    if !conf_state.voters.contains(&own) {
        let learner = Member { id: own, ..Member::default() };
        changes.push(ConfChange {
            r#type: ConfChangeType::ConfChangeAddNode.into(),
            node_id: own,
            context: learner.to_forced_promotion_context().into(),
            id: 0,
        });
    }
    changes.extend(others.into_iter().map(|node_id| ConfChange {
        r#type: ConfChangeType::ConfChangeRemoveNode.into(),
        node_id,
        ..ConfChange::default()
    }));
    let term = initial.hard_state.term;
    let entries = changes.iter().zip(commit + 1..).map(|(change, index)| Entry {
        term,
        index,
        r#type: EntryType::EntryConfChange.into(),
        data: change.encode_to_vec().into(),
    });
    let entries: Vec<Entry> = entries.collect();
    initial.hard_state.commit = entries.last().map_or(commit, |entry| entry.index);
    wal.append(Some(&initial.hard_state), entries.iter().map(EntryRef::from))?;
    wal.flush(true)?;
    initial.entries.extend(entries);
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use retcd_api::raftpb::{ConfState, HardState};
    use retcd_storage::fs::RealFs;
    use retcd_storage::wal;

    use super::*;

    /// The log of member 1 of three, with entries up to index 5, of which it knows 3 to be committed.
    fn forced(applied: u64) -> Result<InitialState, Error> {
        let dir = tempfile::tempdir().unwrap();
        let mut wal = Wal::create(Arc::new(RealFs), dir.path(), &[], wal::Options::default())?;
        let entry = |index| Entry { index, term: 1, ..Entry::default() };
        let mut initial = InitialState {
            hard_state: HardState { term: 1, vote: 1, commit: 3 },
            conf_state: ConfState { voters: vec![1, 2, 3], ..ConfState::default() },
            entries: (1..=5).map(entry).collect(),
            ..InitialState::default()
        };
        wal.append(Some(&initial.hard_state), initial.entries.iter().map(EntryRef::from))?;
        force_new_cluster(
            &mut wal,
            &mut initial,
            1,
            &Database { applied, members: vec![1, 2, 7] },
        )?;
        Ok(initial)
    }

    #[test]
    fn removals_follow_the_applied_index() {
        for (applied, first_removal) in [(0, 4), (3, 4), (5, 6)] {
            let initial = forced(applied).unwrap();
            let removals: Vec<_> = initial
                .entries
                .iter()
                .filter(|entry| entry.r#type() == EntryType::EntryConfChange)
                .map(|entry| (entry.index, ConfChange::decode(entry.data.clone()).unwrap().node_id))
                .collect();
            // Member 7 is only in the database.
            let expected: Vec<_> = (first_removal..).zip([2, 3, 7]).collect();
            assert_eq!(removals, expected, "{applied} applied");
            assert_eq!(initial.hard_state.commit, first_removal + 2);
        }
        let error = forced(6).unwrap_err().to_string();
        assert!(error.starts_with("adjusted commit index 6 exceeds the last WAL entry index 5"));
    }
}
