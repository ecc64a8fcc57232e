//! Restore: the state at a moment of the past, from the last copy before it and the entries behind that.

use std::path::Path;
use std::sync::Arc;

use retcd_conversion::Replay;
use retcd_state_machine::backend::{Backend, MemoryBackend};
use retcd_storage::encryption;

use crate::catalog::{Catalog, Copy, LogReader};
use crate::names::{History, Position};
use crate::{Batch, Error, Keys, Store, copy};

/// Where a restore keeps its files.
#[derive(Clone, Copy)]
pub struct Work<'a> {
    /// It exists.
    pub dir: &'a Path,
    /// They encrypt the files.
    pub keys: &'a encryption::Keys,
}

/// The backup of one history.
pub struct Backup<'a> {
    pub store: &'a Store,
    pub keys: Option<&'a Keys>,
    pub catalog: Catalog,
}

/// What to restore.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Moment {
    /// All that the backup has.
    Newest,
    Revision(i64),
    /// Milliseconds since 1970.
    Time(i64),
    /// The revision before the last deletion of this key.
    BeforeDelete(Vec<u8>),
}

/// A time of which each moment can be restored, up to the next gap.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Span {
    pub first: Point,
    pub last: Point,
    pub copies: usize,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Point {
    pub revision: i64,
    /// Milliseconds since 1970.
    pub time_ms: i64,
}

/// A restored state.
pub struct Restored {
    /// A database below the directory of the restore.
    pub backend: Arc<dyn Backend>,
    pub revision: i64,
    /// When the last entry in it was applied, or the copy was made; in milliseconds since 1970.
    pub time_ms: i64,
    /// The highest revision that the backup knows of.
    pub newest_revision: i64,
}

/// Restores the state at `moment` to a database below the directory of `work`.
///
/// `only`: the history to take. Without it that is the newest one that reaches so far back, if each was made from the one before; of
/// clusters that were written at the same time one has to be chosen.
///
/// # Errors
/// The backup does not have it; damage; I/O.
pub async fn restore(
    store: &Store,
    keys: Option<&Keys>,
    only: Option<History>,
    moment: &Moment,
    work: Work<'_>,
) -> Result<Restored, Error> {
    let mut all = Backup::all(store, keys).await?;
    let mut newest_revision = 0;
    for backup in &all {
        // Clients may have seen any of them. What can't be read is less than the usual leap behind its last copy.
        let copies = backup.catalog.copies.iter().map(Copy::revision).max().unwrap_or_default();
        let newest = backup.newest_revision().await.unwrap_or(copies);
        newest_revision = newest.max(newest_revision);
    }
    match only {
        Some(history) => all.retain(|backup| backup.catalog.history == history),
        None => check_order(&all)?,
    }
    let mut refusal = Error::Nothing { location: store.location().to_owned() };
    for backup in all.iter().rev() {
        match backup.restore(moment, work).await {
            Err(error @ (Error::TooEarly { .. } | Error::NeverDeleted { .. })) => refusal = error,
            Err(error) => return Err(error),
            Ok(restored) => {
                let newest_revision = restored.revision.max(newest_revision);
                return Ok(Restored { newest_revision, ..restored });
            }
        }
    }
    if keys.is_some_and(|keys| !keys.allows_unencrypted)
        && let Some(name) = Backup::first_unencrypted(store, keys).await?
    {
        return Err(Error::Unencrypted { name });
    }
    Err(refusal)
}

