//! Recover: the furthest state that the data directories of some members have between them.
//!
//! Committed entries are the same everywhere, and logs that agree in one entry agree in all before it. So the database of one member and
//! the logs of others can be joined. Entries that no log knows to be committed are taken, too: a lost member may have acknowledged
//! them to a client.
//!
//! A chain of entries begins at an intact database, or at entry 1 of a cluster that began without data. A restored cluster did not.

use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::path::Path;
use std::sync::Arc;

use prost::Message;
use retcd_api::etcdserverpb;
use retcd_api::raftpb::Entry;
use retcd_state_machine::DurableState;
use retcd_state_machine::backend::{Backend, MemoryBackend};
use retcd_state_machine::cluster::Member;
use retcd_state_machine::history::HistoryRecord;
use retcd_state_machine::mvcc::RecordKey;
use retcd_state_machine::schema::{Bucket, meta};
use retcd_storage::backend::LmdbBackend;
use retcd_storage::data_dir::Layout;
use retcd_storage::encryption::Keys;
use retcd_storage::fs::RealFs;
use retcd_storage::wal::{self, Fragment, Salvaged, history_mark, salvage, unused_mark};

use crate::{Error, LEARNER_LIMIT_GUESSES, LearnerLimit, Replay, buckets, open_stored};

/// Term and index of an entry: the later one has more.
type Position = (u64, u64);

/// What a data directory still has.
pub struct Remains {
    pub database: Result<Database, Error>,
    pub log: Result<Salvaged, wal::Error>,
    /// The last entry of a database that is damaged, if it still tells.
    damaged_end: Option<Position>,
    /// The newest revision in a database that was verified, or 0.
    revision: i64,
    /// The member has last run with another WAL directory.
    is_log_unused: bool,
}

pub struct Database {
    pub backend: Arc<dyn Backend>,
    /// Of the last entry in it.
    pub position: Position,
}

/// Reads the data directories of one cluster, which the caller has locked, and verifies all of their databases.
///
/// # Errors
/// A file that exists but cannot be read; a directory without a member's files, or of another cluster. Damaged and missing files
/// are part of the result.
pub fn read_all(layouts: &[Layout], keys: &Keys) -> Result<Vec<Remains>, Error> {
    let databases = layouts.iter().map(|layout| Remains::read_database(layout, keys));
    let databases = databases.collect::<Result<Vec<_>, _>>()?;
    // No chain needs the data of earlier entries.
    let intact = databases.iter().filter_map(|remains| remains.database.as_ref().ok());
    let from = intact.map(|database| database.position.1).min().unwrap_or(0);
    let mut all: Vec<Remains> = Vec::new();
    for (layout, remains) in layouts.iter().zip(databases) {
        let dir = layout.data_dir().to_path_buf();
        let log = match salvage(&RealFs, &layout.wal_dir(), from, keys) {
            Err(wal::Error::NotFound { .. }) if !layout.backend_path().exists() => {
                return Err(Error::NoDataDir { dir });
            }
            Err(error @ wal::Error::NotFound { .. }) => Err(error),
            log => Ok(log?),
        };
        let remains =
            Remains { log, is_log_unused: unused_mark::is_set(&layout.wal_dir()), ..remains };
        let cluster = |remains: &Remains| Some(remains.ids()?.cluster_id);
        match all.iter().find_map(cluster).zip(cluster(&remains)) {
            Some((first, other)) if first != other => {
                return Err(Error::OtherCluster { dir, first, other });
            }
            _ if all.iter().any(|earlier| earlier.contradicts(&remains)) => {
                return Err(Error::OtherHistory);
            }
            _ => all.push(remains),
        }
    }
    check_histories(layouts, &all)?;
    Ok(all)
}

