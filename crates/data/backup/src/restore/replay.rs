//! Follows a [`Plan`] to a target, and compares the states on the way with the recorded revisions
//! and the recorded hash.

use std::sync::Arc;

use retcd_api::raftpb::Entry;
use retcd_conversion::{LEARNER_LIMIT_GUESSES, LearnerLimit, Replay};
use retcd_state_machine::backend::{Failure, MemoryBackend};
use retcd_storage::backend::LmdbBackend;

use super::{Deleted, Work};
use crate::log::is_about_members;
use crate::names::Position;
use crate::plan::{Cursor, Plan, Start, Target};
use crate::{Batch, Error, Point, Proof, Shortfall, copy};

/// The state at the target, or as close to it as the backup allows.
pub(super) struct State<'k> {
    replay: Replay,
    pub(super) start: Start,
    pub(super) compacted_at_start: i64,
    pub(super) position: Position,
    time_ms: i64,
    /// The size of the member's database at that time, if it was recorded.
    member_bytes: Option<u64>,
    /// The last position at which the revision was the recorded one.
    pub(super) agreed: Position,
    /// The recorded point of the last batch, if the replay has another revision.
    disagreement: Option<Point>,
    proof: Option<Proof>,
    pub(super) is_proven: bool,
    pub(super) is_first_of_revision: bool,
    /// The keys whose last `deletion` is wanted.
    deleted: Option<&'k Deleted>,
    pub(super) deletion: Option<i64>,
    pub(super) shortfall: Option<Shortfall>,
}

/// Replays up to `target`, and starts over whenever a discarded object changes the best start.
pub(super) async fn replay<'k>(
    plan: &mut Plan<'_>,
    target: Target,
    deleted: Option<&'k Deleted>,
    work: Work<'_>,
) -> Result<State<'k>, Error> {
    let mut guesses = &LEARNER_LIMIT_GUESSES[..];
    loop {
        if plan.start_for(target).is_none() {
            plan.list_again().await?;
        }
        let start = plan.start_for(target).ok_or_else(|| no_start(plan))?;
        plan.check_overlaps(start.position().index..=plan.bound_of(target)).await?;
        if plan.start_for(target) != Some(start) {
            continue;
        }
        plan.store.expect_reads(plan.replay_bytes(start, target));
        let Some(mut replay) = load(plan, start, work).await? else { continue };
        replay.learner_limit = LearnerLimit::guessing(guesses[0]);
        let mut state = State::new(replay, start, plan.proof(), deleted)?;
        let mut is_reached = state.advance(plan, target).await?;
        // Upkeep may have replaced the missing objects, and the writer may have added more.
        if !is_reached && state.disagreement.is_none() && plan.list_again().await? {
            is_reached = state.advance(plan, target).await?;
        }
        let limit = &state.replay.learner_limit;
        if limit.is_refuted() || limit.has_guessed() && state.disagreement.is_some() {
            guesses = &guesses[1..];
        } else if is_reached || plan.start_for(target) == Some(start) {
            state.judge(plan, is_reached);
            return Ok(state);
        }
    }
}

pub(super) fn no_start(plan: &mut Plan<'_>) -> Error {
    let first = plan.starts().next();
    plan.take_obstacle().unwrap_or_else(|| match first {
        Some(first) => Error::TooEarly { revision: first.point().revision, time_ms: None },
        None => Error::NoCopy { history: plan.name() },
    })
}

/// `None` if the copy was discarded.
async fn load(plan: &mut Plan<'_>, start: Start, work: Work<'_>) -> Result<Option<Replay>, Error> {
    let path = work.database;
    let Start::Copy(copy) = start else {
        return Ok(Some(Replay::of(&MemoryBackend::default(), path, work.keys)?));
    };
    if plan.check_copy(&copy).await?.is_none() {
        return Ok(None);
    }
    match copy::load(plan.dir(), &copy, path, work.keys).await {
        Ok(replay) => {
            let index = replay.reader().applied_index();
            if index == copy.position().index {
                return Ok(Some(replay));
            }
            let name = format!("{}/copies/{}", plan.name(), copy.name);
            let error = Error::Damaged { name, reason: "it has another state than its name says" };
            plan.discard_copy(&copy, error).await.map(|()| None)
        }
        Err(error) => plan.discard_copy(&copy, error).await.map(|()| None),
    }
}

