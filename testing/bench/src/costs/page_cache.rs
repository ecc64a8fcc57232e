//! Eviction of a file from the page cache, as under memory pressure.

use std::path::Path;

use anyhow::Result;

/// Evicts the file at the canonical `path`, including the pages that the process `pid` has mapped.
#[cfg(target_os = "linux")]
pub(super) fn evict(path: &Path, pid: Option<u32>) -> Result<()> {
    use anyhow::Context as _;

    let file = std::fs::File::open(path)?;
    if let Some(pid) = pid {
        let maps = std::fs::read_to_string(format!("/proc/{pid}/maps"))?;
        for line in maps.lines().filter(|line| line.ends_with(&*path.to_string_lossy())) {
            let mut bounds = line.split(['-', ' ']).flat_map(|hex| usize::from_str_radix(hex, 16));
            let (start, end) = bounds.next().zip(bounds.next()).context("invalid memory map")?;
            page_out(pid, start..end.min(start + file.metadata()?.len() as usize))
                .context("paging out a server needs root and Linux 5.10")?;
        }
    }
    Ok(rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed)?)
}

#[cfg(not(target_os = "linux"))]
pub(super) fn evict(_: &Path, _: Option<u32>) -> Result<()> {
    anyhow::bail!("paging out a database needs Linux")
}

#[cfg(target_os = "linux")]
#[allow(unsafe_code, reason = "std, nix and rustix have no safe form of process_madvise")]
fn page_out(pid: u32, addresses: std::ops::Range<usize>) -> Result<()> {
    use std::os::fd::AsRawFd as _;

    use nix::errno::Errno;
    use rustix::process::{Pid, PidfdFlags, pidfd_open};

    /// One call handles less than 2 GiB.
    const STEP_BYTES: usize = 1 << 30;
    let pid = Pid::from_raw(pid.try_into()?).ok_or(Errno::ESRCH)?;
    let process = pidfd_open(pid, PidfdFlags::empty())?;
    for start in addresses.clone().step_by(STEP_BYTES) {
        let span = libc::iovec {
            iov_base: std::ptr::without_provenance_mut(start),
            iov_len: STEP_BYTES.min(addresses.end - start),
        };
        let (fd, advice) = (process.as_raw_fd(), libc::MADV_PAGEOUT);
        // SAFETY: the kernel only reads `span`. Its addresses belong to the other process, whose
        // memory keeps its content.
        Errno::result(unsafe {
            libc::syscall(libc::SYS_process_madvise, fd, &raw const span, 1_usize, advice, 0)
        })?;
    }
    Ok(())
}
