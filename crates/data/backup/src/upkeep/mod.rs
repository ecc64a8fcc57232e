//! Upkeep: removes what has expired, and joins small objects of the log.
//!
//! Invariant: no step makes a restorable state unrestorable, except by retention. So an object is
//! removed only after its replacement has been read back from the store and checked. Of the other
//! directories, only those with an earlier part of the writer's own log expire.
//!
//! | module | question |
//! |---|---|
//! | `retention` | which copies and histories have expired |
//! | `joins` | which objects of the log are replaced by others |

mod joins;
mod retention;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use retcd_mutants::{Mutant, is_on};
use retcd_state_machine::history::HistoryRecord;
use tokio::time::Instant;

pub use self::retention::Retention;
pub(crate) use self::retention::{Leftovers, Policy};
use crate::catalog::{Catalog, Copy};
use crate::history_dir::HistoryDir;
use crate::names::{CopyName, HistoryName, LogName};
use crate::plan::Surveyed;
use crate::{Error, Keys, Store, copy, head};

/// A history whose head has changed within this time has a running writer.
const IDLE_MIN: Duration = Duration::from_secs(45);

/// What upkeep has learned about a history. It is kept from one run to the next.
#[derive(Debug, Default)]
pub(crate) struct Findings {
    unusable_log: BTreeSet<LogName>,
    unusable_copies: BTreeSet<CopyName>,
    /// The times in the heads of earlier histories, since when they have been the same, and whether
    /// the writer's log continues them.
    earlier_heads: BTreeMap<HistoryName, (i64, Instant, Option<bool>)>,
    /// New damage in an object that the newest state needs.
    pub(crate) damage: Option<Error>,
}

/// One run.
pub(crate) struct Upkeep<'a> {
    pub(crate) store: &'a Store,
    pub(crate) keys: Option<&'a Keys>,
    pub(crate) record: Option<&'a HistoryRecord>,
    /// Of the writer's history.
    pub(crate) catalog: Catalog,
    pub(crate) policy: Policy,
    pub(crate) findings: &'a mut Findings,
}

/// What else there is to remove.
pub(crate) struct Garbage {
    /// The histories before the writer's, with the same cluster ID.
    pub(crate) earlier: Vec<HistoryName>,
    /// Copies that nobody writes any more.
    pub(crate) leftovers: Vec<String>,
    pub(crate) has_numbered_heads: bool,
    /// The store refuses the writer's uploads, perhaps because it is full.
    pub(crate) is_failing: bool,
}

