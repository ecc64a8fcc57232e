//! The servers of a run, and the CPU time, memory and I/O that they have used.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use std::{fs, thread};

use anyhow::{Context as _, Result, bail, ensure};
use retcd_api::etcdserverpb::{StatusRequest, StatusResponse};
use tokio::time::sleep;

use super::page_cache;
use crate::client::{Channel, Method};
use crate::endpoint::Endpoint;
use crate::process::{Instance, Server, ServerCommand, cpu_time, memory, wait_until_ready};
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
    /// The running members, which are the first of `instances`.
    servers: Vec<Server>,
    instances: Vec<Instance>,
}

impl Cluster {
    pub(super) fn new(instances: Vec<Instance>) -> Cluster {
        Cluster { servers: Vec::new(), instances }
    }

    /// Starts the members that are not running, and blocks until all serve linearizable reads.
    pub(super) fn start(&mut self, command: &ServerCommand) -> Result<()> {
        // A server is killed when the thread that started it ends, so this thread starts it.
        for instance in &self.instances[self.servers.len()..] {
            self.servers.push(Server::spawn(command, instance)?);
        }
        // Waiting uses its own runtime, which cannot be nested in the caller's.
        let servers = &mut self.servers;
        let wait = || {
            (0..servers.len())
                .try_for_each(|index| wait_until_ready(servers, index, Instant::now()).map(drop))
        };
        thread::scope(|scope| scope.spawn(wait).join().expect("waiting does not panic"))
    }

    /// Stops the last running member by SIGTERM.
    pub(super) async fn stop_last(&mut self) -> Result<()> {
        let server = self.servers.pop().context("no member is running")?;
        // The server waits for its clients' connections, so their tasks must keep running.
        tokio::task::spawn_blocking(|| server.stop()).await?
    }

    /// Reorders the members so that the leader is the first.
    pub(super) async fn put_leader_first(&mut self) -> Result<()> {
        for index in 0..self.servers.len() {
            let mut channel = Channel::connect(&self.endpoint(index)?).await?;
            let status: StatusResponse =
                channel.call_decoded(Method::Status, &StatusRequest {}).await?;
            if status.header.is_some_and(|header| header.member_id == status.leader) {
                self.servers.swap(0, index);
                self.instances.swap(0, index);
                return Ok(());
            }
        }
        bail!("the cluster has no leader")
    }

    pub(super) fn pids(&self) -> Vec<u32> {
        self.servers.iter().map(Server::pid).collect()
    }

    fn server(&self, index: usize) -> Result<&Server> {
        self.servers.get(index).context("the member is not running")
    }

    pub(super) fn endpoint(&self, index: usize) -> Result<Endpoint> {
        let server = self.server(index)?;
        Ok(Endpoint { address: server.endpoint().to_owned(), tls: server.tls_files().read()? })
    }

    pub(super) async fn connect(&self) -> Result<Channel> {
        Ok(Channel::connect(&self.endpoint(0)?).await?)
    }

    /// Opens `count` connections, spread over the members.
    pub(super) async fn connections(&self, count: u64) -> Result<Vec<Channel>> {
        let mut channels = Vec::new();
        for index in (0..self.servers.len()).cycle().take(count as usize) {
            channels.push(Channel::connect(&self.endpoint(index)?).await?);
        }
        Ok(channels)
    }

    /// The CPU time of all running members since they started.
    pub(super) fn cpu_seconds(&self) -> Result<f64> {
        self.servers.iter().map(|server| Ok(cpu_time(server.pid())?.as_secs_f64())).sum()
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
            if now - previous > BUSY_SECONDS * self.servers.len() as f64 {
                (busy_at, used) = (Instant::now(), now);
            }
            previous = now;
        }
        Ok(used)
    }

    pub(super) fn anonymous_mib(&self) -> Result<f64> {
        Ok(mib(memory(self.server(0)?.pid())?.anonymous_bytes))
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
        let path = format!("/proc/{}/{file}", self.server(0)?.pid());
        let text = fs::read_to_string(&path).with_context(|| format!("cannot read {path}"))?;
        text.lines()
            .find_map(|line| line.strip_prefix(name)?.split_whitespace().next()?.parse().ok())
            .with_context(|| format!("{path} lacks {name}"))
    }

    /// The size that the first member reports, which omits space reserved ahead of the data.
    pub(super) async fn database_mib(&self) -> Result<f64> {
        let status: StatusResponse =
            self.connect().await?.call_decoded(Method::Status, &StatusRequest {}).await?;
        Ok(mib(status.db_size as u64))
    }

    /// Removes the first member's database from the page cache.
    pub(super) fn page_out(&self) -> Result<()> {
        page_cache::evict(&self.database(), self.servers.first().map(Server::pid))
    }

    fn database(&self) -> PathBuf {
        Path::new(&self.instances[0].data_dir()).join("member/snap/db")
    }
}