impl<'k> State<'k> {
    fn new(
        replay: Replay,
        start: Start,
        proof: Option<Proof>,
        deleted: Option<&'k Deleted>,
    ) -> Result<Self, Error> {
        let mut state = State {
            deletion: None,
            compacted_at_start: replay.reader().compacted_revision(),
            replay,
            start,
            position: start.position(),
            time_ms: start.point().time_ms,
            member_bytes: None,
            agreed: start.position(),
            disagreement: None,
            proof,
            is_proven: false,
            is_first_of_revision: false,
            deleted,
            shortfall: None,
        };
        state.find_deletion(0)?;
        state.compare_hash()?;
        Ok(state)
    }

    fn revision(&self) -> i64 {
        self.replay.reader().revision()
    }

    pub(super) fn point(&self) -> Point {
        Point { revision: self.revision(), time_ms: self.time_ms }
    }

    pub(super) fn finish(self) -> Result<Arc<LmdbBackend>, Error> {
        Ok(self.replay.finish(self.member_bytes)?)
    }

    fn is_at(&self, target: Target) -> bool {
        match target {
            Target::Revision(revision) => self.revision() >= revision,
            Target::Entry(position) => self.position.index >= position.index,
            Target::Newest => false,
        }
    }

    /// Returns whether the target was reached.
    async fn advance(&mut self, plan: &mut Plan<'_>, target: Target) -> Result<bool, Error> {
        let mut cursor = Cursor::default();
        // A disagreement is settled by the next batch, even after the target.
        while (!self.is_at(target) || self.disagreement.is_some())
            && let Some(section) = plan.next_section(&mut cursor, self.position).await?
        {
            self.member_bytes = section.file_bytes;
            for batch in &section.batches {
                let recorded = Point { revision: batch.revision, time_ms: batch.time_ms };
                // Releases up to 0.2.2 gave entries from before a restart the next batch's point.
                let revision = self.revision();
                self.disagreement.take_if(|it| *it == recorded && revision < it.revision);
                if self.disagreement.is_some() {
                    return Ok(false);
                }
                for entry in &batch.entries {
                    if self.is_at(target) {
                        return Ok(true);
                    }
                    self.time_ms = if batch.is_partial { self.time_ms } else { batch.time_ms };
                    self.apply(entry)?;
                }
                self.compare_revision(batch);
            }
        }
        let is_newest = target == Target::Newest && self.position >= plan.known_end();
        Ok(self.is_at(target) || is_newest)
    }

    fn apply(&mut self, entry: &Entry) -> Result<(), Error> {
        assert_eq!(entry.index, self.position.index + 1, "each entry is applied once, in order");
        let before = self.revision();
        self.replay.apply(std::slice::from_ref(entry))?;
        self.position = Position { term: entry.term, index: entry.index };
        if self.revision() > before {
            self.is_first_of_revision = true;
            self.find_deletion(before)?;
        } else if self.is_first_of_revision {
            self.is_first_of_revision = is_about_members(entry);
        }
        self.compare_hash()
    }

    fn find_deletion(&mut self, after: i64) -> Result<(), Error> {
        let Some(deleted) = self.deleted else { return Ok(()) };
        let found = deleted.last(self.replay.reader(), after);
        let found = found.map_err(|error| Failure::because("a deleted key", error))?;
        self.deletion = found.or(self.deletion);
        Ok(())
    }

    fn compare_revision(&mut self, batch: &Batch) {
        if self.revision() == batch.revision {
            self.agreed = self.position;
        } else if !batch.is_partial || self.revision() > batch.revision {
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

    fn judge(&mut self, plan: &Plan<'_>, is_reached: bool) {
        let (index, found) = (self.position.index, self.revision());
        if let Some(Point { revision: recorded, .. }) = self.disagreement {
            self.shortfall = Some(Shortfall::Diverged { index, recorded, found });
        } else if !is_reached && self.shortfall.is_none() {
            self.shortfall = Some(if self.position < plan.known_end() {
                Shortfall::Gap { index: index + 1 }
            } else {
                Shortfall::EndsAtRevision { revision: found }
            });
        }
    }
}
