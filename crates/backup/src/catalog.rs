//! [`Catalog`]: what a backup has, by the names of its objects.

use std::collections::BTreeMap;

use prost::Message;

use crate::names::{CopyName, History, LogName, Position};
use crate::section::{self, SectionType};
use crate::tail::{Batch, last_of};
use crate::{Error, Keys, Store};

/// How often the list is read again when objects vanish: a member joins small ones meanwhile.
const LISTINGS_MAX: usize = 5;

/// The content of a section of the log.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Batches {
    #[prost(message, repeated, tag = "1")]
    pub(crate) batches: Vec<Batch>,
}

/// A copy of the database.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Copy {
    pub(crate) name: CopyName,
    /// Compressed.
    pub bytes: u64,
}

impl Copy {
    pub fn revision(&self) -> i64 {
        self.name.revision
    }

    /// All of it was there at this time, in milliseconds since 1970.
    pub fn time_ms(&self) -> i64 {
        self.name.time_ms
    }

    pub fn position(&self) -> Position {
        self.name.position()
    }
}

/// Objects of the log.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LogObject {
    pub(crate) name: LogName,
    pub(crate) bytes: u64,
}

#[derive(Debug, Clone, Default)]
pub struct Catalog {
    pub history: History,
    /// When the first and the last object were written, in milliseconds since 1970.
    pub(crate) written_ms: Option<(i64, i64)>,
    /// Complete ones, in the order of the log.
    pub copies: Vec<Copy>,
    /// Copies without an end: being written, or left by a member that stopped. With the time of their last change.
    pub(crate) incomplete: Vec<(String, i64)>,
    /// By their first entry.
    pub(crate) log: Vec<LogObject>,
}

impl Catalog {
    /// All that have objects here, in the order of clusters and of time.
    ///
    /// # Errors
    /// The store does not answer.
    pub async fn histories(store: &Store) -> Result<Vec<History>, Error> {
        let names = store.top().await?;
        let mut histories: Vec<History> =
            names.iter().filter_map(|name| name.parse().ok()).collect();
        histories.sort();
        Ok(histories)
    }

    /// # Errors
    /// The store does not answer.
    pub async fn read(store: &Store, history: History) -> Result<Self, Error> {
        let mut copies: BTreeMap<String, (Copy, bool, i64)> = BTreeMap::new();
        let mut times = Vec::new();
        for object in store.list(&format!("{history}/copies")).await? {
            let Some((state, part)) = object.name.split_once('/') else { continue };
            let Ok(name) = state.parse::<CopyName>() else { continue };
            let copy = copies.entry(state.to_owned());
            let (copy, is_complete, changed_ms) =
                copy.or_insert((Copy { name, bytes: 0 }, false, i64::MIN));
            copy.bytes += object.bytes;
            *is_complete |= part == crate::copy::COMPLETE;
            *changed_ms = object.changed_ms.max(*changed_ms);
            times.push(object.changed_ms);
        }
        let mut catalog = Catalog { history, ..Catalog::default() };
        for (name, (copy, is_complete, changed_ms)) in copies {
            if is_complete {
                catalog.copies.push(copy);
            } else {
                catalog.incomplete.push((name, changed_ms));
            }
        }
        // Not by time alone: a clock may have been set back.
        catalog.copies.sort_by_key(|copy| (copy.position(), copy.name.time_ms));
        for object in store.list(&format!("{history}/log")).await? {
            if let Ok(name) = object.name.parse() {
                times.push(object.changed_ms);
                catalog.log.push(LogObject { name, bytes: object.bytes });
            }
        }
        catalog.log.sort_by_key(|object| object.name.before.index);
        catalog.written_ms = times.iter().copied().min().zip(times.iter().copied().max());
        Ok(catalog)
    }

    /// The last entry that can be reached from a position, by the names alone.
    pub fn reach(&self, mut at: Position) -> Position {
        let mut best = at;
        for LogObject { name, .. } in &self.log {
            if name.before.index > at.index {
                at = best;
                if name.before.index > at.index {
                    break;
                }
            }
            if name.continues(at) {
                best = best.max(name.last);
            }
        }
        best
    }

    /// The last entry of all.
    pub fn end(&self) -> Option<Position> {
        self.log.iter().map(|object| object.name.last).max()
    }

    /// The last entry that a restore can have: from a copy on, or from the first entry of the cluster.
    pub(crate) fn restorable_end(&self) -> Position {
        let copies = self.copies.iter().map(Copy::position);
        copies.map(|copy| self.reach(copy)).fold(self.reach(Position::default()), Position::max)
    }

    /// What it takes, compressed.
    pub fn bytes(&self) -> u64 {
        let log: u64 = self.log.iter().map(|object| object.bytes).sum();
        log + self.copies.iter().map(|copy| copy.bytes).sum::<u64>()
    }
}

/// Reads the log behind a copy.
pub struct LogReader<'a> {
    store: &'a Store,
    keys: Option<&'a Keys>,
    catalog: Catalog,
    at: Position,
}

impl<'a> LogReader<'a> {
    pub fn new(store: &'a Store, keys: Option<&'a Keys>, catalog: Catalog, from: Position) -> Self {
        LogReader { store, keys, catalog, at: from }
    }

