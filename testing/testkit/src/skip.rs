//! Tests that cannot run on this machine. When the test program ends, it prints which they were.
//! nextest hides that output, so they are appended to the file `SKIPPED_TESTS` instead, if it is set.
//!
//! Where the variable `CI` is set, everything that can be installed has to be there: then such a test fails.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::fs::File;
use std::io::Write;
use std::sync::{Mutex, PoisonError};

static SKIPPED: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());

/// Skips the running test because a program or a file is missing.
///
/// # Panics
/// The variable `CI` is set.
pub fn skip_without(what: impl Display) {
    assert!(std::env::var_os("CI").is_none(), "this test needs {what}");
    skip(format_args!("needs {what}"));
}

/// Skips the running test, or a part of it, for a reason that no installation changes.
pub fn skip(reason: impl Display) {
    let thread = std::thread::current();
    let line = format!("skipped: {}: {reason}\n", thread.name().unwrap_or("a test"));
    if let Some(path) = std::env::var_os("SKIPPED_TESTS") {
        let file = File::options().append(true).create(true).open(path);
        let written = file.and_then(|mut file| file.write_all(line.as_bytes()));
        return written.expect("SKIPPED_TESTS names a writable file");
    }
    let mut skipped = SKIPPED.lock().unwrap_or_else(PoisonError::into_inner);
    if skipped.is_empty() {
        at_exit(print_skipped);
    }
    skipped.insert(line);
}

/// Writes to the process's own output: the test harness keeps what a passed test prints to itself.
extern "C" fn print_skipped() {
    let skipped = SKIPPED.lock().unwrap_or_else(PoisonError::into_inner);
    let lines: String = skipped.iter().map(String::as_str).collect();
    let _ = std::io::stderr().write_all(lines.as_bytes());
}

#[allow(unsafe_code, reason = "the test harness has no hook for its end")]
fn at_exit(run: extern "C" fn()) {
    // SAFETY: the function takes nothing and does not unwind: it neither panics nor allocates more than a text.
    unsafe { libc::atexit(run) };
}
