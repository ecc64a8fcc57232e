//! [`Ledger`]: which states the objects in the store can restore, worked out without the planner.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::time::Duration;

use super::cluster::{Cluster, State};
use crate::names::{COMPLETE, CopyName, HistoryName, LogName, PROBE};
use crate::restore::Moment;
use crate::section;
use crate::simulation::faulty_store::{Change, FaultyStore};
use crate::writer::{Retention, Settings};

/// How long the removals may take that follow the check of their replacement.
const CHECK_LASTS_MS: i64 = 60_000;

/// The objects of a history, and whether each is intact.
#[derive(Default)]
struct Objects {
    log: BTreeMap<LogName, bool>,
    /// The copies of the simulation have one part.
    copies: BTreeMap<CopyName, [Option<bool>; 2]>,
    /// They cannot be read now, but their owner can fetch them back. So upkeep must trust them.
    archived: BTreeSet<CopyName>,
    /// Objects that were damaged right after they were read, and until when upkeep may rely on that.
    checked_log: BTreeMap<LogName, i64>,
    checked_copies: BTreeMap<CopyName, i64>,
}

pub(super) struct Ledger {
    histories: BTreeMap<HistoryName, Objects>,
    is_encrypted: bool,
    pub(super) retention: Retention,
    pub(super) copy_interval: Duration,
    pub(super) clock_jumps: u32,
}

impl Objects {
    fn intact_copies(&self) -> impl Iterator<Item = u64> {
        let intact = self.copies.iter().filter(|(_, parts)| **parts == [Some(true); 2]);
        intact.filter(|(name, _)| !self.archived.contains(name)).map(|(name, _)| name.index)
    }

    /// The indexes after which the state can be restored. `upkeep_ms`: as far as upkeep can know at
    /// that time.
    fn restorable(&self, upkeep_ms: Option<i64>) -> Vec<RangeInclusive<u64>> {
        let was_checked =
            |until_ms: Option<&i64>| upkeep_ms.is_some() && upkeep_ms <= until_ms.copied();
        let log =
            self.log.iter().filter(|(name, it)| **it || was_checked(self.checked_log.get(name)));
        let mut log: Vec<_> = log.map(|it| it.0).collect();
        log.sort_by_key(|name| name.before.index);
        let extend = |at: u64, name: &&LogName| {
            if name.before.index <= at { at.max(name.last.index) } else { at }
        };
        let from_nothing = 1..=log.iter().fold(0, extend);
        let is_trusted = |(name, parts): &(&CopyName, &[Option<bool>; 2])| {
            let is_archived = upkeep_ms.is_some() && self.archived.contains(name);
            parts[1].is_some() && (is_archived || was_checked(self.checked_copies.get(name)))
        };
        let trusted = self.copies.iter().filter(is_trusted).map(|(name, _)| name.index);
        let from_copies =
            self.intact_copies().chain(trusted).map(|at| at..=log.iter().fold(at, extend));
        from_copies.chain([from_nothing]).filter(|range| !range.is_empty()).collect()
    }
}

impl Ledger {
    pub(super) fn new(settings: &Settings) -> Self {
        Ledger {
            histories: BTreeMap::new(),
            is_encrypted: settings.keys.is_some(),
            retention: settings.retention,
            copy_interval: settings.copy_interval,
            clock_jumps: 0,
        }
    }

