//! Measures what large lists do to other clients, and to the server's memory.
//!
//! Some clients read all keys at once, each over its own connection, slowly or as fast as they can. Meanwhile others
//! keep their leases alive, or write single keys. Their latencies are measured before the lists begin, too.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use retcd_api::etcdserverpb::RangeRequest;
use tokio::task::JoinSet;

use super::lease::LeaseKeepAlive;
use super::put::Put;
use crate::client::{CallError, Channel, Method, Windows};
use crate::endpoint::Endpoint;
use crate::engine::{Extent, Load, Measurement, drive};
use crate::keys::ALL_KEYS;
use crate::process::memory;

#[derive(Debug, Clone, clap::Args)]
pub(crate) struct Lists {
    /// Clients that read all keys at the same time
    #[arg(long, default_value_t = 100)]
    readers: usize,
    /// Bytes per second that each of them reads; 0 reads as fast as possible, and the window lasts until all are done
    #[arg(long, default_value_t = 10_000)]
    speed: u64,
    /// Write keys meanwhile, instead of keeping leases alive
    #[arg(long)]
    puts: bool,
    /// Time to live of each lease, in seconds
    #[arg(long, default_value_t = 5)]
    ttl: i64,
}

/// The measurements of the other clients, before and during the lists.
pub(crate) struct Beside {
    pub(crate) unit: &'static str,
    pub(crate) quiet: Measurement,
    pub(crate) listing: Measurement,
    /// How much the server's memory has grown at most; `None` without its process id.
    pub(crate) growth_bytes: Option<u64>,
    pub(crate) took: Duration,
    pub(crate) read_bytes: u64,
}

const SAMPLE_INTERVAL: Duration = Duration::from_millis(50);

impl Lists {
    pub(crate) fn run(&self, load: &Load, window: Duration) -> Result<Beside> {
        ensure!(self.readers > 0, "there is nothing to measure");
        let quiet = self.drive_others(load, Extent::For(window))?;
        let memory_before = server_memory(load)?;
        let (mut took, mut read_bytes, mut peak) = (Duration::ZERO, 0, 0);
        let mut list = || {
            let begun = Instant::now();
            let limit = (self.speed > 0).then_some(window);
            (read_bytes, peak) = self.list(load, limit)?;
            took = begun.elapsed();
            Ok(())
        };
        let listing = self.drive_others(load, Extent::While(window, &mut list))?;
        let growth_bytes = (!load.pids.is_empty()).then(|| peak.saturating_sub(memory_before));
        let unit = if self.puts { "put" } else { "keep-alive" };
        Ok(Beside { unit, quiet, listing, growth_bytes, took, read_bytes })
    }

    fn drive_others(&self, load: &Load, extent: Extent<'_>) -> Result<Measurement> {
        if self.puts {
            drive(&Put {}, load, extent)
        } else {
            drive(&LeaseKeepAlive::new(self.ttl), load, extent)
        }
    }

    /// Reads the lists, for at most `limit`. Returns the bytes read, and the highest memory of the servers meanwhile.
    fn list(&self, load: &Load, limit: Option<Duration>) -> Result<(u64, u64)> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let read = Arc::new(AtomicU64::new(0));
        let is_over = AtomicBool::new(false);
        std::thread::scope(|scope| {
            let sampler = scope.spawn(|| -> Result<u64> {
                let mut peak = 0;
                while !is_over.load(Ordering::Relaxed) {
                    peak = peak.max(server_memory(load)?);
                    std::thread::sleep(SAMPLE_INTERVAL);
                }
                Ok(peak)
            });
            let listed = runtime.block_on(async {
                let mut readers = JoinSet::new();
                for number in 0..self.readers {
                    let endpoint = load.endpoints[number % load.endpoints.len()].clone();
                    readers.spawn(read_all(endpoint, self.speed, read.clone()));
                }
                let all = async {
                    while let Some(reader) = readers.join_next().await {
                        reader??;
                    }
                    Ok::<_, anyhow::Error>(())
                };
                match limit {
                    Some(limit) => tokio::time::timeout(limit, all).await.unwrap_or(Ok(())),
                    None => all.await,
                }
            });
            is_over.store(true, Ordering::Relaxed);
            let peak = sampler.join().expect("the sampler does not panic")?;
            listed?;
            Ok((read.load(Ordering::Relaxed), peak))
        })
    }
}

/// Reads the list of all keys. `speed`: bytes per second; 0 for no limit.
async fn read_all(endpoint: Endpoint, speed: u64, read: Arc<AtomicU64>) -> Result<(), CallError> {
    let mut channel = Channel::connect_with(&endpoint, Windows::DEFAULT).await?;
    let request =
        RangeRequest { key: ALL_KEYS.0, range_end: ALL_KEYS.1, ..RangeRequest::default() };
    let mut body = channel.receive(Method::Range, &request).await?;
    while let Some(chunk) = body.data().await {
        let chunk = chunk?;
        read.fetch_add(chunk.len() as u64, Ordering::Relaxed);
        if speed > 0 {
            tokio::time::sleep(Duration::from_secs_f64(chunk.len() as f64 / speed as f64)).await;
        }
        body.flow_control().release_capacity(chunk.len())?;
    }
    Ok(())
}

/// Memory of all servers that does not belong to files.
fn server_memory(load: &Load) -> Result<u64> {
    load.pids.iter().map(|pid| Ok(memory(*pid)?.anonymous_bytes)).sum()
}
