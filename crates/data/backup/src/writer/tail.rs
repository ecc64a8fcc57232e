//! [`Tail`]: the entries that were applied lately, until the backup has them.

use std::collections::VecDeque;
use std::time::Duration;

use parking_lot::Mutex;
use retcd_api::raftpb::Entry;
use tokio::time::Instant;

use crate::log::{Batch, last_of};
use crate::names::Position;
use crate::times::ConfirmedTime;

/// The default limit of the entries that wait. Beyond it the oldest are evicted, and the writer
/// reads them from the WAL.
const BYTES_MAX: usize = 64 << 20;
/// How exactly it is known when an entry was applied, at first, and later in parts of its age.
const TIME_STEP: Duration = Duration::from_millis(100);
const AGE_STEPS: u32 = 64;
/// Enough for centuries in such steps.
const TIMES_MAX: usize = 4096;
/// A clock that keeps jumping adds no more pairs than this to one entry.
const CONFIRMED_PER_ENTRY_MAX: usize = 8;
/// What an entry takes besides its data.
const ENTRY_BYTES: usize = 64;
/// The most ends of evicted batches, and the most pairs of their entries.
const EVICTED_MAX: usize = 8192;

/// What the WAL does not record about a batch.
#[derive(Debug, Clone, Copy)]
struct BatchEnd {
    index: u64,
    revision: i64,
    time_ms: i64,
}

/// The commit thread puts entries in, and the backup takes them out.
#[derive(Debug)]
pub struct Tail(Mutex<Entries>);

#[derive(Debug, Default)]
struct Entries {
    /// The entry before the first one.
    before: Position,
    /// The store's revision after that one, if it is known.
    before_revision: Option<i64>,
    batches: VecDeque<Batch>,
    /// Of the batches that were evicted before the store had them; evenly thinned out.
    evicted: VecDeque<BatchEnd>,
    bytes: usize,
    bytes_max: usize,
    logged_before_start: u64,
    /// What the store has.
    stored: Position,
    /// When entries were applied, also those that are not here any more: the store may lose what it had. By a clock that nobody sets.
    times: VecDeque<(u64, Instant)>,
    /// The first and the last pair of each entry that has any, from the last stored one on.
    confirmed: VecDeque<ConfirmedTime>,
}

/// What comes behind a position.
#[derive(Debug, PartialEq)]
pub(crate) enum Next {
    /// In order, up to about so many bytes; empty if there is nothing yet.
    Batches(Vec<Batch>),
    /// The entries behind it are not here any more, or the log never had this position. The first ones come after this one.
    Lost(Position),
}

impl Tail {
    /// `applied`: the last entry that was applied before, after which the store had this revision.
    pub fn new(applied: Position, revision: i64) -> Self {
        Tail(Mutex::new(Entries {
            before: applied,
            before_revision: Some(revision),
            bytes_max: BYTES_MAX,
            ..Entries::default()
        }))
    }

    /// Sets the last entry that the member's log had at its start.
    pub fn set_logged_before_start(&self, index: u64) {
        self.0.lock().logged_before_start = index;
    }

    /// Limits the memory of the entries that wait, from the next push on.
    pub fn resize(&self, bytes_max: usize) {
        self.0.lock().bytes_max = bytes_max;
    }

    /// The memory of the entries that wait.
    pub fn bytes(&self) -> usize {
        self.0.lock().bytes
    }

    /// Whether the entries should be stored ahead of time, so that none has to be evicted.
    pub(crate) fn is_filling_up(&self) -> bool {
        let tail = self.0.lock();
        tail.bytes > tail.bytes_max / 8
    }

    /// The size of an object before it is compressed. A few objects are in memory at a time.
    pub(crate) fn object_bytes(&self) -> usize {
        (self.0.lock().bytes_max / 8).max(1 << 20)
    }

    /// Adds entries that were applied together.
    pub fn push(&self, entries: &[Entry], revision: i64, time_ms: i64) {
        self.push_at(entries, revision, time_ms, Instant::now());
    }

    fn push_at(&self, entries: &[Entry], revision: i64, time_ms: i64, now: Instant) {
        let Some(first) = entries.first() else { return };
        let mut tail = self.0.lock();
        if first.index != tail.last().index + 1 {
            // The state came from another member, or these were applied before.
            *tail = Entries {
                before: Position { term: 0, index: first.index - 1 },
                bytes_max: tail.bytes_max,
                logged_before_start: tail.logged_before_start,
                stored: tail.stored,
                times: std::mem::take(&mut tail.times),
                ..Entries::default()
            };
        }
        tail.note_time(first.index, now);
        tail.bytes += bytes_of(entries);
        let is_late = first.index <= tail.logged_before_start;
        let entries = entries.to_vec();
        tail.batches.push_back(Batch { time_ms, revision, entries, is_late, is_partial: false });
        while tail.bytes > tail.bytes_max && tail.batches.len() > 1 {
            tail.evict_first();
        }
    }

