//! Follows a [`Plan`] to a target, and compares the states on the way with the recorded revisions
//! and the recorded hash.

use std::sync::Arc;

use retcd_api::raftpb::{Entry, EntryType};
use retcd_conversion::{LEARNER_LIMIT_GUESSES, LearnerLimit, Replay};
use retcd_state_machine::backend::{Backend, MemoryBackend};
use retcd_state_machine::entry::decode_request;

use super::Work;
use crate::names::Position;
use crate::plan::{Plan, Point, Start, Target};
use crate::{Batch, Error, Proof, Shortfall, copy};

/// The state at the target, or as close to it as the backup allows.
pub(super) struct State<'k> {
    replay: Replay,
    pub(super) start: Start,
    position: Position,
    time_ms: i64,
    /// The last position at which the revision was the recorded one.
    pub(super) agreed: Position,
    /// The recorded point of the last batch, if the replay has another revision.
    disagreement: Option<Point>,
    proof: Option<Proof>,
    pub(super) is_proven: bool,
    pub(super) is_first_of_revision: bool,
    /// The key whose last `deletion` is wanted.
    key: Option<&'k [u8]>,
    pub(super) deletion: Option<i64>,
    pub(super) shortfall: Option<Shortfall>,
}

/// Replays up to `target`, and starts over whenever a discarded object changes the best start.
pub(super) async fn replay<'k>(
    plan: &mut Plan<'_>,
    target: Target,
    key: Option<&'k [u8]>,
    work: Work<'_>,
) -> Result<State<'k>, Error> {
    let mut guesses = &LEARNER_LIMIT_GUESSES[..];
    loop {
        let start = plan.start_for(target).ok_or_else(|| no_start(plan))?;
        let Some(mut replay) = load(plan, start, work).await? else { continue };
        replay.learner_limit = LearnerLimit::guessing(guesses[0]);
        let mut state = State::new(replay, start, plan.proof(), key)?;
        let is_reached = state.advance(plan, target).await?;
        let limit = &state.replay.learner_limit;
        if limit.is_refuted() || limit.has_guessed() && state.disagreement.is_some() {
            guesses = &guesses[1..];
        } else if is_reached || plan.start_for(target) == Some(start) {
            if matches!(target, Target::Time(_)) && state.time_ms == 0 {
                return Err(no_start(plan));
            }
            state.judge(plan, target, is_reached);
            return Ok(state);
        }
    }
}

fn no_start(plan: &mut Plan<'_>) -> Error {
    let first = plan.starts().next();
    plan.take_obstacle().unwrap_or_else(|| match first {
        Some(first) => Error::TooEarly { revision: first.point().revision, time_ms: None },
        None => Error::NoCopy { history: plan.name() },
    })
}

/// `None` if the copy was discarded.
async fn load(plan: &mut Plan<'_>, start: Start, work: Work<'_>) -> Result<Option<Replay>, Error> {
    let path = work.dir.join("db");
    let Start::Copy(copy) = start else {
        return Ok(Some(Replay::of(&MemoryBackend::default(), &path, work.keys)?));
    };
    match copy::load(plan.store, plan.keys, plan.name(), &copy, &path, work.keys).await {
        Ok(replay) => Ok(Some(replay)),
        Err(error) => plan.discard_copy(&copy, error).await.map(|()| None),
    }
}

impl<'k> State<'k> {
    fn new(
        replay: Replay,
        start: Start,
        proof: Option<Proof>,
        key: Option<&'k [u8]>,
    ) -> Result<Self, Error> {
        let mut state = State {
            deletion: key.and_then(|key| replay.reader().last_deletion(key, 0)),
            replay,
            start,
            position: start.position(),
            time_ms: start.point().time_ms,
            agreed: start.position(),
            disagreement: None,
            proof,
            is_proven: false,
            is_first_of_revision: false,
            key,
            shortfall: None,
        };
        state.compare_hash()?;
        Ok(state)
    }

    fn revision(&self) -> i64 {
        self.replay.reader().revision()
    }

    pub(super) fn point(&self) -> Point {
        Point { revision: self.revision(), time_ms: self.time_ms }
    }

    pub(super) fn key_count(&self) -> u64 {
        self.replay.reader().census().live_versions
    }

    pub(super) fn finish(self) -> Result<Arc<dyn Backend>, Error> {
        Ok(self.replay.finish()?)
    }

