//! The host that the member runs on: its address, memory and cores.

use std::net::{IpAddr, UdpSocket};
use std::path::Path;

/// The address that the default route would send from; none without a route. Nothing is sent.
pub(super) fn default_host() -> Option<IpAddr> {
    let socket = UdpSocket::bind("0.0.0.0:0").ok()?;
    // Any address outside of this network leads to the default route; this one is reserved for documents.
    socket.connect("192.0.2.1:9").ok()?;
    Some(socket.local_addr().ok()?.ip()).filter(|ip| !ip.is_unspecified() && !ip.is_loopback())
}

/// RAM that this process may use: the machine's, or less when its control group has a limit.
pub fn memory_bytes() -> u64 {
    memory_bytes_of(Path::new("/proc/self"))
}

/// As [`memory_bytes`], for the process with this directory in `/proc`.
pub fn memory_bytes_of(process: &Path) -> u64 {
    let machine = machine_memory_bytes();
    crate::cgroup::memory_limit(process).map_or(machine, |limit| machine.min(limit))
}

/// The machine's RAM, regardless of control groups.
pub fn machine_memory_bytes() -> u64 {
    // Without /proc assume a small machine.
    known_machine_memory_bytes().unwrap_or(1 << 30)
}

pub(crate) fn known_machine_memory_bytes() -> Option<u64> {
    mem_total(&std::fs::read_to_string("/proc/meminfo").ok()?)
}

fn mem_total(meminfo: &str) -> Option<u64> {
    let line = meminfo.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    let kibibytes: u64 = line.trim().strip_suffix("kB")?.trim().parse().ok()?;
    Some(kibibytes * 1024)
}

/// The resident anonymous memory of this process, which the kernel cannot reclaim.
pub fn anonymous_bytes() -> Option<u64> {
    resident_and_shared_bytes().map(|(resident, shared)| resident.saturating_sub(shared))
}

/// The resident memory of the files that this process has mapped; 0 if it is unknown.
pub fn mapped_bytes() -> u64 {
    resident_and_shared_bytes().map_or(0, |(_, shared)| shared)
}

fn resident_and_shared_bytes() -> Option<(u64, u64)> {
    let statm = std::fs::read_to_string("/proc/self/statm").ok()?;
    let mut pages = statm.split(' ').skip(1).map(|number| number.parse::<u64>().ok());
    let page_bytes = rustix::param::page_size() as u64;
    Some((pages.next()?? * page_bytes, pages.next()?? * page_bytes))
}

pub(super) fn cores() -> usize {
    std::thread::available_parallelism().map_or(1, std::num::NonZero::get)
}

/// More threads cost memory and add little, since one thread applies all writes: see decision 009.
const CLIENT_THREADS_MAX: usize = 16;

/// Threads that serve clients: one per core, but from four cores up one core is left for everything else.
pub fn client_threads() -> usize {
    match cores() {
        cores @ 0..4 => cores.max(1),
        cores => CLIENT_THREADS_MAX.min(cores - 1),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_is_read_from_the_first_line() {
        assert_eq!(mem_total("MemTotal:       2048 kB\nMemFree: 1 kB\n"), Some(2 << 20));
        assert_eq!(mem_total("nothing"), None);
        assert!(memory_bytes() > 0);
    }
}
