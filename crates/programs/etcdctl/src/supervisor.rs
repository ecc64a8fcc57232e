//! The supervisor: a process between etcdctl and its [`Job`], which ends the job before its lease
//! can, also if etcdctl is stopped or dies.
//!
//! ```text
//!   etcdctl ──deadlines and signals──► supervisor ──► command ──► its descendants
//!           ◄─────── ending ─────────
//! ```
//!
//! The kernel can kill a child when its parent dies, but not the child's descendants. So etcdctl
//! runs its own program again under another name, with a socket as standard input. When the socket
//! closes, etcdctl has died and nothing renews the lease, so the job gets no time to clean up. If
//! the supervisor dies instead, etcdctl adopts the job and kills it.
//!
//! Without `/proc/self/exe` there is no supervisor, and etcdctl runs the command itself.

use std::ffi::{OsStr, OsString};
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::pin::pin;
use std::process::{Command, ExitCode, ExitStatus, Stdio};

use retcd_command_line::termination::{self, Signal};
use rustix::io::Errno;
use rustix::process;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::{mpsc, watch};

use crate::deadline::Deadline;
use crate::job::{Ending, Job, Stop};
use crate::witness::Witness;

/// The supervisor's `argv[0]`. It lacks "etcdctl", so that `pkill -f etcdctl` spares the process.
pub(crate) const NAME: &str = "lock-supervisor";
/// The messages that are not deadlines. The first one says that etcdctl has got the report.
const CONFIRMATION: u128 = 0;
const STOPS: [(u128, Stop); 3] =
    [(1, Stop::Interrupt), (2, Stop::Terminate), (3, Stop::GroupTerminated)];
/// The report of [`Ending::Expired`].
const EXPIRED: i32 = i32::MIN;

/// Runs `program`, a name and its arguments, as a job. Fails if the command cannot be started.
pub(crate) async fn run(
    program: &[&OsStr],
    variables: [(&str, &OsStr); 2],
    mut next_signal: impl AsyncFnMut() -> Signal,
    mut deadlines: watch::Receiver<Deadline>,
) -> io::Result<Ending> {
    let (socket, other_end) = UnixStream::pair()?;
    let mut socket = asynchronous(socket)?;
    let mut own = own_program();
    own.args(program).envs(variables).stdin(OwnedFd::from(other_end));
    let spawned = if is_run_by_loader() { None } else { Job::spawn(&mut own).ok() };
    // It has the other end of the socket.
    drop(own);
    let Some(mut supervisor) = spawned else {
        if deadlines.borrow().is_near() {
            return Ok(Ending::Expired);
        }
        let mut job = Job::spawn(command(program).envs(variables))?;
        return Ok(job.supervise(async || next_signal().await.into(), deadlines).await);
    };
    let (mut witness, (mut reader, mut writer)) =
        (Witness::spawn(&mut own_program()), socket.split());
    let mut report = pin!(reader.read_i32());
    deadlines.mark_changed();
    let report = loop {
        let message = tokio::select! {
            biased;
            report = &mut report => break report,
            Ok(()) = deadlines.changed() => deadlines.borrow().encode(),
            signal = next_signal() => {
                let stop = match (signal, &mut witness) {
                    (Signal::Terminate, Some(witness)) => {
                        if witness.is_terminated().await { Stop::GroupTerminated } else { Stop::Terminate }
                    }
                    _ => signal.into(),
                };
                STOPS.iter().find(|it| it.1 == stop).expect("every stop has a message").0
            }
        };
        // The report tells why the supervisor has gone.
        let _ = writer.write_u128(message).await;
    };
    drop(witness);
    let Ok(report) = report else { return Ok(Ending::Exited(supervisor.kill().await)) };
    let _ = writer.write_u128(CONFIRMATION).await;
    supervisor.wait_for_command().await;
    decode(report)
}

fn own_program() -> Command {
    let mut command = Command::new("/proc/self/exe");
    command.arg0(NAME);
    command
}