    fn is_at(&self, target: Target) -> bool {
        match target {
            Target::Revision(revision) => self.revision() >= revision,
            Target::Entry(position) => self.position.index >= position.index,
            Target::Newest | Target::Time(_) => false,
        }
    }

    /// Returns whether the target was reached.
    async fn advance(&mut self, plan: &mut Plan<'_>, target: Target) -> Result<bool, Error> {
        // A disagreement is settled by the next batch, even after the target.
        while (!self.is_at(target) || self.disagreement.is_some())
            && let Some(batches) = plan.batches_after(self.position).await?
        {
            for batch in &batches {
                let recorded = Point { revision: batch.revision, time_ms: batch.time_ms };
                // Releases up to 0.2.2 gave entries from before a restart the next batch's point.
                let revision = self.revision();
                self.disagreement.take_if(|it| *it == recorded && revision < it.revision);
                if self.disagreement.is_some() {
                    return Ok(false);
                }
                if matches!(target, Target::Time(time_ms) if batch.time_ms > time_ms) {
                    if batch.is_late && !self.is_confirmed(plan, target) {
                        self.shortfall.get_or_insert(Shortfall::UnknownTimes);
                    }
                    return Ok(true);
                }
                for entry in &batch.entries {
                    if self.is_at(target) {
                        return Ok(true);
                    }
                    self.time_ms = self.time_ms.max(batch.time_ms);
                    self.apply(entry)?;
                }
                self.compare_revision(batch);
            }
        }
        Ok(self.is_at(target) || self.is_confirmed(plan, target))
    }

    /// Whether no entry after this state is known or possible before the target.
    fn is_confirmed(&self, plan: &Plan<'_>, target: Target) -> bool {
        match target {
            Target::Newest => self.position >= plan.known_end(),
            Target::Time(time_ms) => time_ms <= plan.confirmed_ms(self.position).max(self.time_ms),
            Target::Revision(_) | Target::Entry(_) => false,
        }
    }

    fn apply(&mut self, entry: &Entry) -> Result<(), Error> {
        let before = self.revision();
        self.replay.apply(std::slice::from_ref(entry))?;
        self.position = Position { term: entry.term, index: entry.index };
        if self.revision() > before {
            self.is_first_of_revision = true;
            let deletion = self.key.and_then(|key| self.replay.reader().last_deletion(key, before));
            self.deletion = deletion.or(self.deletion);
        } else if self.is_first_of_revision {
            self.is_first_of_revision = is_about_members(entry);
        }
        self.compare_hash()
    }

    fn compare_revision(&mut self, batch: &Batch) {
        if self.revision() == batch.revision {
            self.agreed = self.position;
        } else {
            self.disagreement = Some(Point { revision: batch.revision, time_ms: batch.time_ms });
        }
    }

    fn compare_hash(&mut self) -> Result<(), Error> {
        if let Some(proof) = self.proof.filter(|proof| proof.position == self.position) {
            self.is_proven = self.replay.hash()? == proof.hash;
            if !self.is_proven {
                self.shortfall = Some(Shortfall::OtherHash { revision: proof.revision });
            }
        }
        Ok(())
    }

    fn judge(&mut self, plan: &Plan<'_>, target: Target, is_reached: bool) {
        let (index, found) = (self.position.index, self.revision());
        if let Some(Point { revision: recorded, .. }) = self.disagreement {
            self.shortfall = Some(Shortfall::Diverged { index, recorded, found });
        } else if !is_reached && self.shortfall.is_none() {
            self.shortfall = Some(match target {
                _ if self.position < plan.known_end() => Shortfall::Gap { index: index + 1 },
                Target::Time(_) => Shortfall::EndsAtTime {
                    time_ms: plan.confirmed_ms(self.position).max(self.time_ms),
                },
                Target::Newest | Target::Revision(_) | Target::Entry(_) => {
                    Shortfall::EndsAtRevision { revision: found }
                }
            });
        }
    }
}

/// Whether an entry changes at most the members, which a restore replaces.
fn is_about_members(entry: &Entry) -> bool {
    let request = || decode_request(&entry.data).ok().flatten();
    entry.data.is_empty()
        || entry.r#type() != EntryType::EntryNormal
        || request().is_some_and(|request| request.cluster_member_attr_set.is_some())
}
