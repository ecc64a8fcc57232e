//! Finds the last deletion of a key, for `--before-delete`.

use super::Work;
use super::replay::replay;
use crate::names::Position;
use crate::plan::{Plan, Target};
use crate::{Error, Shortfall};

/// Returns the deletion's revision, and why a later one may have been missed. The search goes back
/// copy by copy, since a compaction removes the tombstone.
pub(super) async fn last_deletion(
    plan: &mut Plan<'_>,
    key: &[u8],
    work: Work<'_>,
) -> Result<(i64, Option<Shortfall>), Error> {
    let (mut target, mut shortfall) = (Target::Newest, None);
    loop {
        let state = replay(plan, target, Some(key), work).await?;
        shortfall = shortfall.or(state.shortfall);
        if let Some(revision) = state.deletion {
            return Ok((revision, shortfall));
        }
        // No compaction can have removed a deletion by the copy's own last entry.
        let Position { term, index } = state.start.position();
        target = Target::Entry(Position { term, index: index.saturating_sub(1) });
        if index == 0 || plan.start_for(target).is_none() {
            let key = String::from_utf8_lossy(key).into_owned();
            return Err(match shortfall {
                None => Error::NeverDeleted { key, compacted_revision: state.compacted_at_start },
                Some(shortfall) => Error::DeletionUnknown { key, shortfall: shortfall.into() },
            });
        }
    }
}
