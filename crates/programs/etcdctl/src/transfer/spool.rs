//! Sequences of entries that may exceed the memory, and their sorting by key.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::fs::File;
use std::io::{self, BufReader, Read, Write};
use std::ops::Range;
use std::os::unix::fs::FileExt;

use prost::Message;
use retcd_command_line::Failure;

use super::Entry;

/// Less than this needs no file, so small transfers also work on a read-only file system.
const MEMORY_BYTES: usize = if cfg!(test) { 1 << 10 } else { 8 << 20 };

/// Entries in the order of their arrival, each after its length (8 bytes, little-endian).
#[derive(Default)]
pub(crate) struct Spool {
    /// In `$TMPDIR`. It has no name, so it is private, and is gone after any kind of exit.
    file: Option<File>,
    file_bytes: u64,
    /// What follows the file.
    tail: Vec<u8>,
}

impl Spool {
    pub(crate) fn push(&mut self, entry: &Entry) -> Result<(), Failure> {
        self.tail.extend((entry.encoded_len() as u64).to_le_bytes());
        entry.encode(&mut self.tail).expect("a vector grows");
        if self.tail.len() < MEMORY_BYTES {
            Ok(())
        } else {
            self.spill().map_err(|it| failure(&it))
        }
    }

    pub(crate) fn entries(&self) -> Entries<'_> {
        self.entries_in(0..self.end())
    }

    fn entries_in(&self, range: Range<u64>) -> Entries<'_> {
        let left_bytes = range.end - range.start;
        Entries { reader: BufReader::new(Cursor { spool: self, at: range.start }), left_bytes }
    }

    fn end(&self) -> u64 {
        self.file_bytes + self.tail.len() as u64
    }

    fn spill(&mut self) -> io::Result<()> {
        let file = match &mut self.file {
            Some(file) => file,
            None => self.file.insert(tempfile::tempfile()?),
        };
        file.write_all(&self.tail)?;
        self.file_bytes = self.end();
        self.tail.clear();
        Ok(())
    }
}

fn failure(error: &io::Error) -> Failure {
    let (dir, error) = (std::env::temp_dir(), retcd_go_format::os_error(error));
    Failure::error(&format!("temporary file in {}: {error}; set TMPDIR", dir.display()))
}

struct Cursor<'a> {
    spool: &'a Spool,
    at: u64,
}

impl Read for Cursor<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let Spool { file, file_bytes, tail } = self.spool;
        let count = match file {
            Some(file) if self.at < *file_bytes => file.read_at(buffer, self.at)?,
            _ => {
                (&tail[usize::try_from(self.at - file_bytes).expect("in memory")..]).read(buffer)?
            }
        };
        self.at += count as u64;
        Ok(count)
    }
}

pub(crate) struct Entries<'a> {
    reader: BufReader<Cursor<'a>>,
    left_bytes: u64,
}

impl Entries<'_> {
    pub(crate) fn next(&mut self) -> Result<Option<Entry>, Failure> {
        (self.left_bytes > 0).then(|| self.read()).transpose().map_err(|error| failure(&error))
    }

    fn read(&mut self) -> io::Result<Entry> {
        let mut length = [0; 8];
        self.reader.read_exact(&mut length)?;
        let length = u64::from_le_bytes(length);
        let mut encoded = vec![0; usize::try_from(length).expect("it was in memory")];
        self.reader.read_exact(&mut encoded)?;
        self.left_bytes -= 8 + length;
        Ok(Entry::decode(bytes::Bytes::from(encoded))?)
    }
}

/// An external merge sort. Sorted input makes a single run.
#[derive(Default)]
pub(crate) struct Sorter {
    spool: Spool,
    runs: Vec<Range<u64>>,
    /// Of the last run.
    last_key: Vec<u8>,
    unsorted: Vec<Entry>,
    unsorted_bytes: usize,
}

impl Sorter {
    pub(crate) fn push(&mut self, entry: Entry) -> Result<(), Failure> {
        self.unsorted_bytes += size_of::<Entry>() + entry.key.len() + entry.value.len();
        self.unsorted.push(entry);
        if self.unsorted_bytes < MEMORY_BYTES { Ok(()) } else { self.write_run() }
    }

    pub(crate) fn sorted(&mut self) -> Result<Sorted<'_>, Failure> {
        self.write_run()?;
        self.unsorted = Vec::new();
        let runs = self.runs.iter().map(|run| (self.spool.entries_in(run.clone()), None));
        let mut sorted = Sorted { runs: runs.collect(), order: BinaryHeap::new() };
        for run in 0..self.runs.len() {
            sorted.advance(run)?;
        }
        Ok(sorted)
    }

    fn write_run(&mut self) -> Result<(), Failure> {
        self.unsorted.sort_by(|one, other| one.key.cmp(&other.key));
        let [first, last] = [self.unsorted.first(), self.unsorted.last()];
        let (Some(first), Some(last)) = (first, last) else { return Ok(()) };
        let continued = self.runs.pop_if(|_| self.last_key <= first.key);
        let start = continued.map_or_else(|| self.spool.end(), |run| run.start);
        self.last_key = last.key.to_vec();
        self.unsorted.drain(..).try_for_each(|entry| self.spool.push(&entry))?;
        self.runs.push(start..self.spool.end());
        self.unsorted_bytes = 0;
        Ok(())
    }
}

/// Entries by their keys. Those with the same key are in the order of their arrival.
pub(crate) struct Sorted<'a> {
    /// Each with its next entry.
    runs: Vec<(Entries<'a>, Option<Entry>)>,
    order: BinaryHeap<Reverse<(bytes::Bytes, usize)>>,
}

impl Sorted<'_> {
    pub(crate) fn next(&mut self) -> Result<Option<Entry>, Failure> {
        self.order.pop().map_or(Ok(None), |Reverse((_, run))| self.advance(run))
    }

    /// Returns the entry that was the run's next one.
    fn advance(&mut self, run: usize) -> Result<Option<Entry>, Failure> {
        let (entries, head) = &mut self.runs[run];
        let next = entries.next()?;
        self.order.extend(next.as_ref().map(|entry| Reverse((entry.key.clone(), run))));
        Ok(std::mem::replace(head, next))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sort(numbers: impl Iterator<Item = u64>) -> usize {
        let entry = |(line, number): (u64, u64)| {
            let value = vec![7; usize::try_from(number % 7 * 200).unwrap()].into();
            Entry { key: format!("{number:04}").into(), value, line, ..Entry::default() }
        };
        let mut expected: Vec<Entry> = (1..).zip(numbers).map(entry).collect();
        let mut sorter = Sorter::default();
        for entry in &expected {
            sorter.push(entry.clone()).unwrap();
        }
        expected.sort_by(|one, other| one.key.cmp(&other.key));
        let mut entries = sorter.sorted().unwrap();
        assert_eq!(std::iter::from_fn(|| entries.next().unwrap()).collect::<Vec<_>>(), expected);
        sorter.runs.len()
    }

    #[test]
    fn more_entries_than_fit_into_memory_are_sorted() {
        assert!(sort((0..500).map(|number| number * 7919 % 301)) > 10);
        assert_eq!([sort(0..0), sort(0..1), sort(0..500)], [0, 1, 1]);
    }
}