    pub(crate) fn add_confirmed(&self, time: ConfirmedTime) {
        let confirmed = &mut self.0.lock().confirmed;
        let same = confirmed.iter().rev().take_while(|it| it.index == time.index).count();
        match confirmed.back_mut() {
            Some(last) if last.index > time.index => {}
            Some(last) if same > 1 && last.jump_ms == time.jump_ms => {
                *last = if last.time_ms > time.time_ms { *last } else { time };
            }
            Some(last) if same >= CONFIRMED_PER_ENTRY_MAX => *last = time,
            _ => confirmed.push_back(time),
        }
    }

    /// The pairs of the entries `first` to `last`.
    pub(crate) fn confirmed(&self, first: u64, last: u64) -> Vec<ConfirmedTime> {
        let confirmed = &self.0.lock().confirmed;
        let from = confirmed.range(confirmed.partition_point(|it| it.index < first)..);
        from.take_while(|it| it.index <= last).copied().collect()
    }

    /// How old the oldest entry is that the store does not have.
    pub fn lag(&self) -> Duration {
        self.lag_at(Instant::now())
    }

    fn lag_at(&self, now: Instant) -> Duration {
        let tail = self.0.lock();
        if tail.stored.index >= tail.last().index {
            return Duration::ZERO;
        }
        let later = tail.times.partition_point(|(index, _)| *index <= tail.stored.index + 1);
        let applied = tail.times.get(later.saturating_sub(1));
        applied.map_or(Duration::ZERO, |(_, applied)| now.saturating_duration_since(*applied))
    }

    /// The last entry that was applied.
    pub(crate) fn last(&self) -> Position {
        self.0.lock().last()
    }

    pub(crate) fn stored(&self) -> Position {
        self.0.lock().stored
    }

    /// The store has all entries up to this one, and not more.
    pub(crate) fn note_stored(&self, position: Position) {
        let mut tail = self.0.lock();
        tail.stored = position;
        while tail.batches.front().is_some_and(|batch| last_of(batch) <= position) {
            tail.drop_first();
        }
        while tail.evicted.pop_front_if(|it| it.index <= position.index).is_some() {}
        let needed = position.index.min(tail.before.index);
        while tail.confirmed.pop_front_if(|it| it.index < needed).is_some() {}
    }

    /// The entry before the first one in memory.
    pub(crate) fn before(&self) -> Position {
        self.0.lock().before
    }

    pub(crate) fn entry(&self, index: u64) -> Option<Entry> {
        let tail = self.0.lock();
        let batch = tail.batches.partition_point(|batch| last_of(batch).index < index);
        tail.batches.get(batch)?.entries.iter().find(|entry| entry.index == index).cloned()
    }

    /// The store's revision after an entry, or a little later.
    pub(crate) fn revision_at(&self, index: u64) -> Option<i64> {
        let tail = self.0.lock();
        if index == tail.before.index {
            return tail.before_revision;
        }
        let batch = tail.batches.partition_point(|batch| last_of(batch).index < index);
        let batch = tail.batches.get(batch).filter(|_| index > tail.before.index);
        batch.map(|batch| batch.revision)
    }

    /// Gives entries from the WAL their revisions and times. `None` if these are unknown, since the
    /// state came from another member.
    pub(crate) fn to_batches(&self, mut entries: &[Entry], now_ms: i64) -> Option<Vec<Batch>> {
        let (tail, mut batches) = (self.0.lock(), Vec::new());
        let time_ms = tail.batches.front().map_or(now_ms, |batch| batch.time_ms);
        let last = BatchEnd { index: tail.before.index, revision: tail.before_revision?, time_ms };
        while let Some(first) = entries.first() {
            let end = tail.evicted.get(tail.evicted.partition_point(|it| it.index < first.index));
            let BatchEnd { index, revision, time_ms } = *end.unwrap_or(&last);
            let batch = entries.split_off(..entries.partition_point(|it| it.index <= index))?;
            let is_partial = batch.last()?.index < index;
            let is_late = first.index <= tail.logged_before_start;
            batches.push(Batch { time_ms, revision, entries: batch.to_vec(), is_late, is_partial });
        }
        Some(batches)
    }

