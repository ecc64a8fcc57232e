//! Gives libFuzzer's input to the decoder that `DECODER` names.

#![no_main]

use std::alloc::{GlobalAlloc, Layout, System};
use std::path::Path;
use std::sync::OnceLock;

use libfuzzer_sys::fuzz_target;
use retcd_fuzzing::{DECODERS, Decoder};

static DECODER: OnceLock<&Decoder> = OnceLock::new();

/// The same as `-malloc_limit_mb` in `run.sh`, which libFuzzer enforces only with a sanitizer.
const ALLOCATION_BYTES_MAX: usize = 512 << 20;

/// Refuses a huge allocation, which the RSS limit misses as long as its pages are untouched.
struct Capped;

#[global_allocator]
static ALLOCATOR: Capped = Capped;

// SAFETY: the system's allocator does the work, and an allocation may fail.
unsafe impl GlobalAlloc for Capped {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        if layout.size() > ALLOCATION_BYTES_MAX {
            return std::ptr::null_mut();
        }
        // SAFETY: the caller's promise.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, memory: *mut u8, layout: Layout) {
        // SAFETY: the caller's promise.
        unsafe { System.dealloc(memory, layout) }
    }
}

/// Chooses the decoder, and writes its examples into its corpus, from which libFuzzer starts.
fn start() {
    let name = std::env::var("DECODER").unwrap_or_default();
    let Some(decoder) = DECODERS.iter().find(|decoder| decoder.name == name) else {
        let names: Vec<_> = DECODERS.iter().map(|decoder| decoder.name).collect();
        eprintln!("DECODER is one of: {}", names.join(" "));
        std::process::exit(1);
    };
    let corpus = Path::new(env!("CARGO_MANIFEST_DIR")).join("corpus").join(decoder.name);
    std::fs::create_dir_all(&corpus).expect("the corpus can be written");
    for (number, example) in (decoder.examples)().into_iter().enumerate() {
        assert!((decoder.decode)(&example), "example {number} is refused");
        let file = corpus.join(format!("example-{number}"));
        std::fs::write(file, example).expect("the corpus can be written");
    }
    DECODER.get_or_init(|| decoder);
}

fuzz_target!(init: start(), |input: &[u8]| {
    if let Some(decoder) = DECODER.get() {
        (decoder.decode)(input);
    }
});
