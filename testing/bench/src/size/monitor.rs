//! Samples the members' memory during a step, and ends a step that cannot succeed.
//!
//! The duration of a step depends on the size, so it has no time limit. It fails when a member
//! exits, when the disk is nearly full, or when the affected member has stopped working.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use tokio::time::sleep;

use super::estimate::{RESERVE_BYTES, free_disk_bytes};
use super::members::{MEMBERS, POLL_INTERVAL};
use crate::cluster::Cluster;
use crate::process::{Memory, cpu_time, memory};

/// A member has stalled if it uses less than [`STALL_CPU`] in this time. Applying the writes, or
/// reading a file from a slow disk, takes more.
const STALL_TIMEOUT: Duration = Duration::from_secs(180);
const STALL_CPU: Duration = Duration::from_secs(1);

/// Runs `work`. Returns the peak memory of each member's latest process, also after a failure.
pub(super) async fn monitor<T>(
    cluster: &Cluster,
    affected: usize,
    work: impl Future<Output = Result<T>>,
) -> ([Memory; MEMBERS], Result<T>) {
    let mut samples = [Samples::new(0); MEMBERS];
    let sample = async {
        loop {
            for (member, samples) in samples.iter_mut().enumerate() {
                if let Some(pid) = cluster.pid(member)? {
                    samples.add(pid);
                }
            }
            ensure!(
                samples[affected].progress_at.elapsed() < STALL_TIMEOUT,
                "{} has made no progress for {STALL_TIMEOUT:?}",
                cluster.flags(affected).name
            );
            ensure!(free_disk_bytes(cluster.dir())? > RESERVE_BYTES, "the disk is nearly full");
            sleep(POLL_INTERVAL).await;
        }
    };
    let result = tokio::select! {
        biased;
        result = sample => result,
        result = Box::pin(work) => result,
    };
    (samples.map(|samples| samples.peak), result)
}

/// What is known about one process.
#[derive(Clone, Copy)]
struct Samples {
    pid: u32,
    peak: Memory,
    progress_at: Instant,
    /// The CPU time at `progress_at`.
    cpu: Duration,
}

impl Samples {
    fn new(pid: u32) -> Samples {
        Samples { pid, peak: Memory::default(), progress_at: Instant::now(), cpu: Duration::ZERO }
    }

    fn add(&mut self, pid: u32) {
        if pid != self.pid {
            *self = Samples::new(pid);
        }
        // Both fail if the process is exiting.
        let (Ok(memory), Ok(cpu)) = (memory(pid), cpu_time(pid)) else { return };
        self.peak.rss_bytes = self.peak.rss_bytes.max(memory.rss_bytes);
        self.peak.anonymous_bytes = self.peak.anonymous_bytes.max(memory.anonymous_bytes);
        if cpu >= self.cpu + STALL_CPU {
            (self.cpu, self.progress_at) = (cpu, Instant::now());
        }
    }
}
