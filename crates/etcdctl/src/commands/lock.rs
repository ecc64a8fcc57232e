//! `lock`: acquires a named lock, which one process at a time can hold.
//!
//! With a command, the lock is held until its [job](crate::job) has ended, and its exit code is
//! passed on. SIGTERM or the loss of the lock terminates the job. Without a command, the lock is
//! held until an interrupt.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::ExitStatusExt;
use std::pin::pin;
use std::process::ExitStatus;
use std::time::Duration;

use retcd_api::error::RpcError;
use retcd_api::etcdserverpb::RangeResponse;
use retcd_client::Watch;
use retcd_client::concurrency::{self, Locked, Mutex};

use crate::interrupts::Interrupts;
use crate::lease_session::{self, read_key, revision};
use crate::session::Session;
use crate::{job, supervisor};
use retcd_command_line::termination::{self, Signal};
use retcd_command_line::{Action, Command, Flag, Invocation};
use retcd_command_line::{Exit, Failure};
use retcd_go_format::quote::quote;

const WATCH_RETRY_PAUSE: Duration = Duration::from_millis(500);

pub(super) const COMMAND: Command = Command {
    operands: "<lockname> [exec-command arg1 arg2 ...]",
    short: "Acquires a named lock",
    long: "Acquires a named lock.\n\n\
           It is held until an interrupt, or while the given command runs, whose exit code is passed on. At SIGTERM, or if \
           the lease is lost or the key deleted, the command is terminated (SIGTERM, and SIGKILL after 5 seconds). On Linux, so are all \
           processes that it has started, and the lock is also held for its background processes, except daemons. \
           They are killed if etcdctl dies.",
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
            let lost = Box::pin(until_lost(&lease, &locked, &held));
            if program.is_empty() {
                lease_session::hold(
                    lost,
                    &mut interrupts,
                    "session expired",
                    session.printer,
                    &held,
                )
                .await
            } else {
                execute(program, &locked, &held, lost, &mut interrupts).await
            }
        }
    };
    result.and(lease_session::close(&lease, &session.client()).await)
}

/// Waits until the lease is lost or the key is deleted: then another client may hold the lock.
async fn until_lost(lease: &concurrency::Session, locked: &Locked, held: &RangeResponse) {
    let deleted = async {
        let mut header = held.header.unwrap_or_default();
        loop {
            let deletions = Watch::key(locked.key()).no_put();
            if lease.client().watch_after(deletions, &header).next().await.is_ok() {
                return;
            }
            // The watch may have missed the deletion, for instance after a compaction.
            match read_key(lease, locked.key(), locked.fencing_token()).await {
                Ok(reply) => header = reply.header.unwrap_or_default(),
                Err(concurrency::Error::SessionExpired) => return,
                Err(_) => {}
            }
            tokio::time::sleep(WATCH_RETRY_PAUSE).await;
        }
    };
    tokio::select! {
        () = deleted => {}
        () = lease.done() => {}
    }
}

/// Runs the command to its end, or until the lock is `lost`.
async fn execute(
    program: &[Vec<u8>],
    locked: &Locked,
    held: &RangeResponse,
    lost: impl Future<Output = ()>,
    interrupts: &mut Interrupts,
) -> Result<(), Failure> {
    let words: Vec<_> = program.iter().map(|word| OsStr::from_bytes(word)).collect();
    let revision = revision(held.header.as_ref()).to_string();
    let variables =
        [("ETCD_LOCK_KEY", OsStr::from_bytes(locked.key())), ("ETCD_LOCK_REV", revision.as_ref())];
    let (mut lost, mut is_lost) = (pin!(lost), false);
    let (mut hangup, mut has_hung_up) = (pin!(job::hangup()), false);
    let next_signal = async || {
        tokio::select! {
            signal = interrupts.next_signal() => signal,
            () = &mut hangup, if !has_hung_up => {
                has_hung_up = true;
                Signal::Terminate
            }
            () = &mut lost, if !is_lost => {
                is_lost = true;
                Signal::Terminate
            }
        }
    };
    // An exit would free the lock while the job still runs.
    termination::ignore();
    let status = supervisor::run(&words, variables, next_signal).await.map_err(|error| {
        let cause = match error.kind() {
            std::io::ErrorKind::NotFound => "executable file not found in $PATH".to_owned(),
            _ => error.to_string(),
        };
        Failure::new(Exit::Error, format!("exec: {}: {cause}", quote(&program[0])))
    })?;
    if is_lost {
        let text = "session expired: the lock is lost, and the command was terminated";
        return Err(Failure::new(Exit::Error, text));
    }
    if status.success() { Ok(()) } else { Err(unsuccessful(status)) }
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
