//! Counter of requests by client API version, with a cache per thread that keeps its labels off the path of each call.

use std::cell::RefCell;
use std::sync::Arc;

use super::Metrics;
use super::registry::Counter;

/// Versions per thread. The clients of a cluster have few; further ones are looked up for each call.
const CACHED_MAX: usize = 16;

struct CachedCounter {
    is_unary: bool,
    version: Box<[u8]>,
    counter: Arc<Counter>,
}

thread_local! {
    static CACHE: RefCell<Vec<CachedCounter>> = const { RefCell::new(Vec::new()) };
}

impl Metrics {
    /// Counts a request. `version` is the API version that the client sends; empty when it sends none.
    pub fn count_client_request(&self, is_unary: bool, version: &[u8]) {
        CACHE.with_borrow_mut(|cache| {
            let found =
                cache.iter().find(|known| known.is_unary == is_unary && *known.version == *version);
            if let Some(found) = found {
                found.counter.increment();
                return;
            }
            let kind = if is_unary { "unary" } else { "stream" };
            let text = String::from_utf8_lossy(version);
            let label = if text.is_empty() { "unknown" } else { &text };
            let counter = self.server_client_requests_total.with([kind, label]);
            counter.increment();
            if cache.len() < CACHED_MAX {
                cache.push(CachedCounter { is_unary, version: version.into(), counter });
            }
        });
    }
}
