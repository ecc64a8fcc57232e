//! The command line of etcd's tools: a tree of commands, each with flags.
//!
//! The syntax is that of Go's pflag and cobra, which users of etcdctl and etcdutl are used to:
//! - flags may stand anywhere before `--`, as `--flag value`, `--flag=value`, `-w value` or `-wvalue`;
//! - boolean flags take a value only with `=`;
//! - a command may be named by any prefix that no other shares; etcd's commands come first.
//!
//! Errors in a command line have cobra's words and layout, and exit code 1.
//!
//! Beside it stands what both tools show: sizes for people ([`units`]), tables ([`table`]), the progress of long work
//! ([`progress`]), how a command fails ([`Failure`]), and how a signal ends it ([`termination`]).
//!
//! It is not parsed by a library: no Rust parser takes this syntax, and etcdctl reads the lines of `txn` and `watch -i`
//! with the same parser.
#![allow(clippy::print_stderr, reason = "this is the command line of tools")]

mod command;
mod complete;
pub mod completion;
mod failure;
mod flags;
mod help;
pub mod moment;
pub mod progress;
mod resolve;
mod run;
mod suggest;
pub mod table;
pub mod termination;
pub mod units;
pub mod window;

use std::borrow::Cow;
use std::io::{ErrorKind, IsTerminal, Write};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicBool, Ordering};

use retcd_go_format::bidi;

pub use command::{Action, Command, EXTRA, Invocation};
pub use complete::answer;
pub use failure::{Exit, Failure};
pub use flags::{Flag, FlagType, Flags, HELP, Parsed, parse};
pub use help::{WIDTH, about, default, flag_usages, kind, synopsis, text};
pub use resolve::resolve;
pub use run::run;

/// Whether stdout is a terminal.
pub fn is_terminal() -> bool {
    static IS_TERMINAL: LazyLock<bool> = LazyLock::new(|| std::io::stdout().is_terminal());
    *IS_TERMINAL
}

static IS_TERMINAL_RESERVED: AtomicBool = AtomicBool::new(false);

/// Keeps progress off a terminal that is also stdout: `kubectl exec -t >FILE` saves both.
pub fn reserve_terminal_for_data() {
    let is_shared = is_terminal() && std::io::stderr().is_terminal();
    IS_TERMINAL_RESERVED.store(is_shared, Ordering::Relaxed);
}

/// Whether [`reserve_terminal_for_data`] has found such a terminal.
pub fn is_terminal_reserved() -> bool {
    IS_TERMINAL_RESERVED.load(Ordering::Relaxed)
}

/// Output as stdout gets it: with bidirectional controls escaped on a terminal, otherwise exact.
pub fn for_stdout(bytes: &[u8]) -> Cow<'_, [u8]> {
    if is_terminal() { bidi::escape_bytes(bytes) } else { bytes.into() }
}

/// As [`for_stdout`], for text whose width is measured before it is written.
pub fn text_for_stdout(text: &str) -> Cow<'_, str> {
    if is_terminal() { bidi::escape(text) } else { text.into() }
}

/// Writes to stderr in one piece, with bidirectional controls escaped on a terminal.
pub fn write_err(bytes: &[u8]) {
    let mut stderr = std::io::stderr();
    let is_escaped = !bytes.is_ascii() && stderr.is_terminal();
    let bytes = if is_escaped { bidi::escape_bytes(bytes) } else { bytes.into() };
    // An error on stderr cannot be reported.
    let _ = progress::suspend(|| stderr.write_all(&bytes));
}

/// Writes to stdout, above the progress bar.
///
/// # Errors
/// See [`write_failure`].
pub fn write_out(bytes: &[u8]) -> Result<(), Failure> {
    let mut stdout = std::io::stdout().lock();
    let mut write = || stdout.write_all(&for_stdout(bytes)).and_then(|()| stdout.flush());
    let written = if is_terminal() { progress::suspend(write) } else { write() };
    written.map_err(|error| write_failure(&error))
}

/// The failure of a write to stdout. A closed pipe is not reported: its reader may have read enough, as `head` does.
pub fn write_failure(error: &std::io::Error) -> Failure {
    match error.kind() {
        ErrorKind::BrokenPipe => Failure::silent(Exit::Error),
        _ => Failure::new(Exit::Error, format!("write stdout: {error}")),
    }
}
