//! The servers of a run, and the CPU time, memory and I/O that they have used.

use std::fs;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use retcd_testkit::page_cache;
use tokio::time::sleep;

use crate::client::Channel;
use crate::endpoint::Endpoint;
use crate::process::{cpu_time, memory};
use crate::report::mib;

const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);
/// A member that uses more CPU time in one interval is busy. Idle members use up to a third of it.
const BUSY_SECONDS: f64 = 0.004;
/// Longer than an idle server defers the commit of its database.
const QUIET_AFTER_WRITES: Duration = Duration::from_secs(1);
const QUIET_AFTER_READS: Duration = Duration::from_millis(200);
const SETTLE_TIMEOUT: Duration = Duration::from_secs(120);

/// Clients connect to the first member. Dropping the cluster kills it and deletes its data.
pub(super) struct Cluster {
    pub(super) members: crate::cluster::Cluster,
    /// The slots of the first to the last member.
    order: Vec<usize>,
}

impl Cluster {
    pub(super) fn new(members: crate::cluster::Cluster) -> Cluster {
        Cluster { order: members.slots(), members }
    }

    /// Stops the last member by SIGTERM.
    pub(super) async fn stop_last(&mut self) -> Result<()> {
        self.members.stop(self.order[self.order.len() - 1]).await
    }

    /// Reorders the members so that the leader is the first.
    pub(super) async fn put_leader_first(&mut self) -> Result<()> {
        let (leader, _) = self.members.find_leader().await?;
        self.order.sort_by_key(|&slot| slot != leader);
        Ok(())
    }

    /// The process ID of the first member.
    pub(super) fn pid(&self) -> Result<u32> {
        self.members.pid(self.order[0])?.context("the member is not running")
    }

    pub(super) fn endpoint(&self, index: usize) -> Result<Endpoint> {
        self.members.endpoint(self.order[index])
    }

    pub(super) async fn connect(&self) -> Result<Channel> {
        self.members.connect(self.order[0]).await
    }

    /// Opens `count` connections, spread over the members.
    pub(super) async fn connections(&self, count: u64) -> Result<Vec<Channel>> {
        let mut channels = Vec::new();
        for &slot in self.order.iter().cycle().take(count as usize) {
            channels.push(self.members.connect(slot).await?);
        }
        Ok(channels)
    }

    /// The CPU time of all running members since they started.
    pub(super) fn cpu_seconds(&self) -> Result<f64> {
        self.members.pids()?.into_iter().map(|pid| Ok(cpu_time(pid)?.as_secs_f64())).sum()
    }

    /// The CPU seconds of `work`, including database commits and other deferred work.
    pub(super) async fn write_cpu(&self, work: impl Future<Output = Result<()>>) -> Result<f64> {
        self.cpu_of(Box::pin(work), QUIET_AFTER_WRITES).await
    }

    /// The CPU seconds of `work` that writes nothing, including garbage collection right after it.
    pub(super) async fn read_cpu(&self, work: impl Future<Output = Result<()>>) -> Result<f64> {
        self.cpu_of(Box::pin(work), QUIET_AFTER_READS).await
    }

    async fn cpu_of(&self, work: impl Future<Output = Result<()>>, quiet: Duration) -> Result<f64> {
        let before = self.cpu_seconds()?;
        work.await?;
        Ok(self.wait_until_idle(quiet).await? - before)
    }

    /// Waits until the deferred work of earlier writes is done.
    pub(super) async fn settle(&self) -> Result<()> {
        self.wait_until_idle(QUIET_AFTER_WRITES).await.map(drop)
    }

    /// Waits until background work that has already begun is done.
    pub(super) async fn settle_briefly(&self) -> Result<()> {
        self.wait_until_idle(QUIET_AFTER_READS).await.map(drop)
    }

    /// Returns the CPU seconds up to the last busy interval, so that the wait itself is free.
    async fn wait_until_idle(&self, quiet: Duration) -> Result<f64> {
        let (begun, mut previous) = (Instant::now(), self.cpu_seconds()?);
        let (mut busy_at, mut used) = (begun, previous);
        while busy_at.elapsed() < quiet {
            ensure!(begun.elapsed() < SETTLE_TIMEOUT, "still busy after {SETTLE_TIMEOUT:?}");
            sleep(SAMPLE_INTERVAL).await;
            let now = self.cpu_seconds()?;
            if now - previous > BUSY_SECONDS * self.members.pids()?.len() as f64 {
                (busy_at, used) = (Instant::now(), now);
            }
            previous = now;
        }
        Ok(used)
    }

    pub(super) fn anonymous_mib(&self) -> Result<f64> {
        Ok(mib(memory(self.pid()?)?.anonymous_bytes))
    }

    /// The largest resident size since the start, including mapped files.
    pub(super) fn peak_mib(&self) -> Result<f64> {
        Ok(mib(self.counter("status", "VmHWM:")? << 10))
    }

    /// The KiB that `work` makes the first member read from the disk.
    pub(super) async fn kib_read(&self, work: impl Future<Output = Result<()>>) -> Result<f64> {
        let before = self.counter("io", "read_bytes:")?;
        work.await?;
        Ok((self.counter("io", "read_bytes:")? - before) as f64 / 1024.0)
    }

    fn counter(&self, file: &str, name: &str) -> Result<u64> {
        let path = format!("/proc/{}/{file}", self.pid()?);
        let text = fs::read_to_string(&path).with_context(|| format!("cannot read {path}"))?;
        text.lines()
            .find_map(|line| line.strip_prefix(name)?.split_whitespace().next()?.parse().ok())
            .with_context(|| format!("{path} lacks {name}"))
    }

    /// The size that the first member reports, which omits space reserved ahead of the data.
    pub(super) async fn database_mib(&self) -> Result<f64> {
        Ok(mib(self.members.status(self.order[0]).await?.db_size as u64))
    }

    /// Removes the first member's database from the page cache.
    pub(super) fn page_out(&self) -> Result<()> {
        let database = self.members.flags(self.order[0]).data_dir.join("member/snap/db");
        page_cache::evict(&database, self.members.pid(self.order[0])?)
    }
}
