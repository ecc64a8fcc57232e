//! `lock`: acquires a named lock, which one process at a time can hold.
//!
//! With a command, the lock is held until its [job](crate::job) has ended, and its exit code is
//! passed on. The job ends before the lease can. Without a command, the lock is held until an
//! interrupt.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::ExitStatusExt;
use std::pin::pin;
use std::process::ExitStatus;
use std::time::Duration;

use retcd_api::error::RpcError;
use retcd_api::etcdserverpb::RangeResponse;
use retcd_client::concurrency::{self, Locked, Mutex};
use tokio::sync::watch;

use crate::deadline::Deadline;
use crate::interrupts::Interrupts;
use crate::job::Ending;
use crate::lease_session::{self, read_key, revision};
use crate::session::Session;
use crate::{job, supervisor};
use retcd_command_line::termination::{self, Signal};
use retcd_command_line::{Action, Command, Exit, Failure, Flag, Invocation};
use retcd_go_format::quote::quote;

pub(super) const COMMAND: Command = Command {
    operands: "<lockname> [exec-command arg1 arg2 ...]",
    short: "Acquires a named lock",
    long: "Acquires a named lock.\n\n\
           It is held until an interrupt, or until the given command exits, whose exit code is passed on. SIGTERM is \
           passed on to the command. If the lease cannot be renewed, the command gets SIGTERM a fifth of the TTL before \
           the lease can expire, and SIGKILL at that time. On Linux, so do all processes that it has started.",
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
        Ok((held, locked)) => {
            if program.is_empty() {
                lease_session::hold(
                    locked.lost(),
                    &mut interrupts,
                    "session expired",
                    session.printer,
                    &held,
                )
                .await
            } else {
                let ttl = Duration::from_secs(ttl.unsigned_abs());
                Box::pin(execute(program, &lease, ttl, &locked, &held, &mut interrupts)).await
            }
        }
    };
    result.and(lease_session::close(&lease, session.connector()).await)
}

/// Runs the command to its end, or until the lock may be lost.
async fn execute(
    program: &[Vec<u8>],
    lease: &concurrency::Session,
    ttl: Duration,
    locked: &Locked,
    held: &RangeResponse,
    interrupts: &mut Interrupts,
) -> Result<(), Failure> {
    let words: Vec<_> = program.iter().map(|word| OsStr::from_bytes(word)).collect();
    let revision = revision(held.header.as_ref()).to_string();
    let variables =
        [("ETCD_LOCK_KEY", OsStr::from_bytes(locked.key())), ("ETCD_LOCK_REV", revision.as_ref())];
    let (mut hangup, mut has_hung_up) = (pin!(job::hangup()), false);
    let next_signal = async || {
        tokio::select! {
            signal = interrupts.next_signal() => signal,
            () = &mut hangup, if !has_hung_up => {
                has_hung_up = true;
                Signal::Terminate
            }
        }
    };
    // An exit would free the lock while the job still runs.
    termination::ignore();
    let mut expiries = lease.deadlines();
    let (sender, deadlines) =
        watch::channel(Deadline::of_lease(*expiries.borrow_and_update(), ttl));
    let follow_lease = async {
        loop {
            tokio::select! {
                biased;
                () = locked.lost() => break,
                Ok(()) = expiries.changed() => sender.send_replace(Deadline::of_lease(*expiries.borrow(), ttl)),
            };
        }
        sender.send_modify(|deadline| *deadline = deadline.after_loss());
        std::future::pending().await
    };
    let ending = tokio::select! {
        never = follow_lease => never,
        ending = supervisor::run(&words, variables, next_signal, deadlines) => ending,
    };
    let ending = ending.map_err(|error| {
        let cause = match error.kind() {
            std::io::ErrorKind::NotFound => "executable file not found in $PATH".to_owned(),
            _ => error.to_string(),
        };
        Failure::new(Exit::Error, format!("exec: {}: {cause}", quote(&program[0])))
    })?;
    match ending {
        Ending::Exited(status) if status.success() => Ok(()),
        Ending::Exited(status) => Err(unsuccessful(status)),
        Ending::Expired => Err(Failure::new(
            Exit::Error,
            "session expired: the lock is lost, and the command was terminated",
        )),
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