/// After `ld.so etcdctl`, `/proc/self/exe` is the dynamic loader.
fn is_run_by_loader() -> bool {
    let program = std::env::current_exe().unwrap_or_default();
    let name = program.file_name().unwrap_or_default().to_string_lossy();
    name.starts_with("ld") && name.contains(".so")
}

/// The supervisor's process or, without a program, the [`Witness`].
pub(crate) fn main(program: &[OsString]) -> ExitCode {
    if program.is_empty() {
        let _ = io::copy(&mut io::stdin(), &mut io::sink());
        return ExitCode::SUCCESS;
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    match runtime.and_then(|runtime| runtime.block_on(supervise(program))) {
        Ok(()) => ExitCode::SUCCESS,
        Err(_) => ExitCode::FAILURE,
    }
}

async fn supervise(program: &[OsString]) -> io::Result<()> {
    let mut socket = asynchronous(io::stdin().as_fd().try_clone_to_owned()?.into())?;
    let (mut reader, mut writer) = socket.split();
    let (sender, deadlines) = watch::channel(Deadline::decode(reader.read_u128().await?));
    if deadlines.borrow().is_near() {
        return writer.write_i32(EXPIRED).await;
    }
    let mut job = match start(program) {
        Ok(started) => started,
        Err(error) => return writer.write_i32(encode(&Err(error))).await,
    };
    // A signal to etcdctl's process group, such as SIGHUP, must not end the supervisor too.
    let _ = process::setsid();
    let (stop, mut stops) = mpsc::unbounded_channel();
    let confirmation = async {
        loop {
            let message = reader.read_u128().await?;
            match STOPS.iter().find(|it| it.0 == message) {
                Some((_, known)) => drop(stop.send(*known)),
                None if message == CONFIRMATION => return io::Result::Ok(()),
                None => drop(sender.send_replace(Deadline::decode(message))),
            }
        }
    };
    let report = async {
        let next_stop = async || stops.recv().await.unwrap_or(Stop::Terminate);
        let ending = job.supervise(next_stop, deadlines).await;
        writer.write_i32(encode(&Ok(ending))).await
    };
    // Processes stay only if etcdctl confirms: one signal may have killed both it and the command.
    if tokio::try_join!(biased; confirmation, report).is_err() {
        job.kill().await;
    }
    Ok(())
}

fn start(program: &[OsString]) -> io::Result<Job> {
    // Signals count only when etcdctl passes them on.
    termination::intercept(drop)?;
    termination::ignore();
    Job::spawn(&mut command(program))
}

fn asynchronous(socket: UnixStream) -> io::Result<tokio::net::UnixStream> {
    socket.set_nonblocking(true)?;
    tokio::net::UnixStream::from_std(socket)
}

fn command(program: &[impl AsRef<OsStr>]) -> Command {
    let mut command = Command::new(&program[0]);
    command.args(&program[1..]).stdin(Stdio::null());
    // This covers at least the command if etcdctl and the supervisor are killed together.
    #[cfg(target_os = "linux")]
    #[allow(unsafe_code, reason = "only the child itself can make this call")]
    // SAFETY: the function makes one system call, and does not allocate.
    unsafe {
        command.pre_exec(|| {
            let _ = process::set_parent_process_death_signal(Some(process::Signal::KILL));
            Ok(())
        });
    }
    command
}

/// The wait status, [`EXPIRED`], or the negated number of the error.
fn encode(outcome: &io::Result<Ending>) -> i32 {
    match outcome {
        Ok(Ending::Exited(status)) => status.into_raw(),
        Ok(Ending::Expired) => EXPIRED,
        Err(error) => -Errno::from_io_error(error).unwrap_or(Errno::IO).raw_os_error(),
    }
}

fn decode(report: i32) -> io::Result<Ending> {
    match report {
        status @ 0.. => Ok(Ending::Exited(ExitStatus::from_raw(status))),
        EXPIRED => Ok(Ending::Expired),
        error => Err(io::Error::from_raw_os_error(-error)),
    }
}