/// Checks that the intact databases and the WAL directories record the same history.
fn check_histories(layouts: &[Layout], remains: &[Remains]) -> Result<(), Error> {
    let databases = remains.iter().filter_map(|remains| remains.database.as_ref().ok());
    let records = databases.map(|database| HistoryRecord::read(&*database.backend));
    let records = records.collect::<Result<Vec<_>, _>>()?;
    let marks = layouts.iter().flat_map(|layout| history_mark::read(&RealFs, &layout.wal_dir()));
    let mut ids: Vec<_> = marks.chain(records.iter().filter_map(HistoryRecord::id)).collect();
    ids.dedup();
    let conflicts = |one: &HistoryRecord| records.iter().any(|other| one.conflict(other).is_some());
    if ids.len() > 1 || records.iter().any(conflicts) { Err(Error::OtherHistory) } else { Ok(()) }
}

impl Remains {
    /// Reads what it can of a data directory, which the caller has locked.
    pub fn read(layout: &Layout, keys: &Keys) -> Self {
        let database = Database::read(&layout.backend_path(), keys);
        let from = database.as_ref().map_or(0, |database| database.position.1);
        let log = salvage(&RealFs, &layout.wal_dir(), from, keys);
        Remains { database, log, damaged_end: None, revision: 0, is_log_unused: false }
    }

    /// Verifies the database, and leaves the log empty. Only an error that is neither damage nor absence is returned.
    fn read_database(layout: &Layout, keys: &Keys) -> Result<Self, Error> {
        let is_arbiter = *layout == Layout::of_arbiter(layout.data_dir());
        let database = if is_arbiter {
            Err(Error::Arbiter)
        } else {
            Database::read(&layout.backend_path(), keys)
        };
        let end = database.as_ref().ok().map(|database| database.position);
        let verified = database.and_then(|it| Ok((buckets::verify(&*it.backend)?, it)));
        let (database, damaged_end, revision) = match verified {
            Ok((found, database)) => (Ok(database), None, found.revision.main),
            Err(error @ (Error::Arbiter | Error::NoDatabase { .. } | Error::Empty { .. })) => {
                (Err(error), end, 0)
            }
            Err(error) if error.is_damage() => (Err(error), end, 0),
            Err(error) => return Err(error),
        };
        let log = Ok(Salvaged::default());
        Ok(Remains { database, log, damaged_end, revision, is_log_unused: false })
    }

    /// The member whose directory it is, if its log says so.
    pub fn member(&self) -> Option<u64> {
        Some(self.ids()?.node_id)
    }

    /// The same, with its cluster.
    pub fn ids(&self) -> Option<etcdserverpb::Metadata> {
        let metadata = self.log.as_ref().ok()?.metadata.clone();
        etcdserverpb::Metadata::decode(metadata).ok().filter(|ids| ids.node_id > 0)
    }

    /// The last entry in the log.
    pub fn log_end(&self) -> Option<Position> {
        let fragments = &self.log.as_ref().ok()?.fragments;
        fragments.iter().filter_map(|fragment| fragment.entries.last()).map(position).max()
    }

    /// The index of the last entry that this directory knows of, if that lies beyond `end`.
    fn beyond(&self, end: Position) -> Option<u64> {
        let commit = self.log.as_ref().ok().map(|log| log.hard_state.commit);
        let ends = self.log_end().into_iter().chain(self.damaged_end).filter(|it| *it > end);
        ends.map(|(_, index)| index).chain(commit.filter(|commit| *commit > end.1)).max()
    }

    /// Whether the log may have had entries after the last one that can be read.
    pub fn is_log_end_lost(&self) -> bool {
        self.log.as_ref().is_ok_and(|log| log.is_end_lost)
    }

    fn is_log_whole(&self) -> bool {
        self.log.as_ref().is_ok_and(|log| log.damage.is_none() && !log.is_end_lost)
            && !self.lacks_log()
    }

