//! Reads objects for a [`Plan`], and discards those that are unusable.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use super::Plan;
use crate::catalog::{Catalog, Copy};
use crate::log::{LogContent, LogReader, Sections};
use crate::names::{LogName, Position};
use crate::{Batch, Error, copy};

impl Plan<'_> {
    /// Reads every usable object.
    ///
    /// # Errors
    /// The store does not answer. Unusable objects become [`faults`](Self::faults).
    pub(super) async fn check_all(&mut self) -> Result<(), Error> {
        for copy in self.usable.copies.clone() {
            let read =
                copy::read_parts(self.store, self.keys, self.name(), &copy, &mut |_| Ok(())).await;
            if let Err(error) = read {
                self.discard_copy(&copy, error).await?;
            }
        }
        for object in self.usable.log.clone() {
            self.read_log(&object.name, Sections::All).await?;
        }
        Ok(())
    }

    /// Discards copies until the newest one has all its parts and a known key.
    pub(crate) async fn check_newest_copy(&mut self) -> Result<(), Error> {
        while let Some(newest) = self.usable.copies.last().copied()
            && !self.check_manifest(&newest).await?
        {}
        Ok(())
    }

    pub(super) async fn check_manifests(&mut self) -> Result<(), Error> {
        let newest = self.listed.newest_copy();
        if let Some(lost) =
            self.head.as_ref().and_then(|it| it.copy).filter(|it| Some(*it) > newest)
        {
            let name = format!("{}/copies/{:020}-*", self.name(), lost.index);
            self.faults.push(Error::Damaged { name, reason: "the copy is missing or incomplete" });
        }
        for copy in self.usable.copies.clone().iter().rev() {
            self.check_manifest(copy).await?;
        }
        Ok(())
    }

    /// Returns false if the copy was discarded.
    async fn check_manifest(&mut self, copy: &Copy) -> Result<bool, Error> {
        match copy::check(self.store, self.keys, self.name(), copy, self.record()).await {
            Ok(manifest) => {
                self.other_records.extend(manifest.iter().map(|it| it.history.clone()));
                self.manifest = self.manifest.take().or(manifest);
                Ok(true)
            }
            Err(error) => self.discard_copy(copy, error).await.map(|()| false),
        }
    }

    /// # Errors
    /// `error` itself, if it is not about this copy.
    pub(crate) async fn discard_copy(&mut self, copy: &Copy, error: Error) -> Result<(), Error> {
        self.usable.copies.retain(|it| it != copy);
        let has_expired = matches!(error, Error::Damaged { .. })
            && !copy::is_complete(self.store, self.name(), &copy.name).await?;
        if matches!(error, Error::Unencrypted { .. }) {
            self.listed.copies.retain(|it| it != copy);
        }
        if has_expired { Ok(()) } else { self.add_fault(error) }
    }

    /// # Errors
    /// `error` itself, if it does not concern a single object.
    pub(super) fn add_fault(&mut self, error: Error) -> Result<(), Error> {
        let is_fault = match &error {
            // A file may have a bad sector, but an object store fails as a whole.
            Error::Store { .. } => self.store.is_directory(),
            Error::Damaged { .. } | Error::Unencrypted { .. } => true,
            error => error.is_about_keys(),
        };
        if !is_fault {
            return Err(error);
        }
        self.faults.push(error);
        Ok(())
    }

    fn log_reader(&self) -> LogReader<'_> {
        LogReader {
            store: self.store,
            keys: self.keys,
            history: self.name(),
            record: self.record(),
        }
    }

    /// `None` if the object is not among the usable ones any more.
    pub(super) async fn read_log(
        &mut self,
        name: &LogName,
        sections: Sections,
    ) -> Result<Option<LogContent>, Error> {
        match self.log_reader().read(name, sections).await {
            Ok(Some(batches)) => return Ok(Some(batches)),
            Ok(None) if self.usable.log.iter().all(|it| it.name != *name) => {}
            Ok(None) => self.list_log_again().await?,
            Err(error) => {
                if matches!(error, Error::Unencrypted { .. }) {
                    // Anyone may have written it, so its name proves nothing.
                    self.listed.log.retain(|it| it.name != *name);
                }
                self.add_fault(error)?;
            }
        }
        self.discard_log(|it| it == name);
        Ok(None)
    }

    pub(super) async fn list_log_again(&mut self) -> Result<(), Error> {
        self.usable.log = Catalog::read(self.store, self.name()).await?.log;
        self.usable.log.retain(|it| !self.discarded_log.contains(&it.name));
        Ok(())
    }

    fn discard_log(&mut self, is_unusable: impl Fn(&LogName) -> bool) {
        let discarded = self.usable.log.extract_if(.., |it| is_unusable(&it.name));
        self.discarded_log.extend(discarded.map(|it| it.name));
    }

    /// The next batches after `at`, without a gap; `None` at the reachable end.
    pub(crate) async fn batches_after(
        &mut self,
        at: Position,
    ) -> Result<Option<Vec<Batch>>, Error> {
        loop {
            let names = self.usable.log.iter().map(|object| object.name);
            let next = names.filter(|name| name.continues(at)).max_by_key(|name| name.last);
            let Some(next) = next else { return Ok(None) };
            match self.read_log(&next, Sections::All).await?.map(|it| it.after(at)) {
                Some(batches) if batches.is_empty() => {
                    self.discard_fork(at.index..=next.last.index);
                }
                Some(batches) => return Ok(Some(batches)),
                None => {}
            }
        }
    }

    /// Compares the entries that several objects have. They differ if two clusters have written to
    /// this directory, or if two backups were merged.
    pub(super) async fn check_overlaps(&mut self) -> Result<(), Error> {
        let mut names: Vec<LogName> = self.usable.log.iter().map(|object| object.name).collect();
        names.sort_by_key(|name| (name.before.index, Reverse(name.last.index)));
        let (mut seen, mut end) = (BTreeMap::new(), 0);
        let mut contested: Option<RangeInclusive<u64>> = None;
        for (at, name) in names.iter().enumerate() {
            let overlaps_next =
                names.get(at + 1).is_some_and(|it| it.before.index < name.last.index);
            let overlaps = name.before.index < end || overlaps_next;
            end = end.max(name.last.index);
            if overlaps && let Some(batches) = self.read_log(name, Sections::All).await? {
                seen = seen.split_off(&name.before.index);
                for entry in batches.entries() {
                    // Each first member has encoded the entries of term 1 itself.
                    let sum = (entry.term, (entry.term > 1).then(|| crc32c::crc32c(&entry.data)));
                    if *seen.entry(entry.index).or_insert(sum) != sum {
                        let known = contested.unwrap_or(entry.index..=entry.index);
                        contested =
                            Some(entry.index.min(*known.start())..=entry.index.max(*known.end()));
                    }
                }
            }
        }
        if let Some(indexes) = contested {
            self.discard_fork(indexes);
        }
        Ok(())
    }

    /// Discards every object with one of these entries, since it may come from either cluster.
    pub(super) fn discard_fork(&mut self, indexes: RangeInclusive<u64>) {
        let (first, last) = (*indexes.start(), *indexes.end());
        self.discard_log(|name| name.last.index >= first && name.before.index < last);
        self.usable.copies.retain(|copy| !indexes.contains(&copy.position().index));
        self.faults.push(Error::Forked { history: self.name(), index: first });
    }
}
