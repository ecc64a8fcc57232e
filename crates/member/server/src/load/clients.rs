//! The requests of the last minute by user, address and prefix, and the latest slow requests.
//!
//! Counting a call takes a lock and some hashing, which the request path cannot afford for every call. So calls are sampled: after
//! every [`CALLS_PER_DOUBLING`] counted calls of a window, the probability halves and the weight of a counted call doubles. The sums
//! are unbiased, exact under a light load, and the work grows with the logarithm of the request rate.

use std::cell::Cell;
use std::collections::{HashMap, VecDeque};
use std::sync::atomic::{AtomicU32, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;
use retcd_api::retcdpb::{ClientLoad, LoadShare, SlowRequest};

const CALLS_PER_DOUBLING: u32 = 128;
/// Calls of this size are always counted: a few of them may be most of the traffic.
const LARGE_CALL_BYTES: u64 = 64 << 10;
/// With [`retcd_load::INTERVAL`], a minute.
const WINDOWS: usize = 12;
/// Names per list and window. Further names are not counted; a busy one is almost surely among the first.
const NAMES_MAX: usize = 1024;
const NAME_BYTES_MAX: usize = 256;
const SLOW_REQUESTS_MAX: usize = 50;
/// The parts of a key that make its prefix, as by default in `etcdctl top`.
const PREFIX_PARTS: usize = 2;

/// A call to be counted. Empty names are left out.
pub(crate) struct CountedCall<'a> {
    pub(crate) user: &'a str,
    pub(crate) address: &'a str,
    pub(crate) key: Option<&'a [u8]>,
    pub(crate) is_write: bool,
    /// Of the request and the response.
    pub(crate) bytes: u64,
}

#[derive(Debug, Default)]
pub(crate) struct Clients {
    /// A small call is counted with a probability of one in two to this power.
    doublings: AtomicU32,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// The start of the open window, in the seconds of [`super::Load`].
    start: f64,
    calls: u32,
    /// The open window's sums by user, address and prefix.
    open: [HashMap<Bytes, LoadShare>; 3],
    /// The start and the busiest names of earlier windows, oldest first.
    closed: VecDeque<(f64, [Vec<LoadShare>; 3])>,
    /// Newest first.
    slow_requests: VecDeque<SlowRequest>,
}

impl Clients {
    /// For how many calls a call of this size is to be counted. `None` if it is skipped.
    #[inline]
    pub(crate) fn weight(&self, bytes: u64) -> Option<f64> {
        let doublings = self.doublings.load(Ordering::Relaxed);
        if bytes >= LARGE_CALL_BYTES {
            return Some(1.0);
        }
        (random().leading_zeros() >= doublings).then(|| f64::from(1_u32 << doublings))
    }

    pub(crate) fn count(&self, call: &CountedCall<'_>, weight: f64) {
        let names = [call.user.as_bytes(), call.address.as_bytes(), call.key.map_or(&[], prefix)];
        let mut state = self.state.lock();
        if call.bytes < LARGE_CALL_BYTES {
            state.calls += 1;
            self.doublings.store((state.calls / CALLS_PER_DOUBLING).min(31), Ordering::Relaxed);
        }
        for (shares, name) in state.open.iter_mut().zip(names).filter(|(_, name)| !name.is_empty())
        {
            let name = shortened(name);
            if shares.len() < NAMES_MAX && !shares.contains_key(name) {
                let share = LoadShare { name: Bytes::copy_from_slice(name), ..Default::default() };
                shares.insert(share.name.clone(), share);
            }
            if let Some(share) = shares.get_mut(name) {
                *(if call.is_write { &mut share.writes } else { &mut share.reads }) += weight;
                share.bytes += weight * super::float(call.bytes);
            }
        }
    }

    pub(crate) fn add_slow_request(&self, mut request: SlowRequest) {
        for key in [&mut request.key, &mut request.range_end, &mut request.user] {
            *key = Bytes::copy_from_slice(shortened(key));
        }
        let mut state = self.state.lock();
        state.slow_requests.push_front(request);
        state.slow_requests.truncate(SLOW_REQUESTS_MAX);
    }

    pub(super) fn begin_window(&self, now: f64) {
        let (start, open) = {
            let mut state = self.state.lock();
            state.calls = 0;
            self.doublings.store(0, Ordering::Relaxed);
            (std::mem::replace(&mut state.start, now), std::mem::take(&mut state.open))
        };
        let busiest = open.map(|shares| retcd_load::busiest(shares.into_values()));
        let mut state = self.state.lock();
        if state.closed.len() == WINDOWS {
            state.closed.pop_front();
        }
        state.closed.push_back((start, busiest));
    }

