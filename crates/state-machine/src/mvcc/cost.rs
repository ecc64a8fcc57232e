//! Cost of a request: how many keys it visits, estimated from the index before it runs.

use retcd_api::etcdserverpb as pb;
use retcd_api::etcdserverpb::request_op::Request;

use super::KeyRange;
use super::range::Query;
use super::scan::bounds;
use crate::store::Store;

/// A request that visits more keys takes longer than a millisecond. It must not run on a thread that others wait for.
pub(crate) const LONG_KEYS: u64 = 2000;

pub(crate) fn keys(store: &Store, key: &[u8], range_end: &[u8]) -> u64 {
    let range = KeyRange::new(key, range_end);
    if range.is_single() || range.is_empty() {
        return 1;
    }
    let (from, to) = bounds(range);
    store.index.count_range(from, to)
}

pub(crate) fn range(store: &Store, request: &pb::RangeRequest) -> u64 {
    match Query::new(request).visited_keys_max(store.revision) {
        most @ (0 | 1) => most,
        most => keys(store, &request.key, &request.range_end).min(most),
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
        Some(Request::RequestPut(_)) | None => 1,
    });
    compares.chain(ops).sum()
}
