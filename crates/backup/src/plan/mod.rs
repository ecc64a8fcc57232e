//! The planner: what a backup can restore. The writer, `list`, `verify` and `restore` all use it.
//!
//! A [`Plan`] begins with the names of a history's objects. Whatever reads an object does so
//! through the plan, which discards the object if it is unusable, and plans with the rest. The
//! users differ only in how much they read. File times play no part.
//!
//! ```text
//!   copies   ■           ■(damaged)                    reachable end      known end
//!   log      ├────┼────┼────┼────┼────┼────┼────┼────┤  (missing)  ├────┤
//! ```
//!
//! Invariant: the *known end* is the last entry that any name or the head mentions. A restore that
//! ends before it is short, and says so.
//!
//! | module | question |
//! |---|---|
//! | `objects` | which objects are usable |
//! | `extent` | which revisions and times they cover |
//! | `location` | how the histories at a location are related |

mod extent;
mod location;
mod objects;

use retcd_state_machine::history::HistoryRecord;

pub use self::extent::{Extent, Point, Span};
pub use self::location::{Location, Surveyed};
use crate::catalog::{Catalog, Copy};
use crate::head::{Head, Manifest, Proof, Slot};
use crate::names::{HistoryName, LogName, Position};
use crate::{Error, Keys, Store};

/// What one history can restore.
pub struct Plan<'a> {
    pub(crate) store: &'a Store,
    pub(crate) keys: Option<&'a Keys>,
    /// All objects, except unencrypted ones that were found in an encrypted backup.
    pub(crate) listed: Catalog,
    /// The objects that are not known to be unusable.
    pub(crate) usable: Catalog,
    discarded_log: Vec<LogName>,
    pub(crate) head: Option<Head>,
    /// From the head, or else from the newest copy that has one.
    manifest: Option<Manifest>,
    /// The records of the copies and of the log's end. The head lags, and has only recent marks.
    other_records: Vec<HistoryRecord>,
    faults: Vec<Error>,
}

/// Where a replay ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Target {
    Newest,
    /// The entry that makes this revision.
    Revision(i64),
    /// Milliseconds since 1970.
    Time(i64),
    Entry(Position),
}

/// Where a replay begins.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Start {
    /// The empty store of a bootstrapped cluster.
    Empty,
    Copy(Copy),
}

impl Start {
    pub(crate) fn position(self) -> Position {
        match self {
            Start::Empty => Position::default(),
            Start::Copy(copy) => copy.position(),
        }
    }

    pub(crate) fn point(self) -> Point {
        match self {
            Start::Empty => Point { revision: 1, time_ms: 0 },
            Start::Copy(copy) => Point { revision: copy.revision(), time_ms: copy.time_ms() },
        }
    }
}

impl<'a> Plan<'a> {
    /// A plan by the names alone.
    pub(crate) fn of(store: &'a Store, keys: Option<&'a Keys>, catalog: Catalog) -> Self {
        Plan {
            store,
            keys,
            usable: catalog.clone(),
            listed: catalog,
            discarded_log: Vec::new(),
            head: None,
            manifest: None,
            other_records: Vec::new(),
            faults: Vec::new(),
        }
    }

    /// Reads the names, the heads, the copies' manifests, and log objects that overlap.
    async fn read(
        store: &'a Store,
        keys: Option<&'a Keys>,
        history: HistoryName,
    ) -> Result<Self, Error> {
        // The head is read first, so that a running writer's head is not ahead of the listing.
        let latest = Head::read(store, keys, history, Slot::Latest).await;
        let rival = Head::read(store, keys, history, Slot::Rival).await;
        let mut plan = Plan::of(store, keys, Catalog::read(store, history).await?);
        let lacks_head = matches!(latest, Ok(None));
        plan.head = latest.or_else(|error| plan.add_fault(error).map(|()| None))?;
        plan.manifest = plan.head.as_ref().map(|head| head.manifest.clone());
        if plan.is_short() {
            // A listing misses objects that are joined meanwhile.
            plan.list_log_again().await?;
        }
        plan.check_manifests().await?;
        // Older releases write neither a head nor manifests.
        let name = Slot::Latest.name(history);
        if lacks_head && plan.manifest.is_some() && store.get(&name).await?.is_none() {
            let reason = "it is missing, so the last writes may be missing too";
            plan.faults.push(Error::Damaged { name, reason });
        }
        if let Some(rival) = rival.or_else(|error| plan.add_fault(error).map(|()| None))? {
            let index = plan.head.as_ref().map_or(0, |head| head.fork_index(&rival));
            plan.discard_fork(index..=u64::MAX);
        }
        plan.check_overlaps().await?;
        Ok(plan)
    }

