//! Cost of a request: how many keys it visits, estimated from the index before it runs.

use std::ops::ControlFlow;

use retcd_api::etcdserverpb as pb;
use retcd_api::etcdserverpb::request_op::Request;
use retcd_btree::{Key, Summary, Visitor, Weight};

use super::range::Query;
use super::scan::bounds;
use crate::mvcc::KeyRange;
use crate::mvcc::index::Entry;
use crate::store::Store;

/// A request that visits more keys takes longer than a millisecond. It must not run on a thread that others wait for.
pub const LONG_KEYS: u64 = 2000;
/// Passing over this many index entries takes about as long as reading one key.
const ENTRIES_PER_KEY: u64 = 16;
/// So does copying this much of a value.
pub(crate) const COPIED_BYTES_PER_KEY: u64 = 1 << 10;

pub(crate) fn keys(store: &Store, key: &[u8], range_end: &[u8]) -> u64 {
    let range = KeyRange::new(key, range_end);
    if range.is_single() || range.is_empty() {
        return 1;
    }
    let (from, to) = bounds(range);
    store.index.count_range(from, to)
}

/// A put with `ignore_value` copies the stored value, however small the request is.
#[inline]
pub(crate) fn put(store: &Store, request: &pb::PutRequest) -> u64 {
    let copied = request.ignore_value.then(|| store.index.get(&request.key)).flatten();
    1 + copied.map_or(0, |entry| entry.newest.put_bytes() / COPIED_BYTES_PER_KEY)
}

pub(crate) fn range(store: &Store, request: &pb::RangeRequest) -> u64 {
    let query = Query::new(request);
    let collected = match query.collected_keys_max() {
        0 | 1 => 1,
        most => keys(store, &request.key, &request.range_end).min(most),
    };
    if !(1..store.revision).contains(&request.revision) || query.range().is_single() {
        return collected;
    }
    let (from, to) = bounds(query.range());
    let mut unsettled = Unsettled { at: request.revision, entries: 0 };
    let _ = store.index.walk(from, to, &mut unsettled);
    collected + unsettled.entries / ENTRIES_PER_KEY
}

/// Counts what a read of the past visits because keys were created or deleted since then. Stops
/// once the read is known to be long.
struct Unsettled {
    at: i64,
    entries: u64,
}

impl Visitor<Entry> for Unsettled {
    fn enters(&mut self, summary: &Summary, _: bool) -> bool {
        summary.changed > self.at
    }

    fn visit(&mut self, _: Key<'_>, entry: &Entry) -> ControlFlow<()> {
        self.entries += if entry.since() > self.at { ENTRIES_PER_KEY } else { 1 };
        if self.entries / ENTRIES_PER_KEY > LONG_KEYS {
            return ControlFlow::Break(());
        }
        ControlFlow::Continue(())
    }
}

/// Counts both branches.
pub(crate) fn txn(store: &Store, request: &pb::TxnRequest) -> u64 {
    let compares =
        request.compare.iter().map(|compare| keys(store, &compare.key, &compare.range_end));
    let ops = request.success.iter().chain(&request.failure).map(|op| match &op.request {
        Some(Request::RequestRange(request)) => range(store, request),
        Some(Request::RequestDeleteRange(delete)) => keys(store, &delete.key, &delete.range_end),
        Some(Request::RequestTxn(nested)) => txn(store, nested),
        Some(Request::RequestPut(request)) => put(store, request),
        None => 1,
    });
    compares.chain(ops).sum()
}
