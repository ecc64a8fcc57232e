//! Updates of random keys in an open loop, on threads that no step can block.
//!
//! A write is sent when it is due, whether or not earlier ones have completed. Its latency counts
//! from that time. It is never retried.

use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::{Duration, Instant};
use std::{mem, thread};

use anyhow::Result;
use tokio::runtime::Handle;
use tokio::time::{sleep, timeout};

use super::data_set::DataSet;
use crate::client::{CallError, Channel, Method};
use crate::endpoint::Endpoint;
use crate::engine::{Tally, locked};
use crate::keys::Random;

pub(super) const RATE_PER_SECOND: u32 = 1_000;
/// Longer than the request timeout of the servers, so that their error is the one reported.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Dropping it ends the writes.
pub(super) struct Writes {
    window: Arc<Mutex<Arc<Window>>>,
    runtime: Handle,
}

/// The connections and results of one step. Each write in flight holds a reference.
struct Window {
    channels: Vec<Channel>,
    tally: Mutex<Tally>,
}

impl Window {
    fn new(channels: Vec<Channel>) -> Arc<Window> {
        Arc::new(Window { channels, tally: Mutex::new(Tally::new()) })
    }
}

impl Writes {
    /// Nothing is written until [`Writes::switch`] names the members.
    pub(super) fn new(data: DataSet) -> Result<Writes> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let window = Arc::new(Mutex::new(Window::new(Vec::new())));
        let (weak, handle) = (Arc::downgrade(&window), runtime.handle().clone());
        // The runtime's timers are too coarse for the schedule, so it has its own thread.
        let schedule = runtime.spawn_blocking(move || send_on_schedule(data, &weak));
        thread::spawn(move || runtime.block_on(schedule));
        Ok(Writes { window, runtime: handle })
    }

    /// Sends further writes to `endpoints` in turn, or pauses if there are none. Waits for the
    /// writes since the last switch, and returns their results.
    pub(super) async fn switch(&self, endpoints: Vec<Endpoint>) -> Result<Tally> {
        let mut channels = Vec::new();
        for endpoint in endpoints {
            let connect = async move { Channel::connect(&endpoint).await };
            channels.push(self.runtime.spawn(connect).await??);
        }
        let previous = mem::replace(&mut *current(&self.window), Window::new(channels));
        while Arc::strong_count(&previous) > 1 {
            sleep(Duration::from_millis(1)).await;
        }
        Ok(mem::replace(&mut *locked(&previous.tally), Tally::new()))
    }
}

fn current(window: &Mutex<Arc<Window>>) -> MutexGuard<'_, Arc<Window>> {
    window.lock().expect("no holder of the lock panics")
}

fn send_on_schedule(data: DataSet, window: &Weak<Mutex<Arc<Window>>>) {
    let (mut due, mut random) = (Instant::now(), Random::new(0));
    for turn in 0.. {
        let put = data.put(random.below(data.count()));
        due += Duration::from_secs(1) / RATE_PER_SECOND;
        thread::sleep(due.saturating_duration_since(Instant::now()));
        let Some(window) = window.upgrade() else { return };
        let window = current(&window).clone();
        if window.channels.is_empty() {
            continue;
        }
        let mut channel = window.channels[turn % window.channels.len()].clone();
        tokio::spawn(async move {
            let result = timeout(TIMEOUT, channel.call(Method::Put, &put)).await;
            let late = |_| Err(CallError::Unexpected(format!("none within {TIMEOUT:?}")));
            let mut tally = locked(&window.tally);
            tally.record(due.elapsed(), 1);
            if let Err(error) = result.unwrap_or_else(late) {
                tally.record_error(&error);
            }
        });
    }
}
