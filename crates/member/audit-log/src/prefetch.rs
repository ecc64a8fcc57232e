//! CPU cache prefetching.
//!
//! When a call ends, its request and the queue's tail are no longer cached. These cache misses are a sixth of the cost of a line.

/// Prefetches the memory at `address`, which need not be valid. Does nothing except on x86-64.
#[inline]
#[allow(unsafe_code, reason = "std has no safe function for it yet")]
pub fn prefetch<T>(address: *const T) {
    #[cfg(target_arch = "x86_64")]
    // SAFETY: every x86-64 has the instruction. It neither faults nor changes what the program sees.
    unsafe {
        std::arch::x86_64::_mm_prefetch::<{ std::arch::x86_64::_MM_HINT_T0 }>(address.cast());
    }
    #[cfg(not(target_arch = "x86_64"))]
    let _ = address;
}
