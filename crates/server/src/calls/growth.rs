//! Refuses writes whose effect would not fit into the memory of every voter.
//!
//! The check comes before the proposal, as that of the quota does. Whatever is committed is
//! applied, so members with different limits never apply differently.

use retcd_api::error::{Code, RpcError};
use retcd_api::etcdserverpb as pb;
use retcd_api::etcdserverpb::request_op::Request;
use retcd_config::{IndexLimits, logging};
use retcd_state_machine::Growth;

use super::CallContext;

/// A delete of this many keys always passes, so that a full member can be emptied.
const SMALL_DELETE_KEYS: u64 = 2000;

#[inline]
pub(crate) fn check_put(calls: &CallContext, put: &pb::PutRequest) -> Result<(), RpcError> {
    if is_index_full(calls) { check(calls, calls.reader.growth_by_put(put)) } else { Ok(()) }
}

pub(crate) fn check_delete(
    calls: &CallContext,
    delete: &pb::DeleteRangeRequest,
) -> Result<(), RpcError> {
    if delete.range_end.is_empty() {
        return Ok(());
    }
    check(calls, calls.reader.growth_by_delete(delete))
}

pub(crate) fn check_txn(calls: &CallContext, txn: &pb::TxnRequest) -> Result<(), RpcError> {
    if !is_index_full(calls) && !deletes_range(txn) {
        return Ok(());
    }
    check(calls, calls.reader.growth_by_txn(txn))
}

/// A lease counts as a version, so that the owners of existing keys can still register again.
pub(crate) fn check_lease_grant(calls: &CallContext) -> Result<(), RpcError> {
    check(calls, Growth { adds_versions: true, ..Growth::default() })
}

#[inline]
fn is_index_full(calls: &CallContext) -> bool {
    calls.reader.index_bytes() >= IndexLimits::of(calls.local.account().voters_limit()).for_keys()
}

fn deletes_range(txn: &pb::TxnRequest) -> bool {
    txn.success.iter().chain(&txn.failure).any(|op| match &op.request {
        Some(Request::RequestDeleteRange(delete)) => !delete.range_end.is_empty(),
        Some(Request::RequestTxn(nested)) => deletes_range(nested),
        Some(Request::RequestPut(_) | Request::RequestRange(_)) | None => false,
    })
}

fn check(calls: &CallContext, growth: Growth) -> Result<(), RpcError> {
    let (limit, index_bytes) = (calls.local.account().voters_limit(), calls.reader.index_bytes());
    let limits = IndexLimits::of(limit);
    let refusal = |advice: &str| {
        let limit = logging::size(limit);
        let text = format!("etcdserver: a member's memory limit of {limit} is reached; {advice}");
        Err(RpcError::other(Code::ResourceExhausted, text))
    };
    if growth.adds_keys && index_bytes >= limits.for_keys()
        || growth.adds_versions && index_bytes >= limits.for_versions()
    {
        return refusal("delete keys and compact the history, or raise the limit");
    }
    let free_bytes = limits.free_bytes(index_bytes) / 3 * 2;
    let keys_max = (free_bytes / growth.bytes_per_deleted_key.max(1)).max(SMALL_DELETE_KEYS);
    if growth.deleted_keys > keys_max {
        return refusal(&format!("delete at most {keys_max} keys in one request"));
    }
    Ok(())
}
