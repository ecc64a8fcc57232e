//! The source of a revert: each key as it was before the reverted revisions.

use std::collections::{BTreeSet, HashMap};
use std::ops::RangeInclusive;

use bytes::Bytes;
use retcd_api::retcdpb::Stamp;
use retcd_command_line::Failure;
use retcd_command_line::progress::{Progress, Unit};

use super::changes::{Change, Changes};
use super::report::author;
use super::revisions::Revisions;
use super::source::Source;
use super::spool::Sorter;
use super::{Action, Entry, keep_common};

/// More are not collected.
const AUTHORS_MAX: usize = 10;

#[derive(Default)]
pub(crate) struct Reverted {
    /// An entry has the mod revision that the revisions have left. Its action is `Delete` if the
    /// key did not exist before them.
    pub(crate) source: Source,
    /// Of the first revision; 0 if it is unknown.
    pub(crate) time_ms: i64,
    pub(crate) authors: BTreeSet<String>,
    /// If this is not 0, the source is incomplete.
    pub(crate) compacted: i64,
}

/// Reads what `revisions` have changed under the prefix, and what has followed until `now`.
pub(crate) async fn read(
    changes: &Changes,
    prefix: &[u8],
    revisions: &Revisions,
    now: i64,
) -> Result<Reverted, Failure> {
    let (first, last) = revisions.bounds();
    let (mut reverted, mut sorter) = (Reverted::default(), Sorter::default());
    let mut progress = Progress::on_terminal("read", Unit::Of("changes"), 0);
    let (mut deleted, mut oldest) = (None::<Vec<u8>>, i64::MAX);
    let mut visit = |change: Change, stamp: Option<&Stamp>| {
        progress.add(1);
        if !revisions.contains(change.revision) {
            return sorter.push(other(&change));
        }
        if change.after.is_none() {
            keep_common(deleted.get_or_insert_with(|| change.key.to_vec()), &change.key);
        }
        if change.revision < oldest {
            (oldest, reverted.time_ms) = (change.revision, stamp.map_or(0, |it| it.time_ms));
        }
        if reverted.authors.len() < AUTHORS_MAX {
            reverted.authors.extend(stamp.map(author).filter(|name| !name.is_empty()));
        }
        sorter.push(own(change))
    };
    let mut compacted = changes.read(prefix, first..=last, true, &mut visit).await?.compacted;
    // The mod revision of a key shows a later put, but not that a missing key has existed since.
    if let Some(deleted) = deleted.filter(|_| compacted < first) {
        let mut visit = |change: Change, _: Option<&Stamp>| {
            progress.add(1);
            if change.after.is_none() { sorter.push(other(&change)) } else { Ok(()) }
        };
        compacted = changes.read(&deleted, last + 1..=now, false, &mut visit).await?.compacted;
    }
    if compacted >= first {
        return Ok(Reverted { compacted, ..Reverted::default() });
    }

    let (mut sorted, mut pending) = (sorter.sorted()?, None::<Entry>);
    while let Some(next) = sorted.next()? {
        if let Some(entry) = pending.take_if(|entry| entry.key != next.key) {
            reverted.source.push_entry(entry)?;
        }
        match (&mut pending, next.action()) {
            (None, Action::Keep) => {}
            (None, _) => pending = Some(next),
            (Some(entry), Action::Keep) => entry.changed_at = next.changed_at,
            (Some(entry), _) => {
                entry.mod_revision = next.mod_revision;
                entry.is_leased &= next.is_leased;
            }
        }
    }
    pending.map_or(Ok(()), |entry| reverted.source.push_entry(entry))?;
    Ok(reverted)
}

/// The keys that other clients have deleted.
#[derive(Default)]
pub(crate) struct Deleted {
    /// Each with the revert's own revision that has created it afterwards, or 0.
    pub(crate) keys: HashMap<Bytes, i64>,
    /// Whether a compaction hides some.
    pub(crate) is_incomplete: bool,
}

/// No comparison can tell that a missing key was created and deleted again, but the history can.
pub(crate) async fn deleted_by_others(
    changes: &Changes,
    prefix: &[u8],
    revisions: RangeInclusive<i64>,
    own: &Revisions,
) -> Result<Deleted, Failure> {
    let (mut keys, first) = (HashMap::new(), *revisions.start());
    let mut visit = |change: Change, _: Option<&Stamp>| {
        match (own.contains(change.revision), change.after.is_some()) {
            (false, false) => drop(keys.insert(change.key.to_vec().into(), 0)),
            (true, true) => {
                keys.entry(change.key).and_modify(|it| *it = change.revision);
            }
            (false, true) | (true, false) => {}
        }
        Ok(())
    };
    let is_incomplete =
        changes.read(prefix, revisions, false, &mut visit).await?.compacted >= first;
    Ok(Deleted { keys, is_incomplete })
}

fn own(change: Change) -> Entry {
    let action = if change.before.is_some() { Action::Overwrite } else { Action::Delete }.into();
    let (is_leased, before) = (change.is_leased(), change.before.unwrap_or_default());
    let mod_revision = change.after.map_or(0, |kv| kv.mod_revision);
    let (key, value, lease) = (change.key, before.value, before.lease);
    Entry { key, value, lease, action, mod_revision, is_leased, ..Entry::default() }
}

fn other(change: &Change) -> Entry {
    // A copy, so that the entry does not hold the whole response.
    let key = change.key.to_vec().into();
    Entry { key, action: Action::Keep.into(), changed_at: change.revision, ..Entry::default() }
}
