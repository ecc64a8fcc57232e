//! Restore: the state at a moment of the past, from a copy and the entries after it.
//!
//! This file chooses the history and judges the result. `replay` follows a [`Plan`] to a target.

mod deletion;
mod replay;

use std::path::Path;
use std::sync::Arc;

use retcd_state_machine::history::HistoryRecord;
use retcd_storage::backend::LmdbBackend;
use retcd_storage::encryption;

pub use self::deletion::Deleted;
use self::deletion::find_deletion;
use self::replay::{State, no_start, replay};
use crate::names::{HistoryName, Position};
use crate::plan::{Bracket, Extent, Location, Plan, Surveyed, Target};
use crate::{Error, Manifest, Point, Proof, Shortfall, format_time};

/// Where a restore keeps its files.
#[derive(Clone, Copy)]
pub struct Work<'a> {
    /// The database file to create, in an existing directory.
    pub database: &'a Path,
    /// The keys that encrypt the files.
    pub keys: &'a encryption::Keys,
}

/// What to restore.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Moment {
    /// All that the backup has.
    Newest,
    Revision(i64),
    /// Milliseconds since 1970.
    Time(i64),
    /// The revision before the last such deletion.
    BeforeDelete(Deleted),
}

/// A restored state.
pub struct Restored {
    /// At [`Work::database`].
    pub backend: Arc<LmdbBackend>,
    pub history: HistoryName,
    /// The last entry.
    pub position: Position,
    /// The revision, and the time of the last entry or of the copy.
    pub point: Point,
    /// Whether [`Moment::Revision`] selects the same state. Changes of leases, users and limits
    /// make no revision.
    pub is_first_of_revision: bool,
    /// Why this is not known to be the requested state. Only set if the loss was accepted.
    pub shortfall: Option<Shortfall>,
    /// For [`Moment::Time`].
    pub bracket: Option<Bracket>,
}

/// Restores the state at `moment`, from the newest history that reaches back so far.
///
/// # Errors
/// The operator has to choose a history; the result would fall short, unless `accepts_loss`; I/O.
pub async fn restore(
    location: &mut Location<'_>,
    moment: &Moment,
    accepts_loss: bool,
    work: Work<'_>,
) -> Result<Restored, Error> {
    if !location.is_chain().await? {
        let described = location.histories.iter().map(|it| (it.plan.name(), describe(it)));
        return Err(Error::SeveralHistories(described.collect()));
    }
    let (mut moment, mut refusal) = (moment.clone(), None);
    let mut doubt = None;
    for at in (0..location.histories.len()).rev() {
        let known_until = known_before(location, at);
        let surveyed = &mut location.histories[at];
        let Surveyed { plan, unreadable, .. } = surveyed;
        let result = async {
            unreadable.take().map_or(Ok(()), Err)?;
            let target = match moment {
                Moment::Newest => Target::Newest,
                Moment::Revision(revision) => Target::Revision(revision),
                Moment::Time(time_ms) => {
                    let located = plan.locate(time_ms).await?.ok_or_else(|| no_start(plan))?;
                    let target = Target::Entry(located.position);
                    let restored = restore_from(plan, target, located.doubt, accepts_loss, work);
                    return Ok(Restored { bracket: Some(located.bracket), ..restored.await? });
                }
                Moment::BeforeDelete(ref deleted) => {
                    let (deletion, shortfall) = find_deletion(plan, deleted, work).await?;
                    // The state before it may be in an earlier history.
                    (moment, doubt) = (Moment::Revision(deletion - 1), shortfall);
                    Target::Revision(deletion - 1)
                }
            };
            restore_from(plan, target, doubt, accepts_loss, work).await
        };
        let result = result.await;
        let (begins_later, extent) = (begins_later(surveyed, &moment), &surveyed.extent);
        match result {
            // Otherwise the last deletion may have expired, and an earlier one would be wrong.
            Err(error @ Error::NeverDeleted { compacted_revision, .. })
                if compacted_revision <= known_until =>
            {
                refusal = Some(error);
            }
            Err(Error::TooEarly { revision, .. }) if begins_later => {
                let first = extent.spans.first().filter(|_| matches!(moment, Moment::Time(_)));
                refusal =
                    Some(Error::TooEarly { revision, time_ms: first.map(|it| it.first.time_ms) });
            }
            Err(error) if begins_later && extent.spans.is_empty() => refusal = Some(error),
            Err(error) if at > 0 => return Err(Error::InLaterHistory(error.into())),
            result => return result,
        }
    }
    Err(refusal.expect("a location has a history"))
}

/// A time that selects exactly the restored state, for the restores of a cluster's other members.
///
/// # Errors
/// The store does not answer.
pub async fn time_of(
    location: &mut Location<'_>,
    moment: &Moment,
    restored: &Restored,
) -> Result<Option<i64>, Error> {
    let history = location.histories.iter_mut().find(|it| it.plan.name() == restored.history);
    let Surveyed { plan, extent, .. } = history.expect("it was restored from here");
    if let (Moment::Time(time_ms), None) = (moment, restored.shortfall) {
        return Ok(Some(*time_ms));
    }
    // The first one is by the writer's own clock, which may have been wrong.
    let ends = extent.spans.iter().map(|span| span.last.time_ms);
    for time_ms in [restored.point.time_ms].into_iter().chain(ends) {
        let located = plan.locate(time_ms).await?;
        if located.is_some_and(|it| it.position == restored.position && it.doubt.is_none()) {
            return Ok(Some(time_ms));
        }
    }
    Ok(None)
}

