//! Joins small objects of the log, and removes those whose entries are in another one.

use std::collections::{BTreeMap, BTreeSet};

use retcd_mutants::{Mutant, is_on};

use super::Upkeep;
use crate::catalog::{Catalog, LogObject};
use crate::history_dir::HistoryDir;
use crate::log::{Check, LogFile, LogReader};
use crate::names::{CopyName, LogName};
use crate::{Error, section};

/// The minimum number of objects that are joined.
const JOINED_MIN: usize = 16;
/// The newest objects stay, since the other members look for their names.
const UNJOINED: usize = 12;
/// The approximate maximum size of a joined object.
const JOINED_BYTES: u64 = 8 << 20;

/// Objects that follow each other, and are encrypted with the same key.
#[derive(Default)]
struct Group {
    key: Option<usize>,
    names: Vec<LogName>,
    bytes: Vec<u8>,
}

impl<'a> Upkeep<'a> {
    /// Removes the objects whose entries are all in a larger one. They remain when a member stops
    /// in the middle of a join, or when two members write.
    pub(super) async fn remove_covered(&mut self) -> Result<(), Error> {
        let history = self.catalog.history;
        let unusable = &self.findings.unusable_log;
        self.catalog.log.retain(|object| !unusable.contains(&object.name));
        let covered = covered(&self.catalog.log);
        for (wide, names) in &covered {
            // Its name alone is no proof that it has these entries.
            if self.read(wide).await?.is_some() {
                assert!(names.iter().all(|name| name != wide && name.is_within(wide)));
                self.store
                    .remove_all(names.iter().map(|name| name.path(history)).collect())
                    .await?;
            }
        }
        let covered: BTreeSet<_> = covered.into_values().flatten().collect();
        self.catalog.log.retain(|object| !covered.contains(&object.name));
        Ok(())
    }

    pub(super) async fn join_runs(&mut self) -> Result<(), Error> {
        let complete = self.catalog.copies.iter().map(|copy| copy.name);
        let begun = self.catalog.incomplete.iter().filter_map(|(name, _)| name.parse().ok());
        let copies: Vec<u64> = complete.chain(begun).map(|name: CopyName| name.index).collect();
        let log = std::mem::take(&mut self.catalog.log);
        for run in runs(&log[..log.len().saturating_sub(UNJOINED)], &copies) {
            let mut group = Group::default();
            for object in run {
                let Some(bytes) = self.read_piece(&object.name).await? else {
                    self.join(std::mem::take(&mut group)).await?;
                    continue;
                };
                // What one key has encrypted stays apart, since that key may be given up.
                let key = self.keys.and_then(|keys| section::key_number(&bytes, keys));
                if key != group.key {
                    self.join(std::mem::replace(&mut group, Group { key, ..Group::default() }))
                        .await?;
                }
                group.names.push(object.name);
                group.bytes.extend(bytes);
            }
            self.join(group).await?;
        }
        Ok(())
    }

    async fn read_piece(&mut self, name: &LogName) -> Result<Option<Vec<u8>>, Error> {
        if is_on(Mutant::JoinUnchecked) {
            return Ok(self.store.get(&name.path(self.catalog.history)).await?.map(Vec::from));
        }
        Ok(self.read(name).await?.map(|file| file.sections.bytes().to_vec()))
    }

    async fn join(&mut self, Group { names, bytes, .. }: Group) -> Result<(), Error> {
        let [first, .., last] = &names[..] else { return Ok(()) };
        assert!(names.windows(2).all(|pair| pair[0].last == pair[1].before), "there is no gap");
        let history = self.catalog.history;
        let joined = LogName { before: first.before, last: last.last };
        let (name, bytes) = (joined.path(history), bytes::Bytes::from(bytes));
        self.store.put(&name, bytes.clone()).await?;
        if self.store.get(&name).await? != Some(bytes) {
            // The next run finds out whether it is damaged, or is another member's.
            return Ok(());
        }
        self.findings.unusable_log.remove(&joined);
        self.store.remove_all(names.iter().map(|name| name.path(history)).collect()).await
    }