    /// The rates per second.
    pub(super) fn report(&self, now: f64) -> ClientLoad {
        let state = self.state.lock();
        let seconds =
            (now - state.closed.front().map_or(state.start, |(start, _)| *start)).max(1.0);
        let lists = [0, 1, 2].map(|list| {
            let closed = state.closed.iter().flat_map(|(_, lists)| &lists[list]);
            closed.chain(state.open[list].values()).cloned().collect::<Vec<_>>()
        });
        let mut load = ClientLoad {
            slow_requests: state.slow_requests.iter().cloned().collect(),
            ..Default::default()
        };
        drop(state);
        [load.users, load.addresses, load.prefixes] = lists.map(|shares| {
            retcd_load::busiest(shares.into_iter().map(|mut share| {
                [share.reads, share.writes, share.bytes] =
                    [share.reads, share.writes, share.bytes].map(|sum| sum / seconds);
                share
            }))
        });
        load
    }
}

fn shortened(name: &[u8]) -> &[u8] {
    &name[..name.len().min(NAME_BYTES_MAX)]
}

/// A key up to the separator after its first parts. A leading separator ends no part. A key without a separator is its own prefix.
fn prefix(key: &[u8]) -> &[u8] {
    let separators = shortened(key).iter().enumerate().skip(1).filter(|(_, byte)| **byte == b'/');
    separators.take(PREFIX_PARTS).last().map_or(key, |(at, _)| &key[..=at])
}

/// A linear congruential generator, whose high bits are good enough for sampling.
#[inline]
fn random() -> u64 {
    thread_local! {
        static STATE: Cell<u64> = const { Cell::new(0) };
    }
    STATE.set(
        STATE.get().wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407),
    );
    STATE.get()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns whether the call was counted.
    fn call(clients: &Clients, user: &str, key: &str, bytes: u64) -> bool {
        let call =
            CountedCall { user, address: "", key: Some(key.as_bytes()), is_write: false, bytes };
        clients.weight(bytes).map(|weight| clients.count(&call, weight)).is_some()
    }

    #[test]
    fn few_sampled_calls_give_the_rates_of_a_heavy_load() {
        let clients = Clients::default();
        let mut counted = 0;
        for window in 1..=12 {
            for number in 0..100_000 {
                let user = if number % 4 == 0 { "quarter" } else { "rest" };
                counted +=
                    u32::from(call(&clients, user, &format!("/registry/pods/{number}"), 100));
            }
            assert!(call(&clients, "lister", "/registry/secrets/", 50 << 20));
            clients.begin_window(f64::from(5 * window));
        }
        assert!(counted < 12 * 1500, "{counted}");
        let load = clients.report(60.0);
        for (share, (name, rate)) in
            load.users.iter().zip([("rest", 15_000.0), ("quarter", 5000.0), ("lister", 0.2)])
        {
            assert!(share.name == name && (share.reads / rate - 1.0).abs() < 0.1, "{share:?}");
        }
        assert_eq!(
            load.prefixes.iter().map(|it| &it.name).collect::<Vec<_>>(),
            ["/registry/pods/", "/registry/secrets/"]
        );
        assert!(load.addresses.is_empty());
        (13..=24).for_each(|window| clients.begin_window(f64::from(5 * window)));
        assert!(clients.report(120.0).users.is_empty());
    }

    #[test]
    fn many_long_names_take_bounded_memory() {
        let clients = Clients::default();
        for number in 0..5000 {
            call(&clients, "", &format!("{number}{}", "x".repeat(1000)), LARGE_CALL_BYTES);
        }
        let prefixes = &clients.state.lock().open[2];
        assert!(
            prefixes.len() == NAMES_MAX && prefixes.keys().all(|name| name.len() == NAME_BYTES_MAX)
        );
    }

    #[test]
    fn a_prefix_has_two_parts() {
        let cases =
            [("/a/b/c/d", "/a/b/"), ("a/b/c", "a/b/"), ("OLD/1", "OLD/"), ("/a", "/a"), ("a", "a")];
        for (key, expected) in cases {
            assert_eq!(prefix(key.as_bytes()), expected.as_bytes());
        }
    }
}
