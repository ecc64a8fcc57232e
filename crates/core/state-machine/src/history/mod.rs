//! [`HistoryRecord`]: which history a state belongs to.
//!
//! A *history* is an initial state and the log that follows it. A cluster that is restored or
//! bootstrapped again with the same flags has the same cluster ID, member IDs, terms and indexes,
//! so Raft would splice the two logs. The record tells them apart in two ways:
//!
//! - **The ID.** A restore derives it from the restored state, and a bootstrap from the first mark.
//! - **Marks:** the indexes and hashes of the last publications. Every member publishes itself
//!   after a start, with a random request ID. So two runs from the same files have different marks,
//!   which reveals rolled-back and cloned disks, also in a cluster without an ID.
//!
//! ```text
//!   voters, rolled back   ──a──b──────x──y────▶     In the range that both have applied,
//!   observer              ──a──b────────────c──▶    the observer lacks the mark x.
//! ```
//!
//! A conflict stops a member, so the record claims only what this program has seen. etcd and older
//! releases keep the record without updating it, even across a restore. The index beside it
//! ([`meta::HISTORY_INDEX`]) shows that, and the ID is then only *presumed*.

mod publication;
#[cfg(test)]
mod tests;

use std::fmt;

use retcd_api::raftpb::Entry;
use serde::{Deserialize, Serialize};
use twox_hash::XxHash64;

use self::publication::Declaration;
use crate::backend::{Backend, Change, Failure};
use crate::flush::meta_change;
use crate::schema::{Bucket, meta, parse_number};

/// Enough for several restarts of all members, and small enough for an HTTP header.
const MARKS_MAX: usize = 32;
/// More than a cluster has members.
const ALARMS_MAX: usize = 32;
/// The revision of an empty store.
const FIRST_REVISION: i64 = 1;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct HistoryId(pub u64);

impl fmt::Display for HistoryId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// The index and the hash of a publication.
pub type Mark = (u64, u64);

/// The state from which a history was restored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Fork {
    /// `None` if the source had no ID.
    pub parent: Option<HistoryId>,
    /// The parent's last mark, which identifies a parent without an ID.
    pub mark: Option<Mark>,
    /// The parent's last entry in that state, and its revision.
    pub index: u64,
    pub revision: i64,
    /// The parent's cluster ID, if its members must stop when they reach this history.
    pub fenced_cluster: Option<u64>,
}

/// The JSON form is stored in databases and backups, and sent to other members.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct HistoryRecord {
    /// Only presumed unless `start_revision` is known.
    id: Option<HistoryId>,
    fork: Option<Fork>,
    /// The revision at which the log began.
    start_revision: Option<i64>,
    /// The same, from before another program wrote the database.
    presumed_start_revision: Option<i64>,
    /// A program that records no history has been a member, so members may lack the ID.
    is_mixed: bool,
    /// `marks` has all publications after this index, up to `applied`.
    marks_after: u64,
    marks: Vec<Mark>,
    /// Set when the record is read.
    applied: u64,
    /// The `--max-learners` that was published last. It decides the outcome of entries, so a
    /// replay without a member needs it.
    learners_max: Option<u64>,
    /// The members of the parent that the restored NOSPACE alarms name.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    restored_alarms: Vec<u64>,
}

/// Evidence that two states belong to different histories.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Conflict {
    /// They come from different restores or bootstraps.
    Origin,
    /// Their logs differ at this entry, as after a disk was rolled back or cloned.
    Log { index: u64 },
}

impl HistoryRecord {
    /// The record of a member that has applied nothing. An arbiter bootstraps even beside restored
    /// members, so it learns the origin from their publications.
    pub fn empty(holds_keys: bool) -> Self {
        HistoryRecord { start_revision: holds_keys.then_some(FIRST_REVISION), ..Self::default() }
    }

    /// The record of a restored database at entry `applied`. The ID does not depend on `fork`,
    /// since hosts may get the same state from different sources.
    pub fn restored(
        cluster_id: u64,
        state_hash: u64,
        start_revision: i64,
        applied: u64,
        fork: Fork,
    ) -> Self {
        let input = [cluster_id, state_hash, start_revision.cast_unsigned()].map(u64::to_be_bytes);
        HistoryRecord {
            id: Some(HistoryId(XxHash64::oneshot(0, input.as_flattened()))),
            fork: Some(fork),
            start_revision: Some(start_revision),
            marks_after: applied,
            applied,
            ..Self::default()
        }
    }