    /// Reads and checks an object. `None` if it is unusable, or another member has joined it.
    async fn read(&mut self, name: &LogName) -> Result<Option<LogFile<'a>>, Error> {
        let Upkeep { store, keys, record, catalog: Catalog { history, .. }, .. } = *self;
        let reader = LogReader { dir: HistoryDir { store, keys, history }, record };
        match reader.read(name, Check::All).await {
            Err(error @ Error::Store { .. }) if !error.is_archived() && !store.is_directory() => {
                Err(error)
            }
            Err(error) => {
                self.findings.unusable_log.insert(*name);
                self.note_damage(error, Some(name.last) > self.catalog.newest_copy());
                Ok(None)
            }
            read => read,
        }
    }
}

/// The objects whose entries are all in another one, by that one.
fn covered(log: &[LogObject]) -> BTreeMap<LogName, Vec<LogName>> {
    let mut covered = BTreeMap::<LogName, Vec<LogName>>::new();
    let mut widest: Option<LogName> = None;
    let mut sorted: Vec<LogName> = log.iter().map(|object| object.name).collect();
    sorted.sort_by_key(|name| (name.before.index, std::cmp::Reverse(name.last)));
    for name in sorted {
        match widest {
            Some(other) if name.is_within(&other) => covered.entry(other).or_default().push(name),
            _ => widest = Some(name),
        }
    }
    covered
}

/// Runs of small objects that follow each other. A new run begins where a copy needs the log, so
/// that later damage before a copy cannot affect the states after it.
fn runs<'a>(log: &'a [LogObject], copies: &[u64]) -> Vec<&'a [LogObject]> {
    let mut runs = Vec::new();
    let (mut start, mut bytes) = (0, 0);
    for (at, LogObject { name, bytes: size }) in log.iter().enumerate() {
        let follows = at > start && log[at - 1].name.last == name.before;
        let has_copy = copies.iter().any(|it| (name.before.index..name.last.index).contains(it));
        if !follows || has_copy || bytes + size > JOINED_BYTES {
            runs.push(&log[start..at]);
            (start, bytes) = (at, 0);
        }
        bytes += size;
    }
    runs.push(&log[start..]);
    let mut runs: Vec<_> = runs.into_iter().map(without_large_head).collect();
    runs.retain(|run| run.len() >= JOINED_MIN);
    runs
}

/// An object is written again only if that doubles its size, and so only a few times.
fn without_large_head(mut run: &[LogObject]) -> &[LogObject] {
    let mut bytes: u64 = run.iter().map(|object| object.bytes).sum();
    while let [first, rest @ ..] = run
        && first.bytes > bytes / 2
    {
        (run, bytes) = (rest, bytes - first.bytes);
    }
    run
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::names::Position;

    fn object(first: u64, last: u64, bytes: u64) -> LogObject {
        let at = |index| Position { term: 1, index };
        LogObject { name: LogName { before: at(first - 1), last: at(last) }, bytes }
    }

    #[test]
    fn small_neighbours_are_joined() {
        let small: Vec<_> = (1..=40).map(|number| object(number, number, 1000)).collect();
        let all = |log: &[LogObject], copies: &[u64]| {
            runs(log, copies).iter().map(|run| run.len()).collect::<Vec<_>>()
        };
        assert_eq!(all(&small, &[]), [40]);
        assert_eq!(all(&small, &[5]), [35]);
        assert!(all(&small[..15], &[]).is_empty());
        let mut changed = small.clone();
        changed[0].bytes = 50_000;
        assert_eq!(all(&changed, &[]), [39]);
        changed.remove(10);
        assert_eq!(all(&changed, &[]), [29]);
        let large: Vec<_> =
            (1..=40).map(|number| object(number, number, JOINED_BYTES / 4)).collect();
        assert!(all(&large, &[]).is_empty());
        assert!(all(&[], &[]).is_empty());
    }

    #[test]
    fn an_object_within_another_one_is_covered() {
        let log = [object(1, 10, 1), object(3, 4, 1), object(5, 10, 1), object(10, 12, 1)];
        assert_eq!(covered(&log), [(log[0].name, vec![log[1].name, log[2].name])].into());
    }
}
