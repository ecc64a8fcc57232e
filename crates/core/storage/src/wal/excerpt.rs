//! Excerpt of a log: old entries that are read again while the log is being written.
//!
//! The files also contain entries that were later overwritten by other entries or by a snapshot. So a first pass scans to the end of the
//! log and collects the terms of the final gap-free run of entries, which must include an entry that the caller knows is valid. Index and
//! term identify an entry, so each excerpt can then be read without scanning the rest of the log.

use std::ops::RangeInclusive;
use std::path::PathBuf;

use retcd_api::raftpb::Entry;

use super::error::Error;
use super::reader::Reader;
use super::record::RecordType;
use super::segment;
use crate::encryption::Keys;
use crate::fs::Fs;

/// A log that is kept for a lagging member may have more segments than the process has descriptors.
const OPEN_SEGMENTS: usize = 3;

/// Consecutive entries of a log.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Excerpt {
    /// Index and term of the entry before the first one.
    pub before: (u64, u64),
    pub entries: Vec<Entry>,
}

/// Reads excerpts of one log. Any number of consecutive excerpts takes two passes over the files in total.
#[derive(Debug)]
pub struct ExcerptReader {
    dir: PathBuf,
    keys: Keys,
    bytes_max: usize,
    scan: Option<Scan>,
    /// The last excerpt, cached because it is resent over a slow link, and a reader positioned after it.
    last: Option<(Excerpt, Reader)>,
}

/// The result of a scan, and the request that it was made for.
#[derive(Debug)]
struct Scan {
    after: u64,
    until: (u64, u64),
    chain: Chain,
}

impl ExcerptReader {
    /// Each excerpt has about `bytes_max` of entries.
    pub fn new(dir: PathBuf, keys: Keys, bytes_max: usize) -> Self {
        ExcerptReader { dir, keys, bytes_max, scan: None, last: None }
    }

    /// Reads the entries after index `after`, or after the oldest entry on disk if that is later, at most up to `until` (index, term).
    /// Returns `None` if the log does not contain `until`.
    ///
    /// # Errors
    /// See [`Error`]. A write or a purge at the same time may cause one, too.
    pub fn read(
        &mut self,
        fs: &dyn Fs,
        after: u64,
        until: (u64, u64),
    ) -> Result<Option<Excerpt>, Error> {
        let known = self.scan.take().filter(|scan| scan.until == until && scan.after <= after);
        let scan = if let Some(scan) = known {
            scan
        } else {
            self.last = None;
            Scan { after, until, chain: self.scan_from(fs, after)? }
        };
        let excerpt = self.read_along(fs, &scan.chain, after, until, usize::MAX)?;
        self.scan = excerpt.is_some().then_some(scan);
        Ok(excerpt)
    }

    /// Reads the first of the entries with these indexes, which must be durable and have this term.
    /// That needs no first pass. Returns `None` if the log no longer has them.
    ///
    /// # Errors
    /// See [`Error`].
    pub fn read_term(
        &mut self,
        fs: &dyn Fs,
        indexes: RangeInclusive<u64>,
        term: u64,
    ) -> Result<Option<Vec<Entry>>, Error> {
        let (after, last) = (indexes.start() - 1, *indexes.end());
        if segment::list(fs, &self.dir)?.first().is_none_or(|name| name.first_index > after + 1) {
            return Ok(None);
        }
        let chain = Chain { terms: vec![(after, term)], last };
        // The reader of the last excerpt does not see all that was written since it was opened. A
        // new one opens few segments, unless overwritten entries fill them.
        let attempts = self.last.is_some().then_some(OPEN_SEGMENTS).into_iter();
        let mut read = Ok(None);
        for segments_max in attempts.chain([OPEN_SEGMENTS, usize::MAX]) {
            read = self.read_along(fs, &chain, after, (last, term), segments_max);
            if matches!(read, Ok(Some(_))) {
                break;
            }
        }
        Ok(read?.map(|excerpt| excerpt.entries))
    }

    fn scan_from(&self, fs: &dyn Fs, after: u64) -> Result<Chain, Error> {
        let mut reader = self.open(fs, after, usize::MAX)?;
        let mut chain = Chain::default();
        // A snapshot record counts only if a hard state confirms it before the next entry.
        let mut snapshot = None;
        while let Some(item) = reader.next_item()? {
            match item.kind {
                RecordType::Entry => {
                    snapshot = None;
                    let entry = item.entry(&self.keys)?;
                    chain.add(entry.index, entry.term);
                }
                RecordType::Snapshot => {
                    let record = item.snapshot()?;
                    if chain.terms.is_empty() {
                        chain.begin(record.index, record.term);
                    }
                    snapshot = Some(record);
                }
                RecordType::State => {
                    let commit = item.hard_state()?.commit;
                    if let Some(record) = snapshot.take_if(|record| record.index <= commit) {
                        chain.add_snapshot(record.index, record.term);
                    }
                }
                RecordType::Crc | RecordType::Metadata => {}
            }
        }
        Ok(chain)
    }

