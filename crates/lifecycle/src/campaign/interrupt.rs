//! Ctrl-C: the stories that run end with the signal, and the campaign still removes their files and prints what it has found.

use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::signal::unix::{SignalKind, signal};

static HAS_HAPPENED: AtomicBool = AtomicBool::new(false);

pub(super) fn catch() -> std::io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
    let mut interrupts = runtime.block_on(async { signal(SignalKind::interrupt()) })?;
    std::thread::spawn(move || {
        runtime.block_on(interrupts.recv());
        HAS_HAPPENED.store(true, Ordering::Relaxed);
    });
    Ok(())
}

/// A story may end before the signal has reached the thread above. The shell of a sandbox reports a signal as an exit code.
pub(super) fn notice(status: ExitStatus) {
    let number = SignalKind::interrupt().as_raw_value();
    if status.signal() == Some(number) || status.code() == Some(128 + number) {
        HAS_HAPPENED.store(true, Ordering::Relaxed);
    }
}

pub(super) fn has_happened() -> bool {
    HAS_HAPPENED.load(Ordering::Relaxed)
}
