//! The list of a client's slots, which its calls and the slots' tasks share.

use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock, PoisonError, RwLock, RwLockReadGuard};

use tokio::sync::{Mutex, watch};

use super::slot::{Link, Slot};
use super::source::Source;

#[derive(Debug, Default)]
pub(crate) struct Slots {
    /// The slots of an endpoint are adjacent. Replaced as a whole.
    list: RwLock<Arc<[Arc<Slot>]>>,
    /// Signals every change of the slots or their states. Dropping it ends their tasks.
    pub(crate) changes: watch::Sender<()>,
    /// The Raft term of the first response to a proposal, against which monitors detect elections.
    pub(crate) first_term: OnceLock<u64>,
    /// Set when a call has found no healthy connection.
    pub(super) is_awaited: AtomicBool,
    /// Locked during a dial for a replacement.
    pub(super) replacement_turn: Arc<Mutex<()>>,
}

impl Slots {
    pub(super) fn read(&self) -> RwLockReadGuard<'_, Arc<[Arc<Slot>]>> {
        self.list.read().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn list(&self) -> Arc<[Arc<Slot>]> {
        self.read().clone()
    }

    pub(super) fn contains(&self, slot: &Arc<Slot>) -> bool {
        self.read().iter().any(|other| Arc::ptr_eq(other, slot))
    }

    pub(super) fn without(&self, slot: &Arc<Slot>) -> Vec<Arc<Slot>> {
        self.read().iter().filter(|other| !Arc::ptr_eq(other, slot)).cloned().collect()
    }

    pub(crate) fn has_healthy(&self) -> bool {
        self.read().iter().any(|slot| slot.healthy_connection().is_some())
    }

    /// Gives a source one slot for each of its addresses. A slot with a connection stays.
    pub(super) fn resize(&self, source: &Arc<Source>) {
        let is_own = |slot: &Arc<Slot>| Arc::ptr_eq(&slot.source, source);
        let wanted = (*source.addresses.wanted().borrow()).max(1);
        if self.read().iter().filter(|slot| is_own(slot)).count() == wanted {
            return;
        }
        self.edit(|list| {
            let Some(first) = list.iter().position(is_own) else { return };
            let end = first + list.iter().filter(|slot| is_own(slot)).count();
            assert!(list[first..end].iter().all(is_own), "the slots of an endpoint are adjacent");
            list.splice(end..end, (end - first..wanted).map(|_| Slot::new(source)));
            let unused =
                (first..end).rev().filter(|at| !matches!(list[*at].link(), Link::Ready(..)));
            for at in unused.take((end - first).saturating_sub(wanted)).collect::<Vec<_>>() {
                list.remove(at);
            }
        });
    }

    pub(super) fn edit(&self, change: impl FnOnce(&mut Vec<Arc<Slot>>)) {
        let mut slots = self.list.write().unwrap_or_else(PoisonError::into_inner);
        let mut list = slots.to_vec();
        change(&mut list);
        assert!(!list.is_empty(), "a client has an endpoint");
        *slots = list.into();
        drop(slots);
        self.changes.send_replace(());
    }
}
