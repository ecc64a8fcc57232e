//! Finds the entry that was the newest one at a time.
//!
//! ```text
//!                      before                  target        after
//!   confirmed pairs   ───●───────────────────────┆─────────────●───────●───────●──
//!   entries                 ○    ○        ○      ┆     ○
//!                                         └ result, by the time at which it was applied
//! ```
//!
//! The two [pairs](crate::Pair) around the target are its *bracket*. The result is certain if no
//! entry between them changes the data. Otherwise the bracket must be narrow, which bounds the
//! error. The search then reads on to the next copy, since a clock that was set back shows the
//! target a second time.
//!
//! Releases up to 0.2.3 wrote no pairs. Their apply times stand in, and are called unconfirmed.

use std::collections::VecDeque;

use retcd_mutants::{Mutant, is_on};

use super::{Cursor, Plan, Start};
use crate::catalog::Copy;
use crate::log::{LogContent, is_about_members};
use crate::names::Position;
use crate::times::{ConfirmedTime, Pair, SKEW_MAX_MS};
use crate::{Error, Shortfall};

/// Four intervals between pairs.
const BRACKET_MAX_MS: i64 = 2000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Bracket {
    pub before: Pair,
    /// `None` if the backup ends first.
    pub after: Option<Pair>,
}

pub(crate) struct Located {
    /// The result, or the best guess if there is a doubt.
    pub(crate) position: Position,
    pub(crate) bracket: Bracket,
    pub(crate) doubt: Option<Shortfall>,
}

impl Plan<'_> {
    /// `None` if the history begins after that time.
    pub(crate) async fn locate(&mut self, target_ms: i64) -> Result<Option<Located>, Error> {
        let located = self.search(target_ms).await?;
        if located.as_ref().is_some_and(|it| it.doubt.is_none()) || !self.list_again().await? {
            return Ok(located);
        }
        self.search(target_ms).await
    }

    async fn search(&mut self, target_ms: i64) -> Result<Option<Located>, Error> {
        let has_begun = self.listed.copies.first().is_none_or(|copy| copy.time_ms() <= target_ms);
        let mut search = Search { target_ms, has_begun, ..Search::default() };
        let mut start = self.start_before(target_ms).await?;
        while let Some(from) = start {
            let times = match from {
                Start::Empty => Some(CopyTime::Unknown),
                Start::Copy(copy) => self.time_of(&copy).await?,
            };
            if let Some(times) = times {
                search.begin_at(from, times);
                let mut cursor = Cursor::default();
                while !self.has_passed_copy(&search)
                    && let Some(section) = self.next_section(&mut cursor, search.position).await?
                {
                    search.read(&section);
                }
                if search.after.is_some() || search.position >= self.known_end() {
                    break;
                }
                search.gap.get_or_insert(search.position.index + 1);
            }
            let is_later = |it: &Start| it.position() > search.position || times.is_none();
            start = self.starts().find(|it| is_later(it) && it.position() >= from.position());
        }
        if let Some(head) = &self.head {
            head.times().for_each(|(time, is_confirmed)| search.note(time, is_confirmed));
        }
        // Only a copy whose name contradicts the bracket needs to be read.
        for copy in self.usable.copies.clone() {
            let named = ConfirmedTime::at(copy.position().index, copy.time_ms());
            if search.is_contradicted_by(named)
                && let Some(CopyTime::Confirmed { time, .. }) = self.time_of(&copy).await?
            {
                search.revision = copy.revision();
                search.note(time, true);
            }
        }
        Ok(search.conclude(self.known_end()))
    }

    /// The last copy before which no clock is known to have shown the target, or to have been set
    /// back.
    async fn start_before(&mut self, target_ms: i64) -> Result<Option<Start>, Error> {
        let copies = self.usable.copies.iter().take_while(|copy| copy.time_ms() <= target_ms);
        for copy in copies.copied().collect::<Vec<_>>().into_iter().rev() {
            match self.time_of(&copy).await? {
                Some(CopyTime::Named) => return Ok(Some(Start::Copy(copy))),
                Some(CopyTime::Confirmed { time, latest_ms })
                    if latest_ms <= target_ms.min(time.end_ms().saturating_add(SKEW_MAX_MS)) =>
                {
                    return Ok(Some(Start::Copy(copy)));
                }
                Some(CopyTime::Confirmed { .. } | CopyTime::Unknown) | None => {}
            }
        }
        Ok(self.starts().next())
    }

    /// `None` if the copy was discarded.
    async fn time_of(&mut self, copy: &Copy) -> Result<Option<CopyTime>, Error> {
        Ok(self.check_copy(copy).await?.map(|end| match end.times {
            None => CopyTime::Named,
            Some(times) => times.confirmed.map_or(CopyTime::Unknown, |time| CopyTime::Confirmed {
                time,
                latest_ms: times.latest_ms,
            }),
        }))
    }

    fn has_passed_copy(&self, search: &Search) -> bool {
        // A jump over the target may be undone much later.
        search.after.filter(|_| !search.has_jumped()).is_some_and(|After { pair, .. }| {
            let mut indexes = self.usable.copies.iter().map(|copy| copy.position().index);
            indexes.any(|index| pair.index < index && index <= search.position.index)
        })
    }
}

