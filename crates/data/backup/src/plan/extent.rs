//! The revisions and times that a history covers.

use retcd_state_machine::history::HistoryRecord;

use super::{Cursor, Plan, Start};
use crate::catalog::Copy;
use crate::head::Head;
use crate::log::{Check, LogContent};
use crate::names::Position;
use crate::{Error, Point};

/// How many unusable objects are read in search of the log's end. With a wrong key, all are.
const PROBES_MAX: usize = 32;
/// A head normally has a pair of its own time.
const PAIR_AGE_MAX_MS: i64 = 10_000;

/// A period of which each moment can be restored, up to the next gap.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Span {
    pub first: Point,
    pub last: Point,
    pub copies: usize,
    /// Whether a quorum has confirmed that no write before the last time is missing.
    pub is_end_confirmed: bool,
}

#[derive(Debug, Clone, Default)]
pub struct Extent {
    /// What can be restored, in the order of the log.
    pub spans: Vec<Span>,
    /// The oldest copy, even if it is unusable.
    pub first: Point,
    /// The last sign of the cluster, even if it cannot be restored.
    pub last: Point,
    /// The number of keys at the end of the log, if it was recorded.
    pub key_count: Option<u64>,
    /// The writer was refilling from the WAL, so the log goes on to an unknown revision.
    pub is_end_partial: bool,
}

impl Plan<'_> {
    /// Reads the objects at the ends of the log and of each span.
    pub(super) async fn extent(&mut self) -> Result<Extent, Error> {
        let end = self.end_of_log().await?;
        self.other_records.extend(HistoryRecord::from_json(&end.history));
        let spans = loop {
            if let Some(spans) = self.spans().await? {
                break spans;
            }
        };
        let copies = self.listed.copies.iter().map(|copy| Start::Copy(*copy).point());
        let revisions = copies.clone().chain(spans.iter().map(|span| span.last));
        let revisions =
            revisions.map(|it| it.revision).chain(end.batches.last().map(|it| it.revision));
        // The order of the log decides what is last, since a clock may have been set back.
        let copy_ms = self.listed.copies.last().map_or(0, Copy::time_ms);
        let time_ms =
            self.time_at(self.known_end(), Some(&end)).map_or(copy_ms, |(time_ms, _)| time_ms);
        let last = Point { revision: revisions.max().unwrap_or(0), time_ms };
        let first = copies.chain(spans.iter().map(|span| span.first)).next().unwrap_or(last);
        Ok(Extent {
            spans,
            first,
            last,
            key_count: end.key_count,
            is_end_partial: end.is_partial(),
        })
    }

    async fn end_of_log(&mut self) -> Result<LogContent, Error> {
        for _ in 0..PROBES_MAX {
            let last = self.usable.log.iter().map(|it| it.name).max_by_key(|name| name.last);
            let Some(last) = last else { break };
            if let Some(file) = self.read_log(&last, Check::Last).await? {
                return Ok(file.last);
            }
        }
        Ok(LogContent::default())
    }

    /// `None` if an object was discarded meanwhile.
    async fn spans(&mut self) -> Result<Option<Vec<Span>>, Error> {
        let first_ms = self.first_time_ms().await?;
        // Each with the positions of its last start and of its end.
        let mut spans: Vec<(Span, Position, Position)> = Vec::new();
        for start in self.starts() {
            let (mut point, end) = (start.point(), self.usable.reach(start.position()));
            if start == Start::Empty {
                point.time_ms = first_ms;
            }
            let copies = usize::from(start != Start::Empty);
            match spans.last_mut() {
                Some((span, last_start, reached)) if *reached >= start.position() => {
                    (span.copies, span.last, *reached) = (span.copies + copies, point, end);
                    *last_start = start.position();
                }
                _ => spans.push((
                    Span { first: point, last: point, copies, is_end_confirmed: false },
                    start.position(),
                    end,
                )),
            }
        }
        for (span, start, end) in &mut spans {
            let mut section = None;
            while section.is_none()
                && let Some(object) = self.usable.log.iter().rfind(|it| it.name.last == *end)
            {
                let name = object.name;
                let Some(file) = self.read_log(&name, Check::Last).await? else { return Ok(None) };
                if !file.last.is_partial() {
                    // The revision in a copy's name is only an upper bound.
                    span.last.revision = file.last.batches.last().map_or(0, |batch| batch.revision);
                    section = Some(file.last);
                } else if *end > *start {
                    // The span ends at the last revision that is known.
                    *end = name.before.max(*start);
                } else {
                    break;
                }
            }
            if let Some(time) = self.time_at(*end, section.as_ref()) {
                (span.last.time_ms, span.is_end_confirmed) = time;
            }
        }
        Ok(Some(spans.into_iter().map(|(span, ..)| span).collect()))
    }

    /// The earliest time that can be restored without a copy. Unless all objects are surveyed, the
    /// time of the first copy stands in for it.
    async fn first_time_ms(&mut self) -> Result<i64, Error> {
        let copy_ms = self.usable.copies.first().map(Copy::time_ms);
        if let Some(time_ms) = copy_ms.filter(|_| !self.is_surveyed) {
            return Ok(time_ms);
        }
        let first = self.next_section(&mut Cursor::default(), Position::default()).await?;
        let Some(LogContent { times, batches, confirms_times, .. }) = first else { return Ok(0) };
        let confirmed = times.first().map(|time| time.end_ms());
        Ok(confirmed.or_else(|| copy_ms.filter(|_| confirms_times)).unwrap_or(batches[0].time_ms))
    }

    /// The last time at which the state after `position` is known to have had all acknowledged
    /// writes, and whether that is confirmed. `section` is the last one up to there.
    fn time_at(&self, position: Position, section: Option<&LogContent>) -> Option<(i64, bool)> {
        let logged = section.into_iter().flat_map(|it| &it.times).map(|time| (*time, true));
        let times = logged.chain(self.head.iter().flat_map(Head::times));
        let times = times.filter(|(time, _)| time.index <= position.index);
        if let Some((time, is_confirmed)) = times.max_by_key(|(time, _)| time.index)
            && section
                .and_then(|it| it.entries().next())
                .is_none_or(|it| it.index <= time.index + 1)
        {
            // A head without a recent pair shows that the clocks have drifted apart since.
            let head = self.head.iter().filter(|head| head.applied() <= position.index);
            let mut later = head.map(|head| head.time_ms);
            let later_ms = later.find(|it| it.saturating_sub(time.time_ms) > PAIR_AGE_MAX_MS);
            return Some(later_ms.map_or((time.time_ms, is_confirmed), |time_ms| (time_ms, false)));
        }
        let head = self.head.iter().filter(|head| head.applied() == position.index);
        let copies = self.listed.copies.iter().filter(|copy| copy.position() == position);
        let applied = section.and_then(|it| it.batches.last()).map(|batch| batch.time_ms);
        let times = head.map(|head| head.time_ms).chain(copies.map(Copy::time_ms)).chain(applied);
        times.max().map(|time_ms| (time_ms, false))
    }
}