    /// Checks each change of the store since the last call.
    pub(super) fn follow(&mut self, store: &FaultyStore, clusters: &[Cluster]) {
        let changes = std::mem::take(&mut store.0.lock().changes);
        for Change { name, content, time_ms, is_fault, read_ms } in changes {
            let is_plain = content.as_ref().is_some_and(|it| !section::is_encrypted(it));
            assert!(is_fault || !is_plain || !self.is_encrypted, "{name} is not encrypted");
            let parts: Vec<&str> = name.split('/').collect();
            let history: HistoryName = parts[0].parse().unwrap();
            let is_intact = content.map(|it| section::last_checked(&it, "").is_ok());
            let may_lose = !is_fault && is_intact != Some(true) && parts[1] != "head";
            let before =
                if may_lose { self.ranges(history.cluster_id, Some(time_ms)) } else { Vec::new() };
            let oldest_counted = self.oldest_counted(history);
            let objects = self.histories.entry(history).or_default();
            let until_ms = read_ms.filter(|_| is_fault).map(|read_ms| read_ms + CHECK_LASTS_MS);
            match (&parts[1..], is_intact) {
                (["log", log], Some(is_intact)) => {
                    objects.log.extend([(log.parse().unwrap(), is_intact)]);
                    objects.checked_log.extend(until_ms.map(|it| (log.parse().unwrap(), it)));
                }
                (["log", log], None) => {
                    objects.log.remove(&log.parse().unwrap());
                }
                (["copies", copy, part], _) if *part != PROBE => {
                    let parts = objects.copies.entry(copy.parse().unwrap()).or_default();
                    let until_ms = until_ms.filter(|_| *parts == [Some(true); 2]);
                    objects.checked_copies.extend(until_ms.map(|it| (copy.parse().unwrap(), it)));
                    parts[usize::from(*part == COMPLETE)] = is_intact;
                }
                _ => {}
            }
            if before.is_empty() {
                continue;
            }
            let after = self.ranges(history.cluster_id, Some(time_ms));
            let is_lost = |index: &u64| after.iter().all(|(_, range)| !range.contains(index));
            let lost = before.into_iter().filter(|it| !after.contains(it));
            let Some(lost) = lost.filter_map(|(_, range)| range.rev().find(is_lost)).max() else {
                continue;
            };
            let cluster = clusters.iter().find(|it| it.id() == history.cluster_id).unwrap();
            let next = |states: &[State]| {
                states.iter().find(|it| it.entry.index > lost).map(|it| it.time_ms)
            };
            let age_ms = time_ms - cluster.with_states(next).unwrap_or(time_ms);
            let age = Duration::from_millis(age_ms.try_into().unwrap());
            let slack = self.copy_interval.max(Duration::from_secs(60)) * self.clock_jumps;
            let is_old = !self.retention.age.is_zero() && age + slack >= self.retention.age;
            assert!(
                is_old || lost < oldest_counted,
                "entry {lost} of age {age:?} is lost with {name}"
            );
        }
        for name in &store.0.lock().archived {
            let parts: Vec<&str> = name.split('/').collect();
            let objects = self.histories.get_mut(&parts[0].parse().unwrap()).unwrap();
            objects.archived.insert(parts[2].parse().unwrap());
        }
    }

    /// The index of the oldest copy that the limit of copies keeps.
    fn oldest_counted(&self, history: HistoryName) -> u64 {
        let copies = self.histories.get(&history).into_iter().flat_map(|it| &it.copies);
        let mut complete = copies.filter(|(_, parts)| parts[1].is_some()).rev();
        let oldest = self.retention.copies.checked_sub(1).and_then(|newer| complete.nth(newer));
        oldest.map_or(0, |(name, _)| name.index)
    }

    pub(super) fn restorable(&self, cluster_id: u64) -> Vec<(HistoryName, RangeInclusive<u64>)> {
        self.ranges(cluster_id, None)
    }

    fn ranges(
        &self,
        cluster_id: u64,
        upkeep_ms: Option<i64>,
    ) -> Vec<(HistoryName, RangeInclusive<u64>)> {
        let histories = self.histories.iter().filter(|(name, _)| name.cluster_id == cluster_id);
        let ranges = |(name, objects): (&HistoryName, &Objects)| {
            objects
                .restorable(upkeep_ms)
                .into_iter()
                .map(|range| (*name, range))
                .collect::<Vec<_>>()
        };
        histories.flat_map(ranges).collect()
    }

    /// The oldest copy of the cluster's last history, if that has several and nothing is damaged.
    pub(super) fn spare_copy(&self, cluster_id: u64) -> Option<(HistoryName, CopyName)> {
        let (history, objects) = self.histories.iter().rfind(|it| it.0.cluster_id == cluster_id)?;
        let complete = || objects.copies.iter().filter(|(_, parts)| parts[1].is_some());
        let is_whole = complete().count() == objects.intact_copies().count()
            && objects.log.values().all(|is_intact| *is_intact);
        let (oldest, _) = complete().next().filter(|_| is_whole && complete().count() > 1)?;
        Some((*history, *oldest))
    }

    pub(super) fn has_copy(&self, (history, copy): (HistoryName, CopyName)) -> bool {
        self.histories[&history].copies[&copy][1].is_some()
    }

    /// Whether retention has left the present cluster's states from a while before a moment on.
    pub(super) fn has_time(&self, moment: &Moment, clusters: &[Cluster]) -> bool {
        let (Moment::Time(time_ms), cluster) = (moment, clusters.last().unwrap()) else {
            return false;
        };
        let (_, objects) =
            self.histories.iter().rfind(|it| it.0.cluster_id == cluster.id()).unwrap();
        let is_earlier = |(name, parts): (&CopyName, &[Option<bool>; 2])| {
            name.time_ms <= *time_ms
                && *parts == [Some(true); 2]
                && !objects.archived.contains(name)
                && objects
                    .log
                    .iter()
                    .all(|(log, is_intact)| *is_intact || log.last.index < name.index)
        };
        objects.copies.iter().any(is_earlier)
    }
}
