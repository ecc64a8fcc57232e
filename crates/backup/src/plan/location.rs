//! [`Location`]: the histories in a store, and whether each follows from the one before.

use retcd_state_machine::history::HistoryRecord;

use super::{Extent, Omission, Plan};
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
    /// An [`Error::Unencrypted`] for each history that the keys do not trust.
    pub untrusted: Vec<(HistoryName, Error)>,
    pub omissions: Vec<Omission>,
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
        let mut location =
            Location { histories: Vec::new(), untrusted: Vec::new(), omissions: Vec::new() };
        let names = Catalog::histories(store).await?;
        // The records in old copies show how several histories are related.
        let surveys = surveys || names.len() > 1;
        for history in names {
            let read = Surveyed::read(store, keys, history, surveys).await;
            let mut surveyed = read.unwrap_or_else(|error| {
                let plan = Plan::of(store, keys, Catalog { history, ..Catalog::default() });
                Surveyed { plan, extent: Extent::default(), unreadable: Some(error) }
            });
            let Plan { faults, listed, .. } = &mut surveyed.plan;
            let untrusted = faults.iter().position(|it| matches!(it, Error::Unencrypted { .. }));
            let has_start = !surveyed.extent.spans.is_empty() || !listed.copies.is_empty();
            if let Some(at) = untrusted.filter(|_| !has_start) {
                location.untrusted.push((history, faults.remove(at)));
            } else if has_start
                || surveyed.unreadable.is_some()
                || surveyed.plan.known_end() > Position::default()
            {
                location.histories.push(surveyed);
            }
        }
        location.histories.sort_by_key(|it| it.extent.first.time_ms);
        location.find_omissions().await?;
        if location.histories.iter().any(|it| it.unreadable.is_none()) {
            return Ok(location);
        }
        let cause = location.histories.pop().and_then(|it| it.unreadable);
        let cause = cause.or_else(|| location.untrusted.pop().map(|(_, error)| error));
        Err(cause.unwrap_or_else(|| Error::Nothing { location: store.location().to_owned() }))
    }

    /// Drops the other histories.
    ///
    /// # Errors
    /// The history is missing, unreadable or untrusted.
    pub fn select(&mut self, history: HistoryName) -> Result<(), Error> {
        if let Some((_, error)) = self.untrusted.drain(..).find(|(name, _)| *name == history) {
            return Err(error);
        }
        let names: Vec<_> = self.histories.iter().map(|it| it.plan.name().to_string()).collect();
        self.histories.retain(|it| it.plan.name() == history);
        let selected = self.histories.first_mut();
        let selected =
            selected.ok_or(Error::NoSuchHistory { history, others: names.join(", ") })?;
        selected.unreadable.take().map_or(Ok(()), Err)
    }

    /// Whether each history continues the one before, or was restored from it after its end.
    pub fn is_chain(&self) -> bool {
        self.histories.windows(2).all(|pair| pair[1].follows(&pair[0]))
    }

    /// Whether a later history has taken the place of this one.
    pub fn is_superseded(&self, history: &Surveyed<'_>) -> bool {
        let mut later =
            self.histories.iter().skip_while(|it| it.plan.name() != history.plan.name());
        later.next();
        let parent = |it: &Surveyed<'_>| it.plan.record()?.fork()?.parent;
        later.any(|it| {
            let is_retry = it.plan.name().cluster_id == history.plan.name().cluster_id
                || parent(it).is_some() && parent(it) == parent(history);
            it.follows(history) || is_retry && !it.overlaps(history)
        })
    }

    /// The pairs of different clusters that have written at the same time.
    pub fn concurrent(&self) -> Vec<[HistoryName; 2]> {
        let pairs = self.histories.iter().enumerate().filter_map(|(at, later)| {
            let is_concurrent = |it: &&Surveyed<'_>| later.overlaps(it) && !later.follows(it);
            let earlier = self.histories[..at].iter().rfind(is_concurrent)?;
            Some([earlier.plan.name(), later.plan.name()])
        });
        pairs.collect()
    }
}

impl<'a> Surveyed<'a> {
    async fn read(
        store: &'a Store,
        keys: Option<&'a Keys>,
        name: HistoryName,
        surveys: bool,
    ) -> Result<Self, Error> {
        let mut plan = Plan::read(store, keys, name).await?;
        if surveys {
            plan.check_manifests().await?;
        }
        let extent = plan.extent().await?;
        let unreadable = if extent.spans.is_empty() { plan.take_obstacle() } else { None };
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

    fn overlaps(&self, earlier: &Self) -> bool {
        earlier.extent.last.time_ms > self.extent.first.time_ms
    }

    /// Whether this is the earlier history's log in a new directory, and not a restored one.
    pub(super) fn continues_log_of(&self, earlier: &Self) -> bool {
        let (own, other) = (&self.plan, &earlier.plan);
        let is_restored = own.record().zip(other.record());
        let is_restored = is_restored.is_some_and(|(own, other)| own.is_restored_from(other));
        own.record_pairs(other).any(|[own, other]| own.shares_mark(other))
            || !is_restored
                && own.name().cluster_id == other.name().cluster_id
                && own.first_index() >= other.known_end().index
    }

    pub(super) fn follows(&self, earlier: &Self) -> bool {
        let (Extent { first, last, spans, .. }, before) = (&self.extent, earlier.extent.last);
        let has_later_revisions = first.revision >= before.revision;
        if let (Some(own), Some(other)) = (self.plan.record(), earlier.plan.record()) {
            let pairs = || self.plan.record_pairs(&earlier.plan);
            if pairs().any(|[own, other]| own.shares_mark(other)) {
                // The same log in a new directory, unless the disks were rolled back or cloned.
                let index = self.plan.first_index();
                let is_later = has_later_revisions && index >= earlier.plan.known_end().index;
                return pairs().all(|[own, other]| own.contradiction(other).is_none())
                    && (is_later || other.applied() >= index)
                    && self.plan.known_end() >= earlier.plan.known_end()
                    && last.time_ms >= before.time_ms;
            }
            if own.is_restored_from(other) {
                return !self.overlaps(earlier);
            }
            if own.id().is_some() && other.id().is_some() && own.conflict(other).is_some() {
                return false;
            }
        }
        // An older release or etcd is involved, so only revisions tell. A bootstrap begins at 1.
        let is_bootstrap = first.revision <= 1
            || spans.first().is_some_and(|span| span.first.revision <= 1)
            || self.plan.record().and_then(HistoryRecord::start_revision) == Some(1);
        let continues_log = self.plan.name().cluster_id == earlier.plan.name().cluster_id
            && earlier.unreadable.is_some()
            && self.plan.first_index() > earlier.plan.known_end().index;
        let is_same_id = self.plan.record().zip(earlier.plan.record());
        let is_same_id =
            is_same_id.is_some_and(|(own, it)| own.id().is_some() && own.id() == it.id());
        // Without a time, the earlier history could not even be listed.
        before.time_ms > 0
            && !self.overlaps(earlier)
            && has_later_revisions
            && (!is_bootstrap || continues_log || is_same_id)
    }
}