    /// Reads the record of a full member's database.
    ///
    /// # Errors
    /// Damage; I/O.
    pub fn read(backend: &dyn Backend) -> Result<Self, Failure> {
        Ok(Self::open(backend, true, None)?.0)
    }

    /// Also returns the change to store if the stored record is outdated. `start_revision` is the
    /// database's revision if no leader has added entries yet.
    pub(crate) fn open(
        backend: &dyn Backend,
        holds_keys: bool,
        start_revision: Option<i64>,
    ) -> Result<(Self, Option<Change>), Failure> {
        let number = |key| backend.get(Bucket::Meta, key)?.map_or(Ok(0), |it| parse_number(&it));
        let applied = number(meta::CONSISTENT_INDEX)?;
        let stored = backend.get(Bucket::Meta, meta::HISTORY)?.map(|json| Self::from_json(&json));
        if number(meta::HISTORY_INDEX)? == applied
            && let Some(record) = stored.clone().unwrap_or_else(|| Some(Self::empty(holds_keys)))
        {
            return Ok((record.at(applied), None));
        }
        let mut record = stored.flatten().unwrap_or_default().resumed(applied);
        if holds_keys && start_revision.is_some() {
            // Another program has restored this database, so a stored ID is the parent's.
            (record.id, record.start_revision) = (None, start_revision);
        }
        let change = record.change();
        Ok((record, Some(change)))
    }

    /// The record after entries up to `applied` that this program has not seen.
    pub(crate) fn resumed(&self, applied: u64) -> Self {
        let presumed_start_revision = self.start_revision.or(self.presumed_start_revision);
        HistoryRecord {
            id: self.id,
            presumed_start_revision,
            marks_after: applied,
            applied,
            ..Self::default()
        }
    }

    /// Notes the NOSPACE alarms with which the log begins. Returns the change to store.
    pub(crate) fn set_restored_alarms(
        &mut self,
        members: impl Iterator<Item = u64>,
    ) -> Option<Change> {
        self.restored_alarms = members.filter(|id| *id != 0).take(ALARMS_MAX).collect();
        (!self.restored_alarms.is_empty()).then(|| self.change())
    }

    pub fn has_restored_alarm(&self, member: u64) -> bool {
        self.restored_alarms.contains(&member)
    }

    /// The same record, as of the entry `applied`.
    #[must_use]
    pub fn at(self, applied: u64) -> Self {
        HistoryRecord { applied, ..self }
    }

    /// Adds the mark of an entry in which a member publishes itself.
    pub fn add_publication(&mut self, entry: &Entry) {
        let declared = Declaration::read(&entry.data);
        self.is_mixed |= declared.is_none();
        self.learners_max = declared.map(|it| it.learners_max).or(self.learners_max);
        self.marks.push((entry.index, XxHash64::oneshot(entry.term, &entry.data)));
        if self.marks_after == 0 {
            if let (None, Some(declared)) = (self.start_revision, declared) {
                self.id = declared.id.map(HistoryId);
                self.start_revision = declared.start_revision;
            }
            if self.start_revision == Some(FIRST_REVISION) {
                self.id.get_or_insert(HistoryId(self.marks[0].1));
            }
        }
        if self.marks.len() > MARKS_MAX {
            (self.marks_after, _) = self.marks.remove(0);
        }
    }

    /// Appends this member's declaration to an encoded `ClusterMemberAttrSetRequest`.
    pub fn declare(&self, learners_max: usize, request: &mut Vec<u8>) {
        let (id, start_revision) = (self.id().map(|id| id.0), self.start_revision);
        Declaration { id, start_revision, learners_max: learners_max as u64 }.append(request);
    }

    /// The ID, if it is certain.
    pub fn id(&self) -> Option<HistoryId> {
        self.start_revision.and(self.id)
    }

    /// The last known ID, even if another program has written the database since.
    pub fn presumed_id(&self) -> Option<HistoryId> {
        self.id
    }

    pub fn fork(&self) -> Option<Fork> {
        self.fork
    }

    pub fn start_revision(&self) -> Option<i64> {
        self.start_revision
    }

    /// Whether the log is known to have begun with an empty store.
    pub fn is_bootstrapped(&self) -> bool {
        self.fork.is_none() && self.start_revision == Some(FIRST_REVISION)
    }

    pub fn applied(&self) -> u64 {
        self.applied
    }

    pub fn learners_max(&self) -> Option<usize> {
        self.learners_max.and_then(|limit| limit.try_into().ok())
    }

