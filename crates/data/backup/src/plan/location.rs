//! [`Location`]: the histories in a store, and how they are related.
//!
//! One history *continues* another only if their records prove it: it is the same log in a new
//! directory, or it was restored from the other's very end. Anything else is the operator's choice.

use retcd_mutants::{Mutant, is_on};
use retcd_state_machine::history::HistoryRecord;

use super::{Cursor, Extent, Plan};
use crate::history_dir::HistoryDir;
use crate::log::{is_about_members, last_of};
use crate::names::{HistoryName, Position};
use crate::{Catalog, Error, Keys, Store};

/// A history with what it covers.
pub struct Surveyed<'a> {
    pub plan: Plan<'a>,
    pub extent: Extent,
    /// Why nothing can be restored, if a key or a permission is lacking.
    pub unreadable: Option<Error>,
}

pub struct Location<'a> {
    /// Oldest first, by the members' clocks.
    pub histories: Vec<Surveyed<'a>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// It was written last, or beside that one.
    Current,
    /// An earlier directory of the current cluster's log. It expires.
    Earlier,
    /// The backup of a former cluster, which only the operator deletes.
    Former,
}

impl<'a> Location<'a> {
    /// Reads what a restore needs to choose a history.
    ///
    /// # Errors
    /// No history is readable; the store does not answer.
    pub async fn read(store: &'a Store, keys: Option<&'a Keys>) -> Result<Self, Error> {
        Self::read_as(store, keys, false).await
    }

    /// Also reads the ends of all copies and the beginning of each log.
    ///
    /// # Errors
    /// As [`read`](Self::read).
    pub async fn survey(store: &'a Store, keys: Option<&'a Keys>) -> Result<Self, Error> {
        Self::read_as(store, keys, true).await
    }

    async fn read_as(
        store: &'a Store,
        keys: Option<&'a Keys>,
        surveys: bool,
    ) -> Result<Self, Error> {
        let (names, mut histories) = (Catalog::histories(store).await?, Vec::new());
        // The records in old copies show how several histories are related.
        let surveys = surveys || names.len() > 1;
        for history in names {
            let read = Surveyed::read(HistoryDir { store, keys, history }, surveys).await;
            histories.push(read.unwrap_or_else(|error| {
                let plan = Plan::of(store, keys, Catalog { history, ..Catalog::default() });
                Surveyed { plan, extent: Extent::default(), unreadable: Some(error) }
            }));
        }
        histories.retain(|it| it.unreadable.is_some() || it.plan.known_end() > Position::default());
        histories.sort_by_key(|it| it.extent.first.time_ms);
        if histories.iter().any(|it| it.unreadable.is_none()) {
            return Ok(Location { histories });
        }
        let cause = histories.pop().and_then(|it| it.unreadable);
        Err(cause.unwrap_or_else(|| Error::Nothing { location: store.location().to_owned() }))
    }

    /// Drops the other histories.
    ///
    /// # Errors
    /// The history is missing, unreadable or untrusted.
    pub fn select(&mut self, history: HistoryName) -> Result<(), Error> {
        let names: Vec<_> = self.histories.iter().map(|it| it.plan.name().to_string()).collect();
        self.histories.retain(|it| it.plan.name() == history);
        let selected = self.histories.first_mut();
        let selected =
            selected.ok_or(Error::NoSuchHistory { history, others: names.join(", ") })?;
        selected.unreadable.take().map_or(Ok(()), Err)
    }

