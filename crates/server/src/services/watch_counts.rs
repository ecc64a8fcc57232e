//! [`WatchCounts`]: counts the watches of one hub in the [limits](retcd_state_machine::limits) of their users and prefixes.
//!
//! Each table of limits begins without watches, and each hub adds its own. So those that were opened before a limit count, too.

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

    /// Empty before the first watcher of the stream.
    pub(super) fn author(&self, stream: StreamId) -> &[u8] {
        self.authors.get(&stream).map_or(&[], |author| author)
    }

    /// The hub has refused a watcher that was admitted.
    pub(super) fn take_back(&self, author: &[u8], key: &[u8]) {
        self.table.count_watch(author, key, -1);
    }

    /// A watcher is about to be cancelled.
    pub(super) fn cancel(&self, hub: &Hub, stream: StreamId, watch_id: i64) {
        self.count(hub, stream, Some(watch_id), -1);
    }

    /// A stream is about to be closed.
    pub(super) fn close(&mut self, hub: &Hub, stream: StreamId) {
        self.count(hub, stream, None, -1);
        self.authors.remove(&stream);
    }

    fn count(&self, hub: &Hub, stream: StreamId, only: Option<i64>, change: i64) {
        if let Some(author) = self.authors.get(&stream).filter(|_| !self.table.is_empty()) {
            hub.watched_keys(stream, only)
                .for_each(|key| self.table.count_watch(author, key, change));
        }
    }
}

/// As in a range, an empty key stands for the first possible one.
pub(super) fn first_key(create: &WatchCreateRequest) -> &[u8] {
    if create.key.is_empty() { b"\0" } else { &create.key }
}