/// Histories of one cluster follow each other; those of several do if their times say so.
fn check_order(all: &[Backup<'_>]) -> Result<(), Error> {
    let is_in_order = |pair: &[Backup<'_>]| {
        let [first, second] = [0, 1].map(|at| &pair[at].catalog);
        let [(_, end), (begin, _)] = [first, second].map(|one| one.written_ms.unwrap_or_default());
        first.history.cluster_id == second.history.cluster_id || end <= begin
    };
    if all.windows(2).all(is_in_order) {
        return Ok(());
    }
    let names: Vec<String> = all.iter().map(|one| one.catalog.history.to_string()).collect();
    Err(Error::SeveralClusters { clusters: names.join(", ") })
}

impl<'a> Backup<'a> {
    /// The backups in a store, in the order in which they begin. With keys, only copies that one of them has encrypted are among them.
    ///
    /// # Errors
    /// There is none; the store does not answer.
    pub async fn all(store: &'a Store, keys: Option<&'a Keys>) -> Result<Vec<Self>, Error> {
        let mut all = Vec::new();
        let mut refusal = Error::Nothing { location: store.location().to_owned() };
        for history in Catalog::histories(store).await? {
            let mut catalog = Catalog::read(store, history).await?;
            for copy in std::mem::take(&mut catalog.copies) {
                match Self::check(store, keys, history, &copy).await {
                    Err(error @ Error::Unencrypted { .. }) => refusal = error,
                    Err(error @ Error::Store { .. }) => return Err(error),
                    // Other errors concern who needs this copy.
                    _ => catalog.copies.push(copy),
                }
            }
            if !catalog.copies.is_empty() {
                all.push(Backup { store, keys, catalog });
            }
        }
        all.sort_by_key(|backup| backup.catalog.written_ms);
        if all.is_empty() { Err(refusal) } else { Ok(all) }
    }

    async fn check(
        store: &Store,
        keys: Option<&Keys>,
        history: History,
        copy: &Copy,
    ) -> Result<(), Error> {
        match keys {
            Some(keys) if !keys.allows_unencrypted => {
                copy::check(store, Some(keys), history, copy).await
            }
            _ => Ok(()),
        }
    }

    /// A copy that these keys do not trust.
    async fn first_unencrypted(
        store: &Store,
        keys: Option<&Keys>,
    ) -> Result<Option<String>, Error> {
        for history in Catalog::histories(store).await? {
            for copy in &Catalog::read(store, history).await?.copies {
                let checked = Self::check(store, keys, history, copy).await;
                if let Err(Error::Unencrypted { name }) = checked {
                    return Ok(Some(name));
                }
            }
        }
        Ok(None)
    }

    /// What can be restored, in the order of time.
    ///
    /// # Errors
    /// Damage; the store does not answer.
    pub async fn spans(&self) -> Result<Vec<Span>, Error> {
        let mut spans: Vec<(Span, Position)> = Vec::new();
        for copy in &self.catalog.copies {
            let point = Point { revision: copy.revision(), time_ms: copy.time_ms() };
            let end = self.catalog.reach(copy.position());
            match spans.last_mut() {
                Some((span, known_end)) if *known_end >= copy.position() => {
                    span.copies += 1;
                    span.last = point;
                    *known_end = end;
                }
                _ => spans.push((Span { first: point, last: point, copies: 1 }, end)),
            }
        }
        if let Some((span, _)) = spans.first_mut()
            && self.catalog.reach(Position::default()) >= self.catalog.copies[0].position()
            && let Some(batch) =
                self.log_from(Position::default()).next().await?.unwrap_or_default().first()
        {
            span.first = Point { revision: 1, time_ms: batch.time_ms };
        }
        for (span, end) in &mut spans {
            let object = self.catalog.log.iter().find(|object| object.name.last == *end);
            let Some(object) = object else { continue };
            let mut log = self.log_from(object.name.before);
            if let Some(batch) = log.next().await?.as_deref().and_then(<[Batch]>::last) {
                // A copy may be younger than the last entry.
                let Point { revision, time_ms } = &mut span.last;
                *revision = batch.revision.max(*revision);
                *time_ms = batch.time_ms.max(*time_ms);
            }
        }
        Ok(spans.into_iter().map(|(span, _)| span).collect())
    }

    async fn restore(&self, moment: &Moment, work: Work<'_>) -> Result<Restored, Error> {
        let found;
        let moment = match moment {
            Moment::BeforeDelete(key) => {
                found = Moment::Revision(self.last_deletion(key, work).await? - 1);
                &found
            }
            moment => moment,
        };
        let copy = self.copy_before(moment)?;
        let mut state = self.load(copy, work).await?;
        let mut log = self.log_behind(copy);
        while !state.is_at(moment)
            && let Some(batches) = log.next().await?
        {
            for batch in &batches {
                if !state.apply_until(batch, moment)? {
                    break;
                }
            }
            if matches!(moment, Moment::Time(time_ms) if batches.iter().any(|batch| batch.time_ms > *time_ms))
            {
                break;
            }
        }
        if state.time_ms == 0 {
            return Err(self.too_early());
        }
        let revision = state.revision();
        if let Moment::Revision(wanted) = moment
            && revision < *wanted
        {
            return Err(Error::TooLate { revision });
        }
        let backend = state.replay.finish()?;
        Ok(Restored { backend, revision, time_ms: state.time_ms, newest_revision: revision })
    }

    /// The newest copy from which the moment can be reached; `None`: the log has it from its first entry on.
    fn copy_before(&self, moment: &Moment) -> Result<Option<&Copy>, Error> {
        let copies = &self.catalog.copies;
        let is_before = |copy: &&Copy| match moment {
            Moment::Newest | Moment::BeforeDelete(_) => true,
            Moment::Revision(revision) => copy.revision() <= *revision,
            Moment::Time(time_ms) => copy.time_ms() <= *time_ms,
        };
        let reach = |copy: &&Copy| (self.catalog.reach(copy.position()), copy.position());
        let found = copies.iter().filter(is_before).max_by_key(reach);
        if found.is_none() && !self.has_first_entries() {
            return Err(self.too_early());
        }
        Ok(found)
    }

    fn too_early(&self) -> Error {
        let first = self.catalog.copies.first().map_or(0, Copy::revision);
        Error::TooEarly { revision: if self.has_first_entries() { 1 } else { first } }
    }

    /// Whether the log begins where the cluster did.
    fn has_first_entries(&self) -> bool {
        self.catalog.reach(Position::default()) > Position::default()
    }

    async fn load(&self, copy: Option<&Copy>, work: Work<'_>) -> Result<State, Error> {
        let Some(copy) = copy else {
            let replay = Replay::of(&MemoryBackend::default(), &work.dir.join("db"), work.keys)?;
            return Ok(State { replay, time_ms: 0 });
        };
        let (history, path) = (self.catalog.history, work.dir.join("db"));
        let replay = copy::load(self.store, self.keys, history, copy, &path, work.keys).await?;
        Ok(State { replay, time_ms: copy.time_ms() })
    }

    fn log_behind(&self, copy: Option<&Copy>) -> LogReader<'_> {
        self.log_from(copy.map(Copy::position).unwrap_or_default())
    }

    fn log_from(&self, position: Position) -> LogReader<'_> {
        LogReader::new(self.store, self.keys, self.catalog.clone(), position)
    }

    /// The revision at the end of the log.
    async fn newest_revision(&self) -> Result<i64, Error> {
        let copies = self.catalog.copies.iter().map(Copy::revision).max().unwrap_or_default();
        let Some(last) = self.catalog.log.iter().max_by_key(|object| object.name.last) else {
            return Ok(copies);
        };
        let mut log = LogReader::new(self.store, self.keys, self.catalog.clone(), last.name.before);
        let mut revision = copies;
        while let Some(batches) = log.next().await? {
            revision = batches.iter().map(|batch| batch.revision).fold(revision, i64::max);
        }
        Ok(revision)
    }

    /// The revision of the last deletion of a key. Goes back copy by copy, since compactions may have removed the trace.
    async fn last_deletion(&self, key: &[u8], work: Work<'_>) -> Result<i64, Error> {
        let mut end: Option<Position> = None;
        let nothing = self.has_first_entries().then_some(None);
        for copy in self.catalog.copies.iter().rev().map(Some).chain(nothing) {
            let mut state = self.load(copy, work).await?;
            let mut found = state.replay.reader().last_deletion(key, 0);
            let mut log = self.log_behind(copy);
            'log: while let Some(batches) = log.next().await? {
                for batch in &batches {
                    if end.is_some_and(|end| crate::tail::last_of(batch) > end) {
                        break 'log;
                    }
                    // A compaction later in the log may remove the trace.
                    let known = state.revision();
                    state.apply(batch)?;
                    found = state.replay.reader().last_deletion(key, known).or(found);
                }
            }
            if let Some(revision) = found {
                return Ok(revision);
            }
            end = copy.map(Copy::position);
        }
        Err(Error::NeverDeleted { key: String::from_utf8_lossy(key).into_owned() })
    }

    /// Reads everything, and calls `found` with each damage.
    ///
    /// # Errors
    /// The store does not answer; the key is missing or another one.
    pub async fn verify(&self, found: &mut dyn FnMut(&Error)) -> Result<(), Error> {
        let mut note = |error: Error| match error {
            Error::Damaged { .. } | Error::Unencrypted { .. } => {
                found(&error);
                Ok(())
            }
            error => Err(error),
        };
        for copy in &self.catalog.copies {
            let history = self.catalog.history;
            let read =
                copy::read_parts(self.store, self.keys, history, copy, &mut |_| Ok(())).await;
            read.or_else(&mut note)?;
        }
        for object in &self.catalog.log {
            let log = self.log_from(object.name.before);
            log.read(&object.name).await.map(drop).or_else(&mut note)?;
        }
        Ok(())
    }
}

/// A state that goes on by the entries of the log.
struct State {
    replay: Replay,
    time_ms: i64,
}

impl State {
    fn revision(&self) -> i64 {
        self.replay.reader().revision()
    }

    fn is_at(&self, moment: &Moment) -> bool {
        matches!(moment, Moment::Revision(revision) if self.revision() >= *revision)
    }

    /// Applies what belongs to the moment. Returns false when it is reached.
    fn apply_until(&mut self, batch: &Batch, moment: &Moment) -> Result<bool, Error> {
        match moment {
            Moment::Time(time_ms) if batch.time_ms > *time_ms => return Ok(false),
            Moment::Revision(revision) if batch.revision >= *revision => {
                for entry in &batch.entries {
                    if self.is_at(moment) {
                        return Ok(false);
                    }
                    self.time_ms = batch.time_ms;
                    self.replay.apply(std::slice::from_ref(entry))?;
                }
            }
            _ => self.apply(batch)?,
        }
        Ok(!self.is_at(moment))
    }

    fn apply(&mut self, batch: &Batch) -> Result<(), Error> {
        self.time_ms = batch.time_ms;
        Ok(self.replay.apply(&batch.entries)?)
    }
}
