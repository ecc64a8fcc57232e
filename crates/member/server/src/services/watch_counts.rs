//! [`WatchCounts`]: counts the watches of one hub against the [limits](retcd_state_machine::limits) of their users and prefixes.
//!
//! A new limit table starts at zero watches, and each hub adds its own, so watches opened before a limit was set count too.

use std::collections::BTreeMap;
use std::sync::Arc;

use retcd_api::etcdserverpb::WatchCreateRequest;
use retcd_state_machine::Reader;
use retcd_state_machine::limits::{Exceeded, LimitTable};
use retcd_state_machine::watch::{Hub, StreamId};

#[derive(Default)]
pub(super) struct WatchCounts {
    /// The table in which the watchers of `authors` are counted.
    table: Arc<LimitTable>,
    /// The author of each client stream.
    authors: BTreeMap<StreamId, Box<[u8]>>,
}

impl WatchCounts {
    /// Moves the counts to the current table of limits.
    pub(super) fn update(&mut self, reader: &Reader, hub: &Hub) {
        let table = reader.limits().clone();
        if !Arc::ptr_eq(&table, &self.table) {
            self.table = table;
            self.authors.keys().for_each(|stream| self.count(hub, *stream, None, 1));
        }
    }

    /// Counts a watcher that is about to be created.
    pub(super) fn admit(
        &mut self,
        hub: &Hub,
        stream: StreamId,
        author: &[u8],
        key: &[u8],
    ) -> Result<(), Exceeded> {
        // The author changes when authentication is enabled.
        if self.authors.get(&stream).is_none_or(|known| **known != *author) {
            self.close(hub, stream);
            self.authors.insert(stream, author.into());
            self.count(hub, stream, None, 1);
        }
        self.table
            .admit_watch(author, key)
            .inspect_err(|exceeded| self.table.count_refusal(exceeded))
    }

    /// The author of a stream; empty before its first watcher.
    pub(super) fn author(&self, stream: StreamId) -> &[u8] {
        self.authors.get(&stream).map_or(&[], |author| author)
    }

    /// Reverts [`admit`](Self::admit) for a watcher that the hub then refused.
    pub(super) fn undo_admit(&self, author: &[u8], key: &[u8]) {
        self.table.count_watch(author, key, -1);
    }

    /// Stops counting a watcher. Call this before the hub cancels it.
    pub(super) fn cancel(&self, hub: &Hub, stream: StreamId, watch_id: i64) {
        self.count(hub, stream, Some(watch_id), -1);
    }

    /// Stops counting the watchers of a stream. Call this before the hub closes it.
    pub(super) fn close(&mut self, hub: &Hub, stream: StreamId) {
        self.count(hub, stream, None, -1);
        self.authors.remove(&stream);
    }

    fn count(&self, hub: &Hub, stream: StreamId, only: Option<i64>, change: i64) {
        if let Some(author) = self.authors.get(&stream).filter(|_| !self.table.is_empty()) {
            hub.watched_ranges(stream, only)
                .for_each(|(key, _)| self.table.count_watch(author, key, change));
        }
    }
}

/// As in a range, an empty key stands for the first possible one.
pub(super) fn first_key(create: &WatchCreateRequest) -> &[u8] {
    if create.key.is_empty() { b"\0" } else { &create.key }
}
