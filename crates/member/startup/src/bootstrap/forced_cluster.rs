//! Restart with `--force-new-cluster`: this member becomes the only one.
//!
//! As in `etcdutl recover`, the whole log counts, since a lost member may have acknowledged any
//! entry, and the revision is raised. [`checks`] has the refusals.

mod checks;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use prost::Message;
use retcd_api::raftpb::{ConfChange, ConfChangeType, Entry, EntryType};
use retcd_consensus::InitialState;
use retcd_conversion::conf_change;
use retcd_state_machine::backend::Failure;
use retcd_state_machine::bump::Bump;
use retcd_state_machine::cluster::Member;
use retcd_storage::encryption::Keys;
use retcd_storage::wal::{EntryRef, Wal};

pub(super) use self::checks::{ForcedStart, discard_confirmation, record_force};
use super::error::Error;

/// The database state that [`force_new_cluster`] needs.
pub(super) struct Database {
    applied: u64,
    members: Vec<Member>,
}

impl Database {
    pub(super) fn read(path: &Path, keys: &Keys) -> Result<Self, Failure> {
        let applied = retcd_conversion::applied_index_of(path, keys)?;
        Ok(Database { applied, members: retcd_conversion::members_of(path, keys)? })
    }

    /// The other members at the end of the log. The database may list some that the log does not
    /// know, and the log may have changes that were refused.
    pub(super) fn other_members(&self, initial: &InitialState, own: u64) -> Vec<Member> {
        let mut members: BTreeMap<_, _> =
            self.members.iter().map(|it| (it.id, it.clone())).collect();
        let later = initial.entries.iter().filter(|entry| entry.index > self.applied);
        for change in later.filter_map(conf_change) {
            let id = change.node_id;
            if is_removal(&change) {
                members.remove(&id);
            } else if let Ok(member) = serde_json::from_slice::<Member>(&change.context) {
                let known = members.entry(id).or_insert_with(|| Member { id, ..member.clone() });
                // A promotion has no URLs.
                if !member.peer_urls.is_empty() {
                    known.peer_urls = member.peer_urls;
                }
            }
        }
        let logged = initial.logged_conf_state(u64::MAX).unwrap_or_default();
        for (ids, is_learner) in [(logged.voters, false), (logged.learners, true)] {
            for id in ids {
                members
                    .entry(id)
                    .or_insert_with(|| Member { id, ..Member::default() })
                    .is_learner = is_learner;
            }
        }
        members.remove(&own);
        members.into_values().collect()
    }
}

/// Makes this member the only one: commits its whole log, the `bump`, and the removal of all others.
///
/// Entries that the database has applied are committed, even if the log's commit index, which is
/// written without a sync, is lower.
pub(super) fn force_new_cluster(
    wal: &mut Wal,
    initial: &mut InitialState,
    own: u64,
    database: &Database,
    bump: Bump,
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
    tracing::info!(
        uncommitted = last - commit,
        commit_index = commit,
        "committing all WAL entries and removing all other members"
    );
    // A proposal to remove this member would leave none.
    let mut first_changed = initial.entries.len();
    for (at, entry) in initial.entries.iter_mut().enumerate().filter(|(_, it)| it.index > commit) {
        if conf_change(entry).is_some_and(|it| is_removal(&it) && it.node_id == own) {
            *entry = Entry { term: entry.term, index: entry.index, ..Entry::default() };
            first_changed = first_changed.min(at);
        }
    }
    let mut changes = vec![bump.to_conf_change()];
    // A promotion in the uncommitted entries may be refused.
    if !initial.logged_conf_state(commit).unwrap_or_default().voters.contains(&own) {
        let learner = Member { id: own, ..Member::default() };
        changes.push(ConfChange {
            r#type: ConfChangeType::ConfChangeAddNode.into(),
            node_id: own,
            context: learner.to_forced_promotion_context().into(),
            id: 0,
        });
    }
    // So may a removal, and repeating one does no harm.
    let mut others = BTreeSet::from_iter(database.members.iter().map(|member| member.id));
    others.extend(database.other_members(initial, own).iter().map(|member| member.id));
    others.remove(&own);
    changes.extend(others.into_iter().map(|node_id| ConfChange {
        r#type: ConfChangeType::ConfChangeRemoveNode.into(),
        node_id,
        ..ConfChange::default()
    }));
    // A torn write may have entries of a term without its hard state.
    let term = initial.entries.last().map_or(0, |it| it.term).max(initial.hard_state.term);
    initial.entries.extend(changes.iter().zip(last + 1..).map(|(change, index)| Entry {
        term,
        index,
        r#type: EntryType::EntryConfChange.into(),
        data: change.encode_to_vec().into(),
    }));
    (initial.hard_state.term, initial.hard_state.commit) = (term, last + changes.len() as u64);
    let written = initial.entries[first_changed..].iter().map(EntryRef::from);
    wal.append(Some(&initial.hard_state), written)?;
    wal.flush(true)?;
    Ok(())
}

