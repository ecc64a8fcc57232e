//! The latency of small requests beside other work.

use std::cell::Cell;
use std::time::{Duration, Instant};

use anyhow::Result;
use tokio::time::sleep;
use tokio::try_join;

/// Rare enough that probes add little to the server's CPU time.
const INTERVAL: Duration = Duration::from_millis(10);

/// Repeats `probe` until `work` is done, at least once, and returns the latencies.
pub(super) async fn during(
    work: impl Future<Output = Result<()>>,
    probe: impl AsyncFn() -> Result<()>,
) -> Result<Vec<Duration>> {
    let is_done = Cell::new(false);
    let probes = async {
        let mut latencies = Vec::new();
        while latencies.is_empty() || !is_done.get() {
            let begun = Instant::now();
            probe().await?;
            latencies.push(begun.elapsed());
            sleep(INTERVAL).await;
        }
        Ok(latencies)
    };
    let work = Box::pin(async { work.await.map(|()| is_done.set(true)) });
    Ok(try_join!(work, probes)?.1)
}

pub(super) fn quantile_ms(mut latencies: Vec<Duration>, quantile: f64) -> f64 {
    latencies.sort_unstable();
    let rank = (latencies.len() as f64 * quantile).ceil() as usize;
    latencies[rank.saturating_sub(1)].as_secs_f64() * 1e3
}
