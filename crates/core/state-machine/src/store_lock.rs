//! The lock of the store, and the threads that must not wait for it.
//!
//! The writer holds the lock for one batch of short entries. A long entry, such as a transaction that sorts many keys, holds it
//! exclusively only while it changes the store. Readers run beside its scans, at the revision before it. Other writers stay out.

use std::cell::Cell;
use std::marker::PhantomData;
use std::ops::{Deref, DerefMut};

use parking_lot::{RwLock, RwLockReadGuard, RwLockUpgradableReadGuard, RwLockWriteGuard};

use crate::store::Store;

thread_local! {
    static IS_FORBIDDEN: Cell<bool> = const { Cell::new(false) };
}

/// Marks code that sends heartbeats, runs elections or renews leases. While this value exists, a debug build panics if the
/// thread locks the store.
#[must_use]
pub struct NoStoreLock {
    was_forbidden: bool,
    /// The mark belongs to one thread.
    not_send: PhantomData<*const ()>,
}

impl NoStoreLock {
    pub fn enter() -> Self {
        let was_forbidden = cfg!(debug_assertions) && IS_FORBIDDEN.replace(true);
        NoStoreLock { was_forbidden, not_send: PhantomData }
    }
}

impl Drop for NoStoreLock {
    fn drop(&mut self) {
        if cfg!(debug_assertions) {
            IS_FORBIDDEN.set(self.was_forbidden);
        }
    }
}

#[track_caller]
fn check_thread() {
    debug_assert!(
        !IS_FORBIDDEN.get(),
        "heartbeats, elections and lease renewals must not wait for the store's lock"
    );
}

pub(crate) struct StoreLock(RwLock<Store>);

impl StoreLock {
    pub(crate) fn new(store: Store) -> Self {
        StoreLock(RwLock::new(store))
    }

    #[track_caller]
    pub(crate) fn read(&self) -> RwLockReadGuard<'_, Store> {
        check_thread();
        self.0.read()
    }

    #[track_caller]
    pub(crate) fn write(&self) -> RwLockWriteGuard<'_, Store> {
        check_thread();
        self.0.write()
    }

    pub(crate) fn write_entries(&self) -> ApplyGuard<'_> {
        ApplyGuard { guard: Some(self.write()), admits_readers: false }
    }
}

/// The lock while entries are applied.
pub(crate) struct ApplyGuard<'a> {
    /// `None` only inside [`read`](Self::read).
    guard: Option<RwLockWriteGuard<'a, Store>>,
    admits_readers: bool,
}

const IS_HELD: &str = "the guard is put back after each read";

impl ApplyGuard<'_> {
    /// Lets readers in during each [`read`](Self::read) from now on. All entries before the current one must be published.
    pub(crate) fn admit_readers(&mut self) {
        self.admits_readers = true;
    }

    pub(crate) fn admits_readers(&self) -> bool {
        self.admits_readers
    }

    /// Runs a scan of the writer. The store does not change meanwhile.
    pub(crate) fn read<T>(&mut self, scan: impl FnOnce(&Store) -> T) -> T {
        if self.admits_readers { self.read_shared(scan) } else { scan(self) }
    }

    /// Runs a scan beside readers. All entries before the current one must be published.
    pub(crate) fn read_shared<T>(&mut self, scan: impl FnOnce(&Store) -> T) -> T {
        let shared = RwLockWriteGuard::downgrade_to_upgradable(self.guard.take().expect(IS_HELD));
        let result = scan(&shared);
        self.guard = Some(RwLockUpgradableReadGuard::upgrade(shared));
        result
    }

    /// Hands the lock to the readers that wait, which a long replay would starve otherwise.
    pub(crate) fn unlock_fair(self) {
        RwLockWriteGuard::unlock_fair(self.guard.expect(IS_HELD));
    }
}

impl Deref for ApplyGuard<'_> {
    type Target = Store;

    fn deref(&self) -> &Store {
        self.guard.as_ref().expect(IS_HELD)
    }
}

impl DerefMut for ApplyGuard<'_> {
    fn deref_mut(&mut self) -> &mut Store {
        self.guard.as_mut().expect(IS_HELD)
    }
}
