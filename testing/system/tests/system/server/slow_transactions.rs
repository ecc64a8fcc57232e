//! Write transactions that take long to apply, because they sort many keys.

use retcd_api::etcdserverpb::TxnRequest;
use retcd_api::etcdserverpb::range_request::{SortOrder, SortTarget};
use retcd_client::{Client, Get, Put, Txn};

/// Adds the 20,000 keys that the transactions read.
pub(crate) async fn add_keys(client: &Client) {
    for group in 0..160 {
        let puts = (0..125).map(|number| Put::new(format!("ci/job/{group}/{number}"), ""));
        client.txn(puts.fold(Txn::new(), Txn::put)).await.unwrap();
    }
}

/// A put, followed by so many searches for the oldest key.
pub(crate) fn with_ranges(count: usize) -> TxnRequest {
    let oldest = Get::prefix("ci/job/").sorted_by(SortTarget::Mod, SortOrder::Ascend).limit(1);
    let first = Txn::new().put(Put::new("ci/worker", ""));
    (0..count).fold(first, |txn, _| txn.range(oldest.clone())).into_request()
}