    pub(crate) fn after(&self, position: Position, bytes_max: usize) -> Next {
        let tail = self.0.lock();
        let last = tail.last();
        if position.index > last.index {
            // Others were quicker to apply; but an entry of a later term would have come behind it.
            let is_ahead = position.term >= last.term;
            return if is_ahead { Next::Batches(Vec::new()) } else { Next::Lost(tail.before) };
        }
        if !tail.has(position) {
            return Next::Lost(tail.before);
        }
        let mut bytes = 0;
        let mut batches = Vec::new();
        let first = tail.batches.partition_point(|batch| last_of(batch).index <= position.index);
        for batch in tail.batches.range(first..) {
            if bytes >= bytes_max {
                break;
            }
            let new = batch.entries.partition_point(|entry| entry.index <= position.index);
            bytes += bytes_of(&batch.entries[new..]);
            batches.push(Batch { entries: batch.entries[new..].to_vec(), ..*batch });
        }
        Next::Batches(batches)
    }
}

impl Entries {
    fn last(&self) -> Position {
        self.batches.back().map_or(self.before, last_of)
    }

    fn note_time(&mut self, index: u64, now: Instant) {
        // After a restart of the state some entries come again.
        while self.times.back().is_some_and(|(last, _)| *last >= index) {
            self.times.pop_back();
        }
        if self.times.back().is_none_or(|(_, last)| now >= *last + TIME_STEP) {
            self.times.push_back((index, now));
        }
        if self.times.len() > TIMES_MAX {
            let mut kept: Option<Instant> = None;
            self.times.retain(|(_, time)| {
                let is_far = |kept: Instant| *time - kept >= (now - *time) / AGE_STEPS;
                let is_needed = kept.is_none_or(is_far);
                kept = if is_needed { Some(*time) } else { kept };
                is_needed
            });
        }
    }

    fn drop_first(&mut self) -> BatchEnd {
        let batch = self.batches.pop_front().expect("the caller has seen a batch");
        self.bytes -= bytes_of(&batch.entries);
        (self.before, self.before_revision) = (last_of(&batch), Some(batch.revision));
        BatchEnd { index: self.before.index, revision: batch.revision, time_ms: batch.time_ms }
    }

    fn evict_first(&mut self) {
        let end = self.drop_first();
        if self.evicted.len() >= EVICTED_MAX {
            let mut next = self.evicted[0].index;
            let step = (end.index - next) / (EVICTED_MAX as u64 / 2);
            self.evicted.retain(|it| {
                let is_kept = it.index >= next;
                next = if is_kept { it.index + step } else { next };
                is_kept
            });
        }
        self.evicted.push_back(end);
        while self.confirmed.get(EVICTED_MAX).is_some_and(|it| it.index < end.index) {
            self.confirmed.pop_front();
        }
    }

    /// Whether the log has this position, and all behind it is here.
    fn has(&self, position: Position) -> bool {
        let in_batch = |batch: &Batch| {
            let entry = batch.entries.iter().find(|entry| entry.index == position.index);
            entry.map(|entry| entry.term == position.term)
        };
        if position.index == self.before.index {
            // Its term is not known after a state came from another member.
            return self.before.term == position.term || self.before.term == 0;
        }
        let batch = self.batches.partition_point(|batch| last_of(batch).index < position.index);
        self.batches.get(batch).and_then(in_batch).unwrap_or(false)
    }
}

