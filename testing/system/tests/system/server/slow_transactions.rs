//! Write transactions that take long to apply, because they sort many keys.

use retcd_api::etcdserverpb::range_request::{SortOrder, SortTarget};
use retcd_api::etcdserverpb::request_op::Request;
use retcd_api::etcdserverpb::{PutRequest, RangeRequest, RequestOp, TxnRequest};
use retcd_client::Client;

/// Adds the 20,000 keys that the transactions read.
pub(crate) async fn add_keys(client: &Client) {
    for group in 0..160 {
        let puts = (0..125).map(|number| put(format!("ci/job/{group}/{number}")));
        client.txn(TxnRequest { success: puts.collect(), ..Default::default() }).await.unwrap();
    }
}

/// A put, followed by so many searches for the oldest key.
pub(crate) fn with_ranges(count: usize) -> TxnRequest {
    let oldest = RangeRequest {
        key: "ci/job/".into(),
        range_end: "ci/job0".into(),
        limit: 1,
        sort_target: SortTarget::Mod.into(),
        sort_order: SortOrder::Ascend.into(),
        ..Default::default()
    };
    let mut success = vec![put("ci/worker".to_owned())];
    success.resize(1 + count, RequestOp { request: Some(Request::RequestRange(oldest)) });
    TxnRequest { success, ..Default::default() }
}

fn put(key: String) -> RequestOp {
    let put = PutRequest { key: key.into(), ..Default::default() };
    RequestOp { request: Some(Request::RequestPut(put)) }
}
