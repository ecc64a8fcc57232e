//! Every decoder with its examples, and with two thousand damaged ones of each.

#![expect(unsafe_code, reason = "an allocator")]

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::panic::catch_unwind;

use retcd_fuzzing::damage::Damage;
use retcd_fuzzing::{DECODERS, Decoder};

const DAMAGED_PER_EXAMPLE: usize = 2_000;
/// The memory that any input may take, and what each of its bytes may add.
const BYTES_ALLOWED: usize = 1 << 20;
const BYTES_ALLOWED_PER_BYTE: usize = 1 << 10;

/// Measures the memory of each thread.
struct Meter;

#[global_allocator]
static METER: Meter = Meter;

thread_local! {
    /// Bytes in use, and the most that were.
    static USED: Cell<(usize, usize)> = const { Cell::new((0, 0)) };
}

fn note(taken: usize, freed: usize) {
    // Without a place to note it at the end of a thread.
    let _ = USED.try_with(|used| {
        let (now, peak) = used.get();
        let now = now.saturating_add(taken).saturating_sub(freed);
        used.set((now, peak.max(now)));
    });
}

// SAFETY: the system's allocator does the work.
unsafe impl GlobalAlloc for Meter {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        note(layout.size(), 0);
        // SAFETY: the caller's promise.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, memory: *mut u8, layout: Layout) {
        note(0, layout.size());
        // SAFETY: the caller's promise.
        unsafe { System.dealloc(memory, layout) }
    }
}

/// The memory that was in use during a call, beyond that before it.
fn peak(call: impl FnOnce()) -> usize {
    let (before, _) = USED.get();
    USED.set((before, before));
    call();
    USED.get().1 - before
}

fn check(decoder: &Decoder, input: &[u8]) {
    let decode = || {
        let outcome = catch_unwind(|| (decoder.decode)(input));
        assert!(outcome.is_ok(), "{}: {}", decoder.name, input.escape_ascii());
    };
    let allowed = BYTES_ALLOWED + BYTES_ALLOWED_PER_BYTE * input.len();
    // The first use of a static table allocates it. The example may not have reached that table.
    let bytes =
        Some(peak(decode)).filter(|bytes| *bytes <= allowed).unwrap_or_else(|| peak(decode));
    assert!(bytes <= allowed, "{}: {bytes} bytes for {}", decoder.name, input.escape_ascii());
}

macro_rules! test_each {
    ($($name:ident)*) => {
        $(#[test]
        fn $name() {
            let decoder = DECODERS.iter().find(|decoder| decoder.name == stringify!($name));
            let decoder = decoder.expect("it is in the list");
            let mut damage = Damage::new(1);
            for example in (decoder.examples)() {
                assert!((decoder.decode)(&example), "{}", example.escape_ascii());
                for _ in 0..DAMAGED_PER_EXAMPLE {
                    check(decoder, &damage.damaged(&example));
                }
            }
        })*

        #[test]
        fn no_decoder_is_left_out() {
            let tested = [$(stringify!($name)),*];
            assert!(DECODERS.iter().map(|decoder| decoder.name).eq(tested));
        }
    };
}

test_each! {
    grpc http1 http2 json websocket peer_streams raft requests wal snapshot bbolt record certificate config go_format urls values
    record_stream lmdb backup encryption jwt client_http2 dns reports console
    etcdctl_input key_file host_files discovery
}