impl Upkeep<'_> {
    /// Removals come first, since the store may be full. A store may protect single objects, so an
    /// error ends only its own step. Returns the first one.
    pub(crate) async fn run(mut self, garbage: Garbage) -> Result<(), Error> {
        let (store, history) = (self.store, self.catalog.history);
        let mut result = self.expire().await;
        result = result.and(self.expire_histories(&garbage.earlier).await);
        for earlier in garbage.earlier.iter().filter(|_| garbage.is_failing) {
            result = result.and(self.expire_in(*earlier).await);
        }
        result = result.and(remove_copies(store, history, garbage.leftovers).await);
        if garbage.has_numbered_heads {
            result = result.and(head::remove_outdated(store, history).await);
        }
        // If the store is full or refuses removals, a joined object would only take more space.
        match self.remove_covered().await {
            Ok(()) if !garbage.is_failing => result.and(self.join_runs().await),
            covered => result.and(covered),
        }
    }

    /// Removes the copies and the log before the oldest copy that the policy keeps.
    async fn expire(&mut self) -> Result<(), Error> {
        let (store, history) = (self.store, self.catalog.history);
        let Some(oldest) = retention::oldest_needed(&self.usable_copies(), self.policy) else {
            return Ok(());
        };
        let old = self.catalog.copies.iter().take_while(|copy| **copy != oldest);
        let old: Vec<String> = old.map(|copy| copy.name.to_string()).collect();
        // By the end of the log the next writer recognizes the history as its own.
        let end = self.catalog.end();
        let is_expired = |name: &LogName| name.last <= oldest.position() && Some(name.last) != end;
        let log = self.catalog.log.iter().map(|object| object.name).filter(is_expired);
        let log: Vec<String> = log.map(|name| name.path(history)).collect();
        if old.is_empty() && log.is_empty() || !self.check_copy(&oldest).await? {
            return Ok(());
        }
        self.catalog.log.retain(|object| !is_expired(&object.name));
        let copies = remove_copies(store, history, old).await;
        copies.and(store.remove_all(log).await)
    }

    async fn expire_histories(&mut self, earlier: &[HistoryName]) -> Result<(), Error> {
        let copies = self.usable_copies();
        let Some(age) = retention::outlived_age(&copies, self.policy) else { return Ok(()) };
        for &history in earlier {
            if self.idle_time(history).await?.is_some_and(|idle| idle >= age)
                && self.check_copy(copies.last().expect("an outlived history has a copy")).await?
            {
                remove_history(self.store, history).await?;
            }
        }
        Ok(())
    }

    /// A member that has been unable to upload for long begins a new history. If the store is full,
    /// the space for its first copy must come from the histories before.
    async fn expire_in(&mut self, earlier: HistoryName) -> Result<(), Error> {
        if self.idle_time(earlier).await?.is_none() {
            return Ok(());
        }
        let catalog = Catalog::read(self.store, earlier).await?;
        Upkeep { catalog, record: None, findings: self.findings, ..*self }.expire().await
    }

    /// For how long nothing has been written to an earlier part of this log. `None` for another
    /// cluster's history, or if a clone or its original may still write there, by whatever clock.
    async fn idle_time(&mut self, history: HistoryName) -> Result<Option<Duration>, Error> {
        let heads = self.store.list(&format!("{history}/head")).await?;
        let time_ms = heads.iter().map(|object| object.changed_ms).max().unwrap_or(0);
        let unseen = (time_ms, Instant::now(), None);
        let seen = self.findings.earlier_heads.entry(history).or_insert(unseen);
        if seen.0 != time_ms {
            *seen = unseen;
        }
        if seen.2.is_none() && seen.1.elapsed() >= IDLE_MIN {
            let dir = HistoryDir { store: self.store, keys: self.keys, history };
            let earlier = Surveyed::read(dir, false).await?;
            seen.2 = Some(earlier.is_prefix_of(self.record.as_slice()));
        }
        let idle_ms = u64::try_from(self.policy.now_ms.saturating_sub(time_ms)).unwrap_or(0);
        Ok((seen.2 == Some(true)).then_some(Duration::from_millis(idle_ms)))
    }

    fn usable_copies(&self) -> Vec<Copy> {
        let copies = self.catalog.copies.iter().copied();
        copies.filter(|copy| !self.findings.unusable_copies.contains(&copy.name)).collect()
    }

    /// Reads a whole copy. Returns whether it can replace what is older.
    async fn check_copy(&mut self, copy: &Copy) -> Result<bool, Error> {
        if is_on(Mutant::ExpireUnchecked) {
            return Ok(true);
        }
        let dir = HistoryDir { store: self.store, keys: self.keys, history: self.catalog.history };
        let read = async {
            copy::check(dir, copy, self.record).await?;
            copy::read_parts(dir, copy, &mut |_| Ok(())).await
        };
        match read.await {
            Ok(()) => Ok(true),
            // The owner of the bucket has archived it, and so also everything before it.
            Err(error) if error.is_archived() => Ok(true),
            Err(error @ Error::Store { .. }) => Err(error),
            Err(error) => {
                self.findings.unusable_copies.insert(copy.name);
                self.note_damage(error, self.catalog.copies.last() == Some(copy));
                Ok(false)
            }
        }
    }

    fn note_damage(&mut self, error: Error, is_needed: bool) {
        tracing::warn!(%error, "an object of the backup is unusable");
        if is_needed {
            self.findings.damage = Some(error);
        }
    }
}

/// Continues after a copy that the store refuses to remove, and returns the first error.
async fn remove_copies(
    store: &Store,
    history: HistoryName,
    names: Vec<String>,
) -> Result<(), Error> {
    const FAILURES_MAX: usize = 2;
    let mut errors = Vec::new();
    for name in names {
        match copy::remove(store, &format!("{history}/copies/{name}")).await {
            Ok(()) => tracing::info!(%history, copy = name, "removed a copy from the backup"),
            Err(error) => errors.push(error),
        }
        if errors.len() > FAILURES_MAX {
            break;
        }
    }
    errors.into_iter().next().map_or(Ok(()), Err)
}

/// Removes a history to which nothing is added any more.
async fn remove_history(store: &Store, history: HistoryName) -> Result<(), Error> {
    let catalog = Catalog::read(store, history).await?;
    tracing::info!(%history, "removing an old history from the backup");
    let copies = catalog.copies.iter().map(|copy| copy.name.to_string());
    let unfinished = catalog.incomplete.into_iter().chain(catalog.probes).map(|(name, _)| name);
    remove_copies(store, history, copies.chain(unfinished).collect()).await?;
    store.remove_all(catalog.log.iter().map(|object| object.name.path(history)).collect()).await?;
    store.remove_below(&format!("{history}/head")).await
}