    /// The directory's name.
    pub fn name(&self) -> HistoryName {
        self.listed.history
    }

    /// The compressed size.
    pub fn bytes(&self) -> u64 {
        self.listed.bytes()
    }

    /// `None` for a backup of an older release.
    pub fn manifest(&self) -> Option<&Manifest> {
        self.manifest.as_ref()
    }

    pub fn record(&self) -> Option<&HistoryRecord> {
        self.manifest().map(|manifest| &manifest.history)
    }

    /// Each record of this history with each one of another.
    fn record_pairs<'p>(&'p self, other: &'p Self) -> impl Iterator<Item = [&'p HistoryRecord; 2]> {
        let records = |plan: &'p Self| plan.record().into_iter().chain(&plan.other_records);
        records(self).flat_map(move |own| records(other).map(move |other| [own, other]))
    }

    pub(crate) fn proof(&self) -> Option<Proof> {
        self.head.as_ref()?.proof
    }

    /// Why objects were discarded so far.
    pub fn faults(&self) -> &[Error] {
        &self.faults
    }

    /// The names of copies that are being written, or whose writer has stopped.
    pub fn incomplete_copies(&self) -> impl Iterator<Item = &str> {
        self.listed.incomplete.iter().map(|(name, _)| name.as_str())
    }

    /// Whether a copy of the database is known to have been completed.
    pub fn has_had_copy(&self) -> bool {
        !self.listed.copies.is_empty() || self.head.as_ref().is_some_and(|it| it.copy.is_some())
    }

    /// The last entry that the backup is known to have had.
    pub fn known_end(&self) -> Position {
        let copies = self.listed.copies.iter().map(Copy::position);
        let head = self.head.iter().flat_map(|head| [head.last, head.copy.unwrap_or_default()]);
        copies.chain(self.listed.end()).chain(head).max().unwrap_or_default()
    }

    /// The last entry that a restore can reach.
    pub fn reachable_end(&self) -> Position {
        self.usable.restorable_end()
    }

    pub fn is_short(&self) -> bool {
        self.reachable_end() < self.known_end()
    }

    /// The usable starts, in the order of the log.
    pub(crate) fn starts(&self) -> impl DoubleEndedIterator<Item = Start> {
        let has_first_entry = self.usable.reach(Position::default()) > Position::default();
        let copies = self.usable.copies.iter().copied().map(Start::Copy);
        has_first_entry.then_some(Start::Empty).into_iter().chain(copies)
    }

    /// The start from which a replay comes closest to the target, with the least work.
    pub(crate) fn start_for(&self, target: Target) -> Option<Start> {
        let reach = |start: &Start| (self.usable.reach(start.position()), start.position());
        let is_before = |start: &Start| match target {
            Target::Newest => true,
            Target::Revision(revision) => start.point().revision < revision,
            Target::Time(time_ms) => start.point().time_ms <= time_ms,
            Target::Entry(position) => start.position() <= position,
        };
        let before = self.starts().filter(is_before).max_by_key(reach);
        // A copy at the target revision may have later changes of leases, users or limits.
        let at = self.starts().find(|it| target == Target::Revision(it.point().revision));
        at.filter(|at| before.is_none_or(|before| reach(&before).0 < at.position())).or(before)
    }

    /// The time up to which the state after `position` is known to have all acknowledged writes.
    pub(crate) fn confirmed_ms(&self, position: Position) -> i64 {
        let head = self.head.iter().filter(|head| head.applied() <= position.index);
        let copies = self.listed.copies.iter().filter(|copy| copy.position() == position);
        head.map(|head| head.time_ms).chain(copies.map(Copy::time_ms)).max().unwrap_or(0)
    }

    /// Takes a fault that the user can resolve with a key or a permission, so that a restore does
    /// not ask to accept a loss instead.
    pub(crate) fn take_obstacle(&mut self) -> Option<Error> {
        let at = self.faults.iter().rposition(Error::is_obstacle)?;
        Some(self.faults.remove(at))
    }
}
