//! Excerpt of a log: old entries that are read again while the log is being written.
//!
//! The files also have entries that were replaced later, by other entries or by a snapshot. So they are read to their end, and what
//! is returned leads without a gap to an entry that the caller knows to be right.

use std::path::Path;

use retcd_api::raftpb::Entry;

use super::error::Error;
use super::reader::Reader;
use super::record::Kind;
use super::segment;
use crate::encryption::Keys;
use crate::fs::Fs;

/// Consecutive entries of a log.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Excerpt {
    /// Index and term of the entry before the first one.
    pub before: (u64, u64),
    pub entries: Vec<Entry>,
}

/// Reads the entries after `after`, or after the oldest one that the files have: about `bytes_max` of them, and none behind the
/// entry whose index and term are `until`. `None` if the files do not have that one.
///
/// # Errors
/// See [`Error`]. A write or a purge at the same time may cause one, too.
pub fn excerpt(
    fs: &dyn Fs,
    dir: &Path,
    keys: &Keys,
    after: u64,
    until: (u64, u64),
    bytes_max: usize,
) -> Result<Option<Excerpt>, Error> {
    let mut names = segment::list(fs, dir)?;
    names.drain(..names.iter().rposition(|name| name.first_index <= after).unwrap_or(0));
    segment::contiguous(dir, &names)?;
    let mut reader = Reader::of(fs, dir, &names)?;
    let mut chain = Chain { after, until: until.0, bytes_max, ..Chain::default() };
    // It counts only if a hard state confirms it before the next entry.
    let mut snapshot = None;
    while let Some(item) = reader.next_item()? {
        match item.kind {
            Kind::Entry => {
                snapshot = None;
                chain.add(item.entry(keys)?);
            }
            Kind::Snapshot => {
                let record = item.snapshot()?;
                if chain.terms.is_empty() {
                    chain.begin(record.index, record.term);
                }
                snapshot = Some(record);
            }
            Kind::State => {
                let commit = item.hard_state()?.commit;
                if let Some(record) = snapshot.take_if(|record| record.index <= commit) {
                    chain.add_snapshot(record.index, record.term);
                }
            }
            Kind::Crc | Kind::Metadata => {}
        }
    }
    let start = chain.start();
    let is_right = chain.term(until.0) == Some(until.1) && start <= until.0;
    let term = chain.term(start).filter(|_| is_right);
    Ok(term.map(|term| Excerpt { before: (start, term), entries: chain.wanted }))
}

/// The last entries that were read without a gap.
#[derive(Default)]
struct Chain {
    after: u64,
    until: u64,
    bytes_max: usize,
    /// The first index of each term, and the term.
    terms: Vec<(u64, u64)>,
    last: u64,
    wanted: Vec<Entry>,
    bytes: usize,
}

impl Chain {
    fn first(&self) -> u64 {
        self.terms.first().map_or(u64::MAX, |(index, _)| *index)
    }

    /// The entry before the wanted ones.
    fn start(&self) -> u64 {
        self.after.max(self.first())
    }

    fn term(&self, index: u64) -> Option<u64> {
        let (_, term) = self.terms.iter().rfind(|(first, _)| *first <= index)?;
        (index <= self.last).then_some(*term)
    }

    fn begin(&mut self, index: u64, term: u64) {
        (self.terms, self.last) = (vec![(index, term)], index);
        (self.wanted, self.bytes) = (Vec::new(), 0);
    }

    fn add(&mut self, entry: Entry) {
        if entry.index <= self.first() || entry.index > self.last + 1 {
            return self.begin(entry.index, entry.term);
        }
        while self.terms.pop_if(|(first, _)| *first >= entry.index).is_some() {}
        while let Some(replaced) = self.wanted.pop_if(|other| other.index >= entry.index) {
            self.bytes -= size(&replaced);
        }
        if self.term(entry.index - 1) != Some(entry.term) {
            self.terms.push((entry.index, entry.term));
        }
        self.last = entry.index;
        let is_next = entry.index == self.start() + 1 + self.wanted.len() as u64;
        if is_next && entry.index <= self.until && self.bytes < self.bytes_max {
            self.bytes += size(&entry);
            self.wanted.push(entry);
        }
    }

    /// A snapshot of the member itself changes nothing. One of another member takes the place of all entries.
    fn add_snapshot(&mut self, index: u64, term: u64) {
        if index >= self.first() && self.term(index) != Some(term) {
            self.begin(index, term);
        }
    }
}

fn size(entry: &Entry) -> usize {
    size_of::<Entry>() + entry.data.len()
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
                applied_index: 0,
                keys: Keys::default(),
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

        /// Index and term of the entry before, and of each one that is returned.
        fn read(&self, after: u64, until: (u64, u64), bytes: usize) -> Option<Vec<(u64, u64)>> {
            let read = excerpt(&RealFs, self.dir.path(), &Keys::default(), after, until, bytes)
                .unwrap()?;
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
