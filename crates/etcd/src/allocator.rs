//! The allocator: mimalloc, asked for an alignment only where a block would not have it anyway.
//!
//! The crate `mimalloc` always asks. For sizes that are no power of two, that goes past the lists of free blocks: a tenth of
//! the instructions of a read of one key.
#![expect(unsafe_code, reason = "an allocator has to be")]

use std::alloc::{GlobalAlloc, Layout};
use std::sync::atomic::{AtomicBool, Ordering};

use libmimalloc_sys as sys;

/// `MI_MAX_ALIGN_SIZE`: blocks of at least this size are aligned to it, smaller ones to their size.
const ALIGNED_ANYWAY: usize = 16;

/// mimalloc puts blocks of about these sizes into pages of 4 MiB, one for each size and thread. Such
/// a page stays resident until its thread allocates that size again. A larger block has its own page.
const SHARED_LARGE_BYTES: std::ops::RangeInclusive<usize> = 64 << 10..=512 << 10;

static SAVES_MEMORY: AtomicBool = AtomicBool::new(false);

pub(crate) struct Allocator;

/// The size to ask for. The part beyond `size` is never touched, so it takes no memory.
#[inline]
fn padded(size: usize) -> usize {
    if SHARED_LARGE_BYTES.contains(&size) && SAVES_MEMORY.load(Ordering::Relaxed) {
        SHARED_LARGE_BYTES.end() + 1
    } else {
        size
    }
}

fn is_aligned_anyway(align: usize, size: usize) -> bool {
    align <= ALIGNED_ANYWAY && align <= size
}

// SAFETY: mimalloc's functions have the contract of `GlobalAlloc`: blocks of at least the size, null without memory, aligned
// as asked for or, by `is_aligned_anyway`, as every block. It frees and moves blocks of either origin.
unsafe impl GlobalAlloc for Allocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        let (size, align) = (padded(layout.size()), layout.align());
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
        // SAFETY: as above; only the requested bytes of a valid block are written.
        unsafe {
            if padded(size) != size {
                let block = self.alloc(layout);
                if !block.is_null() {
                    block.write_bytes(0, size);
                }
                block
            } else if is_aligned_anyway(align, size) {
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
        // SAFETY: as above; the new size is valid for this alignment, and the blocks are distinct.
        unsafe {
            if padded(new_size) != new_size || padded(layout.size()) != layout.size() {
                // mimalloc would copy the padding too.
                let moved = self.alloc(Layout::from_size_align_unchecked(new_size, align));
                if !moved.is_null() {
                    moved.copy_from_nonoverlapping(block, layout.size().min(new_size));
                    self.dealloc(block, layout);
                }
                moved
            } else if is_aligned_anyway(align, new_size) {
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

/// Makes large blocks go back to the kernel as soon as they are freed, also those of LMDB and zstd,
/// which use the C library's allocator. Needs a purge delay of 0. glibc's setting is never undone.
#[cfg(target_os = "linux")]
pub(crate) fn set_saves_memory(saves_memory: bool) {
    SAVES_MEMORY.store(saves_memory, Ordering::Relaxed);
    #[cfg(target_env = "gnu")]
    if saves_memory {
        // SAFETY: both take the allocator's locks, and affect only free memory.
        unsafe {
            // glibc's default, which it otherwise raises to the size of the largest freed block.
            libc::mallopt(libc::M_MMAP_THRESHOLD, 128 << 10);
            libc::malloc_trim(0);
        }
    }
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
        for (align, saves_memory) in (0..16).map(|case| (1 << (case / 2), case % 2 == 0)) {
            SAVES_MEMORY.store(saves_memory, Ordering::Relaxed);
            for size in (1..400).chain([1000, 1025, 5000, 50_000, 70_000, 500_000, 3 << 20]) {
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
