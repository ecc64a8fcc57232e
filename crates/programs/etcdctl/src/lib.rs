//! `etcdctl`: etcd's command line client.
//!
//! Scripts rely on etcdctl's commands, flags, outputs and exit codes, and on what goes to stdout and what to stderr.
//! All of that is kept, down to Go's way of quoting a string and of reading a flag.
//!
//! ```text
//!   commands/      one file per command: arguments → request → reply
//!   print/         one file per output format: reply → bytes
//!   session.rs     flags, environment and context → client, printer, time limit
//!   connector.rs   clients for single endpoints
//!   diagnosis/     why a cluster does not answer: the cause, the missing members
//!   survey/        asks all members: facts and overviews       doctor/        hashes, certificates, the report
//!   console/       the server of `etcdctl console`           lock_queues.rs  locks at an etcd or retcd member
//!   security.rs    the TLS flags                             handshake.rs   TLS for HTTP requests
//!   lease_session.rs  the session of `lock` and `elect`      job.rs         the processes that `lock` runs
//!   input.rs       lines of stdin, with a line editor        arguments.rs   splitting them into arguments
//!   password.rs    prompts without echo                      terminal.rs    raw mode
//!   columns.rs     text that fits into columns               interrupts.rs  SIGINT and SIGTERM
//!   decode.rs      readable values and their differences, by the crate `values`
//!   http.rs        GET of a member's metrics                 log.rs  failure.rs
//!   deadline.rs    when a job must have ended                supervisor.rs  enforces that
//!   witness.rs     whether a job has got SIGTERM already
//!   transfer/      the planner and the writer of `kv`
//!   manual.rs      docs/reference/etcdctl.md and the man pages
//! ```
//!
//! The command line itself (commands, flags, help, completion, progress bars) is the crate `command-line`, which
//! etcdutl shares.
#![allow(clippy::print_stdout, clippy::print_stderr, reason = "this is a command line tool")]

mod arguments;
mod columns;
mod commands;
mod connector;
mod console;
mod deadline;
mod decode;
mod diagnosis;
mod doctor;
mod failure;
#[doc(hidden)]
pub mod fuzzing;
mod handshake;
mod http;
mod input;
mod interrupts;
mod job;
mod lease_session;
mod lock_queues;
mod log;
mod long_call;
#[cfg(test)]
mod manual;
mod password;
mod print;
mod security;
mod session;
mod supervisor;
mod survey;
mod terminal;
mod transfer;
mod witness;

#[cfg(test)]
mod tests;

use std::os::unix::ffi::OsStringExt;
use std::process::ExitCode;

/// Runs the command line of this process.
pub fn main() -> ExitCode {
    let args: Vec<_> = std::env::args_os().collect();
    if args.first().is_some_and(|name| name == supervisor::NAME) {
        return supervisor::main(&args[1..]);
    }
    retcd_command_line::termination::install();
    retcd_net::dns::install();
    retcd_net::descriptors::raise_limit();
    let args: Vec<Vec<u8>> = args.into_iter().skip(1).map(OsStringExt::into_vec).collect();
    let result = retcd_command_line::run(&commands::ROOT, &args);
    terminal::release();
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => diagnosis::explain(failure).report(),
    }
}
