//! The disk space and memory that a run needs, and a check that they are free.

use std::fs;
use std::path::Path;

use anyhow::{Context as _, Result, ensure};

use super::data_set::{DataSet, TXN_BYTES};
use super::members::MEMBERS;
use super::writes::RATE_PER_SECOND;

/// A run ends when less space is free, so that it does not fill a shared disk.
pub(super) const RESERVE_BYTES: u64 = 256 << 20;

/// The peak use of all members together.
#[derive(Debug, Clone, Copy)]
pub(super) struct Estimate {
    disk_bytes: f64,
    /// Without the page cache.
    memory_bytes: f64,
}

impl Estimate {
    pub(super) fn new(data: DataSet, is_retcd: bool) -> Estimate {
        let (keys, bytes, members) = (data.count() as f64, data.bytes() as f64, MEMBERS as f64);
        // The size of the database per byte of keys and values. retcd compresses pods.
        let factor = match (data, is_retcd) {
            (DataSet::Keys(_), true) => 1.4,
            (DataSet::Keys(_), false) => 1.55,
            (DataSet::Pods { .. }, true) => 0.33,
            (DataSet::Pods { .. }, false) => 1.3,
        };
        // The updates add history for as long as the steps take, here on two cores.
        let seconds = 60.0 + keys * 10e-6 + bytes * 30e-9;
        let history = seconds * f64::from(RATE_PER_SECOND) * data.put_bytes() as f64;
        // The log is limited by its number of entries. etcd also keeps it in memory.
        let log = bytes.min(15_000.0 * TXN_BYTES as f64);
        let memory = if is_retcd { keys * 150.0 } else { keys * 350.0 + log * 1.5 };
        // A defragmentation, transfer or backup makes one more copy of the database.
        let databases = (members + 1.0) * (bytes + history) * factor;
        Estimate {
            disk_bytes: databases + members * (log + 0.5e9) + RESERVE_BYTES as f64,
            memory_bytes: members * (memory + 0.4e9),
        }
    }

    pub(super) fn check(self, dir: &Path) -> Result<()> {
        let (disk, memory) = (self.disk_bytes / 1e9, self.memory_bytes / 1e9);
        let free = free_disk_bytes(dir)? as f64 / 1e9;
        ensure!(
            disk <= free,
            "the run needs about {disk:.1} GB of disk space, but {} has {free:.1} GB free; \
             use less data or another --dir",
            dir.display()
        );
        let available = available_memory_bytes()? as f64 / 1e9;
        ensure!(
            memory <= available,
            "the run needs about {memory:.1} GB of memory, but {available:.1} GB are available; \
             use less data"
        );
        eprintln!("the run needs about {disk:.1} GB of disk space and {memory:.1} GB of memory");
        Ok(())
    }
}

pub(super) fn free_disk_bytes(dir: &Path) -> Result<u64> {
    let stats = rustix::fs::statvfs(dir)
        .with_context(|| format!("cannot get the free space of {}", dir.display()))?;
    Ok(stats.f_bavail * stats.f_frsize)
}

fn available_memory_bytes() -> Result<u64> {
    let text = fs::read_to_string("/proc/meminfo").context("cannot read /proc/meminfo")?;
    let line = text.lines().find_map(|line| line.strip_prefix("MemAvailable:"));
    let kib: Option<u64> = line.and_then(|line| line.split_whitespace().next()?.parse().ok());
    Ok(kib.context("/proc/meminfo lacks MemAvailable")? << 10)
}
