//! Measures how much a compaction delays puts.
//!
//! Puts run at a constant rate. Their latencies are measured twice: without other load, and during a compaction of all
//! history, until the server has deleted the last revision (`physical`).

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use retcd_api::etcdserverpb::{CompactionRequest, CompactionResponse, RangeRequest, RangeResponse};

use super::preload::Preload;
use super::put::Put;
use crate::client::{Method, call};
use crate::endpoint::Endpoint;
use crate::engine::{Extent, Load, Measurement, drive};
use crate::keys::ALL_KEYS;

#[derive(Debug, Clone, clap::Args)]
pub(crate) struct Compact {
    /// Revisions to write before the compaction, over all keys; 0 for a server that has data already
    #[arg(long, default_value_t = 1_000_000)]
    pub(crate) revisions: u64,
    /// Puts per request for these revisions
    #[arg(long, default_value_t = 100)]
    pub(crate) batch: u64,
}

/// The measurements without and during the compaction, and its duration.
pub(crate) struct Stall {
    pub(crate) quiet: Measurement,
    pub(crate) compacting: Measurement,
    pub(crate) took: Duration,
}

/// The minimum window: a shorter one has too few puts for a 99th percentile.
const WINDOW_MIN: Duration = Duration::from_millis(500);

impl Compact {
    pub(crate) fn run(&self, load: &Load, quiet: Duration) -> Result<Stall> {
        ensure!(
            self.revisions.is_multiple_of(load.keys.count()),
            "--revisions must be a multiple of the number of keys"
        );
        let times = self.revisions / load.keys.count();
        if times > 0 {
            Preload::new(self.batch, times).run(load)?;
        }
        let endpoint = &load.endpoints[0];
        let quiet = drive(&Put {}, load, Extent::For(quiet))?;
        let mut took = Duration::ZERO;
        let mut compact = || {
            let begun = Instant::now();
            compact_all(endpoint)?;
            took = begun.elapsed();
            Ok(())
        };
        let compacting = drive(&Put {}, load, Extent::While(WINDOW_MIN, &mut compact))?;
        Ok(Stall { quiet, compacting, took })
    }
}

/// Compacts up to the current revision, and waits until the revisions are deleted.
fn compact_all(endpoint: &Endpoint) -> Result<()> {
    let request = RangeRequest { key: ALL_KEYS.0, ..RangeRequest::default() };
    let newest: RangeResponse = call(endpoint, Method::Range, &request)?;
    let revision = newest.header.context("a response without a header")?.revision;
    let request = CompactionRequest { revision, physical: true };
    call::<CompactionResponse>(endpoint, Method::Compact, &request)
        .context("the compaction failed")?;
    Ok(())
}
