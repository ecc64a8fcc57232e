//! System calls without a safe interface. This is the only unsafe code of the crate.

#![allow(unsafe_code, reason = "std, nix and rustix have no safe form of these calls")]

use std::os::fd::{AsRawFd as _, BorrowedFd, FromRawFd as _, OwnedFd, RawFd};
use std::os::unix::process::CommandExt as _;
use std::process::Command;

use libc::{c_ulong, seccomp_notif, seccomp_notif_resp, sock_filter, sock_fprog};
use nix::errno::Errno;
use nix::sys::signal::Signal;

/// `SECCOMP_USER_NOTIF_FD_SYNC_WAKE_UP`: the caller and the listener wake each other on the same CPU, which is faster.
const SYNC_WAKE_UP: c_ulong = 1;

/// Has the kernel kill the child when the *thread* that spawns it exits, even if this process is killed.
pub(crate) fn kill_with_parent(command: &mut Command) {
    // SAFETY: the closure makes one system call. It neither allocates nor locks.
    unsafe { command.pre_exec(|| Ok(nix::sys::prctl::set_pdeathsig(Signal::SIGKILL)?)) };
}

/// Installs a seccomp filter for the calling thread, and returns the listener for its notifications.
pub(super) fn install_filter(program: &mut [sock_filter]) -> nix::Result<OwnedFd> {
    let program = sock_fprog { len: program.len() as u16, filter: program.as_mut_ptr() };
    // Without the second flag, each signal of Go's scheduler would restart a call and its delay.
    let flags =
        libc::SECCOMP_FILTER_FLAG_NEW_LISTENER | libc::SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV;
    // SAFETY: `program` points to `len` instructions, which the kernel copies during the call.
    let fd = Errno::result(unsafe {
        libc::syscall(libc::SYS_seccomp, libc::SECCOMP_SET_MODE_FILTER, flags, &raw const program)
    })? as RawFd;
    // SAFETY: the argument is an integer. The request fails before Linux 6.6, which costs only speed.
    unsafe { libc::ioctl(fd, libc::SECCOMP_IOCTL_NOTIF_SET_FLAGS, SYNC_WAKE_UP) };
    // SAFETY: the descriptor is new, and has no other owner.
    Ok(unsafe { OwnedFd::from_raw_fd(fd) })
}

/// The next suspended call.
pub(super) fn receive(listener: BorrowedFd<'_>) -> nix::Result<seccomp_notif> {
    // SAFETY: the structure consists of integers. The kernel requires them to be zero.
    let mut call: seccomp_notif = unsafe { std::mem::zeroed() };
    // SAFETY: the request writes one `seccomp_notif`.
    Errno::result(unsafe {
        libc::ioctl(listener.as_raw_fd(), libc::SECCOMP_IOCTL_NOTIF_RECV, &raw mut call)
    })?;
    Ok(call)
}

/// Lets the kernel execute a suspended call.
pub(super) fn resume(listener: BorrowedFd<'_>, id: u64) -> nix::Result<()> {
    let flags = libc::SECCOMP_USER_NOTIF_FLAG_CONTINUE as u32;
    let mut response = seccomp_notif_resp { id, val: 0, error: 0, flags };
    // SAFETY: the request accesses one `seccomp_notif_resp`.
    Errno::result(unsafe {
        libc::ioctl(listener.as_raw_fd(), libc::SECCOMP_IOCTL_NOTIF_SEND, &raw mut response)
    })?;
    Ok(())
}