fn is_removal(change: &ConfChange) -> bool {
    change.r#type() == ConfChangeType::ConfChangeRemoveNode
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use retcd_api::raftpb::{ConfState, HardState};
    use retcd_api::walpb::Snapshot;
    use retcd_storage::fs::RealFs;
    use retcd_storage::wal;

    use super::*;

    fn database(applied: u64) -> Database {
        Database { applied, members: [1, 2, 7].map(|id| Member { id, ..Member::default() }).into() }
    }

    /// The log of member 1 of three, with entries up to index 5, of which it knows 3 to be
    /// committed. Entry 4 proposes its removal, unless the database has applied that entry.
    fn forced(applied: u64) -> Result<InitialState, Error> {
        let dir = tempfile::tempdir().unwrap();
        let mut wal = Wal::create(Arc::new(RealFs), dir.path(), &[], wal::Options::default())?;
        let entry = |index| Entry { index, term: 1, data: "put".into(), ..Entry::default() };
        let mut initial = InitialState {
            hard_state: HardState { term: 1, vote: 1, commit: 3 },
            conf_state: ConfState { voters: vec![1, 2, 3], ..ConfState::default() },
            entries: (1..=5).map(entry).collect(),
            ..InitialState::default()
        };
        if applied < 4 {
            let r#type = ConfChangeType::ConfChangeRemoveNode.into();
            let removal = ConfChange { r#type, node_id: 1, ..ConfChange::default() };
            initial.entries[3].set_type(EntryType::EntryConfChange);
            initial.entries[3].data = removal.encode_to_vec().into();
        }
        wal.append(Some(&initial.hard_state), initial.entries.iter().map(EntryRef::from))?;
        force_new_cluster(&mut wal, &mut initial, 1, &database(applied), Bump::by(1))?;
        let stored = wal::read(&RealFs, dir.path(), &Snapshot::default(), &Keys::default())?;
        assert_eq!((&stored.entries, stored.hard_state), (&initial.entries, initial.hard_state));
        Ok(initial)
    }

    #[test]
    fn removals_follow_the_whole_log() {
        for applied in [0, 3, 5] {
            let initial = forced(applied).unwrap();
            let changes =
                initial.entries.iter().filter_map(|it| Some((it.index, conf_change(it)?.node_id)));
            // The bump names no member, and member 7 is only in the database.
            assert_eq!(
                changes.collect::<Vec<_>>(),
                [(6, 0), (7, 2), (8, 3), (9, 7)],
                "{applied} applied"
            );
            assert_eq!((&*initial.entries[4].data, initial.hard_state.commit), (&b"put"[..], 9));
            // A crash before the next flush does not make the cluster look as if it had grown.
            assert_eq!(database(applied).other_members(&initial, 1), []);
        }
        let error = forced(6).unwrap_err().to_string();
        assert!(error.starts_with("adjusted commit index 6 exceeds the last WAL entry index 5"));
    }
}
