//! Which history in the store is that of a member's log.
//!
//! A cluster that is created again with the same names and URLs has the same ID. A member skips the
//! directories whose heads conflict with its history, and continues the newest other one if its own
//! log has that directory's last entry. Each request has a random ID, so two logs that share an
//! entry share all entries before it.

use std::pin::pin;

use retcd_api::raftpb::Entry;
use retcd_storage::wal::Excerpt;
use tokio_stream::StreamExt;

use super::member::Member;
use super::tail::Tail;
use crate::catalog::Catalog;
use crate::encryption::check_key;
use crate::head::{Head, Slot};
use crate::history_dir::HistoryDir;
use crate::log::{Check, LogReader};
use crate::names::HistoryName;
use crate::plan::Plan;
use crate::{Error, Keys, Store};

/// The histories of a cluster; the newest one comes last.
pub(crate) async fn histories(store: &Store, cluster_id: u64) -> Result<Vec<HistoryName>, Error> {
    let mut histories = Catalog::histories(store).await?;
    histories.retain(|history| history.cluster_id == cluster_id);
    Ok(histories)
}

/// The last of `histories` that no other cluster is known to have written.
pub(crate) async fn newest_possible(
    store: &Store,
    keys: Option<&Keys>,
    member: &impl Member,
    histories: &[HistoryName],
) -> Result<Option<HistoryName>, Error> {
    for history in histories.iter().copied().rev() {
        let dir = HistoryDir { store, keys, history };
        let is_foreign = match Head::read_newest_usable(dir).await? {
            Some(head) => is_foreign(&head, member).await?,
            None => false,
        };
        if !is_foreign && Head::read_if_usable(dir, Slot::Rival).await?.is_none() {
            return Ok(Some(history));
        }
    }
    Ok(None)
}

/// Whether another cluster has written a head.
pub(crate) async fn is_foreign(head: &Head, member: &impl Member) -> Result<bool, Error> {
    if member.manifest().history.applied() < head.applied() && !member.catch_up().await {
        return Err(Error::Behind);
    }
    let own = member.manifest().history;
    Ok(own.applied() < head.applied() || own.conflict(&head.manifest.history).is_some())
}

/// What a store has for a member.
#[derive(Debug)]
pub(crate) enum Found {
    /// The history that its log belongs to.
    Own(Catalog),
    /// Nothing that it can go on with, after so many histories.
    Nothing { earlier: u32 },
}

/// What a member knows of its log.
pub(crate) struct Own<'a, M> {
    pub(crate) member: &'a M,
    pub(crate) tail: &'a Tail,
    pub(crate) keys: Option<&'a Keys>,
}

impl<M: Member> Own<'_, M> {
    /// `newest`: the newest history of the cluster, if there is one.
    ///
    /// # Errors
    /// The member has not caught up with its cluster, and so cannot know; it lacks the key; the store does not answer.
    pub(crate) async fn find(
        &self,
        store: &Store,
        newest: Option<Catalog>,
    ) -> Result<Found, Error> {
        let Some(catalog) = newest else { return Ok(Found::Nothing { earlier: 0 }) };
        check_key(store, self.keys, &catalog).await?;
        // Everything in there was committed before. So if this member does not have it after that, it never will.
        if !self.member.catch_up().await {
            return Err(Error::Behind);
        }
        // A directory is there before its first file: another member is writing that, or was stopped while it did.
        if catalog.changed_ms.is_none() {
            return Ok(Found::Nothing { earlier: catalog.history.earlier });
        }
        if !self.has_end(store, &catalog).await? {
            return Ok(Found::Nothing { earlier: catalog.history.earlier + 1 });
        }
        let mut plan = Plan::of_writer(store, self.keys, catalog);
        plan.check_newest_copy().await?;
        Ok(Found::Own(plan.usable))
    }

    async fn has_end(&self, store: &Store, catalog: &Catalog) -> Result<bool, Error> {
        let Some(object) = catalog.log.iter().max_by_key(|object| object.name.last) else {
            return Ok(false);
        };
        let dir = HistoryDir { store, keys: self.keys, history: catalog.history };
        let log = LogReader { dir, record: None };
        let is_telling = |entry: &&Entry| !entry.data.is_empty();
        let read = async {
            let Some(mut file) = log.read(&object.name, Check::Last).await? else {
                return Ok(None);
            };
            let mut telling = file.last.entries().rfind(is_telling).cloned();
            // A new leader's first entry is empty, and could be in both logs.
            if telling.is_none() {
                while let Some(section) = file.sections.next()? {
                    telling = section.entries().rfind(is_telling).cloned().or(telling);
                }
            }
            Ok(Some([file.last.entries().next_back().cloned(), telling]))
        };
        match read.await {
            Ok(Some(entries)) => {
                for entry in entries.iter().flatten() {
                    if !self.has(entry).await {
                        return Ok(false);
                    }
                }
                Ok(true)
            }
            // It was just joined to others.
            Ok(None) => Err(Error::Behind),
            // Nobody could restore what is added to it, or with a key that would trust what has none.
            Err(Error::Unencrypted { .. } | Error::Damaged { .. }) => Ok(false),
            Err(error) if error.is_archived() => Ok(false),
            Err(error) => Err(error),
        }
    }

    async fn has(&self, entry: &Entry) -> bool {
        let is_same = |own: &Entry| (own.term, &own.data) == (entry.term, &entry.data);
        if let Some(own) = self.tail.entry(entry.index) {
            return is_same(&own);
        }
        let mut wal = pin!(self.member.read_wal(entry.index - 1, self.tail.last(), 1));
        // Only the term is known if the WAL begins right after the entry.
        wal.next().await.is_some_and(|Excerpt { before, entries }| {
            before == (entry.index, entry.term)
                || entries.first().is_some_and(|own| own.index == entry.index && is_same(own))
        })
    }
}
