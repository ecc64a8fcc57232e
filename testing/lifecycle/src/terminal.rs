//! The terminal: output, and the ways in which a user ends a campaign early. The campaign then kills its stories and removes
//! their files.

use std::fmt::Display;
use std::io::Write;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::signal::unix::{SignalKind, signal};

static IS_INTERRUPTED: AtomicBool = AtomicBool::new(false);

/// From now on SIGINT, SIGTERM and SIGHUP interrupt the campaign instead of ending the process.
pub(crate) fn catch_signals() -> std::io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
    for kind in [SignalKind::interrupt(), SignalKind::terminate(), SignalKind::hangup()] {
        let mut signals = runtime.block_on(async { signal(kind) })?;
        runtime.spawn(async move {
            signals.recv().await;
            IS_INTERRUPTED.store(true, Ordering::Relaxed);
        });
    }
    std::thread::spawn(move || runtime.block_on(std::future::pending::<()>()));
    Ok(())
}

pub(crate) fn is_interrupted() -> bool {
    IS_INTERRUPTED.load(Ordering::Relaxed)
}

/// Writes to stdout. A closed pipe interrupts the campaign.
pub(crate) fn print(text: impl Display) {
    if write!(std::io::stdout(), "{text}").is_err() {
        IS_INTERRUPTED.store(true, Ordering::Relaxed);
    }
}

/// Prints a line, like `println!`.
macro_rules! say {
    ($($format:tt)*) => {
        $crate::terminal::print(format_args!("{}\n", format_args!($($format)*)))
    };
}

pub(crate) use say;
