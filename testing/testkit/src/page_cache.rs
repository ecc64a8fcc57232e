//! Eviction of a server's files from the page cache, as under memory pressure.

use std::collections::BTreeSet;
use std::fs;
use std::ops::Range;
use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};

/// Evicts the clean pages of the file at the canonical `path`, or of the files under it that the
/// process has mapped.
pub fn evict(path: &Path, process_id: Option<u32>) -> Result<()> {
    let maps = process_id.map(|id| fs::read_to_string(format!("/proc/{id}/maps"))).transpose()?;
    let mut files: BTreeSet<_> = path.is_file().then_some(path).into_iter().collect();
    // The first step evicts the pages in the process's page tables, the second the rest.
    for (addresses, file) in maps.iter().flat_map(|maps| maps.lines().filter_map(parse_mapping)) {
        if let Some(id) = process_id.filter(|_| file.starts_with(path)) {
            let file_end = addresses.start + usize::try_from(file.metadata()?.len())?;
            page_out(id, addresses.start..addresses.end.min(file_end))
                .context("paging out a server needs root and Linux 5.10")?;
            files.insert(file);
        }
    }
    ensure!(!files.is_empty(), "no file to evict under {}", path.display());
    for file in files {
        // In a child process, because this process may serve the device that holds the file.
        let (mut dd, file) = (Command::new("dd"), file.display());
        dd.arg(format!("if={file}")).args(["iflag=nocache", "count=0", "status=none"]);
        ensure!(dd.status()?.success(), "cannot drop the cached pages of {file}");
    }
    Ok(())
}

/// Parses `START-END PERMISSIONS OFFSET DEVICE INODE PATH`.
fn parse_mapping(line: &str) -> Option<(Range<usize>, &Path)> {
    let mut addresses = line.split(['-', ' ']).map(|hex| usize::from_str_radix(hex, 16).ok());
    Some((addresses.next()??..addresses.next()??, Path::new(&line[line.find('/')?..])))
}

#[cfg(target_os = "linux")]
#[allow(unsafe_code, reason = "neither rustix nor nix wraps process_madvise")]
fn page_out(process_id: u32, addresses: Range<usize>) -> Result<()> {
    use rustix::process::{Pid, PidfdFlags, pidfd_open};
    use std::os::fd::AsRawFd as _;

    /// One call handles less than 2 GiB.
    const STEP_BYTES: usize = 1 << 30;
    let pid = Pid::from_raw(process_id.try_into()?).context("the process ID is zero")?;
    let process = pidfd_open(pid, PidfdFlags::empty())?;
    for start in addresses.clone().step_by(STEP_BYTES) {
        let span = libc::iovec {
            iov_base: std::ptr::without_provenance_mut(start),
            iov_len: STEP_BYTES.min(addresses.end - start),
        };
        // SAFETY: the kernel only reads `span`. Its addresses belong to the other process, whose
        // memory keeps its content.
        let result = unsafe {
            let (call, advice) = (libc::SYS_process_madvise, libc::MADV_PAGEOUT);
            libc::syscall(call, process.as_raw_fd(), &raw const span, 1_usize, advice, 0)
        };
        ensure!(result >= 0, std::io::Error::last_os_error());
    }
    Ok(())
}

#[cfg(not(target_os = "linux"))]
fn page_out(_process_id: u32, _addresses: Range<usize>) -> Result<()> {
    anyhow::bail!("paging out another process needs Linux")
}
