//! [`Omission`]: a history that was restored from an older state than the end of its parent.
//!
//! It may be the operator's decision, or a first attempt that went wrong. A restore never chooses
//! it silently: it shows both ends, and asks while no client has written to the fork.

use std::fmt;

use retcd_mutants::{Mutant, is_on};
use retcd_state_machine::entry::decode_request;
use retcd_state_machine::history::{Fork, HistoryRecord};

use super::{Cursor, Location, Surveyed};
use crate::log::is_about_members;
use crate::log::last_of;
use crate::names::{HistoryName, Position};
use crate::{Error, Point, format_time};

#[derive(Debug, Clone)]
pub struct Omission {
    pub parent: End,
    pub fork: End,
    /// The parent's last revision in the fork. `None` if etcd or an older release has restored it.
    pub revision: Option<i64>,
    location: String,
}

/// The newest state of a history.
#[derive(Debug, Clone, Copy)]
pub struct End {
    pub history: HistoryName,
    pub point: Point,
    pub key_count: Option<u64>,
    /// Whether later entries are missing or unusable.
    pub is_short: bool,
}

impl fmt::Display for Omission {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Omission { parent, fork, revision, location } = self;
        write!(f, "cluster {} was restored ", fork.history)?;
        match revision {
            Some(revision) => write!(f, "from revision {revision}, and lacks the later writes")?,
            None => f.write_str("from an unknown revision, and may lack writes")?,
        }
        write!(f, " of cluster {}:", parent.history)?;
        let location = location.replace('\'', r"'\''");
        for End { history, point, key_count, is_short } in [parent, fork] {
            let keys = key_count.map_or_default(|count| format!(", {count} keys"));
            let rest = if *is_short { ", and later entries that are unusable" } else { "" };
            write!(
                f,
                "\n  revision {} of {}{keys}{rest}: etcdutl restore --from '{location}' --cluster {history} ...",
                point.revision,
                format_time(point.time_ms),
            )?;
        }
        Ok(())
    }
}

impl Location<'_> {
    pub(super) async fn find_omissions(&mut self) -> Result<(), Error> {
        for at in 0..self.histories.len() {
            let Some((from, origin)) = self.parent_of(at) else { continue };
            let first_revision = self.histories[at].extent.first.revision;
            let parent = &mut self.histories[from];
            let leaves_out = match origin {
                Some(origin) => {
                    origin.revision < parent.extent.last.revision
                        || parent.may_change_after(origin.index).await?
                }
                None => first_revision != parent.extent.last.revision,
            };
            if leaves_out && !is_on(Mutant::ForkHidesParent) {
                self.omissions.push(Omission {
                    parent: self.histories[from].end(),
                    fork: self.histories[at].end(),
                    revision: origin.map(|origin| origin.revision),
                    location: self.histories[at].plan.store.location().to_owned(),
                });
            }
        }
        Ok(())
    }

    /// The history from which one was restored, and at which state, if that was recorded.
    fn parent_of(&self, at: usize) -> Option<(usize, Option<Fork>)> {
        let child = &self.histories[at];
        let earlier = self.histories[..at].last();
        if earlier.is_some_and(|earlier| child.continues_log_of(earlier)) {
            return None;
        }
        let recorded = child.plan.record().and_then(|own| {
            let is_parent = |(from, it): &(usize, &Surveyed<'_>)| {
                *from != at && it.plan.record().is_some_and(|other| own.is_restored_from(other))
            };
            let parents = self.histories.iter().enumerate().filter(is_parent);
            let (from, _) = parents.max_by_key(|(_, it)| it.plan.known_end())?;
            Some((from, own.fork()))
        });
        recorded
            .or_else(|| earlier.filter(|earlier| child.follows(earlier)).map(|_| (at - 1, None)))
    }

    /// The omission that the history `at` would hide, since no client has written after it.
    pub(crate) async fn undecided_omission(
        &mut self,
        at: usize,
    ) -> Result<Option<Omission>, Error> {
        let is_fork_of =
            |it: &Omission, history: &Surveyed<'_>| it.fork.history == history.plan.name();
        let omitted = (0..=at).rev().find_map(|from| {
            let omission =
                self.omissions.iter().find(|it| is_fork_of(it, &self.histories[from]))?;
            Some((from, omission.clone()))
        });
        // A history that the operator has selected is alone.
        let Some((from, omission)) = omitted.filter(|_| self.histories.len() > 1) else {
            return Ok(None);
        };
        for history in &mut self.histories[from..=at] {
            if history.has_client_writes().await? {
                return Ok(None);
            }
        }
        Ok(Some(omission))
    }
}

impl Surveyed<'_> {
    fn end(&self) -> End {
        let Surveyed { plan, extent, .. } = self;
        End {
            history: plan.name(),
            point: extent.last,
            key_count: extent.key_count,
            is_short: plan.is_short(),
        }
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

    /// Leases that expire raise the revision, too, so the log is searched for a client's write.
    async fn has_client_writes(&mut self) -> Result<bool, Error> {
        let first = self.plan.record().and_then(HistoryRecord::start_revision);
        let first = first.unwrap_or(self.extent.first.revision);
        if self.extent.last.revision <= first {
            return Ok(false);
        }
        // The log after each copy, newest first, since old objects may be unusable.
        let copies = self.plan.usable.copies.iter().rev().map(|it| (it.position(), it.revision()));
        let oldest = self.plan.usable.log.first().map(|object| (object.name.before, first));
        let mut searched_from = u64::MAX;
        for (at, revision) in copies.chain(oldest).collect::<Vec<_>>() {
            if self.has_client_write(at, revision, searched_from).await? {
                return Ok(true);
            }
            searched_from = at.index;
        }
        Ok(false)
    }

    /// Searches from a position with its revision up to the index `end`, or to a gap.
    async fn has_client_write(
        &mut self,
        mut at: Position,
        mut revision: i64,
        end: u64,
    ) -> Result<bool, Error> {
        let mut cursor = Cursor::default();
        while at.index < end
            && let Some(section) = self.plan.next_section(&mut cursor, at).await?
        {
            for batch in &section.batches {
                let mut requests =
                    batch.entries.iter().filter_map(|it| decode_request(&it.data).ok()?);
                if batch.revision > revision
                    && requests
                        .any(|it| it.put.is_some() || it.txn.is_some() || it.delete_range.is_some())
                {
                    return Ok(true);
                }
                (at, revision) = (last_of(batch), batch.revision);
            }
        }
        Ok(false)
    }
}
