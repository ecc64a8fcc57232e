//! Restore: the state at a moment of the past, from a copy and the entries after it.
//!
//! This file chooses the history and judges the result. `replay` follows a [`Plan`] to a target.

mod deletion;
mod replay;

use std::fmt::Write;
use std::path::Path;
use std::sync::Arc;

use retcd_state_machine::backend::Backend;
use retcd_storage::encryption;

use self::deletion::last_deletion;
use self::replay::{State, replay};
use crate::names::HistoryName;
use crate::plan::{Location, Plan, Point, Surveyed, Target};
use crate::{Error, Manifest, Proof, Shortfall, format_time};

/// Where a restore keeps its files.
#[derive(Clone, Copy)]
pub struct Work<'a> {
    /// An existing directory.
    pub dir: &'a Path,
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
    /// The revision before the last deletion of this key.
    BeforeDelete(Vec<u8>),
}

/// A restored state.
pub struct Restored {
    /// A database in the work directory.
    pub backend: Arc<dyn Backend>,
    pub history: HistoryName,
    /// The revision, and the time of the last entry or of the copy.
    pub point: Point,
    /// Whether [`Moment::Revision`] selects the same state. Changes of leases, users and limits
    /// make no revision.
    pub is_first_of_revision: bool,
    /// Why this is not known to be the requested state. Only set if the loss was accepted.
    pub shortfall: Option<Shortfall>,
}

/// Restores the state at `moment`, from the newest history that reaches back so far.
///
/// # Errors
/// The histories are no chain; the result would fall short, unless `accepts_loss`; I/O.
pub async fn restore(
    location: &mut Location<'_>,
    moment: &Moment,
    accepts_loss: bool,
    work: Work<'_>,
) -> Result<Restored, Error> {
    if !location.is_chain() {
        return Err(Error::SeveralHistories { histories: describe(location, work).await });
    }
    let (mut moment, mut refusal) = (moment.clone(), None);
    let mut doubt = None;
    for (at, Surveyed { plan, extent, unreadable }) in
        location.histories.iter_mut().enumerate().rev()
    {
        let result = async {
            unreadable.take().map_or(Ok(()), Err)?;
            let target = match moment {
                Moment::Newest => Target::Newest,
                Moment::Revision(revision) => Target::Revision(revision),
                Moment::Time(time_ms) => Target::Time(time_ms),
                Moment::BeforeDelete(ref key) => {
                    let (deletion, shortfall) = last_deletion(plan, key, work).await?;
                    // The state before it may be in an earlier history.
                    (moment, doubt) = (Moment::Revision(deletion - 1), shortfall);
                    Target::Revision(deletion - 1)
                }
            };
            restore_from(plan, target, doubt, accepts_loss, work).await
        };
        let result = result.await;
        let begins_later = match moment {
            Moment::Revision(revision) => revision < extent.first.revision,
            Moment::Time(time_ms) => time_ms < extent.first.time_ms,
            Moment::Newest | Moment::BeforeDelete(_) => false,
        };
        match result {
            Err(error @ Error::NeverDeleted { .. }) => refusal = Some(error),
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
    let untrusted = location.untrusted.pop().map(|(_, error)| error);
    Err(untrusted.or(refusal).expect("a location has a history"))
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
    if let Some(shortfall) = shortfall.filter(|_| !accepts_loss) {
        let obstacle = matches!(shortfall, Shortfall::Gap { .. }).then(|| plan.take_obstacle());
        return Err(obstacle.flatten().unwrap_or(Error::Short { history, point, shortfall }));
    }
    let is_first_of_revision = state.is_first_of_revision;
    Ok(Restored { backend: state.finish()?, history, point, is_first_of_revision, shortfall })
}

/// Restores the newest state, and compares the hash that the running cluster recorded last.
///
/// # Errors
/// The restore falls short or differs; no hash was recorded; I/O.
pub async fn prove(plan: &mut Plan<'_>, work: Work<'_>) -> Result<Proof, Error> {
    let (history, proof) = (plan.name(), plan.proof());
    // The second replay is needed if the newest copy is newer than the hash.
    for target in [Target::Newest].into_iter().chain(proof.map(|it| Target::Entry(it.position))) {
        let state = match replay(plan, target, None, work).await {
            Err(Error::TooEarly { .. }) => break,
            state => state?,
        };
        if let Some(shortfall) = state.shortfall {
            return Err(Error::Short { history, point: state.point(), shortfall });
        }
        if let Some(proof) = proof.filter(|_| state.is_proven) {
            return Ok(proof);
        }
    }
    Err(Error::NoHash { history })
}

/// One line per history, for the user's choice.
async fn describe(location: &mut Location<'_>, work: Work<'_>) -> String {
    let mut text = String::new();
    for Surveyed { plan, extent, unreadable } in &mut location.histories {
        let _ = write!(text, "\n  --cluster {}: ", plan.name());
        if let Some(error) = unreadable {
            let _ = write!(text, "unreadable: {error}");
            continue;
        }
        let key_count = match extent.key_count.filter(|_| !plan.is_short()) {
            None => {
                replay(plan, Target::Newest, None, work).await.ok().as_ref().map(State::key_count)
            }
            recorded => recorded,
        };
        let first = extent.spans.first().map_or(extent.first, |span| span.first);
        let last = extent.spans.last().map_or(extent.last, |span| span.last);
        let _ = write!(
            text,
            "{}, {} to {}, revisions {} to {}",
            key_count.map_or_else(|| "not restorable".to_owned(), |count| format!("{count} keys")),
            format_time(first.time_ms),
            format_time(last.time_ms),
            first.revision,
            last.revision,
        );
        if let Some(Manifest { history, writer, .. }) = plan.manifest() {
            let _ = write!(text, ", {history}, written by {writer:?}");
        }
        if plan.is_short() {
            text += ", later entries are unusable";
        }
    }
    text
}
