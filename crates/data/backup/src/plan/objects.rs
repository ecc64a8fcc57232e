//! Reads objects for a [`Plan`], and discards those that are unusable.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::RangeInclusive;

use retcd_mutants::{Mutant, is_on};

use super::Plan;
use crate::catalog::{Catalog, Copy};
use crate::copy::CopyEnd;
use crate::log::{Check, LogContent, LogFile, LogReader, Sections};
use crate::names::{LogName, Position};
use crate::{Error, copy};

/// Each of these reads has been retried for seconds. After more, the store is taken to be down.
const UNANSWERED_READS_MAX: usize = 3;
/// How often a copy may expire under a reader.
const EXPIRIES_MAX: usize = 8;

/// Where a reader is in the log.
#[derive(Default)]
pub(crate) struct Cursor<'a> {
    route: VecDeque<LogName>,
    file: Option<(LogName, Sections<'a>)>,
}

impl<'a> Plan<'a> {
    /// Reads every usable object.
    ///
    /// # Errors
    /// The store does not answer. Unusable objects become [`faults`](Self::faults).
    pub(super) async fn check_all(&mut self) -> Result<(), Error> {
        self.check_manifests().await?;
        self.store.expect_reads(self.usable.bytes());
        let (end, mut copies, mut log) = (self.known_end(), BTreeSet::new(), BTreeSet::new());
        // Objects that upkeep has removed meanwhile have replacements, which need a check too.
        loop {
            let checked = copies.len() + log.len();
            for copy in self.usable.copies.clone() {
                let is_replacement = copies.is_empty() || copy.position() <= end;
                if (is_replacement || self.usable.copies[0] == copy) && copies.insert(copy.name) {
                    let read = copy::read_parts(self.dir(), &copy, &mut |_| Ok(())).await;
                    if let Err(error) = read {
                        self.discard_copy(&copy, error).await?;
                    }
                }
            }
            for object in self.usable.log.clone() {
                if object.name.before < end && log.insert(object.name) {
                    self.read_log(&object.name, Check::All).await?;
                }
            }
            if copies.len() + log.len() == checked {
                return self.check_overlaps(0..=u64::MAX).await;
            }
        }
    }

    /// Discards copies until the newest one has all its parts and a known key.
    pub(crate) async fn check_newest_copy(&mut self) -> Result<(), Error> {
        while let Some(newest) = self.usable.copies.last().copied()
            && self.check_copy(&newest).await?.is_none()
        {}
        Ok(())
    }

    pub(super) async fn check_manifests(&mut self) -> Result<(), Error> {
        if !std::mem::replace(&mut self.is_surveyed, true) {
            for copy in self.usable.copies.clone().iter().rev() {
                self.check_copy(copy).await?;
            }
        }
        Ok(())
    }

    /// Reads the last object of a copy. `None` if the copy is not among the usable ones any more.
    pub(crate) async fn check_copy(&mut self, copy: &Copy) -> Result<Option<CopyEnd>, Error> {
        if self.usable.copies.iter().all(|it| it.name != copy.name) {
            return Ok(None);
        }
        match copy::check(self.dir(), copy, self.record()).await {
            Ok(end) => {
                let records = end.manifest.iter().map(|it| it.history.clone());
                self.other_records.extend(records);
                self.manifest = self.manifest.take().or_else(|| end.manifest.clone());
                Ok(Some(end))
            }
            Err(error) => self.discard_copy(copy, error).await.map(|()| None),
        }
    }

    /// # Errors
    /// `error` itself, if it is not about this copy.
    pub(crate) async fn discard_copy(&mut self, copy: &Copy, error: Error) -> Result<(), Error> {
        self.usable.copies.retain(|it| it.name != copy.name);
        self.discarded_copies.insert(copy.name);
        let is_gone = matches!(error, Error::Damaged { .. })
            && matches!(copy::is_complete(self.dir(), &copy.name).await, Ok(false));
        if is_gone {
            self.expiries += 1;
            if self.expiries > EXPIRIES_MAX + self.listed.copies.len() {
                return Err(Error::Outrun { history: self.name() });
            }
            return self.list_again().await.map(drop);
        }
        if matches!(error, Error::Unencrypted { .. }) {
            self.listed.copies.retain(|it| it.name != copy.name);
            self.untrusted_copies.insert(copy.name);
        }
        self.add_fault(error)
    }

    /// # Errors
    /// `error` itself, if it does not concern a single object.
    pub(super) fn add_fault(&mut self, error: Error) -> Result<(), Error> {
        let is_fault = match &error {
            Error::Store { .. } if self.store.is_directory() => true,
            Error::Store { .. } if is_on(Mutant::ObjectFailsAll) => false,
            // A writer would answer an outage with a new copy.
            Error::Store { .. } if self.is_of_writer => error.is_archived(),
            Error::Store { .. } => {
                self.unanswered_reads += usize::from(!error.is_refusal());
                self.unanswered_reads <= UNANSWERED_READS_MAX
            }
            Error::Damaged { .. } | Error::Unencrypted { .. } => true,
            error => error.is_about_keys(),
        };
        if !is_fault {
            return Err(error);
        }
        self.faults.push(error);
        Ok(())
    }