    pub fn last_mark(&self) -> Option<Mark> {
        self.marks.last().copied()
    }

    /// A short form with only the last mark.
    #[must_use]
    pub fn abridged(mut self) -> Self {
        let dropped = self.marks.drain(..self.marks.len().saturating_sub(1)).next_back();
        self.marks_after = dropped.map_or(self.marks_after, |(index, _)| index);
        HistoryRecord { fork: None, ..self }
    }

    pub fn is_restored_from(&self, other: &Self) -> bool {
        self.fork.is_some_and(|fork| {
            fork.parent.is_some_and(|parent| other.id == Some(parent))
                || fork.mark.is_some_and(|mark| other.marks.contains(&mark))
        })
    }

    pub fn has_mark(&self, mark: Mark) -> bool {
        self.marks.contains(&mark)
    }

    /// Whether both logs have a publication in common, and so were the same log at that time.
    pub fn shares_mark(&self, other: &Self) -> bool {
        self.marks.iter().any(|mark| other.marks.contains(mark))
    }

    /// Compares two records, with the same result in either order. Without a conflict, one may
    /// still appear while the record that is behind catches up.
    pub fn conflict(&self, other: &Self) -> Option<Conflict> {
        let is_excluded = self.excludes(other) || other.excludes(self);
        is_excluded.then_some(Conflict::Origin).or_else(|| self.contradiction(other))
    }

    /// As [`conflict`](Self::conflict), but an unknown origin is accepted. For an old record, which
    /// cannot tell whether other programs have joined since.
    pub fn contradiction(&self, other: &Self) -> Option<Conflict> {
        // A joining member has no state yet.
        if self.applied == 0 || other.applied == 0 {
            return None;
        }
        if differ(self.id(), other.id()) || differ(self.start_revision, other.start_revision) {
            return Some(Conflict::Origin);
        }
        let lacking = self.first_lacking_mark(other).into_iter();
        lacking.chain(other.first_lacking_mark(self)).min().map(|index| Conflict::Log { index })
    }

    /// Whether `other` has data of unknown origin, although all members of this history know it.
    fn excludes(&self, other: &Self) -> bool {
        let is_unknown = other.start_revision.is_none() && other.marks_after > 0;
        let may_be_same = match self.id() {
            Some(id) => other.id == Some(id),
            // After a restore by another program, only the revision is known.
            None => self.start_revision.is_none_or(|revision| {
                revision == FIRST_REVISION || other.presumed_start_revision == Some(revision)
            }),
        };
        is_unknown && !self.is_mixed && !may_be_same
    }

    fn first_lacking_mark(&self, other: &Self) -> Option<u64> {
        let is_covered = |index: u64| self.marks_after < index && index <= self.applied;
        let lacking = other.marks.iter().find(|it| is_covered(it.0) && !self.marks.contains(it));
        lacking.map(|(index, _)| *index)
    }

    /// Whether this history fences a member of `cluster_id`. etcd members and older releases have
    /// no record. A cluster that was created again with the fenced cluster's ID is spared.
    pub fn fences(&self, cluster_id: u64, member: Option<&Self>) -> bool {
        let Some(fork) = self.fork.filter(|it| it.fenced_cluster == Some(cluster_id)) else {
            return false;
        };
        member.is_none_or(|member| match (member.id(), fork.parent) {
            (Some(id), parent) => Some(id) == parent || parent.is_none() && member.is_mixed,
            (None, _) => member.start_revision.is_none() || !member.marks.is_empty(),
        })
    }

    pub fn to_json(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("numbers have a JSON form")
    }

    pub fn from_json(json: &[u8]) -> Option<Self> {
        serde_json::from_slice(json).ok()
    }

    pub(crate) fn change(&self) -> Change {
        meta_change(meta::HISTORY, self.clone().at(0).to_json())
    }
}

impl fmt::Display for HistoryRecord {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.id() {
            Some(id) => write!(f, "history {id}")?,
            None => f.write_str("a history without an ID")?,
        }
        match (self.fork, self.start_revision.filter(|it| *it > FIRST_REVISION)) {
            (Some(fork), _) => write!(f, " (restored from revision {})", fork.revision),
            (None, Some(revision)) => write!(f, " (restored as revision {revision})"),
            (None, None) => Ok(()),
        }
    }
}

fn differ<T: PartialEq>(one: Option<T>, other: Option<T>) -> bool {
    one.zip(other).is_some_and(|(one, other)| one != other)
}
