//! `etcdutl`: works on a member's files while the member is down.
//!
//! Commands, flags, outputs and exit codes are those of etcd's tool; `check` and `export` are additions. Commands that only read
//! accept databases of etcd (bbolt) and of our server (LMDB); commands that change a data directory accept ours only.
//!
//! ```text
//!   commands/   one file per command        file.rs    opens and locks database files
//!   print.rs    results in all formats      log.rs     log lines on stderr
//!   progress.rs progress of long work       manual.rs  the man pages
//!   unfinished.rs  directories that are removed if a signal ends the command
//! ```
//!
//! The crate `command-line` parses the command line; the crate `conversion` converts databases.
#![allow(clippy::print_stderr, reason = "this is a command line tool")]

mod commands;
mod file;
mod keys;
mod log;
#[cfg(test)]
mod manual;
mod print;
mod progress;
mod unfinished;

use std::os::unix::ffi::OsStringExt;
use std::process::ExitCode;

/// Runs the command line of this process.
pub fn main() -> ExitCode {
    retcd_command_line::termination::install();
    retcd_net::dns::install();
    retcd_net::descriptors::raise_limit();
    retcd_storage::fs::ignore_sigxfsz();
    let args: Vec<Vec<u8>> = std::env::args_os().skip(1).map(OsStringExt::into_vec).collect();
    match retcd_command_line::run(&commands::ROOT, &args) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => failure.report(),
    }
}
