//! Measures how a server does when many times more requests come than it can serve.
//!
//! 1. **Peak**: clients put in a closed loop.
//! 2. **Overload**: puts are due at a multiple of that rate. A client that gets no answer in time cancels its call, as real
//!    ones do. What is answered in time is the *goodput*. A server that works on what nobody waits for any more has little.
//! 3. **Recovery**: the closed loop again, in short windows, until the rate is close to the peak.
//!
//! Raft's term tells whether there were elections meanwhile.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use retcd_api::etcdserverpb::{StatusRequest, StatusResponse};

use super::put::{Put, Writer};
use crate::cli::duration;
use crate::client::{CallError, Channel, Method, call};
use crate::engine::{Extent, Load, Measurement, Operation, Workload, drive};
use crate::process::memory;

#[derive(Debug, Clone, clap::Args)]
pub(crate) struct Overload {
    /// Requests per second during the overload, as a multiple of the peak
    #[arg(long, default_value_t = 10.0)]
    factor: f64,
    /// How long the overload lasts
    #[arg(long, value_parser = duration, default_value = "60s")]
    lasting: Duration,
    /// Request timeout of the clients
    #[arg(long, value_parser = duration, default_value = "1s")]
    patience: Duration,
    /// Clients during the overload: enough for all requests that are due within --patience
    #[arg(long, default_value_t = 20_000)]
    crowd: usize,
}

/// The measurements before and during the overload, and what came after it.
pub(crate) struct Overloaded {
    pub(crate) peak: Measurement,
    pub(crate) overload: Measurement,
    /// By how much the servers' own memory has grown in the second half; `None` without their process ids.
    pub(crate) growth_bytes: Option<i64>,
    pub(crate) elections: u64,
    /// From the end of the overload to a rate close to the peak; `None` if that did not come back.
    pub(crate) recovery: Option<Duration>,
}

/// The share of the peak that counts as recovered.
const RECOVERED: f64 = 0.9;
const RECOVERY_WINDOW: Duration = Duration::from_millis(500);
const RECOVERY_MAX: Duration = Duration::from_secs(60);

impl Overload {
    pub(crate) fn run(&self, load: &Load, window: Duration) -> Result<Overloaded> {
        ensure!(load.rate.is_none(), "the rate follows from the peak and --factor");
        let peak = drive(&Put {}, load, Extent::For(window))?;
        let peak_rate = peak.rate();
        ensure!(peak_rate > 0.0, "the server answers no puts");

        let term = term(load)?;
        let crowd = Load {
            clients: self.crowd,
            rate: Some(peak_rate * self.factor),
            warm_up: Duration::ZERO,
            ..load.clone()
        };
        let mut at_half = None;
        let mut observe = || {
            thread::sleep(self.lasting / 2);
            at_half = anonymous_bytes(load)?;
            Ok(())
        };
        let puts = ImpatientPut { patience: self.patience };
        let overload = drive(&puts, &crowd, Extent::While(self.lasting, &mut observe))?;
        let ended = Instant::now();
        let growth_bytes = anonymous_bytes(load)?.zip(at_half).map(|(end, half)| end - half);

        let recovery = recovery(load, peak_rate, ended)?;
        let elections = self::term(load)?.saturating_sub(term);
        Ok(Overloaded { peak, overload, growth_bytes, elections, recovery })
    }
}

fn recovery(load: &Load, peak_rate: f64, ended: Instant) -> Result<Option<Duration>> {
    let load = Load { warm_up: Duration::ZERO, ..load.clone() };
    loop {
        let waited = ended.elapsed();
        if waited > RECOVERY_MAX {
            return Ok(None);
        }
        if drive(&Put {}, &load, Extent::For(RECOVERY_WINDOW))?.rate() >= peak_rate * RECOVERED {
            return Ok(Some(waited));
        }
    }
}

fn term(load: &Load) -> Result<u64> {
    let status: StatusResponse =
        call(&load.endpoints[0], Method::Status, &StatusRequest::default())?;
    Ok(status.raft_term)
}

fn anonymous_bytes(load: &Load) -> Result<Option<i64>> {
    let sum = load.pids.iter().map(|&pid| Ok(memory(pid)?.anonymous_bytes)).sum::<Result<u64>>()?;
    Ok(i64::try_from(sum).ok().filter(|_| !load.pids.is_empty()))
}

/// Puts whose clients do not wait for ever.
struct ImpatientPut {
    patience: Duration,
}

struct ImpatientWriter {
    writer: Writer,
    patience: Duration,
}

impl Workload for ImpatientPut {
    const NAME: &'static str = "overload";
    const UNIT: &'static str = "put";
    type Operation = ImpatientWriter;

    fn operation(&self, client: usize, load: &Load) -> ImpatientWriter {
        ImpatientWriter { writer: Writer::new(client, load), patience: self.patience }
    }
}

impl Operation for ImpatientWriter {
    async fn prepare(&mut self, channel: &mut Channel) -> Result<(), CallError> {
        channel.set_timeout(self.patience);
        Ok(())
    }

    async fn once(&mut self, channel: &mut Channel) -> Result<u64, CallError> {
        let request = self.writer.request();
        // Dropping the call resets its stream.
        let answer = tokio::time::timeout(self.patience, channel.call(Method::Put, &request));
        match answer.await {
            Ok(Ok(_)) => Ok(1),
            Ok(Err(CallError::Transport(error))) if error.is_reset() => {
                Err(CallError::Unexpected(error.to_string()))
            }
            Ok(Err(error)) => Err(error),
            Err(_) => Err(CallError::Unexpected("no answer in time".to_owned())),
        }
    }
}
