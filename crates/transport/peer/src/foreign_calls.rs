//! Remembers recent calls from members of other clusters, for the member's conditions.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use http::HeaderMap;
use parking_lot::Mutex;

use crate::wire::headers::{self, CLUSTER_ID};

/// A refused member calls again after 100 ms and one handshake, so this holds at any distance.
const REPORT_PERIOD: Duration = Duration::from_secs(5);
/// Callers choose their headers. Further callers are only logged.
const CALLERS_MAX: usize = 8;
const URL_CHARS_MAX: usize = 200;

/// The time of the last call, by the caller's cluster ID and peer URL.
#[derive(Default)]
pub(crate) struct ForeignCalls(Mutex<BTreeMap<(u64, String), Instant>>);

impl ForeignCalls {
    pub(crate) fn note(&self, headers: &HeaderMap) {
        let cluster = headers::text(headers, &CLUSTER_ID).and_then(headers::parse_id);
        let urls = headers::peer_urls(headers);
        let url = urls.first().map(|url| url.chars().take(URL_CHARS_MAX).collect());
        let Some(caller) = cluster.zip(url) else { return };
        let mut calls = self.0.lock();
        calls.retain(|known, at| *known != caller && at.elapsed() < REPORT_PERIOD);
        if calls.len() < CALLERS_MAX {
            calls.insert(caller, Instant::now());
        }
    }

    pub(crate) fn recent(&self) -> Vec<(u64, String)> {
        let mut calls = self.0.lock();
        calls.retain(|_, at| at.elapsed() < REPORT_PERIOD);
        calls.keys().cloned().collect()
    }
}
