//! [`HubHistory`]: the store's history as a watch hub reads it.
//!
//! A hub runs in its thread's runtime, and must not wait for records on the disk. It requests them
//! here, and its watchers catch up once a disk job has read them.

use std::cell::{Cell, RefCell};

use retcd_state_machine::Reader;
use retcd_state_machine::backend::{Encoded, Failure};
use retcd_state_machine::mvcc::Record;
use retcd_state_machine::watch::{History, HistoryError};

use crate::node::Node;

pub(super) struct HubHistory {
    pub(super) node: Node,
    pub(super) reader: Reader,
    in_memory: Reader,
    /// The first revision and the number of the records that the hub waits for.
    wanted: Cell<Option<(i64, usize)>>,
    loaded: RefCell<Option<Slice>>,
}

/// The result of [`History::records`], read from the disk.
pub(super) struct Slice {
    from: i64,
    records: Vec<Record>,
    next: Result<i64, HistoryError>,
}

impl HubHistory {
    pub(super) fn new(node: Node, reader: Reader) -> Self {
        let (wanted, loaded) = Default::default();
        HubHistory { node, in_memory: reader.in_memory(), reader, wanted, loaded }
    }

    /// Unwraps the result of a hub operation. A local storage failure stops the member, and yields
    /// the default value.
    pub(super) fn or_fail<T: Default>(&self, result: Result<T, Failure>) -> T {
        result.unwrap_or_else(|failure| {
            self.node.failures.fail(&failure);
            T::default()
        })
    }

    pub(super) fn has_wanted(&self) -> bool {
        self.wanted.get().is_some()
    }

    /// The read that the hub waits for. Its result is for [`set_loaded`](Self::set_loaded).
    pub(super) fn wanted_read(&self) -> Option<impl FnOnce() -> Slice + Send + use<>> {
        let ((from, limit), reader) = (self.wanted.get()?, self.reader.clone());
        Some(move || {
            let mut records = Vec::new();
            let next = reader.records(from, limit, &mut records);
            Slice { from, records, next }
        })
    }

    /// Offers a slice to the hub, or drops one that the hub has not taken.
    pub(super) fn set_loaded(&self, slice: Option<Slice>) {
        if slice.is_some() {
            self.wanted.set(None);
        }
        self.loaded.replace(slice);
    }
}

impl History for HubHistory {
    fn current_revision(&self) -> i64 {
        self.reader.revision()
    }

    fn compacted_revision(&self) -> i64 {
        self.reader.compacted_revision()
    }

    fn raft_term(&self) -> u64 {
        self.node.status.term()
    }

    fn leader_id(&self) -> u64 {
        self.node.status.leader().unwrap_or_default()
    }

    fn has_memory_for_events(&self, bytes: usize) -> bool {
        self.node.local.account().has_memory_for_events(bytes, self.reader.index_bytes())
    }

    fn records(&self, from: i64, limit: usize, out: &mut Vec<Record>) -> Result<i64, HistoryError> {
        if let Some(mut slice) = self.loaded.borrow_mut().take_if(|slice| slice.from == from) {
            out.append(&mut slice.records);
            return slice.next;
        }
        let next = self.in_memory.records(from, limit, out);
        if let Err(HistoryError::NeedsDisk) = next {
            self.wanted.set(Some((from, limit)));
        }
        next
    }

    fn value_at(&self, key: &[u8], main: i64) -> Result<Option<Encoded>, Failure> {
        self.reader.value_at(key, main)
    }
}
