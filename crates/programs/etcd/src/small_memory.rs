//! Settings that trade speed for resident memory, for an arbiter. They halve it.

use std::os::unix::process::CommandExt;
use std::process::Command;
use std::time::Duration;

use retcd_config::{Config, Warning};

/// No huge pages, and free pages go back to the kernel at once. mimalloc reads these before `main`.
const VARIABLES: [(&str, &str); 2] = [("MIMALLOC_ALLOW_THP", "0"), ("MIMALLOC_PURGE_DELAY", "0")];
/// How often the pages of the program are released: often while it starts, then ever more rarely, up to the second interval.
const FIRST_INTERVAL: Duration = Duration::from_millis(100);
const RELEASE_INTERVAL: Duration = Duration::from_secs(5);

/// Starts the program again with the allocator's variables, unless one of them is set. What fails only costs memory.
pub(crate) fn prefer(config: &Config) {
    // A pipe cannot be read twice.
    let is_pipe =
        |warning: &Warning| matches!(warning, Warning::FileLoaded(path) if !path.is_file());
    if VARIABLES.iter().all(|(name, _)| std::env::var_os(name).is_none())
        && !config.warnings.iter().any(is_pipe)
        && let Ok(program) = std::env::current_exe()
    {
        let mut arguments = std::env::args_os();
        let name = arguments.next().unwrap_or_default();
        let _ = Command::new(program).arg0(name).args(arguments).envs(VARIABLES).exec();
    }
    let _ = std::thread::Builder::new().name("release".to_owned()).spawn(|| {
        let mut interval = FIRST_INTERVAL;
        loop {
            std::thread::sleep(interval);
            release_program();
            interval = RELEASE_INTERVAL.min(interval * 3 / 2);
        }
    });
}

/// Unmaps the code and the constants of the program and its libraries, most of which only a start needs. The kernel maps a page
/// again when it is used.
#[expect(unsafe_code, reason = "there is no safe call for it; it saves 4 to 7 MiB")]
fn release_program() {
    let maps = std::fs::read_to_string("/proc/self/smaps").unwrap_or_default();
    for (start, end) in unchanged_parts(&maps) {
        // SAFETY: the range is a mapping of a file that cannot be written and has no page of its own, so it reads the same
        // afterwards. Programs and their libraries stay mapped.
        unsafe { libc::madvise(start as *mut libc::c_void, end - start, libc::MADV_DONTNEED) };
    }
}

/// The private, read-only mappings of files in which no page was ever changed.
fn unchanged_parts(smaps: &str) -> Vec<(usize, usize)> {
    let address = |text| usize::from_str_radix(text, 16).ok();
    let (mut parts, mut candidate) = (Vec::new(), None);
    for line in smaps.lines() {
        match line.split_whitespace().collect::<Vec<_>>()[..] {
            [range, "r--p" | "r-xp", _, _, _, path, ..] if path.starts_with('/') => {
                let range = range.split_once('-');
                candidate = range.and_then(|(start, end)| address(start).zip(address(end)));
            }
            ["Anonymous:", "0", _] => parts.extend(candidate.take()),
            ["Anonymous:", ..] => candidate = None,
            _ => {}
        }
    }
    parts
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_pages_that_the_file_has_are_released() {
        let smaps = "10-20 r-xp 00 fe:00 7 /bin/etcd\nAnonymous: 0 kB\n\
                     20-30 r--p 00 fe:00 7 /bin/etcd\nAnonymous: 8 kB\n\
                     30-40 rw-p 00 fe:00 7 /bin/etcd\nAnonymous: 0 kB\n\
                     40-50 r--s 00 fe:00 8 /data/db\nAnonymous: 0 kB\n\
                     50-60 r-xp 00 00:00 0 [vdso]\nAnonymous: 0 kB\n";
        assert_eq!(unchanged_parts(smaps), [(0x10, 0x20)]);
        release_program();
    }
}
