//! Signals that must not stop the process, and the readiness notification for systemd.

use std::io;

/// Signals that end a process by default, and that Go's runtime catches to do nothing, as Linux's own ones: log
/// rotation, timers and supervisors send some of them to all kinds of servers. SIGXFSZ comes with a write beyond the limit
/// of a file's size, which then fails with EFBIG.
const WITHOUT_EFFECT: [libc::c_int; 8] = [
    libc::SIGUSR1,
    libc::SIGUSR2,
    libc::SIGALRM,
    libc::SIGVTALRM,
    libc::SIGPROF,
    libc::SIGIO,
    libc::SIGXCPU,
    libc::SIGXFSZ,
];

/// Keeps signals from ending the process that do not end etcd. To be called first in a program.
///
/// They are caught and not ignored, since children would inherit that.
#[allow(unsafe_code, reason = "there is no safe call that catches a signal")]
pub fn catch_harmless() {
    extern "C" fn do_nothing(_: libc::c_int) {}
    let signals = WITHOUT_EFFECT.into_iter();
    #[cfg(target_os = "linux")]
    let signals = signals.chain([libc::SIGPWR]).chain(libc::SIGRTMIN()..=libc::SIGRTMAX());
    for signal in signals {
        // SAFETY: all zeros are a valid action. The handler touches nothing, so it may run at any time. System calls that it
        // interrupts are restarted. No other signal interrupts it: the stack for signals has room for one.
        unsafe {
            let mut action: libc::sigaction = std::mem::zeroed();
            action.sa_sigaction = do_nothing as extern "C" fn(libc::c_int) as libc::sighandler_t;
            action.sa_flags = libc::SA_RESTART | libc::SA_ONSTACK;
            libc::sigfillset(&raw mut action.sa_mask);
            libc::sigaction(signal, &raw const action, std::ptr::null_mut());
        }
    }
}

/// Notifies systemd that the process is ready, if it was started with `Type=notify`.
pub fn notify_supervisor() {
    tracing::info!("notifying init daemon");
    match try_notify() {
        Ok(()) => tracing::info!("successfully notified init daemon"),
        Err(error) => tracing::error!(%error, "failed to notify systemd for readiness"),
    }
}

fn try_notify() -> io::Result<()> {
    let Some(path) = std::env::var_os("NOTIFY_SOCKET") else { return Ok(()) };
    let socket = std::os::unix::net::UnixDatagram::unbound()?;
    let path = path.to_string_lossy();
    #[cfg(target_os = "linux")]
    if let Some(name) = path.strip_prefix('@') {
        use std::os::linux::net::SocketAddrExt;
        let address = std::os::unix::net::SocketAddr::from_abstract_name(name)?;
        return socket.send_to_addr(b"READY=1", &address).map(drop);
    }
    socket.send_to(b"READY=1", path.as_ref()).map(drop)
}

#[cfg(test)]
mod tests {
    use rustix::process::{Signal, getpid, kill_process};

    use super::*;

    #[test]
    fn harmless_signals_do_not_end_the_process() {
        catch_harmless();
        for signal in WITHOUT_EFFECT {
            kill_process(getpid(), Signal::from_named_raw(signal).unwrap()).unwrap();
        }
    }
}