    /// Whether the log is missing, or is an old one: a database is never ahead of its own log.
    pub fn lacks_log(&self) -> bool {
        let Ok(log) = &self.log else { return true };
        let logged = self.log_end().map_or(0, |(_, index)| index).max(log.hard_state.commit);
        let applied = self.database.as_ref().map_or(0, |database| database.position.1);
        self.is_log_unused || logged < applied && log.damage.is_none() && !log.is_end_lost
    }

    /// Whether the logs have entries that one cluster cannot have written. A cluster that was restored or made again with the same
    /// names and URLs has the same IDs as before.
    fn contradicts(&self, other: &Remains) -> bool {
        let (Ok(own), Ok(other)) = (&self.log, &other.log) else { return false };
        // Each first member has encoded the entries of term 1 itself.
        own.fragments
            .iter()
            .flat_map(|fragment| &fragment.entries)
            .filter(|entry| entry.term > 1)
            .any(|entry| {
                let mut same_index = other.fragments.iter().filter_map(|fragment| {
                    let at = entry.index.checked_sub(fragment.entries[0].index)?;
                    fragment.entries.get(usize::try_from(at).ok()?)
                });
                same_index.any(|other| other.term == entry.term && other.data != entry.data)
            })
    }
}

impl Database {
    fn read(path: &Path, keys: &Keys) -> Result<Self, Error> {
        let backend = open_stored(path, keys)?;
        let path = path.to_path_buf();
        let Some(backend) = backend else { return Err(Error::NoDatabase { path }) };
        if let Some(state) = DurableState::read(|key| backend.get(Bucket::Meta, key))? {
            return Ok(Database { backend, position: (state.term, state.index) });
        }
        let index = backend.get(Bucket::Meta, meta::CONSISTENT_INDEX)?.unwrap_or_default();
        let has_entries = index.iter().any(|byte| *byte != 0);
        Err(if has_entries { Error::TooOld { path } } else { Error::Empty { path } })
    }
}

fn position(entry: &Entry) -> Position {
    (entry.term, entry.index)
}

/// A database with entries behind it.
pub struct Way<'a> {
    /// Which of the directories has the database. `None`: it begins with nothing, as the cluster did.
    pub from: Option<usize>,
    backend: Arc<dyn Backend>,
    start: Position,
    /// Without a gap.
    pub entries: Vec<&'a [Entry]>,
    pub end: Position,
}

impl Way<'_> {
    fn replay(&self, path: &Path, keys: &Keys) -> Result<Replay, Error> {
        for guess in LEARNER_LIMIT_GUESSES {
            let mut replay = Replay::of(&*self.backend, path, keys)?;
            replay.learner_limit = LearnerLimit::guessing(guess);
            for entries in &self.entries {
                replay.apply(entries)?;
            }
            if !replay.learner_limit.is_refuted() {
                return Ok(replay);
            }
        }
        unreachable!("the last guess refuses no learner")
    }

    /// Whether a directory lacks its log, and no other log shows that its member had no more.
    pub fn lacks_log(&self, remains: &[Remains]) -> bool {
        let reaches_end = |it: &Remains| it.is_log_whole() && it.log_end() >= Some(self.end);
        remains.iter().any(Remains::lacks_log) && !remains.iter().any(reaches_end)
    }

    /// The last entry that some directory knows of, if a gap or damage keeps this way from reaching it.
    pub fn unreached(&self, remains: &[Remains]) -> Option<u64> {
        remains.iter().filter_map(|remains| remains.beyond(self.end)).max()
    }
}

