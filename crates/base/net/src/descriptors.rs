//! The limit of open files and sockets, which share one kind of descriptor.
//!
//! Systems start programs with a soft limit of 1,024, for old ones that cannot use more. Go's runtime raises it to the hard
//! limit when a program starts, and gives the first limit back to the program's children. So do ours.

use std::io;
use std::sync::OnceLock;

use rustix::io::Errno;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// macOS has no hard limit by default, and may refuse a soft one above this.
const OPEN_MAX: u64 = 10_240;

/// What the process was started with, and what that was raised to. Empty unless it was raised.
static LIMITS: OnceLock<(Rlimit, Rlimit)> = OnceLock::new();

/// Raises the soft limit to the hard one. To be called once, at the start of a program.
pub fn raise_limit() {
    let first = getrlimit(Resource::Nofile);
    let Some(current) = first.current.filter(|_| first.current != first.maximum) else { return };
    let limits =
        [first.maximum, Some(OPEN_MAX.max(current))].map(|current| Rlimit { current, ..first });
    // Where neither is allowed, the program goes on with the lower limit.
    if let Some(raised) =
        limits.into_iter().find(|limit| setrlimit(Resource::Nofile, *limit).is_ok())
    {
        let _ = LIMITS.set((first, raised));
    }
}

/// Runs `start`, which starts a child, with the limit that this process was started with.
pub fn with_first_limit<T>(start: impl FnOnce() -> T) -> T {
    let Some((first, raised)) = LIMITS.get() else { return start() };
    // Both are allowed: neither is above the hard limit.
    let _ = setrlimit(Resource::Nofile, *first);
    let started = start();
    let _ = setrlimit(Resource::Nofile, *raised);
    started
}

/// How many descriptors this process may have open.
pub fn limit() -> usize {
    let limit = getrlimit(Resource::Nofile).current;
    limit.and_then(|limit| usize::try_from(limit).ok()).unwrap_or(usize::MAX)
}

/// How many are open now; 0 where `/proc` is missing.
pub fn open_count() -> usize {
    let dir = if cfg!(target_os = "linux") { "/proc/self/fd" } else { "/dev/fd" };
    std::fs::read_dir(dir).map_or(0, Iterator::count)
}

/// Whether an operation failed because this process or the machine has no descriptors left. That says nothing about the
/// other side of a connection.
pub fn are_exhausted(error: &io::Error) -> bool {
    matches!(Errno::from_io_error(error), Some(Errno::MFILE | Errno::NFILE))
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn the_limit_is_raised_for_this_process_but_not_for_its_children() {
        let child = || {
            let output = Command::new("sh").args(["-c", "ulimit -Sn"]).output().unwrap();
            String::from_utf8(output.stdout).unwrap().trim().to_owned()
        };
        let hard = getrlimit(Resource::Nofile).maximum;
        setrlimit(Resource::Nofile, Rlimit { current: Some(200), maximum: hard }).unwrap();
        raise_limit();
        assert_eq!(getrlimit(Resource::Nofile).current, hard);
        assert_eq!(with_first_limit(child), "200");
        assert_eq!(getrlimit(Resource::Nofile).current, hard);
    }

    #[test]
    fn open_files_are_counted() {
        assert!(open_count() > 0 && open_count() < limit());
    }

    #[test]
    fn only_missing_descriptors_count_as_such() {
        assert!(are_exhausted(&Errno::MFILE.into()) && are_exhausted(&Errno::NFILE.into()));
        assert!(!are_exhausted(&Errno::CONNREFUSED.into()));
        assert!(!are_exhausted(&io::Error::other("something else")));
    }
}
