//! Defers transparent huge pages until the heap is large.
//!
//! They make a large index faster. But the allocator gives each thread regions of its own, so they
//! cost about 4 MiB per thread, which is most of the memory of a small member.

use std::time::Duration;

use rustix::thread::{disable_transparent_huge_pages, transparent_huge_pages_are_disabled};

/// From this much anonymous memory per client thread on, huge pages add at most about a quarter.
const BYTES_PER_THREAD: u64 = 16 << 20;
/// The first and the longest interval between checks. A start may load a large index at once.
const FIRST_INTERVAL: Duration = Duration::from_millis(50);
const INTERVAL: Duration = Duration::from_secs(1);

/// A failure only costs memory or speed.
pub(crate) fn defer(client_threads: usize) {
    if transparent_huge_pages_are_disabled() != Ok(false) {
        return;
    }
    let _ = disable_transparent_huge_pages(true);
    let threshold = BYTES_PER_THREAD * (client_threads as u64 + 1);
    let _ = std::thread::Builder::new().name("huge-pages".to_owned()).spawn(move || {
        let mut interval = FIRST_INTERVAL;
        while anonymous_bytes().is_some_and(|bytes| bytes < threshold) {
            std::thread::sleep(interval);
            interval = INTERVAL.min(interval * 3 / 2);
        }
        let _ = disable_transparent_huge_pages(false);
    });
}

fn anonymous_bytes() -> Option<u64> {
    let statm = std::fs::read_to_string("/proc/self/statm").ok()?;
    let mut pages = statm.split(' ').skip(1).map(|number| number.parse::<u64>().ok());
    let (resident, shared) = (pages.next()??, pages.next()??);
    Some(resident.saturating_sub(shared) * rustix::param::page_size() as u64)
}