    /// The next batches, in order and without a gap; `None` at the end.
    ///
    /// # Errors
    /// A damaged object; the store does not answer.
    pub async fn next(&mut self) -> Result<Option<Vec<Batch>>, Error> {
        for _ in 0..LISTINGS_MAX {
            let mut next: Vec<LogName> =
                self.catalog.log.iter().map(|object| object.name).collect();
            next.retain(|name| name.continues(self.at));
            next.sort_by_key(|name| std::cmp::Reverse(name.last));
            let mut has_vanished = false;
            for name in next {
                let batches = match self.read(&name).await {
                    Ok(Some(batches)) => batches,
                    Ok(None) => {
                        has_vanished = true;
                        continue;
                    }
                    // It counts as little as if it were not there.
                    Err(Error::Unencrypted { .. }) => continue,
                    Err(error) => return Err(error),
                };
                let batches = behind(batches, self.at);
                if let Some(last) = batches.last() {
                    self.at = last_of(last);
                    return Ok(Some(batches));
                }
            }
            if !has_vanished {
                return Ok(None);
            }
            self.catalog = Catalog::read(self.store, self.catalog.history).await?;
        }
        Ok(None)
    }

    pub(crate) async fn read(&self, object: &LogName) -> Result<Option<Vec<Batch>>, Error> {
        self.read_sections(object, Some(object.before.index)).await
    }

    /// Reads the last section alone: all of a joined object take much more memory than it has bytes.
    pub(crate) async fn read_end(&self, object: &LogName) -> Result<Option<Vec<Batch>>, Error> {
        self.read_sections(object, None).await
    }

    /// `before`: the entry before the first one; `None` for the last section.
    async fn read_sections(
        &self,
        object: &LogName,
        before: Option<u64>,
    ) -> Result<Option<Vec<Batch>>, Error> {
        let name = format!("{}/log/{object}", self.catalog.history);
        let Some(bytes) = self.store.get(&name).await? else { return Ok(None) };
        let damaged = |reason| Error::Damaged { name: name.clone(), reason };
        let mut rest = if before.is_some() { &bytes[..] } else { section::last(&bytes) };
        let mut all = Vec::new();
        let mut next = before;
        while !rest.is_empty() {
            let (head, content) = section::open(&mut rest, self.keys, &name)?;
            let before = next.get_or_insert(head.index);
            if (head.kind, head.cluster_id, head.index)
                != (SectionType::Log, self.catalog.history.cluster_id, *before)
            {
                return Err(damaged("a section of it belongs elsewhere"));
            }
            let Batches { batches } = Batches::decode(&content[..])
                .map_err(|_| damaged("its entries cannot be decoded"))?;
            for entry in batches.iter().flat_map(|batch| &batch.entries) {
                *before += 1;
                if entry.index != *before {
                    return Err(damaged("entries are missing in it"));
                }
            }
            all.extend(batches.into_iter().filter(|batch| !batch.entries.is_empty()));
        }
        if all.last().map(last_of) != Some(object.last) {
            return Err(damaged("its end is missing"));
        }
        Ok(Some(all))
    }
}

/// The entries behind a position; none if it is not in this log.
fn behind(mut batches: Vec<Batch>, at: Position) -> Vec<Batch> {
    let known =
        batches.iter().flat_map(|batch| &batch.entries).find(|entry| entry.index == at.index);
    if known.is_some_and(|entry| entry.term != at.term) {
        return Vec::new();
    }
    for batch in &mut batches {
        batch.entries.retain(|entry| entry.index > at.index);
    }
    batches.retain(|batch| !batch.entries.is_empty());
    batches
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(term: u64, index: u64) -> Position {
        Position { term, index }
    }

    fn catalog(objects: &[(Position, Position)]) -> Catalog {
        let log = objects.iter().map(|(before, last)| LogObject {
            name: LogName { before: *before, last: *last },
            bytes: 1,
        });
        let mut log: Vec<_> = log.collect();
        log.sort_by_key(|object| object.name.before.index);
        Catalog { log, ..Catalog::default() }
    }

    #[test]
    fn a_way_through_objects_that_overlap() {
        let log = catalog(&[
            (at(1, 0), at(1, 10)),
            (at(1, 5), at(2, 20)),
            (at(2, 20), at(2, 30)),
            (at(2, 40), at(2, 50)),
        ]);
        assert_eq!(log.reach(at(1, 0)), at(2, 30));
        assert_eq!(log.reach(at(1, 7)), at(2, 30));
        assert_eq!(log.reach(at(2, 40)), at(2, 50));
        assert_eq!(log.reach(at(2, 35)), at(2, 35));
        assert_eq!(log.end(), Some(at(2, 50)));
    }

    #[test]
    fn a_log_that_was_cut_off_does_not_go_on() {
        // At entry 20 the log was cut, and went on in term 5.
        let log = catalog(&[
            (at(1, 0), at(1, 20)),
            (at(1, 20), at(1, 30)),
            (at(1, 20), at(5, 25)),
            (at(5, 25), at(5, 40)),
        ]);
        assert_eq!(log.reach(at(1, 0)), at(5, 40));
        assert_eq!(log.reach(at(1, 30)), at(1, 30));
    }
}
