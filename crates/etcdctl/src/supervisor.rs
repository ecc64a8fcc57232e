//! The supervisor: a process between etcdctl and its [`Job`], which kills the job if etcdctl dies.
//!
//! ```text
//!   etcdctl ──SIGINT, SIGTERM──► supervisor ──► command ──► its descendants
//!           ◄──── exit status ──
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

use crate::interrupts::Interrupts;
use crate::job::Job;

/// The supervisor's `argv[0]`. It lacks "etcdctl", so that `pkill -f etcdctl` spares the process.
pub(crate) const NAME: &str = "lock-supervisor";

/// Runs `program`, a name and its arguments, as a job. Fails if the command cannot be started.
pub(crate) async fn run(
    program: &[&OsStr],
    variables: [(&str, &OsStr); 2],
    mut next_signal: impl AsyncFnMut() -> Signal,
) -> io::Result<ExitStatus> {
    let (socket, other_end) = UnixStream::pair()?;
    let mut socket = asynchronous(socket)?;
    let mut own = Command::new("/proc/self/exe");
    own.arg0(NAME).args(program).envs(variables).stdin(OwnedFd::from(other_end));
    let spawned = if is_run_by_loader() { None } else { Job::spawn(&mut own).ok() };
    // It has the other end of the socket.
    drop(own);
    let Some(mut supervisor) = spawned else {
        return Ok(Job::spawn(command(program).envs(variables))?.supervise(next_signal).await);
    };
    let mut report = pin!(async {
        let report = socket.read_i32().await?;
        let _ = socket.write_u8(0).await;
        io::Result::Ok(report)
    });
    loop {
        tokio::select! {
            report = &mut report => {
                let Ok(report) = report else { return Ok(supervisor.kill().await) };
                supervisor.wait_for_command().await;
                return decode(report);
            }
            signal = next_signal() => supervisor.signal_command(match signal {
                Signal::Terminate => process::Signal::TERM,
                Signal::Interrupt => process::Signal::INT,
            }),
        }
    }
}

/// After `ld.so etcdctl`, `/proc/self/exe` is the dynamic loader.
fn is_run_by_loader() -> bool {
    let program = std::env::current_exe().unwrap_or_default();
    let name = program.file_name().unwrap_or_default().to_string_lossy();
    name.starts_with("ld") && name.contains(".so")
}

/// The supervisor's process.
pub(crate) fn main(program: &[OsString]) -> ExitCode {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    match runtime.and_then(|runtime| runtime.block_on(supervise(program))) {
        Ok(()) => ExitCode::SUCCESS,
        Err(_) => ExitCode::FAILURE,
    }
}

async fn supervise(program: &[OsString]) -> io::Result<()> {
    let mut socket = asynchronous(io::stdin().as_fd().try_clone_to_owned()?.into())?;
    let (mut job, mut interrupts) = match start(program) {
        Ok(started) => started,
        Err(error) => return socket.write_i32(encode(&Err(error))).await,
    };
    // A signal to etcdctl's process group, such as SIGHUP, must not end the supervisor too.
    let _ = process::setsid();
    let status = tokio::select! {
        status = job.supervise(async || interrupts.next_signal().await) => status,
        _ = socket.read_u8() => job.kill().await,
    };
    // Daemons stay only if etcdctl confirms: one signal may have killed both it and the command.
    if socket.write_i32(encode(&Ok(status))).await.is_err() || socket.read_u8().await.is_err() {
        job.kill().await;
    }
    Ok(())
}

fn start(program: &[OsString]) -> io::Result<(Job, Interrupts)> {
    let interrupts = Interrupts::listen().map_err(|_| Errno::AGAIN)?;
    termination::ignore();
    Ok((Job::spawn(&mut command(program))?, interrupts))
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

/// The wait status, or the negated number of the error.
fn encode(outcome: &io::Result<ExitStatus>) -> i32 {
    match outcome {
        Ok(status) => status.into_raw(),
        Err(error) => -Errno::from_io_error(error).unwrap_or(Errno::IO).raw_os_error(),
    }
}

fn decode(report: i32) -> io::Result<ExitStatus> {
    match report {
        status @ 0.. => Ok(ExitStatus::from_raw(status)),
        error => Err(io::Error::from_raw_os_error(-error)),
    }
}
