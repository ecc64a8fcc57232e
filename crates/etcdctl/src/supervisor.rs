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
use std::io::{self, Read};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::os::unix::process::{CommandExt, ExitStatusExt};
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
    let (mut socket, other_end) = UnixStream::pair()?;
    let spawned = Job::spawn(
        Command::new("/proc/self/exe")
            .arg0(NAME)
            .args(program)
            .envs(variables)
            .stdin(OwnedFd::from(other_end)),
    );
    let Ok(mut supervisor) = spawned else {
        return Ok(Job::spawn(command(program).envs(variables))?.supervise(next_signal).await);
    };
    loop {
        tokio::select! {
            _ = supervisor.wait_for_command() => break,
            signal = next_signal() => supervisor.signal_command(match signal {
                Signal::Terminate => process::Signal::TERM,
                Signal::Interrupt => process::Signal::INT,
            }),
        }
    }
    let mut report = [0; 4];
    match socket.set_nonblocking(true).and_then(|()| socket.read_exact(&mut report)) {
        Ok(()) => decode(report),
        Err(_) => Ok(supervisor.kill().await),
    }
}

/// The supervisor's process.
pub(crate) fn main(program: &[OsString]) -> ExitCode {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    match runtime.and_then(|runtime| runtime.block_on(report_to_etcdctl(program))) {
        Ok(()) => ExitCode::SUCCESS,
        Err(_) => ExitCode::FAILURE,
    }
}

async fn report_to_etcdctl(program: &[OsString]) -> io::Result<()> {
    let socket = UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
    socket.set_nonblocking(true)?;
    let mut socket = tokio::net::UnixStream::from_std(socket)?;
    let outcome = supervise(program, &mut socket).await;
    socket.write_all(&encode(&outcome)).await
}

async fn supervise(
    program: &[OsString],
    socket: &mut tokio::net::UnixStream,
) -> io::Result<ExitStatus> {
    let mut interrupts = Interrupts::listen().map_err(|_| Errno::AGAIN)?;
    termination::ignore();
    let mut job = Job::spawn(&mut command(program))?;
    // A signal to etcdctl's process group, such as SIGHUP, must not end the supervisor too.
    let _ = process::setsid();
    Ok(tokio::select! {
        status = job.supervise(async || interrupts.next_signal().await) => status,
        _ = socket.read_u8() => job.kill().await,
    })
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

/// A little-endian `i32`: the wait status, or the negated number of the error.
fn encode(outcome: &io::Result<ExitStatus>) -> [u8; 4] {
    let number = match outcome {
        Ok(status) => status.into_raw(),
        Err(error) => -Errno::from_io_error(error).unwrap_or(Errno::IO).raw_os_error(),
    };
    number.to_le_bytes()
}

fn decode(report: [u8; 4]) -> io::Result<ExitStatus> {
    match i32::from_le_bytes(report) {
        status @ 0.. => Ok(ExitStatus::from_raw(status)),
        error => Err(io::Error::from_raw_os_error(-error)),
    }
}