/// The revision up to which the earlier histories have the past of the history `at`.
fn known_before(location: &Location<'_>, at: usize) -> i64 {
    let Some(earlier) = location.histories[..at].last() else { return i64::MAX };
    let (record, end) = (location.histories[at].plan.record(), earlier.extent.last.revision);
    // A recovery from surviving members may have writes that the earlier backup lacks.
    let record = record.filter(|it| it.fork().is_some_and(|fork| fork.revision <= end));
    record.and_then(HistoryRecord::start_revision).unwrap_or(end).max(end)
}

fn begins_later(Surveyed { extent, .. }: &Surveyed<'_>, moment: &Moment) -> bool {
    match *moment {
        Moment::Revision(revision) => revision < extent.first.revision,
        Moment::Time(time_ms) => time_ms < extent.first.time_ms,
        Moment::Newest | Moment::BeforeDelete(_) => false,
    }
}

/// `doubt`: why the target itself may be wrong.
async fn restore_from(
    plan: &mut Plan<'_>,
    target: Target,
    doubt: Option<Shortfall>,
    accepts_loss: bool,
    work: Work<'_>,
) -> Result<Restored, Error> {
    let mut state = replay(plan, target, None, work).await?;
    let shortfall = state.shortfall.or(doubt);
    if let Some(Shortfall::Diverged { .. }) = state.shortfall {
        let agreed = state.agreed;
        drop(state);
        state = replay(plan, Target::Entry(agreed), None, work).await?;
    }
    let (history, point) = (plan.name(), state.point());
    if let Target::Revision(revision) = target
        && point.revision > revision
    {
        return Err(Error::SkippedRevision { revision, next: point.revision });
    }
    // The operator accepts the loss of objects, and not an outage of the store.
    if matches!(shortfall, Some(Shortfall::Gap { .. }))
        && let Some(error) = plan.take_unanswered_read()
    {
        return Err(error);
    }
    if let Some(shortfall) = shortfall.filter(|_| !accepts_loss) {
        let obstacle = matches!(shortfall, Shortfall::Gap { .. }).then(|| plan.take_obstacle());
        let short = Error::Short { history, point, shortfall: shortfall.into() };
        return Err(obstacle.flatten().unwrap_or(short));
    }
    let State { is_first_of_revision, position, .. } = state;
    assert!(shortfall.is_none() || accepts_loss, "no loss is silent");
    let backend = state.finish()?;
    Ok(Restored {
        backend,
        history,
        position,
        point,
        is_first_of_revision,
        shortfall,
        bracket: None,
    })
}

/// Restores the newest state, and compares the hash that the running cluster recorded last.
///
/// # Errors
/// The restore falls short or differs; no hash was recorded; I/O.
pub async fn prove(plan: &mut Plan<'_>, work: Work<'_>) -> Result<Proof, Error> {
    match compare_hash(plan, work).await {
        // The state that was hashed may have expired meanwhile.
        Err(Error::NoHash { .. }) if plan.read_newer_proof().await? => {
            compare_hash(plan, work).await
        }
        result => result,
    }
}

async fn compare_hash(plan: &mut Plan<'_>, work: Work<'_>) -> Result<Proof, Error> {
    let (history, proof) = (plan.name(), plan.proof());
    // The second replay is needed if the newest copy is newer than the hash.
    for target in [Target::Newest].into_iter().chain(proof.map(|it| Target::Entry(it.position))) {
        let state = match replay(plan, target, None, work).await {
            Err(Error::TooEarly { .. }) => break,
            state => state?,
        };
        if let Some(shortfall) = state.shortfall {
            return Err(Error::Short {
                history,
                point: state.point(),
                shortfall: shortfall.into(),
            });
        }
        if let Some(proof) = proof.filter(|_| state.is_proven) {
            return Ok(proof);
        }
    }
    Err(Error::NoHash { history })
}

/// What the user needs to choose a history.
fn describe(Surveyed { plan, extent, unreadable }: &Surveyed<'_>) -> String {
    let Extent { first, last, key_count, spans, .. } = extent;
    let state = match unreadable {
        Some(error) => format!("; unreadable: {error}"),
        None if spans.is_empty() => "; not restorable".to_owned(),
        None if plan.is_short() => "; its last entries are unusable".to_owned(),
        None => String::new(),
    };
    let origin = |it: &Manifest| format!(", {}, written by {:?}", it.history, it.writer);
    format!(
        "{}{} to {}, revisions {} to {}{}{state}",
        key_count.map_or_default(|count| format!("{count} keys, ")),
        format_time(first.time_ms),
        format_time(last.time_ms),
        first.revision,
        last.revision,
        plan.manifest().map_or_default(origin),
    )
}
