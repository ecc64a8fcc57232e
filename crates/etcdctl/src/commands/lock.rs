//! `lock`: acquires a named lock, which one process at a time can hold.
//!
//! With a command, the lock is held until its [`Job`] has ended, and its exit code is passed on.
//! SIGTERM or the loss of the lease terminates the job. Without a command, the lock is held until
//! an interrupt.

use std::os::unix::process::ExitStatusExt;
use std::process::{ExitStatus, Stdio};

use retcd_api::error::RpcError;
use retcd_api::etcdserverpb::RangeResponse;
use retcd_client::concurrency::{self, Locked, Mutex};

use crate::interrupts::Interrupts;
use crate::job::Job;
use crate::lease_session::{self, read_key, revision};
use crate::session::Session;
use retcd_command_line::termination::{self, Signal};
use retcd_command_line::{Action, Command, Flag, Invocation};
use retcd_command_line::{Exit, Failure};
use retcd_go_format::quote::quote;

pub(super) const COMMAND: Command = Command {
    operands: "<lockname> [exec-command arg1 arg2 ...]",
    short: "Acquires a named lock",
    long: "Acquires a named lock.\n\n\
           It is held until an interrupt, or while the given command runs, whose exit code is passed on. At SIGTERM, or if \
           the lease is lost, the command is terminated (SIGTERM, and SIGKILL after 5 seconds). On Linux, so are all \
           processes that it has started, and the lock is also held for its background processes, except daemons.",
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
            lease_session::hold(&lease, &mut interrupts, "session expired", session.printer, &held)
                .await
        }
        Ok((held, locked)) => execute(program, &locked, &held, &lease, &mut interrupts).await,
    };
    result.and(lease_session::close(&lease, &session.client()).await)
}

/// Runs the command to its end, or until the lease is lost: then another client may hold the lock.
async fn execute(
    program: &[Vec<u8>],
    locked: &Locked,
    held: &RangeResponse,
    keep_alive: &concurrency::Session,
    interrupts: &mut Interrupts,
) -> Result<(), Failure> {
    use std::os::unix::ffi::OsStrExt;
    let to_os = |bytes: &Vec<u8>| std::ffi::OsStr::from_bytes(bytes).to_owned();
    let mut command = std::process::Command::new(to_os(&program[0]));
    command
        .args(program[1..].iter().map(to_os))
        .env("ETCD_LOCK_KEY", to_os(&locked.key().to_vec()))
        .env("ETCD_LOCK_REV", revision(held.header.as_ref()).to_string())
        .stdin(Stdio::null());
    // An exit would free the lock while the job still runs.
    termination::ignore();
    let mut job = Job::spawn(&mut command).map_err(|error| {
        let cause = match error.kind() {
            std::io::ErrorKind::NotFound => "executable file not found in $PATH".to_owned(),
            _ => error.to_string(),
        };
        Failure::new(Exit::Error, format!("exec: {}: {cause}", quote(&program[0])))
    })?;
    let status = tokio::select! {
        status = supervise(&mut job, interrupts) => status,
        () = keep_alive.done() => {
            job.terminate().await;
            return Err(Failure::new(Exit::Error, "session expired: the lock is lost, and the command was terminated"));
        }
    };
    if status.success() { Ok(()) } else { Err(unsuccessful(status)) }
}

/// Waits for the job, or terminates it at a signal.
async fn supervise(job: &mut Job, interrupts: &mut Interrupts) -> ExitStatus {
    let mut signal = tokio::select! {
        status = job.wait() => return status,
        signal = interrupts.next_signal() => signal,
    };
    // The terminal sends Ctrl-C to the command too, which may choose to continue. If it exits, its
    // background processes are left, since a shell makes them ignore SIGINT.
    while signal == Signal::Interrupt {
        signal = tokio::select! {
            _ = job.wait_for_command() => break,
            signal = interrupts.next_signal() => signal,
        };
    }
    job.terminate().await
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
