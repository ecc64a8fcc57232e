//! Restart of the program in the same process: when damage was noted, and after a crash inside of the database library.
//!
//! LMDB reads the file through a memory map and trusts it. A sector that cannot be read any more is a SIGBUS, and a page that is damaged
//! while the member runs can lead it anywhere: to a SIGSEGV, or to an assertion, which is a SIGABRT. The next start checks all pages
//! before it uses them.
//!
//! A panic of our own ends the process as ever. So do these signals when another process sends them, since it may want a core dump, and
//! a crash after several restarts in a short time.
//!
//! JUSTIFICATION: there is no safe way to handle these signals.
#![allow(unsafe_code, reason = "signal handlers")]

use std::ffi::{CString, OsString};
use std::os::unix::ffi::OsStringExt;
use std::ptr::null;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// When the restarted process had started, and how many consecutive restarts there are with this one: `1700000000/1`.
const VARIABLE: &str = "RETCD_CRASHED";
/// The restart of a process that has run for longer is the first one again.
const CONSECUTIVE_AGE_MAX: Duration = Duration::from_secs(60);
/// After so many consecutive restarts a crash ends the process.
const CONSECUTIVE_MAX: u64 = 5;

const SIGNALS: [libc::c_int; 3] = [libc::SIGSEGV, libc::SIGBUS, libc::SIGABRT];
const MESSAGE: &[u8] = b"the database library has crashed; restarting to check all files\n";

/// The arguments of `execve`, made in advance: the handler may not allocate.
struct Restart {
    program: CString,
    arguments: Pointers,
    environment: Pointers,
}

/// Texts, and the list of their addresses with a null at its end.
struct Pointers {
    _texts: Vec<CString>,
    list: Vec<*const libc::c_char>,
}

// SAFETY: they are never changed, and their texts live as long.
unsafe impl Send for Pointers {}
// SAFETY: as above.
unsafe impl Sync for Pointers {}

impl Pointers {
    fn of(texts: impl Iterator<Item = OsString>) -> Option<Self> {
        let texts: Result<Vec<CString>, _> =
            texts.map(|text| CString::new(text.into_vec())).collect();
        let texts = texts.ok()?;
        let list = texts.iter().map(|text| text.as_ptr()).chain([null()]).collect();
        Some(Pointers { _texts: texts, list })
    }
}

static RESTART: OnceLock<Restart> = OnceLock::new();
static IS_PANICKING: AtomicBool = AtomicBool::new(false);

/// Restarts that have led to this start, each soon after the one before; 0 for a start by someone else.
pub(crate) fn consecutive() -> u64 {
    std::env::var(VARIABLE).map_or(0, |text| count(&text, unix_time()))
}

fn count(variable: &str, now: u64) -> u64 {
    let Some((started, count)) = variable.split_once('/') else { return 0 };
    let (Ok(started), Ok(count)) = (started.parse::<u64>(), count.parse()) else { return 0 };
    if now.saturating_sub(started) > CONSECUTIVE_AGE_MAX.as_secs() { 1 } else { count }
}

fn unix_time() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs()
}

/// Restarts the program with its arguments. Returns if that is impossible, or was not [prepared](prepare).
pub(crate) fn now() {
    if let Some(restart) = RESTART.get() {
        restart.execute();
        let error = std::io::Error::last_os_error();
        tracing::error!(%error, "cannot restart");
    }
}

/// Makes [`now`] possible, and restarts after crashes from now on.
pub(crate) fn prepare() {
    let consecutive = consecutive();
    let Some(restart) = Restart::new(consecutive + 1) else { return };
    if RESTART.set(restart).is_err() {
        return;
    }
    if consecutive >= CONSECUTIVE_MAX {
        tracing::error!(
            consecutive,
            "too many consecutive restarts; the process exits at the next crash"
        );
        return;
    }
    let hook = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        IS_PANICKING.store(true, Ordering::Relaxed);
        hook(panic);
    }));
    for signal in SIGNALS {
        // SAFETY: all zeros are a valid action. The handler calls only functions that a handler may call. It runs on the stack for
        // signals, which each thread has, as the thread's own may be used up.
        unsafe {
            let mut action: libc::sigaction = std::mem::zeroed();
            action.sa_sigaction = handle as Handler as libc::sighandler_t;
            action.sa_flags = libc::SA_SIGINFO | libc::SA_ONSTACK | libc::SA_NODEFER;
            libc::sigaction(signal, &raw const action, std::ptr::null_mut());
        }
    }
}

impl Restart {
    fn new(consecutive: u64) -> Option<Self> {
        let program = std::env::current_exe().ok()?;
        let own = OsString::from(format!("{VARIABLE}={}/{consecutive}", unix_time()));
        let others =
            std::env::vars_os().filter(|(name, _)| name != VARIABLE).map(|(mut name, value)| {
                name.push("=");
                name.push(value);
                name
            });
        Some(Restart {
            program: CString::new(program.into_os_string().into_vec()).ok()?,
            arguments: Pointers::of(std::env::args_os())?,
            environment: Pointers::of(others.chain([own]))?,
        })
    }

    /// Returns only if it fails. A signal handler may call this.
    fn execute(&self) {
        let Restart { program, arguments, environment } = self;
        // SAFETY: the pointers are valid, and both lists end with a null.
        unsafe {
            libc::execve(program.as_ptr(), arguments.list.as_ptr(), environment.list.as_ptr());
        }
    }
}

type Handler = extern "C" fn(libc::c_int, *const libc::siginfo_t, *const libc::c_void);

extern "C" fn handle(signal: libc::c_int, info: *const libc::siginfo_t, _: *const libc::c_void) {
    // SAFETY: the kernel passes a valid description; it has a sender if its code is not positive. `abort` sends to its own process.
    let is_own = unsafe { (*info).si_code > 0 || (*info).si_pid() == libc::getpid() };
    if let Some(restart) = RESTART.get()
        && is_own
        && !IS_PANICKING.load(Ordering::Relaxed)
    {
        // SAFETY: the message is valid for its length, and a handler may call this.
        unsafe {
            libc::write(libc::STDERR_FILENO, MESSAGE.as_ptr().cast(), MESSAGE.len());
        }
        restart.execute();
    }
    // SAFETY: both calls take plain numbers, and may be made by a handler. With its default action the signal ends the process.
    unsafe {
        libc::signal(signal, libc::SIG_DFL);
        libc::raise(signal);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_restarts_soon_after_one_another_are_consecutive() {
        assert_eq!(count("1000/3", 1060), 3);
        assert_eq!(count("1000/3", 1061), 1);
        assert_eq!(count("1000/3", 900), 3, "the clock was set back");
        assert_eq!(count("", 1000) + count("1000", 1000) + count("a/b", 1000), 0);
    }
}