#[derive(Clone, Copy)]
enum CopyTime {
    Confirmed {
        time: ConfirmedTime,
        latest_ms: i64,
    },
    /// An older release has only put a time in the name.
    Named,
    Unknown,
}

#[derive(Clone, Copy)]
struct After {
    pair: Pair,
    time: ConfirmedTime,
}

/// Goes through entries and pairs in the order of the log.
#[derive(Default)]
#[expect(clippy::struct_excessive_bools, reason = "any of them may be true")]
struct Search {
    target_ms: i64,
    /// Whether the history had begun by the target, as far as its first copy shows.
    has_begun: bool,
    position: Position,
    revision: i64,
    /// Pairs of entries that have not been read yet.
    pending: VecDeque<ConfirmedTime>,
    before: Option<Pair>,
    /// No pair is before the target, so `before` is only the first apply time.
    is_before_guessed: bool,
    after: Option<After>,
    guess: Position,
    /// An entry since `before` was applied after the target, or at an impossible time.
    is_guess_final: bool,
    /// Whether an entry in the bracket changes the data,
    has_changes: bool,
    /// comes from before a restart of an older release,
    has_late_entries: bool,
    /// or is missing.
    gap: Option<u64>,
    /// The last pair that is not after the target although it follows the bracket, or else the
    /// first one that contradicts the bracket.
    contradiction: Option<Pair>,
}

impl Search {
    fn begin_at(&mut self, start: Start, time: CopyTime) {
        let point = start.point();
        (self.position, self.revision) = (start.position(), point.revision);
        self.pending.clear();
        match time {
            CopyTime::Confirmed { time, .. } => self.pending.push_back(time),
            CopyTime::Named => self.note_position(point.time_ms),
            CopyTime::Unknown if start == Start::Empty => {}
            CopyTime::Unknown => self.guess_before(point.time_ms),
        }
        self.note_pending();
    }

    fn read(&mut self, section: &LogContent) {
        let has_pairs = section.confirms_times && !is_on(Mutant::TrustApplyTimes);
        self.pending.extend(section.times.iter().filter(|_| has_pairs));
        self.pending.make_contiguous().sort_by_key(|time| time.index);
        self.note_pending();
        for batch in &section.batches {
            for entry in &batch.entries {
                self.position = Position { term: entry.term, index: entry.index };
                self.revision = batch.revision;
                if let Some(before) = self.before.filter(|_| self.after.is_none()) {
                    self.has_changes = self.has_changes || !is_about_members(entry);
                    self.has_late_entries |= batch.is_late;
                    let possible = before.time_ms.saturating_sub(SKEW_MAX_MS)..=self.target_ms;
                    self.is_guess_final |= !possible.contains(&batch.time_ms) || self.gap.is_some();
                    if !self.is_guess_final {
                        self.guess = self.position;
                    }
                }
                self.note_pending();
            }
            if !has_pairs {
                self.note_position(batch.time_ms);
            }
            self.guess_before(batch.time_ms);
        }
    }