    /// Reads the entries that belong to `chain`.
    fn read_along(
        &mut self,
        fs: &dyn Fs,
        chain: &Chain,
        after: u64,
        until: (u64, u64),
        segments_max: usize,
    ) -> Result<Option<Excerpt>, Error> {
        let start = after.max(chain.first());
        let is_right = chain.term(until.0) == Some(until.1) && start <= until.0;
        let Some(term) = chain.term(start).filter(|_| is_right) else { return Ok(None) };
        if let Some((last, _)) = self.last.as_ref().filter(|(last, _)| last.before.0 == start) {
            return Ok(Some(last.clone()));
        }
        let mut reader = match self.last.take().filter(|(last, _)| last.last_index() == start) {
            Some((_, reader)) => reader,
            None => self.open(fs, start, segments_max)?,
        };
        let mut excerpt = Excerpt { before: (start, term), entries: Vec::new() };
        let mut bytes = 0;
        while excerpt.last_index() < until.0 && bytes < self.bytes_max {
            // The segment was purged since the scan.
            let Some(item) = reader.next_item()? else { return Ok(None) };
            if item.kind != RecordType::Entry {
                continue;
            }
            let (entry, next) = (item.entry(&self.keys)?, excerpt.last_index() + 1);
            if entry.index == next && chain.term(next) == Some(entry.term) {
                bytes += size_of::<Entry>() + entry.data.len();
                excerpt.entries.push(entry);
            }
        }
        self.last = Some((excerpt.clone(), reader));
        Ok(Some(excerpt))
    }

    /// Opens the first segments that have the entries after `after`.
    fn open(&self, fs: &dyn Fs, after: u64, segments_max: usize) -> Result<Reader, Error> {
        let mut names = segment::list(fs, &self.dir)?;
        names.drain(..names.iter().rposition(|name| name.first_index <= after).unwrap_or(0));
        names.truncate(segments_max);
        segment::contiguous(&self.dir, &names)?;
        Reader::of(fs, &self.dir, &names)
    }
}

impl Excerpt {
    pub fn last_index(&self) -> u64 {
        self.before.0 + self.entries.len() as u64
    }
}

/// The terms of the last entries that were read without a gap.
#[derive(Debug, Default)]
struct Chain {
    /// The first index of each term, and the term.
    terms: Vec<(u64, u64)>,
    last: u64,
}

impl Chain {
    fn first(&self) -> u64 {
        self.terms.first().map_or(u64::MAX, |(index, _)| *index)
    }

    fn term(&self, index: u64) -> Option<u64> {
        let (_, term) = self.terms.iter().rfind(|(first, _)| *first <= index)?;
        (index <= self.last).then_some(*term)
    }

    fn begin(&mut self, index: u64, term: u64) {
        (self.terms, self.last) = (vec![(index, term)], index);
    }

    fn add(&mut self, index: u64, term: u64) {
        if index <= self.first() || index > self.last + 1 {
            return self.begin(index, term);
        }
        while self.terms.pop_if(|(first, _)| *first >= index).is_some() {}
        if self.term(index - 1) != Some(term) {
            self.terms.push((index, term));
        }
        self.last = index;
    }

