//! Memory and latency of watches that wait, one on each connection.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use prost::Message as _;
use retcd_api::etcdserverpb::{PutRequest, WatchResponse};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use super::watch::create_request;
use crate::client::{Channel, Method, Stream};
use crate::engine::Load;
use crate::process::memory;

/// What was measured.
pub(crate) struct IdleWatches {
    /// Resident memory of the server, for each watch.
    pub(crate) bytes_each: f64,
    /// The time from a put to its event, for some of the watches, sorted.
    pub(crate) delays: Vec<Duration>,
}

/// Watches that are opened before the memory is first read, so that memory that all watches share is not counted.
const FIRST_WATCHES: u64 = 100;
/// The number of watches whose latency is measured.
const EVENTS: u64 = 100;

/// Opens watches by `open`, then has `put_and_wait` write the keys of some of them.
pub(super) fn measure<W>(
    load: &Load,
    count: u64,
    mut open: impl FnMut(u64) -> Result<W>,
    mut put_and_wait: impl FnMut(&mut W, u64) -> Result<()>,
) -> Result<IdleWatches> {
    let &[pid] = &load.pids[..] else { anyhow::bail!("give the one server's process with --pid") };
    ensure!(count > 0, "there is nothing to measure");
    raise_file_limit(count)?;
    let mut watches: Vec<_> = (0..FIRST_WATCHES).map(&mut open).collect::<Result<_>>()?;
    let before = memory(pid)?.rss_bytes;
    for number in FIRST_WATCHES..FIRST_WATCHES + count {
        watches.push(open(number)?);
    }
    let growth = memory(pid)?.rss_bytes.saturating_sub(before);
    let step = (watches.len() as u64 / EVENTS).max(1);
    let mut delays = Vec::new();
    for (number, watch) in (0..).zip(&mut watches).step_by(step as usize) {
        let begun = Instant::now();
        put_and_wait(watch, number)?;
        delays.push(begun.elapsed());
    }
    delays.sort_unstable();
    Ok(IdleWatches { bytes_each: growth as f64 / count as f64, delays })
}

/// Raises the limit of open files: each watch needs a socket.
pub(super) fn raise_file_limit(watches: u64) -> Result<()> {
    let limit = getrlimit(Resource::Nofile);
    let needed = watches + FIRST_WATCHES + 100;
    if limit.current.is_some_and(|current| current < needed) {
        let raised = Rlimit { current: Some(needed), ..limit };
        setrlimit(Resource::Nofile, raised).context("the limit of open files is too low")?;
    }
    Ok(())
}

#[derive(Debug, Clone, clap::Args)]
pub(crate) struct GrpcWatches {
    /// Watches that are open at the same time, each on its own key by default
    #[arg(long, default_value_t = 10_000)]
    watches: u64,
    /// Share this number of keys among the watches
    #[arg(long)]
    watched_keys: Option<u64>,
}

impl GrpcWatches {
    pub(crate) fn run(&self, load: &Load) -> Result<IdleWatches> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let endpoint = &load.endpoints[0];
        let mut writer = runtime.block_on(Channel::connect(endpoint))?;
        let key = |number| {
            let key = self.watched_keys.map_or(number, |count| number % count.max(1));
            format!("watched-{key}").into()
        };
        measure(
            load,
            self.watches,
            |number| {
                runtime.block_on(async {
                    let mut channel = Channel::connect(endpoint).await?;
                    let mut stream = channel.stream(Method::Watch).await?;
                    stream.send(&create_request(key(number)))?;
                    ensure!(next(&mut stream).await?.created, "the watch was not created");
                    // The connection ends with its last channel.
                    Ok((stream, channel))
                })
            },
            |(stream, _), number| {
                runtime.block_on(async {
                    let value = Bytes::from(number.to_string());
                    let put = PutRequest { key: key(number), value, ..PutRequest::default() };
                    writer.call(Method::Put, &put).await?;
                    // The events of puts for other watches of the same key may come first.
                    loop {
                        let events = next(stream).await?.events;
                        ensure!(!events.is_empty(), "the message is not an event");
                        let kvs = events.iter().filter_map(|event| event.kv.as_ref());
                        if kvs.into_iter().any(|kv| kv.value == put.value) {
                            return Ok(());
                        }
                    }
                })
            },
        )
    }
}

async fn next(stream: &mut Stream) -> Result<WatchResponse> {
    Ok(WatchResponse::decode(stream.next().await?)?)
}
