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
//! | `time` | which entry was the newest one at a time |
//! | `location` | how the histories at a location are related |

mod extent;
mod location;
mod objects;
mod time;

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use retcd_state_machine::history::HistoryRecord;

pub use self::extent::{Extent, Span};
pub use self::location::{Location, Role, Surveyed};
pub(crate) use self::objects::Cursor;
pub use self::time::Bracket;
use crate::catalog::{Catalog, Copy};
use crate::head::{Head, Manifest, Proof, Slot};
use crate::history_dir::HistoryDir;
use crate::names::{CopyName, HistoryName, LogName, Position};
use crate::{Error, Keys, Point, Store};

/// What one history can restore.
pub struct Plan<'a> {
    pub(crate) store: &'a Store,
    pub(crate) keys: Option<&'a Keys>,
    /// All objects, except unencrypted ones that were found in an encrypted backup.
    pub(crate) listed: Catalog,
    /// The objects that are not known to be unusable.
    pub(crate) usable: Catalog,
    discarded_log: BTreeSet<LogName>,
    discarded_copies: BTreeSet<CopyName>,
    untrusted_copies: BTreeSet<CopyName>,
    /// The indexes at which overlapping objects were compared, and at which two logs were found.
    compared: Vec<RangeInclusive<u64>>,
    contested: Vec<RangeInclusive<u64>>,
    is_of_writer: bool,
    /// Whether the ends of all copies were read, and not only those that a target needs.
    is_surveyed: bool,
    unanswered_reads: usize,
    expiries: usize,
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
            discarded_log: BTreeSet::new(),
            discarded_copies: BTreeSet::new(),
            untrusted_copies: BTreeSet::new(),
            compared: Vec::new(),
            contested: Vec::new(),
            is_of_writer: false,
            is_surveyed: false,
            unanswered_reads: 0,
            expiries: 0,
            head: None,
            manifest: None,
            other_records: Vec::new(),
            faults: Vec::new(),
        }
    }

    pub(crate) fn of_writer(store: &'a Store, keys: Option<&'a Keys>, catalog: Catalog) -> Self {
        Plan { is_of_writer: true, ..Plan::of(store, keys, catalog) }
    }

    /// Reads the names, the heads, the end of the newest copy, and overlapping objects after it.
    async fn read(dir: HistoryDir<'a>) -> Result<Self, Error> {
        let HistoryDir { store, keys, history } = dir;
        // The head is read first, so that a running writer's head is not ahead of the listing.
        let latest = Head::read_newest(dir).await;
        let rival = Head::read(dir, Slot::Rival).await;
        let mut plan = Plan::of(store, keys, Catalog::read(store, history).await?);
        let lacks_head = matches!(latest, Ok(None));
        plan.head = latest.or_else(|error| plan.add_fault(error).map(|()| None))?;
        plan.manifest = plan.head.as_ref().map(|head| head.manifest.clone());
        if plan.is_short() {
            // A listing misses objects that are joined meanwhile.
            plan.list_again().await?;
        }
        let newest = plan.listed.newest_copy();
        if let Some(lost) =
            plan.head.as_ref().and_then(|it| it.copy).filter(|it| Some(*it) > newest)
        {
            let name = format!("{history}/copies/{:020}-*", lost.index);
            plan.faults.push(Error::Damaged { name, reason: "the copy is missing or incomplete" });
        }
        plan.check_newest_copy().await?;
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
        let newest = plan.usable.newest_copy().unwrap_or_default();
        plan.check_overlaps(newest.index..=u64::MAX).await?;
        Ok(plan)
    }

    /// The directory's name.
    pub fn name(&self) -> HistoryName {
        self.listed.history
    }

    pub(crate) fn dir(&self) -> HistoryDir<'a> {
        HistoryDir { store: self.store, keys: self.keys, history: self.name() }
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

    fn records(&self) -> Vec<&HistoryRecord> {
        self.record().into_iter().chain(&self.other_records).collect()
    }

    pub(crate) fn proof(&self) -> Option<Proof> {
        self.head.as_ref()?.proof
    }

    /// Returns whether the writer has recorded another hash since the head was read.
    pub(crate) async fn read_newer_proof(&mut self) -> Result<bool, Error> {
        let head = Head::read_newest_usable(self.dir()).await?;
        let Some(head) = head.filter(|it| it.proof != self.proof()) else { return Ok(false) };
        self.head = Some(head);
        self.list_again().await.map(|_| true)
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
            Target::Entry(position) => start.position() <= position,
        };
        let before = self.starts().filter(is_before).max_by_key(reach);
        // A copy at the target revision may have later changes of leases, users or limits.
        let at = self.starts().find(|it| target == Target::Revision(it.point().revision));
        at.filter(|at| before.is_none_or(|before| reach(&before).0 < at.position())).or(before)
    }

    /// The index up to which a replay to the target may read.
    pub(crate) fn bound_of(&self, target: Target) -> u64 {
        match target {
            Target::Newest => u64::MAX,
            Target::Revision(revision) => {
                // The revision in a copy's name may be higher than its own.
                let mut later = self.usable.copies.iter().filter(|it| it.revision() > revision);
                later.nth(1).map_or(u64::MAX, |copy| copy.position().index)
            }
            Target::Entry(position) => position.index,
        }
    }

    /// About how much a replay from `start` to `target` reads.
    pub(crate) fn replay_bytes(&self, start: Start, target: Target) -> u64 {
        let (first, last) = (start.position().index, self.bound_of(target));
        let log = self.usable.log.iter();
        let log = log.filter(|it| it.name.last.index > first && it.name.before.index < last);
        let copy_bytes = match start {
            Start::Empty => 0,
            Start::Copy(copy) => copy.bytes,
        };
        copy_bytes + log.map(|object| object.bytes).sum::<u64>()
    }

    pub(crate) fn take_unanswered_read(&mut self) -> Option<Error> {
        let is_unanswered = |it: &Error| matches!(it, Error::Store { .. }) && !it.is_refusal();
        let at =
            self.faults.iter().rposition(is_unanswered).filter(|_| self.unanswered_reads > 0)?;
        Some(self.faults.remove(at))
    }

    /// Takes a fault that the user can resolve with a key or a permission, so that a restore does
    /// not ask to accept a loss instead.
    pub(crate) fn take_obstacle(&mut self) -> Option<Error> {
        let at = self.faults.iter().rposition(Error::is_obstacle)?;
        Some(self.faults.remove(at))
    }
}
