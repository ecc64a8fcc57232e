//! The allocator: mimalloc, asked for an alignment only where a block would not have it anyway.
//!
//! The crate `mimalloc` always asks. For sizes that are no power of two, that goes past the lists of free blocks: a tenth of
//! the instructions of a read of one key.
#![expect(unsafe_code, reason = "an allocator has to be")]

use std::alloc::{GlobalAlloc, Layout};

use libmimalloc_sys as sys;

/// `MI_MAX_ALIGN_SIZE`: blocks of at least this size are aligned to it, smaller ones to their size.
const ALIGNED_ANYWAY: usize = 16;

pub(crate) struct Allocator;

fn is_aligned_anyway(align: usize, size: usize) -> bool {
    align <= ALIGNED_ANYWAY && align <= size
}

// SAFETY: mimalloc's functions have the contract of `GlobalAlloc`: blocks of at least the size, null without memory, aligned
// as asked for or, by `is_aligned_anyway`, as every block. It frees and moves blocks of either origin.
unsafe impl GlobalAlloc for Allocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        let (size, align) = (layout.size(), layout.align());
        // SAFETY: the arguments are those of a valid layout.
        unsafe {
            if is_aligned_anyway(align, size) {
                sys::mi_malloc(size).cast()
            } else {
                sys::mi_malloc_aligned(size, align).cast()
            }
        }
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        let (size, align) = (layout.size(), layout.align());
        // SAFETY: as above.
        unsafe {
            if is_aligned_anyway(align, size) {
                sys::mi_zalloc(size).cast()
            } else {
                sys::mi_zalloc_aligned(size, align).cast()
            }
        }
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, _: Layout) {
        // SAFETY: the caller gives back a block of this allocator.
        unsafe { sys::mi_free(block.cast()) }
    }

    #[inline]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, new_size: usize) -> *mut u8 {
        let align = layout.align();
        // SAFETY: as above; the new size is valid for this alignment.
        unsafe {
            if is_aligned_anyway(align, new_size) {
                sys::mi_realloc(block.cast(), new_size).cast()
            } else {
                sys::mi_realloc_aligned(block.cast(), new_size, align).cast()
            }
        }
    }
}

/// `mi_option_purge_delay`, in milliseconds.
#[cfg(target_os = "linux")]
const PURGE_DELAY: libc::c_int = 15;

/// Sets how long freed pages are kept before they go back to the kernel. The default is a second.
#[cfg(target_os = "linux")]
pub(crate) fn set_purge_delay(delay_ms: libc::c_long) {
    unsafe extern "C" {
        fn mi_option_set(option: libc::c_int, value: libc::c_long);
    }
    // SAFETY: this stores one word. A thread that reads the old value only purges at another time.
    unsafe { mi_option_set(PURGE_DELAY, delay_ms) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[cfg(target_os = "linux")]
    #[test]
    fn the_number_of_the_purge_delay_matches_the_library() {
        unsafe extern "C" {
            fn mi_option_get(option: libc::c_int) -> libc::c_long;
        }
        // SAFETY: it only reads the option. No other option has this default.
        assert_eq!(unsafe { mi_option_get(PURGE_DELAY) }, 1000);
    }

    #[test]
    fn blocks_are_aligned_and_keep_their_content() {
        for align in (0..8).map(|power| 1 << power) {
            for size in (1..400).chain([1000, 1025, 5000, 70_000, 3 << 20]) {
                let layout = Layout::from_size_align(size, align).unwrap();
                // SAFETY: written and read within the sizes, and given back with the last one.
                unsafe {
                    let block = Allocator.alloc_zeroed(layout);
                    assert_eq!(
                        (block as usize % align, *block.add(size - 1)),
                        (0, 0),
                        "{layout:?}"
                    );
                    *block = 7;
                    let block = Allocator.realloc(block, layout, size * 3 / 2 + 1);
                    assert_eq!((block as usize % align, *block), (0, 7), "{layout:?}");
                    let layout = Layout::from_size_align(size * 3 / 2 + 1, align).unwrap();
                    Allocator.dealloc(block, layout);
                    let block = Allocator.alloc(layout);
                    assert_eq!(block as usize % align, 0, "{layout:?}");
                    Allocator.dealloc(block, layout);
                }
            }
        }
    }
}