/// The way to the furthest state; `None` without an intact database or the log of a cluster that began without data.
pub fn furthest(remains: &[Remains]) -> Option<Way<'_>> {
    let logs = remains.iter().filter_map(|remains| remains.log.as_ref().ok());
    let fragments: Vec<&Fragment> = logs.flat_map(|log| &log.fragments).collect();
    let databases = remains.iter().enumerate().filter_map(|(from, remains)| {
        let Database { backend, position } = remains.database.as_ref().ok()?;
        Some((Some(from), backend.clone(), *position))
    });
    let nothing: Arc<dyn Backend> = Arc::new(MemoryBackend::default());
    let mut ways = Vec::new();
    for (from, backend, start) in databases.chain([(None, nothing, (0, 0))]) {
        let way = |entries, end| Way { from, backend: backend.clone(), start, entries, end };
        if from.is_some() {
            ways.push(way(Vec::new(), start));
        }
        for fragment in &fragments {
            let entries = entries_behind(start, fragment, usize::MAX, &fragments);
            let last = fragment.entries.last().map(position);
            ways.extend(entries.zip(last).map(|(entries, last)| way(entries, last)));
        }
    }
    // Of equal ones, that with the fewest entries to apply.
    ways.into_iter().max_by_key(|way| (way.end, way.start))
}

/// The first `count` entries of a fragment, as far as they are behind a position, with what other logs have in between.
fn entries_behind<'a>(
    start: Position,
    fragment: &'a Fragment,
    count: usize,
    all: &[&'a Fragment],
) -> Option<Vec<&'a [Entry]>> {
    let entries = &fragment.entries[..count.min(fragment.entries.len())];
    if let Some(behind) = fragment.behind(start.0, start.1) {
        let skipped = fragment.entries.len() - behind.len();
        return Some(vec![entries.get(skipped..)?]);
    }
    let first = entries.first()?;
    all.iter().filter(|other| other.entries[0].index < first.index).find_map(|other| {
        // It has the first entry, or the one before.
        let at = usize::try_from(first.index - other.entries[0].index).ok()?;
        let has_first = other.entries.get(at).is_some_and(|entry| entry.term == first.term);
        let has_before = other.entries.get(at - 1).map(position) == fragment.before;
        if !(has_first || has_before && fragment.before.is_some()) {
            return None;
        }
        let mut way = entries_behind(start, other, at, all)?;
        way.push(entries);
        Some(way)
    })
}

/// The state at the end of a way.
pub struct Recovered {
    pub backend: Arc<LmdbBackend>,
    pub revision: i64,
    /// Voters whose logs are missing or damaged, if they could be a majority: what was acknowledged may be missing then.
    pub missing: Vec<Member>,
    /// All members as of that state.
    pub members: Vec<Member>,
    /// For each directory with an intact database, by position: the first revision in which that
    /// database differs from this state. etcd's files have no checksums, so either may be wrong.
    pub differences: Vec<(usize, Option<i64>)>,
}

/// Makes the database at the end of a way, at `path`.
///
/// # Errors
/// A database is ahead of the result, so it has another history; damage; I/O.
pub fn recover(
    way: &Way<'_>,
    remains: &[Remains],
    path: &Path,
    keys: &Keys,
) -> Result<Recovered, Error> {
    let replay = way.replay(path, keys)?;
    let revision = replay.reader().revision();
    if remains.iter().any(|remains| remains.revision > revision) {
        return Err(Error::OtherHistory);
    }
    let compacted = replay.reader().compacted_revision();
    let backend = replay.finish(None)?;
    let mut differences = Vec::new();
    for (at, remains) in remains.iter().enumerate() {
        match &remains.database {
            Ok(_) if way.from == Some(at) => differences.push((at, None)),
            Ok(other) => {
                differences.push((at, first_difference(&*other.backend, &*backend, compacted)?));
            }
            Err(_) => {}
        }
    }
    // A database that ends before a disputed revision has no say.
    let disputed = differences.iter().filter_map(|(_, revision)| *revision).max().unwrap_or(0);
    differences.retain(|(at, revision)| revision.is_some() || remains[*at].revision >= disputed);
    let stored = buckets::read(&*backend, Bucket::Members)?;
    let members: Vec<Member> =
        stored.iter().filter_map(|[_, json]| serde_json::from_slice(json).ok()).collect();
    let voters: Vec<Member> = members.iter().filter(|it| !it.is_learner).cloned().collect();
    let is_reached =
        |remains: &&Remains| remains.is_log_whole() && remains.beyond(way.end).is_none();
    let whole: BTreeSet<u64> =
        remains.iter().filter(is_reached).filter_map(Remains::member).collect();
    let majority = voters.len() / 2 + 1;
    let mut missing = voters;
    let all = missing.len();
    missing.retain(|member| !whole.contains(&member.id));
    if all - missing.len() >= majority {
        missing.clear();
    }
    Ok(Recovered { backend, revision, missing, members, differences })
}

