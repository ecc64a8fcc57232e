//! The sync delay. A seccomp filter suspends each sync, and the injector resumes it later (`seccomp_unotify(2)`).
//!
//! Go makes system calls without libc, so `LD_PRELOAD` would miss etcd's. A filter cannot see the flags of a file, so it
//! suspends all positioned writes, and those to files without `O_DSYNC` resume immediately. It lets `write` and `writev`
//! pass: intercepting them would slow down every socket, and neither etcd nor retcd uses them with `O_DSYNC`.

use std::os::fd::{BorrowedFd, OwnedFd};
use std::time::{Duration, Instant};
use std::{fs, io};

use libc::{c_int, c_long, seccomp_notif, sock_filter};
use nix::errno::Errno;
use nix::poll::PollFlags;

use super::queue::DelayQueue;
use super::sys;

const SYNCS: [c_long; 2] = [libc::SYS_fsync, libc::SYS_fdatasync];
const WRITES: [c_long; 3] = [libc::SYS_pwrite64, libc::SYS_pwritev, libc::SYS_pwritev2];

/// Intercepts the syncs of this thread and of its future children. Returns the listener for [`delay`].
pub(super) fn intercept() -> io::Result<OwnedFd> {
    let instruction = |code: u32, k, jf| sock_filter { code: code as u16, jt: 0, jf, k };
    let number = std::mem::offset_of!(libc::seccomp_data, nr) as u32;
    let mut program = vec![instruction(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, number, 0)];
    for call in SYNCS.into_iter().chain(WRITES) {
        // Any other call skips one instruction.
        program.push(instruction(libc::BPF_JMP | libc::BPF_JEQ, call as u32, 1));
        program.push(instruction(libc::BPF_RET, libc::SECCOMP_RET_USER_NOTIF, 0));
    }
    program.push(instruction(libc::BPF_RET, libc::SECCOMP_RET_ALLOW, 0));
    // With this, a filter needs no privileges.
    nix::sys::prctl::set_no_new_privs()?;
    Ok(sys::install_filter(&mut program)?)
}

/// Delays syncs until all intercepted threads have exited. The queue holds at most one call per thread.
pub(super) fn delay(listener: BorrowedFd<'_>, delay: Duration) -> io::Result<()> {
    let mut queue = DelayQueue::new(delay);
    loop {
        let events = queue.wait(Some(listener))?;
        let arrival = Instant::now();
        if events.contains(PollFlags::POLLHUP) {
            return Ok(());
        }
        if events.contains(PollFlags::POLLIN) {
            match sys::receive(listener) {
                Ok(call) if is_sync(&call) => queue.push(arrival, call.id),
                Ok(call) => resume(listener, call.id)?,
                // A signal interrupted the call. It is reported again when it restarts.
                Err(Errno::ENOENT | Errno::EINTR) => {}
                Err(error) => return Err(error.into()),
            }
        }
        while let Some(id) = queue.pop_due() {
            resume(listener, id)?;
        }
    }
}

fn resume(listener: BorrowedFd<'_>, id: u64) -> io::Result<()> {
    match sys::resume(listener, id) {
        // `ENOENT`: the caller was killed.
        Ok(()) | Err(Errno::ENOENT) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// A write counts as a sync if the flags of its file are unreadable, so that no sync escapes the delay.
fn is_sync(call: &seccomp_notif) -> bool {
    SYNCS.contains(&call.data.nr.into())
        || has_dsync(call.pid, call.data.args[0] as c_int).unwrap_or(true)
}

/// Whether a file is open with `O_DSYNC`, which `O_SYNC` includes. Not cached, because descriptors are reused.
fn has_dsync(thread: u32, fd: c_int) -> Option<bool> {
    let info = fs::read_to_string(format!("/proc/{thread}/fdinfo/{fd}")).ok()?;
    let flags = info.lines().find_map(|line| line.strip_prefix("flags:"))?;
    Some(c_int::from_str_radix(flags.trim(), 8).ok()? & libc::O_DSYNC != 0)
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::os::fd::{AsFd as _, AsRawFd as _};
    use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
    use std::sync::mpsc;
    use std::thread;

    use super::*;

    fn file(flags: c_int) -> File {
        let path = tempfile::NamedTempFile::new().unwrap();
        File::options().write(true).custom_flags(flags).open(&path).unwrap()
    }

    #[test]
    fn every_kind_of_sync_is_delayed() {
        const DELAY: Duration = Duration::from_millis(100);
        let (send, listener) = mpsc::channel::<OwnedFd>();
        thread::spawn(move || listener.recv().map(|listener| delay(listener.as_fd(), DELAY)));
        let intercepted = thread::spawn(move || {
            send.send(intercept().unwrap()).unwrap();
            let check = |name: &str, sync: &dyn Fn() -> io::Result<()>| {
                let begun = Instant::now();
                sync().unwrap();
                assert!(begun.elapsed() >= DELAY, "{name}");
            };
            check("fsync", &|| file(0).sync_all());
            check("fdatasync", &|| file(0).sync_data());
            check("O_DSYNC", &|| file(libc::O_DSYNC).write_all_at(b"x", 0));
        });
        intercepted.join().unwrap();
    }

    #[test]
    fn buffered_writes_are_not_syncs() {
        for (flags, expected) in [(0, false), (libc::O_DSYNC, true), (libc::O_SYNC, true)] {
            assert_eq!(has_dsync(std::process::id(), file(flags).as_raw_fd()), Some(expected));
        }
    }
}
