//! Delivers the events of puts to many watches.
//!
//! `--watchers` watches share `--streams` streams, which are distributed over the connections. The clients put keys,
//! and the events are measured. Each value has the time at which the put was sent, so the latency of an event is the
//! time from the start of the put to its delivery.
//!
//! By default all watches are on one key. In a closed loop, a client waits before its next put until all events of
//! earlier puts have arrived, so a server cannot improve its rate by delaying events. `--watched-keys` distributes the watches
//! over several keys. With `--own-keys` each has
//! its own, and a put causes one event.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use bytes::{BufMut as _, Bytes, BytesMut};
use prost::Message as _;
use retcd_api::etcdserverpb::watch_request::RequestUnion;
use retcd_api::etcdserverpb::{PutRequest, WatchCreateRequest, WatchRequest, WatchResponse};
use tokio::sync::Notify;

use super::unexpected;
use crate::client::{CallError, Channel, Method, Stream};
use crate::engine::{Load, Operation, Run, Tally, Worker, Workload, locked};
use crate::keys::{self, KeyStream};

/// The size of the timestamp at the start of each value.
const STAMP_BYTES: usize = 8;
/// The time limit for all events of a put; later they count as lost.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Debug, Clone, clap::Args)]
pub(crate) struct Watch {
    /// Number of watches
    #[arg(long, default_value_t = 1_000)]
    watchers: usize,
    /// Number of streams that they share
    #[arg(long, default_value_t = 10)]
    streams: usize,
    /// Watch a different key with each watch, instead of one key with all
    #[arg(long, conflicts_with = "watched_keys")]
    own_keys: bool,
    /// Number of watched keys, each by as many watches
    #[arg(long, default_value_t = 1)]
    watched_keys: usize,
    #[arg(skip)]
    deliveries: Arc<Deliveries>,
}

/// The number of puts and of received events, on all streams.
#[derive(Debug, Default)]
struct Deliveries {
    issued: AtomicU64,
    count: AtomicU64,
    arrived: Notify,
}

impl Deliveries {
    /// Waits until this number of events have arrived.
    async fn wait_for(&self, target: u64) {
        loop {
            let arrived = self.arrived.notified();
            if self.count.load(Ordering::SeqCst) >= target {
                return;
            }
            arrived.await;
        }
    }

    /// Adds received events. Wakes waiting clients only when all events of a put may have arrived.
    fn add(&self, events: u64, events_per_put: u64) {
        let before = self.count.fetch_add(events, Ordering::SeqCst);
        if before / events_per_put != (before + events) / events_per_put {
            self.arrived.notify_waiters();
        }
    }
}

impl Watch {
    fn key_count(&self) -> usize {
        if self.own_keys { self.watchers } else { self.watched_keys }
    }

    /// The number of events of one put.
    fn events_per_put(&self) -> u64 {
        (self.watchers / self.key_count()) as u64
    }
}

impl Workload for Watch {
    const NAME: &'static str = "watch";
    const UNIT: &'static str = "event";
    const MEASURES_OPERATIONS: bool = false;
    type Operation = Putter;

    fn check(&self, load: &Load) -> Result<()> {
        ensure!(
            self.streams > 0 && self.watchers >= self.streams,
            "every stream needs at least one watcher"
        );
        ensure!(
            load.value_size >= STAMP_BYTES,
            "a watched value holds a time stamp of {STAMP_BYTES} bytes"
        );
        let keys = self.key_count();
        ensure!(keys as u64 <= load.keys.count(), "there are fewer keys than watched ones");
        let is_even = keys > 0 && self.watchers.is_multiple_of(keys);
        ensure!(is_even, "every watched key needs the same number of watchers");
        Ok(())
    }

    async fn set_up(&self, worker: &mut Worker, load: &Load) -> Result<(), CallError> {
        for (index, number) in (worker.thread..self.streams).step_by(worker.threads).enumerate() {
            let connection = index % worker.channels.len();
            let mut stream = worker.channels[connection].stream(Method::Watch).await?;
            let watchers: Vec<_> = (number..self.watchers).step_by(self.streams).collect();
            for &watcher in &watchers {
                let key = (watcher % self.key_count()) as u64;
                stream.send(&create_request(load.keys.key(key)))?;
            }
            for _ in &watchers {
                let created = WatchResponse::decode(stream.next().await?)?;
                if !created.created || created.canceled {
                    return Err(unexpected(format!(
                        "a watch was not created: {}",
                        created.cancel_reason
                    )));
                }
            }
            let receiver = EventReceiver {
                run: Arc::clone(&worker.run),
                tally: Arc::clone(&worker.tally),
                deliveries: Arc::clone(&self.deliveries),
                events_per_put: self.events_per_put(),
            };
            tokio::spawn(receiver.run(stream));
        }
        Ok(())
    }

