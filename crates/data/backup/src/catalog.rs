//! [`Catalog`]: what a backup has, by the names of its objects.

use std::collections::BTreeMap;

use crate::names::{COMPLETE, CopyName, HistoryName, LogName, PROBE, Position, part_name};
use crate::{Error, Store};

/// A copy of the database.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Copy {
    pub(crate) name: CopyName,
    /// Compressed.
    pub bytes: u64,
    /// The number of parts before the first missing one.
    pub(crate) parts: u32,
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
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct LogObject {
    pub(crate) name: LogName,
    pub(crate) bytes: u64,
}

#[derive(Debug, Clone, Default)]
pub struct Catalog {
    pub history: HistoryName,
    /// When the last object was written, by the store's clock. It only tells a member that another
    /// one is writing.
    pub(crate) changed_ms: Option<i64>,
    /// Complete ones, in the order of the log.
    pub copies: Vec<Copy>,
    /// Copies without an end: being written, or left by a member that stopped. With the time of their last change.
    pub(crate) incomplete: Vec<(String, i64)>,
    /// The same for the directories of probes that could not be removed.
    pub(crate) probes: Vec<(String, i64)>,
    /// By their first entry.
    pub(crate) log: Vec<LogObject>,
}

impl Catalog {
    /// All that have objects here, in the order of clusters and of time.
    ///
    /// # Errors
    /// The store does not answer.
    pub async fn histories(store: &Store) -> Result<Vec<HistoryName>, Error> {
        let names = store.top().await?;
        let mut histories: Vec<HistoryName> =
            names.iter().filter_map(|name| name.parse().ok()).collect();
        histories.sort();
        histories.dedup();
        Ok(histories)
    }

    /// # Errors
    /// The store does not answer.
    pub async fn read(store: &Store, history: HistoryName) -> Result<Self, Error> {
        Catalog::read_after(store, history, 0).await
    }

    /// Leaves out the objects of the log that begin at or before the entry `index`.
    pub(crate) async fn read_after(
        store: &Store,
        history: HistoryName,
        index: u64,
    ) -> Result<Self, Error> {
        let mut catalog = Catalog { history, ..Catalog::default() };
        let mut copies: BTreeMap<String, (Copy, bool, i64)> = BTreeMap::new();
        let mut times = Vec::new();
        for object in store.list(&format!("{history}/copies")).await? {
            let Some((state, part)) = object.name.split_once('/') else { continue };
            let Ok(name) = state.parse::<CopyName>() else { continue };
            if part == PROBE {
                catalog.probes.push((state.to_owned(), object.changed_ms));
                continue;
            }
            let copy = copies.entry(state.to_owned());
            let (copy, is_complete, changed_ms) =
                copy.or_insert((Copy { name, bytes: 0, parts: 0 }, false, i64::MIN));
            copy.bytes += object.bytes;
            copy.parts += u32::from(part == part_name(copy.parts));
            *is_complete |= part == COMPLETE;
            *changed_ms = object.changed_ms.max(*changed_ms);
            times.push(object.changed_ms);
        }
        for (name, (copy, is_complete, changed_ms)) in copies {
            if is_complete {
                catalog.copies.push(copy);
            } else {
                catalog.incomplete.push((name, changed_ms));
            }
        }
        // Not by time alone: a clock may have been set back.
        catalog.copies.sort_by_key(|copy| (copy.position(), copy.name.time_ms));
        let after = if index == 0 { String::new() } else { format!("{:020}", index + 1) };
        for object in store.list_after(&format!("{history}/log"), &after).await? {
            if let Ok(name) = object.name.parse() {
                times.push(object.changed_ms);
                catalog.log.push(LogObject { name, bytes: object.bytes });
            }
        }
        catalog.log.sort_by_key(|object| object.name.before.index);
        catalog.changed_ms = times.into_iter().max();
        Ok(catalog)
    }

    /// The last entry that can be reached from a position, by the names alone.
    pub fn reach(&self, at: Position) -> Position {
        self.route(at).last().map_or(at, |name| name.last)
    }

    /// The fewest objects that lead from a position to the last entry that can be reached.
    pub(crate) fn route(&self, mut at: Position) -> Vec<LogName> {
        let (mut route, mut best) = (Vec::new(), None::<LogName>);
        for LogObject { name, .. } in &self.log {
            if name.before.index > at.index {
                route.extend(best.take().inspect(|best| at = best.last));
                if name.before.index > at.index {
                    break;
                }
            }
            if name.continues(at) && best.is_none_or(|best| best.last < name.last) {
                best = Some(*name);
            }
        }
        route.extend(best);
        route
    }

    pub(crate) fn has(&self, name: &LogName) -> bool {
        let index = name.before.index;
        let from = &self.log[self.log.partition_point(|it| it.name.before.index < index)..];
        from.iter().take_while(|it| it.name.before.index == index).any(|it| it.name == *name)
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

    pub(crate) fn newest_copy(&self) -> Option<Position> {
        self.copies.last().map(Copy::position)
    }

    /// What it takes, compressed.
    pub fn bytes(&self) -> u64 {
        let log: u64 = self.log.iter().map(|object| object.bytes).sum();
        log + self.copies.iter().map(|copy| copy.bytes).sum::<u64>()
    }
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
