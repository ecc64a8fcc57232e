//! Measures what clients notice of a neighbour who is far over its limit of writes.
//!
//! They put alone, beside the neighbour just within its limit, and beside the neighbour beyond it. A p99 of a few seconds says more
//! about the machine than about the server. So the three take turns many times, and each is reported by the medians of its windows.

use std::thread;
use std::time::Duration;

use anyhow::{Result, anyhow, ensure};

use super::put::Put;
use crate::endpoint::Endpoint;
use crate::engine::{Extent, Load, Measurement, drive};

/// The share of its limit that a well-behaved neighbour uses.
const WITHIN: f64 = 0.95;
/// Refusals are held back, and the neighbour must be able to wait for all that come in this time.
const REFUSAL_WAIT_MAX: Duration = Duration::from_millis(100);

#[derive(Debug, Clone, clap::Args)]
pub(crate) struct Neighbour {
    /// The same servers at addresses where they see the neighbour as the limited user, such as `[::1]:2379` for user `::1`
    #[arg(long, value_delimiter = ',', required = true)]
    limited_endpoints: Vec<String>,
    /// The writes per second that this user is allowed
    #[arg(long)]
    limit: f64,
    /// The neighbour's request rate, as a multiple of the limit
    #[arg(long, default_value_t = 10.0)]
    factor: f64,
    /// How often each of the three phases is measured for --duration
    #[arg(long, default_value_t = 20)]
    turns: usize,
}

pub(crate) struct Window {
    pub(crate) others: Measurement,
    /// The neighbour's puts per second that have passed.
    pub(crate) admitted: f64,
}

impl Neighbour {
    /// Returns the windows alone, within the limit and beyond it.
    pub(crate) fn run(&self, load: &Load, window: Duration) -> Result<[Vec<Window>; 3]> {
        ensure!(self.turns > 0, "--turns must be positive");
        let rates = [None, Some(self.limit * WITHIN), Some(self.limit * self.factor)];
        let mut all = rates.map(|_| Vec::new());
        for turn in 0..self.turns {
            for kind in (0..rates.len()).map(|step| (turn + step) % rates.len()) {
                all[kind].push(self.window(load, rates[kind], window)?);
            }
        }
        Ok(all)
    }

    fn window(&self, load: &Load, tried: Option<f64>, window: Duration) -> Result<Window> {
        let put = |load: &Load| drive(&Put {}, load, Extent::For(window));
        let Some(tried) = tried else {
            return Ok(Window { others: put(load)?, admitted: 0.0 });
        };
        let neighbour = Load {
            endpoints: Endpoint::parse_all(
                &self.limited_endpoints,
                load.endpoints[0].tls.as_ref(),
            )?,
            clients: load.clients.max((tried * REFUSAL_WAIT_MAX.as_secs_f64()) as usize),
            rate: Some(tried),
            ..load.clone()
        };
        thread::scope(|scope| {
            let neighbour = scope.spawn(|| put(&neighbour));
            let others = put(load)?;
            let neighbour =
                neighbour.join().map_err(|_| anyhow!("the neighbour has panicked"))??;
            Ok(Window { others, admitted: neighbour.rate() })
        })
    }
}
