//! [`Inspection`]: compares what a writer believes to have stored with what can be restored.

use super::lineage;
use super::member::Member;
use crate::names::{HistoryName, Position};
use crate::plan::Plan;
use crate::{Catalog, Error, Keys, Store};

pub(crate) struct Inspection {
    /// How far the writer believed a restore to come.
    pub(crate) believed: Position,
    /// The catalog lacks the objects of the log that begin at or before this entry.
    pub(crate) listed_after: u64,
    /// The earlier histories with the same cluster ID.
    pub(crate) earlier: Vec<HistoryName>,
    /// The objects of the writer's history, except copies that were found unusable.
    pub(crate) catalog: Catalog,
    pub(crate) finding: Finding,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Finding {
    Expected,
    /// Another member has begun a newer history.
    Newer,
    /// The store has lost entries or its newest copy. This is how far a restore comes.
    Lost(Position),
}

pub(crate) async fn inspect(
    store: &Store,
    keys: Option<&Keys>,
    member: &impl Member,
    history: HistoryName,
    believed: Position,
    believed_copy: Option<Position>,
    listed_after: u64,
) -> Result<Inspection, Error> {
    let mut catalog = Catalog::read_after(store, history, listed_after).await?;
    if catalog.restorable_end() < believed {
        // Objects may have been joined while their names were read.
        catalog = Catalog::read(store, history).await?;
    }
    let mut plan = Plan::of_writer(store, keys, catalog.clone());
    plan.check_newest_copy().await?;
    let mut earlier = lineage::histories(store, history.cluster_id).await?;
    let newer = earlier.split_off(earlier.partition_point(|it| *it <= history));
    earlier.retain(|it| *it != history);
    let end = plan.reachable_end();
    let finding = if lineage::newest_possible(store, keys, member, &newer).await?.is_some() {
        Finding::Newer
    } else if end < believed || plan.usable.newest_copy() < believed_copy {
        Finding::Lost(end)
    } else {
        Finding::Expected
    };
    // An unusable copy must not make the older ones expire.
    catalog.copies = plan.usable.copies;
    Ok(Inspection { believed, listed_after, earlier, catalog, finding })
}