    fn guess_before(&mut self, time_ms: i64) {
        let is_first = self.before.is_none() && self.after.is_none();
        if is_first && self.has_begun && time_ms <= self.target_ms {
            let (index, revision) = (self.position.index, self.revision);
            self.before = Some(Pair { index, revision, time_ms, is_confirmed: false });
            (self.guess, self.is_before_guessed) = (self.position, true);
        }
    }

    fn has_jumped(&self) -> bool {
        self.after.is_some_and(|after| after.time.jump_ms > self.target_ms)
    }

    fn note_pending(&mut self) {
        while let Some(time) =
            self.pending.front().copied().filter(|it| it.index <= self.position.index)
        {
            self.pending.pop_front();
            self.note(time, true);
        }
    }

    /// Notes the unconfirmed time by which the current entry was applied.
    fn note_position(&mut self, time_ms: i64) {
        self.note(ConfirmedTime::at(self.position.index, time_ms), false);
    }

    fn note(&mut self, time: ConfirmedTime, is_confirmed: bool) {
        let ConfirmedTime { index, time_ms, .. } = time;
        let pair = Pair { index, revision: self.revision, time_ms, is_confirmed };
        // The times of a clock that was set back say nothing until it has caught up.
        let is_set_back = !self.is_before_guessed
            && self.before.is_some_and(|it| time.end_ms() < it.time_ms.saturating_sub(SKEW_MAX_MS));
        let is_before =
            time.end_ms() <= self.target_ms && index == self.position.index && !is_set_back;
        if is_before
            && self.has_jumped()
            && self.after.is_some_and(|it| it.time.jump_ms != time.jump_ms)
        {
            // The clock has jumped over the target and back, so it has not shown it yet.
            (self.after, self.contradiction) = (None, None);
        }
        if self.is_contradicted_by(time)
            && (self.contradiction.is_none() || time_ms <= self.target_ms)
        {
            self.contradiction = Some(pair);
        }
        if self.after.is_some() || index != self.position.index {
            return;
        }
        if is_before {
            if self.is_before_guessed
                || self.before.is_none_or(|it| it.index < index || it.time_ms < time_ms)
            {
                (self.before, self.is_before_guessed) = (Some(pair), false);
            }
            self.guess = self.position;
            (self.is_guess_final, self.has_changes) = (false, false);
            (self.has_late_entries, self.gap) = (false, None);
        }
        // Without pairs, the next batch may have the same time.
        if time_ms > self.target_ms || time_ms == self.target_ms && is_confirmed {
            self.after = Some(After { pair, time });
        }
    }

    /// Whether a later entry has an earlier time than the end of the bracket.
    fn is_contradicted_by(&self, time: ConfirmedTime) -> bool {
        self.after.is_some_and(|After { pair, .. }| {
            time.index > pair.index && time.end_ms() < pair.time_ms.saturating_sub(SKEW_MAX_MS)
        })
    }

    fn conclude(self, known_end: Position) -> Option<Located> {
        let before = self.before?;
        assert!(before.index <= self.guess.index, "the result is not before its bracket");
        let gap = self.gap.map(|index| Shortfall::Gap { index });
        let doubt = match self.after {
            None if gap.is_none() && (self.is_before_guessed || self.has_changes) => {
                Some(Shortfall::Unconfirmed { before, revision: self.revision })
            }
            None if before.time_ms == self.target_ms && self.position >= known_end => None,
            None => gap.or(Some(Shortfall::EndsAtTime { time_ms: before.time_ms })),
            Some(After { pair: after, time }) => {
                assert!(self.guess.index <= after.index, "the result is not after its bracket");
                let is_wide = if after.is_confirmed {
                    time.end_ms().saturating_sub(before.time_ms) > BRACKET_MAX_MS
                } else {
                    self.has_late_entries
                };
                let jump = self.has_jumped().then_some(Shortfall::ClockJump { before, after });
                let contradiction = self.contradiction.map(|later| Shortfall::Contradiction {
                    before,
                    after,
                    later,
                });
                let wide = (is_wide && self.has_changes || self.is_before_guessed)
                    .then_some(Shortfall::WideBracket { before, after });
                gap.or(contradiction).or(jump).or(wide)
            }
        };
        let bracket = Bracket { before, after: self.after.map(|it| it.pair) };
        Some(Located { position: self.guess, bracket, doubt })
    }
}
