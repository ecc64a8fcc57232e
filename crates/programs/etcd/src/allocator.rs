//! Settings of the allocators that decide when free memory goes back to the kernel.
#![expect(unsafe_code, reason = "the allocators have only C interfaces for their settings")]

use libmimalloc_sys::{mi_option_allow_thp, mi_option_get, mi_option_purge_delay, mi_option_set};

/// Sets how long freed pages are kept before they go back to the kernel. The default is a second.
pub(crate) fn set_purge_delay(delay_ms: libc::c_long) {
    // SAFETY: this stores one word. A thread that reads the old value only purges at another time.
    unsafe { mi_option_set(mi_option_purge_delay, delay_ms) }
}

/// By default mimalloc returns only whole huge pages, also in a process that has disabled them.
pub(crate) fn purge_small_pages() {
    // SAFETY: these access one word. A thread that reads the old value only purges less.
    unsafe { mi_option_set(mi_option_allow_thp, mi_option_get(mi_option_allow_thp).min(1)) }
}

/// Makes the large blocks of LMDB and zstd, which use the C library's allocator, go back to the
/// kernel as soon as they are freed. The setting is never undone.
pub(crate) fn trim_c_heap() {
    #[cfg(target_env = "gnu")]
    // SAFETY: both take the allocator's locks, and affect only free memory.
    unsafe {
        // glibc's default, which it otherwise raises to the size of the largest freed block.
        libc::mallopt(libc::M_MMAP_THRESHOLD, 128 << 10);
        libc::malloc_trim(0);
    }
}
