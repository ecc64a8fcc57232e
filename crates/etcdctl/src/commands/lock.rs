//! `lock`: acquires a named lock, which one process at a time can hold.
//!
//! With a command the lock is held while the command runs, and its exit code is passed on; signals are left to the
//! command. Without one it is held until an interrupt. When the lease is lost, so is the lock, and the command is ended.

use std::os::unix::process::ExitStatusExt;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use retcd_api::error::RpcError;
use retcd_api::etcdserverpb::RangeResponse;
use retcd_client::concurrency::{self, Locked, Mutex};
use rustix::process::{Pid, Signal, kill_process};
use tokio::process::Child;

use crate::interrupts::Interrupts;
use crate::lease_session::{self, read_key, revision};
use crate::print::Reply;
use crate::session::Session;
use retcd_command_line::{Action, Command, Flag, Invocation};
use retcd_command_line::{Exit, Failure};
use retcd_go_format::quote::quote;
use retcd_net::descriptors;

/// How long a command that has lost its lock may take to end by itself.
const GRACE: Duration = Duration::from_secs(5);

pub(super) const COMMAND: Command = Command {
    operands: "<lockname> [exec-command arg1 arg2 ...]",
    short: "Acquires a named lock",
    long: "Acquires a named lock.\n\n\
           It is held until an interrupt, or while the given command runs, whose exit code is passed on. If the lease is \
           lost, another client may get the lock: then the command is terminated (SIGTERM, and SIGKILL after 5 seconds). \
           Its child processes get no signal, so a script should pass it on.",
    flags: &[Flag::int_of(
        "ttl",
        "10",
        "session TTL in seconds, after which a dead holder's lock is released",
    )],
    ..Command::new("lock", "concurrency", Action::Run(run))
};

fn run(invocation: &Invocation) -> Result<(), Failure> {
    let [name, program @ ..] = invocation.args.as_slice() else {
        return Err(Failure::bad_args(
            "lock takes a lock name argument and an optional command to execute",
        ));
    };
    // As in etcd's sessions, no time at all means the usual one.
    let ttl = match invocation.flags.int("ttl") {
        ttl if ttl > 0 => ttl,
        _ => 60,
    };
    let session = Session::open(invocation)?;
    session.block_on(lock(&session, name, program, ttl))
}

async fn lock(
    session: &Session,
    name: &[u8],
    program: &[Vec<u8>],
    ttl: i64,
) -> Result<(), Failure> {
    let mut interrupts = Interrupts::listen()?;
    let lease = lease_session::start(session.connector(), ttl, &mut interrupts).await?;
    let attempt = Box::pin(async {
        let locked = Mutex::from_bytes(&lease, name).lock().await?;
        Ok((read_key(&lease, locked.key(), locked.fencing_token()).await?, locked))
    });
    let expired = RpcError::SessionExpired.message();
    let result = match lease_session::acquire(&lease, &mut interrupts, expired, attempt).await {
        Err(failure) => Err(failure),
        Ok((held, _locked)) if program.is_empty() => {
            hold(session, &held, &lease, &mut interrupts).await
        }
        Ok((held, locked)) => execute(program, &locked, &held, &lease).await,
    };
    result.and(lease_session::close(&lease, &session.client()).await)
}

async fn hold(
    session: &Session,
    held: &RangeResponse,
    keep_alive: &concurrency::Session,
    interrupts: &mut Interrupts,
) -> Result<(), Failure> {
    session.print(&Reply::Range(held))?;
    tokio::select! {
        () = interrupts.next() => Ok(()),
        () = keep_alive.done() => Err(Failure::new(Exit::Error, "session expired")),
    }
}

/// Runs the command to its end, or until the lease is lost: then another client may hold the lock.
async fn execute(
    program: &[Vec<u8>],
    locked: &Locked,
    held: &RangeResponse,
    keep_alive: &concurrency::Session,
) -> Result<(), Failure> {
    use std::os::unix::ffi::OsStrExt;
    let to_os = |bytes: &Vec<u8>| std::ffi::OsStr::from_bytes(bytes).to_owned();
    let mut command = tokio::process::Command::new(to_os(&program[0]));
    command
        .args(program[1..].iter().map(to_os))
        .env("ETCD_LOCK_KEY", to_os(&locked.key().to_vec()))
        .env("ETCD_LOCK_REV", revision(held.header.as_ref()).to_string())
        .stdin(Stdio::null());
    // As in etcd. An exit would free the lock while the command still runs.
    retcd_command_line::termination::ignore();
    let status = match descriptors::with_first_limit(|| command.spawn()) {
        Ok(mut child) => tokio::select! {
            status = child.wait() => status,
            () = keep_alive.done() => {
                end(&mut child).await;
                return Err(Failure::new(Exit::Error, "session expired: the lock is lost, and the command was terminated"));
            }
        },
        Err(error) => Err(error),
    };
    match status {
        Ok(status) if status.success() => Ok(()),
        Ok(status) => Err(unsuccessful(status)),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
            let name = quote(&program[0]);
            Err(Failure::new(
                Exit::Error,
                format!("exec: {name}: executable file not found in $PATH"),
            ))
        }
        Err(error) => {
            Err(Failure::new(Exit::Error, format!("exec: {}: {error}", quote(&program[0]))))
        }
    }
}

/// Asks a command to end, and makes it end if it does not.
async fn end(child: &mut Child) {
    let pid = child.id().and_then(|id| Pid::from_raw(i32::try_from(id).ok()?));
    if let Some(pid) = pid {
        // It may have ended just now.
        let _ = kill_process(pid, Signal::TERM);
    }
    if tokio::time::timeout(GRACE, child.wait()).await.is_err() {
        let _ = child.kill().await;
    }
}

fn unsuccessful(status: ExitStatus) -> Failure {
    match (status.code().and_then(|code| u8::try_from(code).ok()), status.signal()) {
        (Some(code), _) => Failure::new(Exit::Child(code), format!("exit status {code}")),
        (None, Some(signal)) => {
            Failure::new(Exit::Child(u8::MAX), format!("signal: {}", signal_name(signal)))
        }
        (None, None) => Failure::new(Exit::Child(u8::MAX), status.to_string()),
    }
}

/// As Go names the signals that usually end programs.
fn signal_name(signal: i32) -> String {
    let name = match signal {
        1 => "hangup",
        2 => "interrupt",
        3 => "quit",
        4 => "illegal instruction",
        6 => "aborted",
        8 => "floating point exception",
        9 => "killed",
        11 => "segmentation fault",
        13 => "broken pipe",
        14 => "alarm clock",
        15 => "terminated",
        other => return format!("signal {other}"),
    };
    name.to_owned()
}