/// The first revision of `earlier` that `later` has with other content, or lacks although it is
/// newer than `compacted`, the compact revision of `later`.
fn first_difference(
    earlier: &dyn Backend,
    later: &dyn Backend,
    compacted: i64,
) -> Result<Option<i64>, Error> {
    let mut result = Ok(None);
    earlier.scan(Bucket::Key, &[], &mut |key, record| {
        let revision = RecordKey::decode(key).map_or(0, |(revision, _)| revision.main);
        result = later.get(Bucket::Key, key).map(|found| {
            found.map_or(revision > compacted, |found| found != record).then_some(revision)
        });
        if matches!(result, Ok(None)) { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    })?;
    Ok(result?)
}

#[cfg(test)]
mod tests {
    use retcd_state_machine::backend::Batch;
    use retcd_state_machine::mvcc::Revision;

    use super::*;

    fn fragment(before: Option<Position>, entries: &[Position]) -> Fragment {
        let entry = |&(term, index): &Position| Entry { term, index, ..Entry::default() };
        Fragment { before, entries: entries.iter().map(entry).collect() }
    }

    fn reach(start: Position, fragments: &[Fragment], target: usize) -> Option<Vec<u64>> {
        let all: Vec<&Fragment> = fragments.iter().collect();
        let entries = entries_behind(start, &fragments[target], usize::MAX, &all)?;
        Some(entries.into_iter().flatten().map(|entry| entry.index).collect())
    }

    #[test]
    fn databases_differ_in_changed_records_and_in_missing_ones_after_the_compaction() {
        let database = |records: &[(i64, &'static str)]| {
            let mut batch = Batch::default();
            for &(main, record) in records {
                let key = RecordKey::new(Revision::new(main, 0), false);
                batch.records.push((key, record.as_bytes().into()));
            }
            let backend = MemoryBackend::default();
            backend.commit(&batch).unwrap();
            backend
        };
        let earlier = database(&[(2, "a"), (3, "b"), (4, "c")]);
        let difference = |later, compacted| first_difference(&earlier, &later, compacted).unwrap();
        assert_eq!(difference(database(&[(3, "b"), (4, "c"), (5, "d")]), 3), None);
        assert_eq!(difference(database(&[(3, "x"), (4, "c")]), 4), Some(3));
        assert_eq!(difference(database(&[(2, "a"), (3, "b")]), 3), Some(4));
    }

    #[test]
    fn logs_are_joined_where_they_agree() {
        let logs = [
            fragment(Some((0, 0)), &[(1, 1), (1, 2), (1, 3), (1, 4)]),
            // It was the leader later; entry 4 of the first log was replaced.
            fragment(None, &[(1, 3), (2, 4), (2, 5)]),
            fragment(Some((2, 5)), &[(2, 6)]),
            fragment(None, &[(2, 8)]),
        ];
        assert_eq!(reach((0, 0), &logs, 0), Some(vec![1, 2, 3, 4]));
        assert_eq!(reach((0, 0), &logs, 1), Some(vec![1, 2, 3, 4, 5]));
        assert_eq!(reach((1, 2), &logs, 2), Some(vec![3, 4, 5, 6]));
        assert_eq!(reach((2, 7), &logs, 3), Some(vec![8]));
        assert_eq!(reach((0, 0), &logs, 3), None, "entry 7 is nowhere");
        assert_eq!(reach((1, 4), &logs, 1), None, "that entry was replaced");
    }
}
