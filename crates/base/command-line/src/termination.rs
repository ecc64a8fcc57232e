//! SIGTERM and SIGINT, for all programs.
//!
//! The kernel drops a signal for process 1 unless it has a handler, so every program calls
//! [`install`] first. From then on a signal ends the process:
//! - at once, by default;
//! - after the functions that were registered with [`clean_up_on_signal`];
//! - by its own code after [`intercept`], but at the latest 20 s after SIGTERM.
#![allow(unsafe_code, reason = "there are no safe calls for signal actions")]

use std::io::{self, Read};
use std::os::fd::IntoRawFd;
use std::os::unix::net::UnixStream;
use std::sync::atomic::{AtomicBool, AtomicI32, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// Enough for an orderly stop on a slow disk, and less than a pod's default grace period of 30 s.
const GRACE: Duration = Duration::from_secs(20);

/// The handler passes signals through this socket to the signal thread; -1 until that runs.
static SOCKET: AtomicI32 = AtomicI32::new(-1);
static IS_IGNORED: AtomicBool = AtomicBool::new(false);
static REACTIONS: Mutex<Reactions> = Mutex::new(Reactions { notify: None, cleanups: Vec::new() });

struct Reactions {
    notify: Option<Box<dyn Fn(Signal) + Send>>,
    /// Indexed by [`Cleanup`].
    cleanups: Vec<Option<Box<dyn Fn() + Send>>>,
}

/// A signal that asks the process to end.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Signal {
    Terminate,
    Interrupt,
}

impl Signal {
    const BOTH: [Signal; 2] = [Signal::Terminate, Signal::Interrupt];

    /// Go's name.
    pub fn name(self) -> &'static str {
        match self {
            Signal::Terminate => "terminated",
            Signal::Interrupt => "interrupt",
        }
    }

    fn number(self) -> libc::c_int {
        match self {
            Signal::Terminate => libc::SIGTERM,
            Signal::Interrupt => libc::SIGINT,
        }
    }
}

/// Makes the signals end the process, also process 1. As in Go, SIGINT stays ignored if the parent
/// has ignored it, as a shell does for a background job.
pub fn install() {
    set_handler(Signal::Terminate);
    if set_handler(Signal::Interrupt) == libc::SIG_IGN {
        // SAFETY: the call takes plain numbers.
        unsafe { libc::signal(libc::SIGINT, libc::SIG_IGN) };
    }
}

/// Passes each further signal to `notify`, which must not block, instead of ending the process.
///
/// # Errors
/// There is no thread or no file descriptor left.
pub fn intercept(notify: impl Fn(Signal) + Send + 'static) -> io::Result<()> {
    start_thread()?.notify = Some(Box::new(notify));
    for signal in Signal::BOTH {
        set_handler(signal);
    }
    Ok(())
}

/// Whether SIGHUP is ignored, as under `nohup`. A handler would undo that for child processes too.
pub fn is_hangup_ignored() -> bool {
    // SAFETY: all zeros are a valid action, and the call only writes to it.
    unsafe {
        let mut action: libc::sigaction = std::mem::zeroed();
        libc::sigaction(libc::SIGHUP, std::ptr::null(), &raw mut action);
        action.sa_sigaction == libc::SIG_IGN
    }
}

/// After [`intercept`]: from now on no signal ends the process, also none that was intercepted before.
pub fn ignore() {
    IS_IGNORED.store(true, Ordering::Release);
}

/// Runs `clean_up` if a signal ends the process while the result exists. The other threads continue
/// meanwhile, but none gets past dropping the result.
///
/// # Errors
/// There is no thread or no file descriptor left.
pub fn clean_up_on_signal(clean_up: impl Fn() + Send + 'static) -> io::Result<Cleanup> {
    let mut reactions = start_thread()?;
    reactions.cleanups.push(Some(Box::new(clean_up)));
    Ok(Cleanup(reactions.cleanups.len() - 1))
}

/// A registration by [`clean_up_on_signal`].
#[must_use]
#[derive(Debug)]
pub struct Cleanup(usize);

impl Drop for Cleanup {
    fn drop(&mut self) {
        let mut reactions = lock();
        reactions.cleanups[self.0] = None;
        while reactions.cleanups.pop_if(|it| it.is_none()).is_some() {}
    }
}

/// Ends an orderly stop as etcd does: by the signal, so that a supervisor sees the reason. Process
/// 1 has no default actions, and returns.
pub fn exit_by(signal: Signal) {
    if std::process::id() != 1 {
        die(signal.number());
    }
}

fn lock() -> MutexGuard<'static, Reactions> {
    REACTIONS.lock().unwrap_or_else(PoisonError::into_inner)
}

fn start_thread() -> io::Result<MutexGuard<'static, Reactions>> {
    let reactions = lock();
    if SOCKET.load(Ordering::Acquire) < 0 {
        let (sender, receiver) = UnixStream::pair()?;
        sender.set_nonblocking(true)?;
        std::thread::Builder::new().name("signals".to_owned()).spawn(move || react(receiver))?;
        SOCKET.store(sender.into_raw_fd(), Ordering::Release);
    }
    Ok(reactions)
}

/// The signal thread.
fn react(mut socket: UnixStream) {
    let mut is_interrupt = [0];
    while socket.read_exact(&mut is_interrupt).is_ok() {
        let signal = Signal::BOTH[usize::from(is_interrupt[0])];
        if lock().notify.as_ref().map(|notify| notify(signal)).is_some() {
            if signal == Signal::Interrupt {
                continue;
            }
            std::thread::sleep(GRACE);
        }
        if IS_IGNORED.load(Ordering::Acquire) {
            continue;
        }
        // The lock is held until the process has ended.
        let reactions = lock();
        reactions.cleanups.iter().rev().flatten().for_each(|clean_up| clean_up());
        die(signal.number());
    }
}

/// Returns the previous handler.
fn set_handler(signal: Signal) -> libc::sighandler_t {
    // SAFETY: all zeros are a valid action, and the handler calls only async-signal-safe functions.
    unsafe {
        let (mut action, mut previous): (libc::sigaction, libc::sigaction) = std::mem::zeroed();
        action.sa_sigaction = handle as extern "C" fn(libc::c_int) as libc::sighandler_t;
        action.sa_flags = libc::SA_RESTART | libc::SA_NODEFER;
        libc::sigaction(signal.number(), &raw const action, &raw mut previous);
        previous.sa_sigaction
    }
}

extern "C" fn handle(number: libc::c_int) {
    let socket = SOCKET.load(Ordering::Acquire);
    if socket < 0 {
        die(number);
    }
    // SAFETY: the socket is never closed.
    let socket = unsafe { std::os::fd::BorrowedFd::borrow_raw(socket) };
    // rustix leaves `errno` alone. If the socket is full, earlier signals are waiting in it.
    let _ = rustix::io::write(socket, &[u8::from(number == libc::SIGINT)]);
}

/// Process 1 survives the signal, and exits with the code that a shell would report for it.
fn die(number: libc::c_int) -> ! {
    // SAFETY: the calls take plain numbers, and are async-signal-safe.
    unsafe {
        libc::signal(number, libc::SIG_DFL);
        libc::raise(number);
        libc::_exit(128 + number)
    }
}