fn bytes_of(entries: &[Entry]) -> usize {
    entries.iter().map(|entry| entry.data.len() + ENTRY_BYTES).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entries(indices: std::ops::RangeInclusive<u64>, term: u64, bytes: usize) -> Vec<Entry> {
        let entry = |index| Entry { index, term, data: vec![0; bytes].into(), ..Entry::default() };
        indices.map(entry).collect()
    }

    fn at(term: u64, index: u64) -> Position {
        Position { term, index }
    }

    fn indices(next: Next) -> Vec<u64> {
        let Next::Batches(batches) = next else { panic!("{next:?}") };
        batches.iter().flat_map(|batch| &batch.entries).map(|entry| entry.index).collect()
    }

    #[test]
    fn what_is_behind_a_position_is_found_by_index_and_term() {
        let tail = Tail::new(at(1, 4), 2);
        tail.push(&entries(5..=7, 2, 1), 3, 1000);
        tail.push(&entries(8..=9, 3, 1), 4, 2000);
        assert_eq!(indices(tail.after(at(1, 4), 1 << 20)), [5, 6, 7, 8, 9]);
        assert_eq!(indices(tail.after(at(2, 6), 1 << 20)), [7, 8, 9]);
        assert_eq!(indices(tail.after(at(2, 6), 1)), [7]);
        let revisions = [3, 4, 5, 7, 8, 10].map(|index| tail.revision_at(index));
        assert_eq!(revisions, [None, Some(2), Some(3), Some(3), Some(4), None]);
        assert_eq!(tail.after(at(3, 9), 1), Next::Batches(Vec::new()));
        assert_eq!(tail.after(at(3, 20), 1), Next::Batches(Vec::new()));
        assert_eq!(tail.after(at(1, 6), 1), Next::Lost(at(1, 4)), "another log");
        assert_eq!(tail.after(at(2, 20), 1), Next::Lost(at(1, 4)), "a log that was cut off");
        assert_eq!(tail.after(at(1, 2), 1), Next::Lost(at(1, 4)), "too old");
    }

    #[test]
    fn the_lag_is_the_age_of_what_is_missing() {
        let (tail, begin) = (Tail::new(at(0, 0), 0), Instant::now());
        let later = |secs| begin + Duration::from_secs(secs);
        tail.push_at(&entries(1..=2, 1, 1), 1, 1000, later(1));
        tail.push_at(&entries(3..=3, 1, 1), 2, 3000, later(3));
        assert_eq!(tail.lag_at(later(4)), Duration::from_secs(3));
        tail.note_stored(at(1, 1));
        assert_eq!(tail.lag_at(later(4)), Duration::from_secs(3));
        tail.note_stored(at(1, 2));
        assert_eq!(tail.lag_at(later(4)), Duration::from_secs(1));
        tail.note_stored(at(1, 3));
        assert_eq!(tail.lag_at(later(4)), Duration::ZERO);
        assert_eq!(tail.stored(), at(1, 3));
    }

    #[test]
    fn the_lag_grows_from_what_the_store_still_has() {
        let (tail, begin) = (Tail::new(at(1, 0), 0), Instant::now());
        let later = |secs| begin + Duration::from_secs(secs);
        for index in 1..=100_000 {
            tail.push_at(&entries(index..=index, 1, 1), 1, 1, later(index));
            tail.note_stored(at(1, index));
        }
        assert_eq!(tail.lag_at(later(100_000)), Duration::ZERO);
        for age in [999, 49_999] {
            tail.note_stored(at(1, 99_999 - age));
            let lag = tail.lag_at(later(100_000)).as_secs();
            assert!((age..age + age / 30).contains(&lag), "{lag} instead of {age}");
        }
        tail.note_stored(at(0, 0));
        assert_eq!(tail.lag_at(later(100_000)), Duration::from_secs(99_999));
        assert!(tail.0.lock().times.len() <= TIMES_MAX);
    }

    #[test]
    fn memory_is_bounded() {
        let tail = Tail::new(at(1, 0), 0);
        for index in 1..=10 {
            tail.push(&entries(index..=index, 1, BYTES_MAX / 4), 1, 1);
        }
        assert_eq!(tail.after(at(1, 0), 1), Next::Lost(at(1, 7)));
    }

    #[test]
    fn the_lag_counts_from_the_first_missing_entry_also_if_that_was_dropped() {
        let (tail, begin) = (Tail::new(at(1, 0), 0), Instant::now());
        let later = |secs| begin + Duration::from_secs(secs);
        for index in 1..=10 {
            tail.push_at(&entries(index..=index, 1, BYTES_MAX / 4), 1, 1, later(index));
        }
        assert_eq!(tail.lag_at(later(11)), Duration::from_secs(10));
        tail.note_stored(at(1, 3));
        assert_eq!(tail.lag_at(later(11)), Duration::from_secs(7));
        tail.note_stored(at(1, 8));
        assert_eq!(tail.lag_at(later(11)), Duration::from_secs(2));
    }

    #[test]
    fn entries_from_the_wal_get_the_revisions_that_are_known() {
        let tail = Tail::new(at(1, 4), 5);
        let ends = |indices| {
            let batches = tail.to_batches(&entries(indices, 1, 1), 0).unwrap().into_iter();
            batches.map(|it| (last_of(&it).index, it.revision, it.is_partial)).collect::<Vec<_>>()
        };
        assert_eq!((ends(2..=3), ends(2..=4)), (vec![(3, 5, true)], vec![(4, 5, false)]));
        tail.resize(0);
        for index in 5..100_000 {
            tail.push(&entries(index..=index, 1, 1), index.cast_signed() + 1, 1);
        }
        assert!(tail.0.lock().evicted.len() <= EVICTED_MAX);
        for pair in ends(5..=99_998).windows(2) {
            let [(before, ..), (index, revision, is_partial)] = *pair else { unreachable!() };
            assert!(index - before < 64 && revision == index.cast_signed() + 1 && !is_partial);
        }
    }

    #[test]
    fn a_state_from_another_member_restarts_the_tail() {
        let tail = Tail::new(at(1, 4), 2);
        tail.push(&entries(5..=7, 2, 1), 3, 1000);
        tail.push(&entries(100..=101, 2, 1), 3, 1000);
        assert_eq!(tail.after(at(2, 7), 1), Next::Lost(at(0, 99)));
        assert_eq!(indices(tail.after(at(2, 99), 1)), [100, 101]);
    }
}
