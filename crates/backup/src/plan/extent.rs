//! The revisions and times that a history covers.

use retcd_state_machine::history::HistoryRecord;

use super::{Plan, Start};
use crate::Error;
use crate::catalog::Copy;
use crate::log::{LogContent, Sections};
use crate::names::Position;

/// How many unusable objects are read in search of the log's end. With a wrong key, all are.
const PROBES_MAX: usize = 32;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Point {
    pub revision: i64,
    /// Milliseconds since 1970.
    pub time_ms: i64,
}

impl Point {
    fn max(self, other: Point) -> Point {
        Point {
            revision: self.revision.max(other.revision),
            time_ms: self.time_ms.max(other.time_ms),
        }
    }

    fn after(batches: &LogContent) -> Point {
        let point = |it: &crate::Batch| Point { revision: it.revision, time_ms: it.time_ms };
        batches.batches.last().map(point).unwrap_or_default()
    }
}

/// A period of which each moment can be restored, up to the next gap.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Span {
    pub first: Point,
    pub last: Point,
    pub copies: usize,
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
        let head = Point { revision: 0, time_ms: self.head.as_ref().map_or(0, |it| it.time_ms) };
        let ends = copies.clone().chain(spans.iter().map(|span| span.last));
        let last = ends.fold(Point::after(&end).max(head), Point::max);
        let first = copies.chain(spans.iter().map(|span| span.first)).next().unwrap_or(last);
        Ok(Extent { spans, first, last, key_count: end.key_count })
    }

    async fn end_of_log(&mut self) -> Result<LogContent, Error> {
        for _ in 0..PROBES_MAX {
            let last = self.usable.log.iter().map(|it| it.name).max_by_key(|name| name.last);
            let Some(last) = last else { break };
            if let Some(batches) = self.read_log(&last, Sections::Last).await? {
                return Ok(batches);
            }
        }
        Ok(LogContent::default())
    }

    /// `None` if an object was discarded meanwhile.
    async fn spans(&mut self) -> Result<Option<Vec<Span>>, Error> {
        let first_batches = self.batches_after(Position::default()).await?.unwrap_or_default();
        let mut spans: Vec<(Span, Position)> = Vec::new();
        for start in self.starts() {
            let (mut point, end) = (start.point(), self.usable.reach(start.position()));
            if start == Start::Empty {
                point.time_ms = first_batches.first().map_or(0, |batch| batch.time_ms);
            }
            let copies = usize::from(start != Start::Empty);
            match spans.last_mut() {
                Some((span, reached)) if *reached >= start.position() => {
                    (span.copies, span.last, *reached) = (span.copies + copies, point, end);
                }
                _ => spans.push((Span { first: point, last: point, copies }, end)),
            }
        }
        for (span, end) in &mut spans {
            let names = self.usable.log.iter().map(|object| object.name);
            if let Some(name) = names.rev().find(|name| name.last == *end) {
                let Some(batches) = self.read_log(&name, Sections::Last).await? else {
                    return Ok(None);
                };
                // The revision in a copy's name is only an upper bound.
                span.last = Point::after(&batches).max(Point { revision: 0, ..span.last });
            }
            span.last.time_ms = span.last.time_ms.max(self.confirmed_ms(*end));
        }
        Ok(Some(spans.into_iter().map(|(span, _)| span).collect()))
    }

    /// The index of the oldest copy, even if it is unusable.
    pub(super) fn first_index(&self) -> u64 {
        self.listed.copies.first().map_or_else(|| self.known_end(), Copy::position).index
    }
}