    /// A local snapshot changes nothing. A received snapshot replaces all entries.
    fn add_snapshot(&mut self, index: u64, term: u64) {
        if index >= self.first() && self.term(index) != Some(term) {
            self.begin(index, term);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::ops::RangeInclusive;
    use std::sync::Arc;

    use retcd_api::raftpb::{ConfState, HardState};
    use retcd_api::walpb;

    use super::*;
    use crate::fs::RealFs;
    use crate::wal::{EntryRef, Options, Wal, purge};

    struct Log {
        dir: tempfile::TempDir,
        wal: Wal,
    }

    impl Log {
        fn new() -> Self {
            let dir = tempfile::tempdir().unwrap();
            let options = Options {
                segment_bytes: 4096,
                prepares_in_background: false,
                ..Options::default()
            };
            Log { wal: Wal::create(Arc::new(RealFs), dir.path(), &[], options).unwrap(), dir }
        }

        fn write(&mut self, indexes: RangeInclusive<u64>, term: u64) {
            for index in indexes {
                let entry = Entry { index, term, data: vec![1; 500].into(), ..Entry::default() };
                self.wal.append(None, std::iter::once(EntryRef::from(&entry))).unwrap();
                self.wal.flush(false).unwrap();
            }
        }

        fn snapshot(&mut self, index: u64, term: u64, commit: u64) {
            let conf_state = Some(ConfState::default());
            self.wal.append_snapshot(&walpb::Snapshot { index, term, conf_state }).unwrap();
            let state = HardState { term, vote: 0, commit };
            self.wal.append(Some(&state), std::iter::empty()).unwrap();
            self.wal.flush(false).unwrap();
        }

        fn reader(&self, bytes: usize) -> ExcerptReader {
            ExcerptReader::new(self.dir.path().to_owned(), Keys::default(), bytes)
        }

        /// Index and term of the entry before, and of each one that is returned.
        fn read(&self, after: u64, until: (u64, u64), bytes: usize) -> Option<Vec<(u64, u64)>> {
            let read = self.reader(bytes).read(&RealFs, after, until).unwrap()?;
            let entries = read.entries.iter().map(|entry| (entry.index, entry.term));
            Some([read.before].into_iter().chain(entries).collect())
        }
    }

    #[test]
    fn entries_that_were_replaced_are_not_returned() {
        let mut log = Log::new();
        log.write(1..=30, 1);
        log.write(4..=40, 2);
        assert_eq!(log.read(2, (5, 2), 9999).unwrap(), [(2, 1), (3, 1), (4, 2), (5, 2)]);
        assert_eq!(log.read(0, (40, 2), 600).unwrap(), [(0, 0), (1, 1), (2, 1)]);
        assert_eq!(log.read(25, (40, 2), 1).unwrap(), [(25, 2), (26, 2)]);
        assert_eq!(log.read(2, (5, 1), 9999), None);
    }

    #[test]
    fn the_entries_of_a_term_are_read_while_the_log_grows_and_until_they_are_purged() {
        let mut log = Log::new();
        log.write(1..=30, 1);
        let mut reader = log.reader(9999);
        let mut read = |indexes| {
            let entries = reader.read_term(&RealFs, indexes, 2).unwrap()?;
            Some(entries.iter().map(|entry| (entry.index, entry.term)).collect::<Vec<_>>())
        };
        for first in (4..60).step_by(2) {
            log.write(first..=first + 1, 2);
            assert_eq!(read(first..=first + 1).unwrap(), [(first, 2), (first + 1, 2)]);
        }
        let names = segment::list(&RealFs, log.dir.path()).unwrap();
        for name in &names[..names.len() - 2] {
            std::fs::remove_file(log.dir.path().join(name.to_string())).unwrap();
        }
        assert_eq!(read(10..=59), None);
    }

    #[test]
    fn consecutive_and_repeated_excerpts_do_not_open_the_log_again() {
        let mut log = Log::new();
        log.write(1..=30, 1);
        log.write(4..=40, 2);
        let mut reader = log.reader(1000);
        reader.read(&RealFs, 0, (40, 2)).unwrap();
        std::fs::remove_dir_all(log.dir.path()).unwrap();
        let mut read = Vec::new();
        while read.len() < 40 {
            let mut next = || reader.read(&RealFs, read.len() as u64, (40, 2)).unwrap().unwrap();
            let excerpt = next();
            assert_eq!(next(), excerpt);
            read.extend(excerpt.entries.iter().map(|entry| (entry.index, entry.term)));
        }
        let expected: Vec<_> = (1..=40).map(|index| (index, 1 + u64::from(index > 3))).collect();
        assert_eq!(read, expected);
    }

    #[test]
    fn a_used_reader_returns_the_same_as_a_new_one() {
        let mut log = Log::new();
        log.write(1..=30, 1);
        log.write(4..=40, 2);
        let mut reader = log.reader(1000);
        for (after, until) in [(25, 40), (27, 40), (2, 40), (33, 40), (33, 34), (34, 34), (3, 41)] {
            let expected = log.reader(1000).read(&RealFs, after, (until, 2)).unwrap();
            assert_eq!(reader.read(&RealFs, after, (until, 2)).unwrap(), expected, "after {after}");
        }
    }

    #[test]
    fn nothing_from_before_a_received_snapshot_is_returned() {
        let mut log = Log::new();
        log.write(1..=9, 1);
        log.snapshot(3, 1, 3);
        log.snapshot(20, 2, 3);
        assert_eq!(log.read(1, (2, 1), 9999).unwrap(), [(1, 1), (2, 1)], "its own, unconfirmed");
        log.snapshot(7, 2, 7);
        log.write(8..=9, 2);
        assert_eq!(log.read(4, (9, 2), 9999).unwrap(), [(7, 2), (8, 2), (9, 2)]);
    }

    #[test]
    fn an_excerpt_begins_with_the_oldest_segment_that_is_left() {
        let mut log = Log::new();
        log.write(1..=40, 1);
        log.wal.release_to(40);
        purge(&RealFs, log.dir.path(), 2).unwrap();
        let read = log.read(2, (40, 1), usize::MAX).unwrap();
        assert!(read[0].0 > 20 && read.last() == Some(&(40, 1)), "{read:?}");
    }
}
