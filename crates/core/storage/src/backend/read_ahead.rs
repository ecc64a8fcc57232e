//! [`ReadAhead`]: decides whether a page fault in the database also reads the neighbouring pages.
//!
//! That speeds up scans, but multiplies the disk reads of a single record. The kernel has one
//! setting for the whole map, so a scan turns it on, and a lookup turns it off unless a scan is
//! running. Reads of one kind cause no system calls.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use parking_lot::Mutex;

#[derive(Debug, Default)]
pub(super) struct ReadAhead {
    is_off: AtomicBool,
    scans: AtomicUsize,
    /// Held while the setting changes.
    switch: Mutex<()>,
}

/// Keeps the setting from changing while it exists.
#[must_use]
pub(super) struct RunningScan<'a>(&'a ReadAhead);

impl ReadAhead {
    /// Calls `advise` if the setting has to change. Of scans that overlap, the first one decides.
    pub(super) fn begin_scan(&self, is_on: bool, advise: impl FnOnce(bool)) -> RunningScan<'_> {
        let _switch = self.switch.lock();
        if self.scans.fetch_add(1, Ordering::Relaxed) == 0
            && self.is_off.swap(!is_on, Ordering::Relaxed) == is_on
        {
            advise(is_on);
        }
        RunningScan(self)
    }

    pub(super) fn begin_lookup(&self, advise: impl FnOnce(bool)) {
        let must_switch =
            || !self.is_off.load(Ordering::Relaxed) && self.scans.load(Ordering::Relaxed) == 0;
        if must_switch()
            && let Some(_switch) = self.switch.try_lock()
            && must_switch()
        {
            self.is_off.store(true, Ordering::Relaxed);
            advise(false);
        }
    }
}

impl Drop for RunningScan<'_> {
    fn drop(&mut self) {
        self.0.scans.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_change_between_lookups_and_scans_is_advised() {
        let (read_ahead, mut advised) = (ReadAhead::default(), Vec::new());
        for _ in 0..2 {
            read_ahead.begin_lookup(|is_on| advised.push(is_on));
        }
        for _ in 0..2 {
            let _scan = read_ahead.begin_scan(true, |is_on| advised.push(is_on));
            read_ahead.begin_lookup(|is_on| advised.push(is_on));
        }
        assert_eq!(advised, [false, true]);
        read_ahead.begin_lookup(|is_on| advised.push(is_on));
        assert_eq!(advised, [false, true, false]);
    }
}