    fn operation(&self, client: usize, load: &Load) -> Putter {
        Putter {
            keys: load.key_stream(client),
            watched_keys: self.key_count() as u64,
            value: keys::value(load.value_size),
            scratch: BytesMut::new(),
            deliveries: Arc::clone(&self.deliveries),
            events_per_put: self.events_per_put(),
            concurrent_puts: load.rate.is_none().then_some(load.clients as u64),
            space: load.keys,
        }
    }
}

pub(super) fn create_request(key: Bytes) -> WatchRequest {
    let create = WatchCreateRequest { key, ..WatchCreateRequest::default() };
    WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }
}

/// The time in nanoseconds since the first call, on the same clock for all threads.
fn timestamp(at: Instant) -> u64 {
    static EPOCH: OnceLock<Instant> = OnceLock::new();
    let epoch = *EPOCH.get_or_init(Instant::now);
    u64::try_from(at.saturating_duration_since(epoch).as_nanos()).unwrap_or(u64::MAX)
}

/// Receives and counts the events of one stream.
struct EventReceiver {
    run: Arc<Run>,
    tally: Arc<Mutex<Tally>>,
    deliveries: Arc<Deliveries>,
    events_per_put: u64,
}

impl EventReceiver {
    async fn run(self, mut stream: Stream) {
        if let Err(error) = self.receive_all(&mut stream).await {
            self.run.fail(&error);
        }
    }

    async fn receive_all(&self, stream: &mut Stream) -> Result<(), CallError> {
        loop {
            let response = WatchResponse::decode(stream.next().await?)?;
            if response.canceled {
                return Err(unexpected(format!(
                    "a watch was cancelled: {}",
                    response.cancel_reason
                )));
            }
            self.record(&response)?;
            self.deliveries.add(response.events.len() as u64, self.events_per_put);
        }
    }

    fn record(&self, response: &WatchResponse) -> Result<(), CallError> {
        if !self.run.takes_result() {
            return Ok(());
        }
        let now = timestamp(Instant::now());
        let mut tally = locked(&self.tally);
        for event in &response.events {
            let value = event.kv.as_ref().map(|kv| &kv.value);
            let sent = value.and_then(|value| value.first_chunk::<STAMP_BYTES>());
            let sent = sent.ok_or_else(|| {
                unexpected("an event without a timestamp: does another client write?")
            })?;
            tally.record(Duration::from_nanos(now.saturating_sub(u64::from_be_bytes(*sent))), 1);
        }
        Ok(())
    }
}

/// A client that puts the watched keys.
pub(crate) struct Putter {
    keys: KeyStream,
    watched_keys: u64,
    value: Bytes,
    scratch: BytesMut,
    deliveries: Arc<Deliveries>,
    events_per_put: u64,
    /// In a closed loop, the number of clients, and so of concurrent puts.
    concurrent_puts: Option<u64>,
    space: keys::KeySpace,
}

impl Putter {
    fn request(&mut self) -> PutRequest {
        let key = self.space.key(self.keys.random().below(self.watched_keys));
        self.scratch.reserve(self.value.len());
        self.scratch.put_u64(timestamp(Instant::now()));
        self.scratch.extend_from_slice(&self.value[STAMP_BYTES..]);
        PutRequest { key, value: self.scratch.split().freeze(), ..PutRequest::default() }
    }
}

impl Operation for Putter {
    async fn once(&mut self, channel: &mut Channel) -> Result<u64, CallError> {
        let request = self.request();
        let number = self.deliveries.issued.fetch_add(1, Ordering::SeqCst) + 1;
        channel.call(Method::Put, &request).await?;
        if let Some(concurrent_puts) = self.concurrent_puts {
            let before = (number + 1).saturating_sub(concurrent_puts) * self.events_per_put;
            let all =
                tokio::time::timeout(DELIVERY_TIMEOUT, self.deliveries.wait_for(before)).await;
            all.map_err(|_| {
                unexpected(format!("events are missing {DELIVERY_TIMEOUT:?} after their put"))
            })?;
        }
        Ok(1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn wait_for_returns_when_all_events_have_arrived() {
        let deliveries = Arc::new(Deliveries::default());
        let waiting = Arc::clone(&deliveries);
        let round = tokio::spawn(async move { waiting.wait_for(10).await });
        deliveries.add(9, 10);
        tokio::task::yield_now().await;
        assert!(!round.is_finished());
        deliveries.add(1, 10);
        tokio::time::timeout(Duration::from_secs(10), round).await.unwrap().unwrap();
    }
}
