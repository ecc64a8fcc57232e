//! Trades memory for speed only while the heap is far below the member's memory limit.
//!
//! Transparent huge pages make a large index faster. But the allocator gives each thread regions of
//! its own, so they cost about 4 MiB per thread, which is most of the memory of a small member.
//! The allocator also keeps freed pages for a second, which can be hundreds of megabytes under load.

use std::time::Duration;

use retcd_config::{Config, host};
use rustix::thread::{disable_transparent_huge_pages, transparent_huge_pages_are_disabled};

use crate::allocator;

/// From this much anonymous memory per client thread on, huge pages add at most about a quarter.
const BYTES_PER_THREAD: u64 = 16 << 20;
/// What the heap may grow by between two checks.
const MARGIN_BYTES: u64 = 384 << 20;
/// With less free memory than this, freed pages are returned at once. Even a purge delay of 10 ms
/// keeps about 50 MiB under a load of large values.
const SAVING_MARGIN_BYTES: u64 = 160 << 20;
/// The first and the longest interval between checks. A start may load a large index at once.
const FIRST_INTERVAL: Duration = Duration::from_millis(50);
const INTERVAL: Duration = Duration::from_secs(1);

/// Leaves alone what the environment has set. A failure only costs memory or speed.
pub(crate) fn start(config: &Config) {
    let (memory, threads) = (config.memory(), config.client_threads() as u64 + 1);
    let sets_huge_pages = transparent_huge_pages_are_disabled() == Ok(false);
    let sets_purging = std::env::var_os("MIMALLOC_PURGE_DELAY").is_none();
    allocator::purge_small_pages();
    let tune = move || {
        let heap_bytes = host::anonymous_bytes().unwrap_or(0);
        let usable_bytes = memory.limit() / 4 * 3;
        let lacks = |bytes| heap_bytes + bytes > usable_bytes;
        let is_tight = lacks(MARGIN_BYTES);
        if sets_huge_pages {
            let _ =
                disable_transparent_huge_pages(is_tight || heap_bytes < BYTES_PER_THREAD * threads);
        }
        if sets_purging {
            let delay_ms = if is_tight { 10 } else { 1000 };
            let saves_memory = lacks(SAVING_MARGIN_BYTES);
            allocator::set_purge_delay(if saves_memory { 0 } else { delay_ms });
            if saves_memory {
                allocator::trim_c_heap();
            }
        }
    };
    tune();
    let _ = std::thread::Builder::new().name("heap-tuning".to_owned()).spawn(move || {
        let mut interval = FIRST_INTERVAL;
        loop {
            std::thread::sleep(interval);
            interval = INTERVAL.min(interval * 3 / 2);
            tune();
        }
    });
}