    /// Whether each history continues the one before, so that the last one lacks no write.
    ///
    /// # Errors
    /// The store does not answer.
    pub async fn is_chain(&mut self) -> Result<bool, Error> {
        for at in 1..self.histories.len() {
            let [earlier, later] = &mut self.histories[at - 1..=at] else { unreachable!() };
            if !later.continues_log_of(earlier) && !later.is_restored_from_end_of(earlier).await? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// The role of each history.
    pub fn roles(&self) -> Vec<Role> {
        let end_ms = |it: &&Surveyed<'_>| it.extent.last.time_ms;
        let newest = self.histories.iter().max_by_key(end_ms).expect("there is a history");
        let role = |it: &Surveyed<'_>| match it {
            // Without a time, the history could not even be listed.
            _ if it.plan.name() == newest.plan.name() || end_ms(&it) == 0 => Role::Current,
            _ if newest.continues_log_of(it) => Role::Earlier,
            // Either one may be a staging copy, whose original must not stop unnoticed.
            _ if newest.overlaps(it) => Role::Current,
            _ => Role::Former,
        };
        self.histories.iter().map(role).collect()
    }

    /// The pairs of different clusters that have written at the same time.
    pub fn concurrent(&self) -> Vec<[HistoryName; 2]> {
        let pairs = self.histories.iter().enumerate().filter_map(|(at, later)| {
            let mut earlier = self.histories[..at].iter();
            let earlier = earlier.rfind(|it| later.overlaps(it) && !later.continues_log_of(it))?;
            Some([earlier.plan.name(), later.plan.name()])
        });
        pairs.collect()
    }
}

impl<'a> Surveyed<'a> {
    pub(crate) async fn read(dir: HistoryDir<'a>, surveys: bool) -> Result<Self, Error> {
        let read = async |keys| {
            let mut plan = Plan::read(HistoryDir { keys, ..dir }).await?;
            if surveys {
                plan.check_manifests().await?;
            }
            Ok::<_, Error>((plan.extent().await?, plan))
        };
        let (mut extent, mut plan) = read(dir.keys).await?;
        let mut unreadable = None;
        if extent.spans.is_empty() {
            let plain = plan.faults.iter().position(|it| matches!(it, Error::Unencrypted { .. }));
            if let Some(at) = plain.filter(|_| plan.listed.copies.is_empty()) {
                // Its data is not trusted, but its records tell whether another one continues it.
                unreadable = Some(plan.faults.remove(at));
                (extent, plan) = read(None).await?;
            } else if let Some(obstacle) = plan.take_obstacle() {
                // Without the content, only the store's clock shows whether it is still written.
                extent.last.time_ms = extent.last.time_ms.max(plan.listed.changed_ms.unwrap_or(0));
                unreadable = Some(obstacle);
            }
        }
        Ok(Surveyed { plan, extent, unreadable })
    }

    /// Reads every object, and updates the extent and the plan's faults.
    ///
    /// # Errors
    /// The store does not answer.
    pub async fn verify(&mut self) -> Result<(), Error> {
        self.plan.check_all().await?;
        self.extent = self.plan.extent().await?;
        Ok(())
    }

    /// Whether the log with these records begins with all entries of this history.
    pub(crate) fn is_prefix_of(&self, others: &[&HistoryRecord]) -> bool {
        let (own, end) = (self.plan.records(), self.plan.known_end().index);
        let pairs = || own.iter().flat_map(|own| others.iter().map(move |other| (own, other)));
        // Only records that cover the end reveal a rollback or a clone.
        [&own[..], others].iter().all(|records| records.iter().any(|it| it.applied() >= end))
            && pairs().any(|(own, other)| own.shares_mark(other))
            && pairs().all(|(own, other)| own.contradiction(other).is_none())
    }

    fn continues_log_of(&self, earlier: &Self) -> bool {
        self.plan.known_end() >= earlier.plan.known_end()
            && earlier.is_prefix_of(&self.plan.records())
    }

    async fn is_restored_from_end_of(&self, parent: &mut Self) -> Result<bool, Error> {
        let Some(fork) = self.plan.record().and_then(HistoryRecord::fork) else { return Ok(false) };
        // A history's ID would also match its clones.
        let has_mark = |it: &&HistoryRecord| fork.mark.is_some_and(|mark| it.has_mark(mark));
        Ok(parent.plan.records().iter().any(has_mark)
            && !self.overlaps(parent)
            && (is_on(Mutant::ForkHidesParent) || !parent.may_change_after(fork.index).await?))
    }

    fn overlaps(&self, earlier: &Self) -> bool {
        earlier.extent.last.time_ms > self.extent.first.time_ms
    }

    /// Changes of leases, users and limits make no revision, and unusable entries may be anything.
    async fn may_change_after(&mut self, index: u64) -> Result<bool, Error> {
        let end = self.plan.known_end();
        let mut names = self.plan.usable.log.iter().map(|object| object.name);
        let first = names.find(|name| (name.before.index..name.last.index).contains(&index));
        let Some(mut at) = first.map(|name| name.before) else { return Ok(index < end.index) };
        let mut cursor = Cursor::default();
        while let Some(section) = self.plan.next_section(&mut cursor, at).await? {
            if section.entries().any(|entry| entry.index > index && !is_about_members(entry)) {
                return Ok(true);
            }
            at = section.batches.last().map_or(at, last_of);
        }
        Ok(at < end)
    }
}
