//! Finds the last deletion of a key or under a prefix, for `--before-delete`.

use std::fmt;

use retcd_state_machine::{ReadError, Reader};

use super::Work;
use super::replay::replay;
use crate::names::Position;
use crate::plan::{Plan, Target};
use crate::{Error, Shortfall};

/// What was deleted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Deleted {
    Key(Vec<u8>),
    /// Any key without a lease under this prefix. Leased keys come and go in normal operation.
    Prefix(Vec<u8>),
}

impl Deleted {
    /// The last revision above `after` with such a deletion.
    ///
    /// # Errors
    /// The database cannot be read.
    pub fn last(&self, reader: &Reader, after: i64) -> Result<Option<i64>, ReadError> {
        match self {
            Deleted::Key(key) => Ok(reader.last_deletion(key, after)),
            Deleted::Prefix(prefix) => reader.last_deletion_under(prefix, after),
        }
    }
}

impl fmt::Display for Deleted {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Deleted::Key(key) => formatter.write_str(&String::from_utf8_lossy(key)),
            Deleted::Prefix(prefix) => {
                write!(
                    formatter,
                    "a key without a lease under {:?}",
                    String::from_utf8_lossy(prefix)
                )
            }
        }
    }
}

/// Returns the deletion's revision, and why a later one may have been missed. Under a prefix it
/// must be the only one, since a routine deletion may have followed the accident.
pub(super) async fn find_deletion(
    plan: &mut Plan<'_>,
    deleted: &Deleted,
    work: Work<'_>,
) -> Result<(i64, Option<Shortfall>), Error> {
    let (last, shortfall) = last_deletion(plan, Target::Newest, deleted, work).await?;
    if matches!(deleted, Deleted::Key(_)) {
        return Ok((last, shortfall));
    }
    let is_in_reach =
        |plan: &Plan<'_>, deletion| plan.start_for(Target::Revision(deletion - 1)).is_some();
    // An earlier history may have the state before it, and earlier deletions.
    if !is_in_reach(plan, last) {
        return Err(Error::OtherDeletions { last, earlier: None });
    }
    let earlier = match last_deletion(plan, Target::Revision(last - 1), deleted, work).await {
        Err(Error::NeverDeleted { compacted_revision: ..=1, .. }) => return Ok((last, shortfall)),
        Err(Error::NeverDeleted { .. } | Error::DeletionUnknown { .. }) => None,
        found => Some(found?.0).filter(|earlier| is_in_reach(plan, *earlier)),
    };
    Err(Error::OtherDeletions { last, earlier })
}

/// The search goes back from `target` copy by copy, since a compaction removes the tombstone.
async fn last_deletion(
    plan: &mut Plan<'_>,
    mut target: Target,
    deleted: &Deleted,
    work: Work<'_>,
) -> Result<(i64, Option<Shortfall>), Error> {
    let mut shortfall = None;
    loop {
        let state = replay(plan, target, Some(deleted), work).await?;
        shortfall = shortfall.or(state.shortfall);
        if let Some(revision) = state.deletion {
            return Ok((revision, shortfall));
        }
        // No compaction can have removed a deletion by the copy's own last entry.
        let Position { term, index } = state.start.position();
        target = Target::Entry(Position { term, index: index.saturating_sub(1) });
        if index == 0 || plan.start_for(target).is_none() {
            let key = deleted.to_string();
            return Err(match shortfall {
                None => Error::NeverDeleted { key, compacted_revision: state.compacted_at_start },
                Some(shortfall) => Error::DeletionUnknown { key, shortfall: shortfall.into() },
            });
        }
    }
}