    /// `None` if the object is not among the usable ones any more.
    pub(super) async fn read_log(
        &mut self,
        name: &LogName,
        check: Check,
    ) -> Result<Option<LogFile<'a>>, Error> {
        if !self.usable.has(name) {
            return Ok(None);
        }
        let reader = LogReader { dir: self.dir(), record: self.record() };
        match reader.read(name, check).await {
            Ok(Some(file)) => return Ok(Some(file)),
            Ok(None) => drop(self.list_again().await?),
            Err(error) => {
                if matches!(error, Error::Unencrypted { .. }) {
                    // Anyone may have written it, so its name proves nothing.
                    self.listed.log.retain(|it| it.name != *name);
                }
                self.add_fault(error)?;
            }
        }
        self.discarded_log.insert(*name);
        self.usable.log.retain(|it| it.name != *name);
        Ok(None)
    }

    /// Takes note of what a running writer has added, joined or expired. Returns whether the usable
    /// objects have changed.
    pub(crate) async fn list_again(&mut self) -> Result<bool, Error> {
        if is_on(Mutant::ListOnce) {
            return Ok(false);
        }
        let mut catalog = Catalog::read(self.store, self.name()).await?;
        catalog.copies.retain(|it| !self.untrusted_copies.contains(&it.name));
        // A copy that vanishes has expired only if there is a later one.
        if catalog.newest_copy() >= self.listed.newest_copy() {
            self.listed.copies.clone_from(&catalog.copies);
        }
        catalog.copies.retain(|it| !self.discarded_copies.contains(&it.name));
        catalog.log.retain(|it| !self.discarded_log.contains(&it.name));
        let before = std::mem::replace(&mut self.usable, catalog);
        self.discard_contested();
        Ok((before.copies, before.log) != (self.usable.copies.clone(), self.usable.log.clone()))
    }

    /// The next entries after `at`, without a gap; `None` at the reachable end. Each call must pass
    /// the last entry of the one before.
    pub(crate) async fn next_section(
        &mut self,
        cursor: &mut Cursor<'a>,
        at: Position,
    ) -> Result<Option<LogContent>, Error> {
        loop {
            if let Some((name, sections)) = &mut cursor.file {
                match sections.next()?.map(|section| section.after(at)) {
                    Some(Some(section)) if section.batches.is_empty() => {}
                    Some(Some(section)) => {
                        let first = section.batches[0].entries[0].index;
                        assert_eq!(first, at.index + 1, "the log has no gap");
                        return Ok(Some(section));
                    }
                    Some(None) => {
                        self.discard_fork(at.index..=name.last.index);
                        *cursor = Cursor::default();
                    }
                    None => cursor.file = None,
                }
                continue;
            }
            if !cursor.route.front().is_some_and(|name| name.continues(at)) {
                cursor.route = self.usable.route(at).into();
            }
            let Some(name) = cursor.route.pop_front() else { return Ok(None) };
            match self.read_log(&name, Check::All).await? {
                Some(file) => cursor.file = Some((name, file.sections)),
                None => cursor.route.clear(),
            }
        }
    }

    /// Compares the objects that have the same entries within these indexes. They differ if two
    /// clusters have written to this directory, or if two backups were merged.
    pub(crate) async fn check_overlaps(
        &mut self,
        indexes: RangeInclusive<u64>,
    ) -> Result<(), Error> {
        let (first, last) = (*indexes.start(), *indexes.end());
        if self.compared.iter().any(|it| it.contains(&first) && it.contains(&last)) {
            return Ok(());
        }
        self.compared.push(indexes);
        let names = self.usable.log.iter().map(|object| object.name);
        let mut names: Vec<LogName> =
            names.filter(|name| name.last.index >= first && name.before.index < last).collect();
        names.sort_by_key(|name| (name.before.index, Reverse(name.last.index)));
        let (mut seen, mut end) = (BTreeMap::new(), 0);
        let mut contested: Option<(u64, u64)> = None;
        for (at, name) in names.iter().enumerate() {
            let overlaps_next =
                names.get(at + 1).is_some_and(|it| it.before.index < name.last.index);
            let overlaps = name.before.index < end || overlaps_next;
            end = end.max(name.last.index);
            if !overlaps {
                continue;
            }
            let Some(mut file) = self.read_log(name, Check::All).await? else { continue };
            seen = seen.split_off(&name.before.index);
            while let Some(section) = file.sections.next()? {
                for entry in section.entries() {
                    // Each first member has encoded the entries of term 1 itself.
                    let sum = (entry.term, (entry.term > 1).then(|| crc32c::crc32c(&entry.data)));
                    if *seen.entry(entry.index).or_insert(sum) != sum {
                        let (from, to) = contested.unwrap_or((entry.index, entry.index));
                        contested = Some((entry.index.min(from), entry.index.max(to)));
                    }
                }
            }
        }
        if let Some((from, to)) = contested {
            self.discard_fork(from..=to);
        }
        Ok(())
    }

    /// Discards every object with one of these entries, since it may come from either cluster.
    pub(super) fn discard_fork(&mut self, indexes: RangeInclusive<u64>) {
        self.faults.push(Error::Forked { history: self.name(), index: *indexes.start() });
        self.contested.push(indexes);
        self.discard_contested();
    }

    fn discard_contested(&mut self) {
        for indexes in &self.contested {
            let (first, last) = (*indexes.start(), *indexes.end());
            self.usable.log.retain(|it| it.name.last.index < first || it.name.before.index >= last);
            self.usable.copies.retain(|copy| !indexes.contains(&copy.position().index));
        }
    }
}
